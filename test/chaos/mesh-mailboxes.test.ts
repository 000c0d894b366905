/** Agents on every node of a real cluster publish to and consume from mailboxes on any node. */
import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { join as joinPath } from 'node:path';
import type { Agent, Message } from '../../lib/client/index.js';
import { mailboxName } from '../../lib/mailbox.js';
import { heaviest } from '../../shards/live/control/rendezvous.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { endAll, type Run } from '../integration/cli/run.js';
import { freePort, Member, untilComplete } from '../integration/member.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const ASSURED = { assured: true, timeout: 2000 } as const;

describe('mailboxes of a cluster', function () {
  this.timeout(240_000);

  const runs: Run[] = [];
  let dir: string;
  let a: Member;
  let b: Member;
  let lone: Member;
  let members: Member[];

  /** Gives the tests of the calling suite three nodes. */
  function shareCluster(replicas: string): void {
    before(() => start(replicas));
    after(stop);
  }

  async function start(replicas: string): Promise<void> {
    dir = tempDir('mail');
    const seed = await freePort();
    const others = ['--join', `127.0.0.1:${seed}`, '--mesh-port', String(await freePort())];
    const last = ['--join', `127.0.0.1:${seed}`, '--mesh-port', String(await freePort())];
    a = new Member(
      dir,
      runs,
      'a',
      ...['--data-dir', 'a', '--shards=2', '--min-shards=2', replicas, '--mesh-port', String(seed)],
    );
    b = new Member(dir, runs, 'b', ...['--data-dir', 'b', '--shards', '1', replicas], ...others);
    lone = new Member(dir, runs, 'lone', ...['--data-dir', 'lone', '--shards=1', replicas], ...last);
    members = [a, b, lone];
    // Start them in sequence, because starting all at once is slow on few cores.
    for (const member of members) await member.start();
    await untilComplete(members);
  }

  async function stop(): Promise<void> {
    await endAll(runs);
    for (const run of runs) if (run.child.signalCode === null) assert.equal(run.child.exitCode, 0, run.err);
  }

  afterEach(closeAgents);

  let serial = 0;
  /**
   * Names a new group whose mailbox lives on the given node. `also` is its pattern, if it needs a specific
   * one.
   */
  function groupOn({ name }: Member, also?: string): { group: string; pattern: string; topic: string } {
    for (;;) {
      const group = `group-${++serial}`;
      const pattern = also ?? `${group}.*`;
      const home = heaviest(
        mailboxName('group', group, pattern),
        members.map((member) => member.name),
      );
      if (home === name) return { group, pattern, topic: `${group}.x` };
    }
  }

  /** One agent on each node. */
  function oneOfEach(name: string): Promise<Agent[]> {
    return Promise.all(members.map((member) => join(member.url, `${name}-${member.name}-${++serial}`)));
  }

  /** Repeats a publish until it is stored, and returns the result. */
  async function untilStored(agent: Agent, topic: string, text: string): Promise<{ stored: number }> {
    let result: { stored: number } | null = null;
    await until(`${text} to be stored`, async () => {
      result = await agent.publish(topic, text, { ...ASSURED, messageId: text }).catch(() => null);
      return result !== null;
    });
    return result!;
  }

  describe('with replicas 1', () => {
    shareCluster('--replicas=1');

    for (const at of [0, 1, 2])
      it(`of a group deliver each message once, whichever node published it: home ${at + 1} of 3`, async () => {
        const { group, pattern, topic } = groupOn(members[at]);
        const consumer = await join(b.url, `consumer-${at}`);
        const got: Message[] = [];
        await consumer.subscribe(pattern, (message) => void got.push(message), { group });
        const publishers = await oneOfEach('publisher');
        for (const publisher of publishers)
          for (let n = 0; n < 20; n++)
            assert.deepEqual(await publisher.publish(topic, n, ASSURED), { stored: 1 });
        await until('all', () => got.length === 60);
        for (const { agentId } of publishers)
          assert.deepEqual(
            got.filter(({ from }) => from === agentId).map((message) => message.json()),
            Array.from({ length: 20 }, (_, n) => n),
          );
        assert.ok(got.every(({ redelivered }) => redelivered === 0));
      });

    it('of an agent keep messages while it is away, and deliver them on another node', async () => {
      const agentId = 'wanderer';
      for (const [i, member] of members.entries()) {
        const agent = await join(member.url, { agentId, mailbox: true });
        const got: string[] = [];
        agent.on('message', (message) => void got.push(message.text()));
        await until('what was sent meanwhile', () => got.length === (i === 0 ? 0 : 3));
        assert.deepEqual(got.sort(), i === 0 ? [] : members.map(({ name }) => `${i - 1} ${name}`).sort());
        // Acks are sent before the agent leaves.
        await agent.drain();
        await agent.close();
        for (const [at, sender] of (await oneOfEach('sender')).entries())
          await sender.send(agentId, `${i} ${members[at].name}`, ASSURED);
      }
    });

    it('of a capability are shared by its agents on all nodes', async () => {
      const got: string[][] = [[], [], []];
      for (const [i, { url }] of members.entries()) {
        const able = await join(url, { agentId: `able-${i}`, capabilities: ['ocr'] });
        await able.subscribe({ capability: 'ocr' }, (message) => void got[i].push(message.text()), {
          prefetch: 1,
        });
      }
      const senders = await oneOfEach('sender');
      for (let n = 0; n < 10; n++)
        for (const [i, sender] of senders.entries())
          await sender.sendTo({ capability: 'ocr' }, `${i} ${n}`, ASSURED);
      await until('all', () => got.flat().length === 30);
      assert.equal(new Set(got.flat()).size, 30);
      assert.ok(got.every(({ length }) => length > 0));
    });

    it('refuse publishes while their node is down, and keep their messages until it returns', async () => {
      const { group, pattern, topic } = groupOn(lone);
      const got: Message[] = [];
      const consumer = await join(a.url, 'stays');
      await consumer.subscribe(pattern, (message) => void got.push(message), { group });
      const publisher = await join(b.url, 'publisher');
      publisher.on('error', () => {});
      await publisher.publish(topic, 'before', ASSURED);
      await until('the first', () => got.length === 1);
      await lone.kill();
      await until('a refusal', async () => {
        try {
          await publisher.publish(topic, 'meanwhile', { ...ASSURED, messageId: 'meanwhile' });
          return assert.fail('stored nowhere');
        } catch (error) {
          const { code, retriable } = error as { code: string; retriable: boolean };
          return code === 'MAILBOX_UNAVAILABLE' && retriable;
        }
      });
      await lone.start();
      await untilStored(publisher, topic, 'meanwhile');
      await until('the last', () => got.at(-1)?.text() === 'meanwhile');
      const first = got.filter(({ redelivered }) => redelivered === 0).map((message) => message.text());
      assert.deepEqual(first, ['before', 'meanwhile']);
    });
  });

  describe('with replicas 2', () => {
    shareCluster('--replicas=2');

    it('keep all acked messages when their node is killed under load', async () => {
      const { group, pattern, topic } = groupOn(b);
      const acked: string[] = [];
      const got: Message[] = [];
      for (const { url } of [a, lone]) {
        const consumer = await join(url, `consumer-${++serial}`);
        await consumer.subscribe(pattern, (message) => void got.push(message), { group });
      }
      let goesOn = true;
      /** Publishes in sequence, and repeats each message until it is acked. */
      const publish = async ({ url, name }: Member): Promise<void> => {
        const publisher = await join(url, `publisher-${name}`);
        publisher.on('error', () => {});
        for (let n = 0; goesOn; n++) {
          await untilStored(publisher, topic, `${name} ${n}`);
          acked.push(`${name} ${n}`);
        }
      };
      const untilMore = async (what: string): Promise<void> => {
        for (const { name } of [a, lone]) {
          const count = () => acked.filter((text) => text.startsWith(name)).length;
          const enough = count() + 20;
          await until(`more from ${name} ${what}`, () => count() >= enough);
        }
        const enough = got.length + 20;
        await until(`more to come ${what}`, () => got.length >= enough);
      };
      const published = [publish(a), publish(lone)];
      await untilMore('before');
      await b.kill();
      await untilMore('without its node');
      await b.start();
      await untilComplete(members);
      await untilMore('with its node');
      goesOn = false;
      await Promise.all(published);
      const lacking = () => {
        const texts = new Set(got.map((message) => message.text()));
        return acked.filter((text) => !texts.has(text));
      };
      // Long enough for a lease to end, because a late message is not a lost one.
      await until('all that was acked', () => lacking().length === 0, { limit: 45_000 }).catch(() => {});
      assert.deepEqual(lacking(), [], `of ${acked.length} acked`);
      const first = got.filter(({ redelivered }) => redelivered === 0).map((message) => message.text());
      assert.equal(new Set(first).size, first.length, 'twice, and not flagged');
    });

    it('survive a node that loses its disk and returns before it is declared dead', async () => {
      const { group, pattern, topic } = groupOn(b);
      const elsewhere = groupOn(a, pattern).group;
      const got: string[][] = [[], []];
      const consume = async ({ url }: Member) => {
        for (const [i, name] of [group, elsewhere].entries()) {
          const consumer = await join(url, `consumer-${++serial}`);
          await consumer.subscribe(pattern, (message) => void got[i].push(message.text()), { group: name });
        }
      };
      await consume(lone);
      await closeAgents();
      const acked: string[] = [];
      let goesOn = true;
      const publish = async ({ url, name }: Member): Promise<void> => {
        const publisher = await join(url, `publisher-${name}`);
        publisher.on('error', () => {});
        for (let n = 0; goesOn; n++) {
          const text = `${name} ${n}`;
          // A publisher whose ack counted only one mailbox would not repeat the message.
          assert.equal((await untilStored(publisher, topic, text)).stored, 2, text);
          acked.push(text);
        }
      };
      const published = Promise.all([publish(a), publish(lone)]);
      await until('some', () => acked.length > 200);
      await b.kill();
      rmSync(joinPath(dir, 'b'), { recursive: true });
      await b.start();
      await untilComplete(members);
      const enough = acked.length + 200;
      await Promise.race([published, until('more', () => acked.length > enough)]);
      goesOn = false;
      await published;
      await consume(b);
      for (const texts of got)
        await until('all that was acked', () => {
          const all = new Set(texts);
          return acked.every((text) => all.has(text));
        });
    });
  });
});
