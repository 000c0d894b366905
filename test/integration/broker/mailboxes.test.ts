import assert from 'node:assert/strict';
import { join as joinPath } from 'node:path';
import { setTimeout as pause } from 'node:timers/promises';
import type { Agent, Message } from '../../../lib/client/index.js';
import { FlowbusError } from '../../../lib/errors.js';
import type { MailboxPage, MailboxSummary } from '../../../lib/mailbox.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { SHORT_LEASE } from '../../support/short-times.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, isLive, join, metric, nameOn, pidOf, startBroker } from './node.js';

function refusedWith(code: string): (error: unknown) => boolean {
  return (error) => error instanceof FlowbusError && error.code === code;
}

describe('mailboxes', () => {
  let dataDir: string;
  let node: RunningNode;
  before(async () => {
    dataDir = tempDir('mailboxes');
    node = await startBroker({ dataDir, retryBase: 1, retryCap: 20 });
  });
  after(() => node.stop());
  afterEach(closeAgents);

  let serial = 0;
  /** An agentId of its own for each test, on the given shard. */
  function fresh(slot: number): string {
    return nameOn(slot, `box-${++serial}`);
  }

  function texts(got: readonly Message[]): string[] {
    return got.map((message) => message.text());
  }

  describe('of an agent', () => {
    for (const [from, to] of [
      [0, 0],
      [0, 1],
      [1, 0],
      [1, 1],
    ]) {
      it(`keeps messages while it is away: from shard ${from} to shard ${to}`, async () => {
        const agentId = fresh(to);
        const first = await join(node.url, { agentId, mailbox: true });
        await first.close();
        const sender = await join(node.url, fresh(from));
        for (let i = 0; i < 10; i++)
          assert.deepEqual(await sender.send(agentId, `m${i}`, { assured: true }), { stored: 1 });
        const got: Message[] = [];
        const second = await join(node.url, { agentId, mailbox: true });
        second.on('message', (message) => {
          got.push(message);
        });
        await until('all', () => got.length === 10);
        assert.deepEqual(
          texts(got),
          Array.from({ length: 10 }, (_, i) => `m${i}`),
        );
        assert.equal(got[0].from, sender.agentId);
        assert.equal(got[0].topic, `_agent.${agentId}`);
        assert.equal(got[0].redelivered, 0);
      });
    }

    it('exists only on request: messages to other agents get NO_MAILBOX', async () => {
      const sender = await join(node.url, fresh(0));
      const agent = await join(node.url, fresh(1));
      await assert.rejects(sender.send(agent.agentId, 'x', { assured: true }), refusedWith('NO_MAILBOX'));
      await assert.rejects(sender.send('nobody', 'x', { assured: true }), refusedWith('NO_MAILBOX'));
      await assert.rejects(sender.publish('a.b', 'x', { assured: true }), refusedWith('NO_MAILBOX'));
    });

    it('gets an assured message once, and live ones beside it', async () => {
      const agentId = fresh(0);
      const agent = await join(node.url, { agentId, mailbox: true });
      const got: string[] = [];
      agent.on('message', (message) => {
        got.push(message.text());
      });
      const sender = await join(node.url, fresh(1));
      await sender.send(agentId, 'assured', { assured: true });
      sender.send(agentId, 'live');
      await until('both', () => got.length >= 2);
      assert.deepEqual(got.sort(), ['assured', 'live']);
    });

    it('stores a message once that is repeated under its id', async () => {
      const agentId = fresh(1);
      const agent = await join(node.url, { agentId, mailbox: true });
      const got: string[] = [];
      agent.on('message', (message) => {
        got.push(message.text());
      });
      const sender = await join(node.url, fresh(0));
      for (let i = 0; i < 3; i++) {
        const ack = await sender.send(agentId, 'once', { assured: true, messageId: 'the-same' });
        assert.deepEqual(ack, i === 0 ? { stored: 1 } : { stored: 1, duplicate: true });
      }
      await sender.send(agentId, 'last', { assured: true });
      await until('the last', () => got.includes('last'));
      assert.deepEqual(got, ['once', 'last']);
    });

    it('calls a repeat a duplicate when it is the first thing that a connection sends', async () => {
      const [agentId, from] = [fresh(1), fresh(0)];
      await join(node.url, { agentId, mailbox: true });
      for (let i = 0; i < 20; i++) {
        const sender = await join(node.url, from);
        const { duplicate } = await sender.send(agentId, 'once', { assured: true, messageId: 'the-same' });
        assert.equal(duplicate, i === 0 ? undefined : true);
        await sender.close();
      }
    });

    it('redelivers failed and unacked messages with a count', async () => {
      const agentId = fresh(0);
      const agent = await join(node.url, { agentId, mailbox: { lease: SHORT_LEASE } });
      agent.on('error', () => {});
      const got: [string, number][] = [];
      agent.on('message', (message) => {
        got.push([message.text(), message.redelivered]);
        if (message.redelivered === 0 && message.text() === 'throws') throw new Error('not yet');
        if (message.redelivered === 0 && message.text() === 'hangs') return new Promise(() => {});
        return undefined;
      });
      const sender = await join(node.url, fresh(1));
      await sender.send(agentId, 'throws', { assured: true });
      await sender.send(agentId, 'hangs', { assured: true });
      await until('both again', () => got.length === 4);
      assert.deepEqual(got.slice().sort(), [
        ['hangs', 0],
        ['hangs', 1],
        ['throws', 0],
        ['throws', 1],
      ]);
    });

    it('keeps messages until a handler is attached, as if they had just arrived', async () => {
      const agentId = fresh(0);
      const agent = await join(node.url, { agentId, mailbox: { maxAttempts: 1, prefetch: 3 } });
      const sender = await join(node.url, fresh(1));
      for (let i = 0; i < 5; i++) await sender.send(agentId, `m${i}`, { assured: true });
      const got: [string, number][] = [];
      const listener = (message: Message) => got.push([message.text(), message.redelivered]);
      agent.once('message', listener);
      await until('the first', () => got.length === 1);
      await agent.agents();
      agent.on('message', listener);
      await until('all', () => got.length === 5);
      assert.deepEqual(
        got,
        [0, 1, 2, 3, 4].map((i) => [`m${i}`, 0]),
      );
    });

    it('extends the lease of a consumer that is still working (long)', async () => {
      const agentId = fresh(1);
      const agent = await join(node.url, { agentId, mailbox: { lease: SHORT_LEASE } });
      const done: number[] = [];
      agent.on('message', async (message) => {
        const work = message.text() === 'long' ? 1.5 * SHORT_LEASE : 0;
        for (const end = performance.now() + work; performance.now() < end;) {
          message.working();
          await pause(20);
        }
        done.push(message.redelivered);
      });
      const sender = await join(node.url, fresh(0));
      await sender.send(agentId, 'long', { assured: true });
      await until('it', () => done.length > 0);
      await sender.send(agentId, 'next', { assured: true });
      await until('the next', () => done.length > 1);
      assert.deepEqual(done, [0, 0]);
    });

    it('drops messages that outlive their time to live', async () => {
      const agentId = fresh(1);
      await (await join(node.url, { agentId, mailbox: true })).close();
      const sender = await join(node.url, fresh(0));
      await sender.send(agentId, 'short', { assured: true, ttl: 1 });
      await sender.send(agentId, 'long', { assured: true, ttl: 60_000 });
      const sent = Date.now();
      await until('a while', () => Date.now() > sent + 5);
      const got: string[] = [];
      const agent = await join(node.url, { agentId, mailbox: true });
      agent.on('message', (message) => {
        got.push(message.text());
      });
      await until('the long one', () => got.includes('long'));
      assert.deepEqual(got, ['long']);
    });

    it('delivers a delayed message only after its delay', async () => {
      const agentId = fresh(0);
      const agent = await join(node.url, { agentId, mailbox: true });
      const got = new Map<string, number>();
      agent.on('message', (message) => {
        got.set(message.text(), Date.now());
      });
      const sender = await join(node.url, fresh(1));
      const began = Date.now();
      for (const delay of [60, 20, 0])
        await sender.send(agentId, `${delay}`, { assured: true, delay, ttl: 30_000 });
      await until('all', () => got.size === 3);
      for (const [delay, at] of got) assert.ok(at >= began + Number(delay), `${delay}: ${at - began} ms`);
    });

    it('refuses a delay that cannot be kept', async () => {
      const agentId = fresh(0);
      const agent = await join(node.url, { agentId, mailbox: true });
      const bad = { assured: true, delay: 100, ttl: 100 } as const;
      await assert.rejects(agent.send(agentId, 'x', bad), refusedWith('BAD_OPTION'));
      await assert.rejects(agent.send(agentId, 'x', { assured: true, delay: -1 }), refusedWith('BAD_OPTION'));
    });

    it('tells its publishers when it is nearly full, and when it has room again', async () => {
      const agentId = fresh(0);
      const limits = { maxMessages: 10 };
      await (await join(node.url, { agentId, mailbox: limits })).close();
      const sender = await join(node.url, fresh(1));
      const changes: [boolean, string | undefined][] = [];
      sender.on('pressure', ({ active, mailbox }) => {
        changes.push([active, mailbox]);
      });
      for (let i = 0; i < 8; i++) await sender.send(agentId, 'x', { assured: true });
      assert.deepEqual(changes, []);
      // If the mailbox is on another shard, the sender's shard learns this after the ack.
      for (let i = 8; i < 10; i++) await sender.send(agentId, 'x', { assured: true });
      const begin: [boolean, string] = [true, `agent:${agentId}`];
      await until('told', async () => {
        await sender.send(agentId, 'x', { assured: true }).catch(refusedWith('MAILBOX_FULL'));
        return changes.length > 0;
      });
      assert.deepEqual(changes, [begin]);
      const agent = await join(node.url, { agentId, mailbox: limits });
      agent.on('message', () => {});
      await until('told that it is over', () => changes.length === 2);
      assert.deepEqual(changes, [begin, [false, `agent:${agentId}`]]);
    });

    it('is full at its agent’s limit, and has room again when the agent returns', async () => {
      const agentId = fresh(0);
      await (await join(node.url, { agentId, mailbox: { maxMessages: 3 } })).close();
      const sender = await join(node.url, fresh(1));
      for (let i = 0; i < 3; i++) await sender.send(agentId, 'x', { assured: true });
      const message = new RegExp(`^The mailbox agent:${agentId} is full\\. Retry with`);
      await assert.rejects(sender.send(agentId, 'x', { assured: true }), { code: 'MAILBOX_FULL', message });
      const agent = await join(node.url, { agentId, mailbox: { maxMessages: 3 } });
      let got = 0;
      agent.on('message', () => {
        got++;
      });
      await until('all', () => got === 3);
      await until('room', async () => {
        try {
          return (await sender.send(agentId, 'x', { assured: true })).stored === 1;
        } catch (error) {
          assert.ok(refusedWith('MAILBOX_FULL')(error));
          return false;
        }
      });
    });
  });

  describe('of a group', () => {
    async function member(
      slot: number,
      group: string,
      pattern: string,
      handler: (message: Message) => unknown,
      options = {},
    ): Promise<Agent> {
      const agent = await join(node.url, fresh(slot));
      await agent.subscribe(pattern, handler, { group, ...options });
      return agent;
    }

    async function mailboxOf(group: string, pattern: string): Promise<MailboxSummary | undefined> {
      const page = await fetch(`http://127.0.0.1:${node.address.port}/v1/mailboxes`);
      const { mailboxes } = (await page.json()) as MailboxPage;
      return mailboxes.find(({ name }) => name === `group:${group}:${pattern}`);
    }

    it('gives each message to one member, whether it is assured or live', async () => {
      const got: string[][] = [[], [], []];
      for (const [i, slot] of [0, 1, 1].entries())
        await member(slot, 'share', 'work.*.do', (message) => got[i].push(message.text()));
      const publishers = [await join(node.url, fresh(0)), await join(node.url, fresh(1))];
      const sent: string[] = [];
      for (let i = 0; i < 60; i++) {
        const text = `t${i}`;
        sent.push(text);
        const publisher = publishers[i % 2];
        if (i % 3 === 0) publisher.publish(`work.${i}.do`, text);
        else
          assert.deepEqual(await publisher.publish(`work.${i}.do`, text, { assured: true }), { stored: 1 });
      }
      await until('all', () => got.flat().length >= 60);
      assert.deepEqual(got.flat().sort(), sent.sort());
      for (const part of got)
        assert.ok(part.length >= 15 && part.length <= 25, `${got.map((p) => p.length)}`);
    });

    it('stores a message beside other matching groups and live subscribers', async () => {
      const got: string[] = [];
      await member(0, 'first', 'orders.**', () => got.push('first'));
      await member(1, 'second', 'orders.new', () => got.push('second'));
      const watcher = await join(node.url, fresh(1));
      await watcher.subscribe('orders.*', () => got.push('watcher'));
      const publisher = await join(node.url, fresh(0));
      assert.deepEqual(await publisher.publish('orders.new', 'x', { assured: true }), { stored: 2 });
      await until('three', () => got.length === 3);
      assert.deepEqual(got.sort(), ['first', 'second', 'watcher']);
    });

    it('keeps messages while no member is there', async () => {
      const leaver = await member(0, 'later', 'kept.*', () => {});
      await leaver.close();
      const publisher = await join(node.url, fresh(1));
      for (let i = 0; i < 5; i++) await publisher.publish('kept.x', `k${i}`, { assured: true });
      const got: string[] = [];
      await member(1, 'later', 'kept.*', (message) => got.push(message.text()));
      await until('all', () => got.length === 5);
      assert.deepEqual(got, ['k0', 'k1', 'k2', 'k3', 'k4']);
    });

    it('keeps messages for its first member when it was created without consuming', async () => {
      const planner = await join(node.url, fresh(0));
      const handler = () => assert.fail('it wants none');
      const made = await planner.subscribe('early.*', handler, { group: 'early', prefetch: 0 });
      for (const text of ['e0', 'e1']) await planner.publish('early.x', text, { assured: true });
      await made.unsubscribe();
      const got: string[] = [];
      await member(1, 'early', 'early.*', (message) => got.push(message.text()));
      await until('both', () => got.length === 2);
      assert.deepEqual(got, ['e0', 'e1']);
    });

    it('gives a member’s unacked messages to another, flagged', async () => {
      const stuck: Message[] = [];
      const first = await member(0, 'heirs', 'heir.*', (message) => {
        stuck.push(message);
        return new Promise(() => {});
      });
      const publisher = await join(node.url, fresh(1));
      await publisher.publish('heir.x', 'h', { assured: true });
      await until('it', () => stuck.length === 1);
      const got: Message[] = [];
      await member(1, 'heirs', 'heir.*', (message) => got.push(message));
      await first.close();
      await until('the heir', () => got.length === 1);
      assert.equal(got[0].text(), 'h');
      assert.equal(got[0].redelivered, 1);
    });

    for (const [home, killed] of [
      [0, 0],
      [1, 0],
      [1, 1],
    ])
      it(`redelivers no running job when a shard is killed: home ${home}, agent 0, killed ${killed}`, async () => {
        const begun: string[] = [];
        const finish: (() => void)[] = [];
        const handler = (message: Message) => {
          begun.push(message.text());
          return new Promise<void>((resolve) => finish.push(resolve));
        };
        let group = '';
        for (let agent: Agent | null = null; agent === null;) {
          group = `steady-${++serial}`;
          agent = await member(0, group, 'steady.*', handler);
          if ((await mailboxOf(group, 'steady.*'))?.shard === home) break;
          await agent.close();
          agent = null;
        }
        const publisher = await join(node.url, fresh(1));
        for (const text of ['a', 'b']) await publisher.publish('steady.x', text, { assured: true });
        await until('both', () => begun.length === 2);
        process.kill(pidOf(node, killed), 'SIGKILL');
        await until('its end', () => !isLive(node, killed));
        await until('its successor', () => isLive(node, killed));
        await until('what it had', async () => (await mailboxOf(group, 'steady.*'))?.unacked === 2);
        for (const done of finish) done();
        await until('the acks', async () => (await mailboxOf(group, 'steady.*'))?.unacked === 0);
        assert.deepEqual(begun, ['a', 'b']);
      });

    it('stores messages in transit once when their publisher’s shard is killed', async () => {
      const texts = Array.from({ length: 500 }, (_, i) => String(i));
      const done: string[] = [];
      const seen: string[] = [];
      let topic = '';
      for (let home: number | undefined; home !== 1;) {
        topic = `through.${++serial}`;
        const agent = await member(1, 'g', topic, (message) => void done.push(message.text()));
        home = (await mailboxOf('g', topic))?.shard;
        if (home !== 1) await agent.close();
      }
      const watcher = await join(node.url, fresh(1));
      await watcher.subscribe(topic, (message) => void seen.push(message.text()));
      const publisher = await join(node.url, fresh(0));
      const acks = texts.map((text) => publisher.publish(topic, text, { assured: true }));
      await acks[0];
      process.kill(pidOf(node, 0), 'SIGKILL');
      for (const ack of acks) assert.deepEqual(await ack, { stored: 1 });
      await until('all of them', () => new Set(done).size === texts.length);
      assert.deepEqual(done, texts);
      assert.equal(new Set(seen).size, seen.length);
    });

    it('lets a leaving member ack its running messages, and passes on the rest unflagged', async () => {
      let finish = () => {};
      const begun: string[] = [];
      const first = await join(node.url, fresh(0));
      const share = await first.subscribe(
        'leaving.*',
        (message) => {
          begun.push(message.text());
          return new Promise<void>((resolve) => {
            finish = resolve;
          });
        },
        { group: 'leavers', prefetch: 1 },
      );
      const publisher = await join(node.url, fresh(1));
      for (const text of ['one', 'two', 'three'])
        await publisher.publish('leaving.x', text, { assured: true });
      await until('it', () => begun.length === 1);
      await share.unsubscribe();
      const got: [string, number][] = [];
      await member(1, 'leavers', 'leaving.*', (message) => got.push([message.text(), message.redelivered]));
      await until('the others', () => got.length === 2);
      finish();
      await publisher.publish('leaving.x', 'four', { assured: true });
      await until('the last', () => got.length === 3);
      await first.drain();
      assert.deepEqual(begun, ['one']);
      assert.deepEqual(got, [
        ['two', 0],
        ['three', 0],
        ['four', 0],
      ]);
    });

    it('delivers one message per key at a time, in order, whichever member fails', async () => {
      const done = new Map<string, number[]>();
      const working = new Set<string>();
      const wrong: string[] = [];
      const handler = async (message: Message): Promise<void> => {
        const { key } = message;
        assert.ok(key !== null);
        if (working.has(key)) wrong.push(`two of ${key}`);
        working.add(key);
        await new Promise((resolve) => setImmediate(resolve));
        working.delete(key);
        const n = Number(message.text());
        if (n % 5 === 0 && message.redelivered === 0) throw new Error('once more');
        done.set(key, [...(done.get(key) ?? []), n]);
      };
      for (const slot of [0, 1, 0]) {
        const agent = await member(slot, 'keyed', 'keyed.*', handler);
        agent.on('error', () => {});
      }
      const publisher = await join(node.url, fresh(1));
      for (let n = 1; n <= 20; n++) {
        await Promise.all(
          ['a', 'b', 'c'].map((key) => publisher.publish('keyed.x', `${n}`, { assured: true, key })),
        );
      }
      await until('all', () => [...done.values()].flat().length === 60);
      assert.deepEqual(wrong, []);
      for (const list of done.values())
        assert.deepEqual(
          list,
          Array.from({ length: 20 }, (_, i) => i + 1),
        );
    });

    it('hands out no more than prefetch at a time', async () => {
      const got: Message[] = [];
      await member(
        0,
        'few',
        'few.*',
        (message) => {
          got.push(message);
          return new Promise(() => {});
        },
        { prefetch: 2 },
      );
      const publisher = await join(node.url, fresh(0));
      for (let i = 0; i < 6; i++) await publisher.publish('few.x', `${i}`, { assured: true });
      await until('two', () => got.length === 2);
      await got[0].ack();
      await until('one more', () => got.length === 3);
      assert.deepEqual(texts(got), ['0', '1', '2']);
    });
  });

  it('follow the settings of a restarted broker, except for options that consumers set (long)', async () => {
    const settings = { dataDir: joinPath(dataDir, 'restarted'), shards: 1, retryBase: 1, retryCap: 1 };
    const before = await startBroker({ ...settings, lease: 3_600_000, maxAttempts: 100 });
    await join(before.url, { agentId: 'modest', mailbox: true });
    await join(before.url, { agentId: 'choosy', mailbox: { maxAttempts: 3 } });
    await closeAgents();
    await before.stop();
    const other = await startBroker({ ...settings, lease: SHORT_LEASE, maxAttempts: 2 });
    try {
      const sender = await join(other.url, 'sender');
      const attempts = { modest: 0, choosy: 0 };
      for (const agentId of ['modest', 'choosy'] as const) {
        const agent = await join(other.url, { agentId, mailbox: true });
        agent.on('message', () => {
          attempts[agentId]++;
          return new Promise(() => {});
        });
        await sender.send(agentId, 'x', { assured: true });
      }
      await until('dead letters', async () => (await metric(other, 'flowbus_mailbox_dead_total')) === 2);
      assert.deepEqual(attempts, { modest: 2, choosy: 3 });
    } finally {
      await closeAgents();
      await other.stop();
    }
  });

  it('warn their publishers before they or the journal are full', async () => {
    const settings = { dataDir: joinPath(dataDir, 'small'), shards: 1, journalSize: 16 * 1024 * 1024 };
    const other = await startBroker(settings);
    try {
      for (const agentId of ['a', 'b']) await join(other.url, { agentId, mailbox: true });
      await closeAgents();
      const sender = await join(other.url, 'sender');
      const told: (string | undefined)[] = [];
      sender.on('pressure', ({ mailbox }) => told.push(mailbox));
      const fill = async (agentId: string): Promise<void> => {
        for (;;) await sender.send(agentId, 'x'.repeat(60_000), { assured: true });
      };
      for (const agentId of ['a', 'b']) {
        await assert.rejects(fill(agentId), refusedWith('MAILBOX_FULL'));
        assert.equal(told.at(-1), `agent:${agentId}`);
      }
      const agent = await join(other.url, { agentId: 'a', mailbox: true });
      agent.on('message', () => {});
      // The mailbox that nobody empties has room again too.
      await until('over', () => told.length === 4);
      assert.deepEqual(await sender.send('b', 'x', { assured: true }), { stored: 1 });
    } finally {
      await closeAgents();
      await other.stop();
    }
  });

  it('are refused by a broker without a journal', async () => {
    const other = await startBroker({ shards: 1 });
    try {
      await assert.rejects(join(other.url, { agentId: 'a', mailbox: true }), refusedWith('NO_JOURNAL'));
      const publisher = await join(other.url);
      await assert.rejects(publisher.publish('a.b', 'x', { assured: true }), refusedWith('NO_JOURNAL'));
    } finally {
      await closeAgents();
      await other.stop();
    }
  });
});
