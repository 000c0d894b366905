/** A cluster of three brokers whose nodes and mesh engines are killed, retired or refused. */
import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import { setTimeout } from 'node:timers/promises';
import type { Agent, Message } from '../../lib/client/index.js';
import type { LetterPage } from '../../lib/dead-letter.js';
import type { FlowbusError } from '../../lib/errors.js';
import type { MailboxSummary } from '../../lib/mailbox.js';
import { closeAgents, join, nameOn } from '../integration/broker/node.js';
import { Command, endAll, Run } from '../integration/cli/run.js';
import { freePort, Member, publishNumbers, startCluster, untilComplete } from '../integration/member.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

/** Retries while the answer is MAILBOX_UNAVAILABLE. */
async function persisting<T>(ask: () => Promise<T>): Promise<T> {
  const answers: T[] = [];
  await until('the mailboxes', async () => {
    try {
      answers.push(await ask());
      return true;
    } catch (error) {
      if ((error as FlowbusError).code === 'MAILBOX_UNAVAILABLE') return false;
      throw error;
    }
  });
  return answers[0];
}

/** Works on Linux only. */
function pidOfMesh(member: Member): string | undefined {
  return readdirSync('/proc').find((pid) => {
    try {
      const parent = / (\d+) /.exec(readFileSync(`/proc/${pid}/stat`, 'latin1').replace(/^.*\) \S/, ''))?.[1];
      return (
        Number(parent) === member.pid &&
        readFileSync(`/proc/${pid}/cmdline`, 'latin1').includes('first-shard')
      );
    } catch {
      return false;
    }
  });
}

describe('a cluster that loses nodes', function () {
  this.timeout(120_000);

  const runs: Run[] = [];
  let dir: string;

  let a: Member;
  let b: Member;
  let c: Member;

  before(async () => {
    dir = tempDir('mesh');
    [a, b, c] = await startCluster(dir, runs);
  });
  afterEach(closeAgents);
  after(async () => {
    await endAll(runs);
    for (const run of runs) if (run.child.signalCode === null) assert.equal(run.child.exitCode, 0, run.err);
  });

  it('announces on every node that an agent joined or was killed', async () => {
    const watcher = await join(c.url, 'watcher');
    const seen: string[] = [];
    const subscription = await watcher.subscribe(
      'system.agent.walker.*',
      ({ topic }) => void seen.push(topic),
    );
    await subscription.everywhere();
    const walker = new Run(['reply', 'x', '--agent-id', 'walker', '--url', a.url], {}, dir);
    runs.push(walker);
    await until('the arrival', () => seen.includes('system.agent.walker.online'));
    const stateAt = async (member: Member) => {
      const agent = await join(member.url, `asks-${member.name}`);
      return (await agent.agents({ id: 'walker' }))[0]?.state;
    };
    await until('walker online', async () => (await stateAt(b)) === 'online');
    walker.child.kill('SIGKILL');
    await until('the end', () => seen.includes('system.agent.walker.offline'));
    await until('walker offline', async () => (await stateAt(b)) === 'offline');
  });

  it('reaches an agent from every node as soon as it has connected, or has added a capability', async () => {
    const asker = await join(a.url, 'first-asker');
    for (let n = 0; n < 5; n++) {
      const helper = await join(b.url, `helper-${n}`);
      helper.on('message', () => 'hello');
      assert.equal((await asker.request(helper.agentId, 'x')).text(), 'hello');
      await helper.update({ capabilities: [`greet-${n}`] });
      assert.equal((await asker.request({ capability: `greet-${n}` }, 'x')).text(), 'hello');
    }
  });

  it('keeps delivering when a node is killed under load, and lets it rejoin', async () => {
    const COUNT = 5000;
    const lost = await join(b.url, { agentId: 'lost', reconnect: false });
    lost.on('error', () => {});
    const publisher = await join(a.url, 'publisher');
    const subscriber = await join(c.url, 'subscriber');
    const numbers: number[] = [];
    await (await lost.subscribe('load.**', () => {})).everywhere();
    await (
      await subscriber.subscribe('load.**', (message) => void numbers.push(message.json() as number))
    ).everywhere();
    const untilLostIs = async (state: string) => {
      for (const agent of [publisher, subscriber])
        await until(
          `its agent ${state}`,
          async () => (await agent.agents({ id: 'lost' }))[0]?.state === state,
        );
    };
    // Gossip may be slower than the subscription, and a node never lists an agent that it has not heard of.
    await untilLostIs('online');
    const published = publishNumbers(publisher, 'load.x', COUNT);
    await until('some', () => numbers.length > 0);
    await b.kill();
    await published;
    await until('all', () => numbers.length === COUNT);
    assert.deepEqual(
      numbers,
      Array.from({ length: COUNT }, (_, i) => i),
    );
    await untilLostIs('offline');
    const dead = (await a.nodes()).find(({ node }) => node === 'node-b');
    assert.deepEqual([dead?.state, dead?.agents], ['dead', 0]);
    const response = await fetch(`${a.url.replace('ws', 'http')}/v1/dead-letters`);
    assert.deepEqual(((await response.json()) as LetterPage).missing, ['node-b']);
    await b.start();
    await untilComplete([a, b, c]);
    const back = await join(b.url, 'back');
    const heard: string[] = [];
    await (await back.subscribe('news', (message) => void heard.push(message.text()))).everywhere();
    publisher.publish('news', 'from a');
    subscriber.publish('news', 'from c');
    await until(
      () => `the news: ${heard}`,
      () => heard.length === 2,
    );
    assert.deepEqual(heard.sort(), ['from a', 'from c']);
  });

  it('gives last values to new subscribers on every node, also on a restarted one', async () => {
    /** Checks that a new subscriber on this node receives exactly the expected values. */
    const assertGiven = async (member: Member, expected: string[]) => {
      const agent = await join(member.url, `late-${member.name}`);
      const got: string[] = [];
      await agent.subscribe('state.*', (message) => {
        got.push(`${message.topic} ${message.text()} ${message.retained ? 'retained' : 'live'}`);
      });
      await until(
        () => `the values on ${member.name}: ${got}`,
        () => got.length >= expected.length,
      );
      await agent.agents({ limit: 1 });
      assert.deepEqual(got.sort(), expected, member.name);
      await agent.close();
    };
    // A value that is still on its way to a node would reach a new subscriber there as a live message.
    const seen: string[] = [];
    for (const { name, url } of [b, c]) {
      const watcher = await join(url, `watcher-${name}`);
      await (await watcher.subscribe('state.*', ({ topic }) => void seen.push(topic))).everywhere();
    }
    const [publisher, other] = await Promise.all([join(a.url, 'publisher'), join(b.url, 'other')]);
    for (const topic of ['state.x', 'state.y', 'state.z']) publisher.publish(topic, 'of a', { retain: true });
    await until('three on two nodes', () => seen.length === 6);
    await assertGiven(b, ['state.x of a retained', 'state.y of a retained', 'state.z of a retained']);
    other.publish('state.x', 'of b', { retain: true });
    other.publish('state.z', '', { retain: true });
    await until('two more on both', () => seen.length === 10);
    const expected = ['state.x of b retained', 'state.y of a retained'];
    for (const member of [b, c]) await assertGiven(member, expected);
    await b.kill();
    await b.start();
    await untilComplete([a, b, c]);
    for (const member of [a, b, c]) await assertGiven(member, expected);
  });

  it('stores in remote mailboxes for the first agent of a restarted node', async () => {
    const GROUPS = 6;
    const member = await join(a.url, 'member');
    for (let n = 0; n < GROUPS; n++) await member.subscribe('early.*', () => {}, { group: `early-${n}` });
    for (let round = 0; round < 3; round++) {
      await c.kill();
      await c.start();
      const early = await join(c.url, 'early');
      // On a busy machine a node takes agents before it has heard of all the others.
      const stored = await persisting(() => early.publish('early.x', 'x', { assured: true }));
      assert.deepEqual(stored, { stored: GROUPS });
      await early.close();
    }
    await untilComplete([a, b, c]);
  });

  it('lists and removes mailboxes from any node, wherever they live', async () => {
    const mailbox = async (...args: string[]): Promise<string[]> => {
      const run = new Command(['mailbox', ...args, '--json'], c.url);
      assert.equal(await run.exit(), 0, run.err);
      return run.lines;
    };
    const member = await join(a.url, 'member');
    const groups = Array.from({ length: 8 }, (_, i) => `gone-${i}`);
    for (const group of groups) await member.subscribe('gone.*', () => {}, { group });
    await member.close();
    const sender = await join(b.url, 'sender');
    await until('all mailboxes', async () => {
      const { stored } = await sender.publish('gone.x', 'for nobody', { assured: true });
      return stored === groups.length;
    });
    const found = (await mailbox('ls', '--kind', 'group'))
      .map((line) => JSON.parse(line) as MailboxSummary)
      .filter(({ pattern }) => pattern === 'gone.*');
    assert.deepEqual(
      found.map(({ name }) => name),
      groups.map((group) => `group:${group}:gone.*`),
    );
    assert.deepEqual([...new Set(found.map(({ node }) => node))].sort(), ['node-a', 'node-b']);
    for (const { name, waiting } of found)
      assert.equal(JSON.parse((await mailbox('rm', name, '--force'))[0]).purged, waiting);
    await until('no mailbox', () =>
      sender.publish('gone.x', 'for nobody', { assured: true }).then(
        () => false,
        ({ code }) => code === 'NO_MAILBOX',
      ),
    );
  });

  it('survives the death of a mesh engine without disconnecting the agents of other shards', async () => {
    if (process.platform !== 'linux') return;
    const [publisher, near, far] = await Promise.all([
      join(a.url, nameOn(1, 'publisher')),
      join(a.url, nameOn(1, 'near')),
      join(c.url, 'far'),
    ]);
    let disconnects = 0;
    for (const agent of [publisher, near]) agent.on('disconnect', () => disconnects++);
    const got: Record<string, string[]> = { near: [], far: [] };
    for (const [name, agent] of Object.entries({ near, far }))
      await (await agent.subscribe('both', (message) => void got[name].push(message.text()))).everywhere();
    const before = pidOfMesh(a);
    assert.ok(before !== undefined);
    process.kill(Number(before), 'SIGKILL');
    publisher.publish('both', 'at once');
    await until('the near one', () => got.near.length === 1);
    await until('another mesh worker', () => ![undefined, before].includes(pidOfMesh(a)));
    await untilComplete([a, b, c]);
    await until('the far one', () => {
      publisher.publish('both', 'again');
      return got.far.includes('again');
    });
    assert.equal(disconnects, 0);
  });

  it('moves the mailboxes of a retiring node with their running jobs, and refuses to retire the last node', async () => {
    const member = await join(c.url, 'leaver');
    const got: string[] = [];
    const GROUPS = 6;
    const finishes: (() => void)[] = [];
    const work = async (message: Message): Promise<void> => {
      got.push(message.text());
      if (message.text() === 'long') await new Promise<void>((resolve) => finishes.push(resolve));
    };
    const joinGroups = async (agent: Agent): Promise<void> => {
      for (let n = 0; n < GROUPS; n++) await agent.subscribe('leave.*', work, { group: `leave-${n}` });
    };
    await joinGroups(member);
    await member.publish('leave.x', 'long', { assured: true, key: 'k' });
    await until('the long tasks', () => got.length === GROUPS);
    // This idle worker reaches the new homes first, because they are on its node.
    await joinGroups(await join(a.url, 'idler'));
    const retire = ({ url }: Member) => {
      const run = new Run(['cluster', 'retire', '--url', url]);
      runs.push(run);
      return run;
    };
    const first = retire(b);
    assert.equal(await first.exit(), 0, first.err);
    assert.match(first.out, /^the node has no mailboxes left/);
    assert.deepEqual(await member.publish('leave.x', 'x', { assured: true }), { stored: GROUPS });
    await until('all groups', () => got.length >= 2 * GROUPS);
    await member.publish('leave.x', 'next', { assured: true, key: 'k' });
    for (const finish of finishes) finish();
    await until('the next tasks of the key', () => got.filter((text) => text === 'next').length === GROUPS);
    assert.deepEqual(
      got,
      ['long', 'x', 'next'].flatMap((text) => Array(GROUPS).fill(text)),
    );
    const last = new Command(['cluster', 'retire'], a.url);
    assert.equal(await last.exit(), 1);
    assert.match(last.err, /No other node can take .*CANNOT_RETIRE/);
    const list = new Command(['cluster'], a.url);
    await list.exit();
    assert.match(list.out, /^node-b +retir(ed|ing) /m);
    assert.equal(await new Command(['cluster', 'retire', '--cancel'], b.url).exit(), 0);
    await until('the cancellation', async () => (await a.nodes()).every(({ retiring }) => !retiring));
  });

  it('leaves out a node whose meshAllow lacks it, and that node answers 503 with the reason', async () => {
    const allow = ['--mesh-allow', '12D3KooWQsH9bmGtARS92NZ9uGtqtcLTxJAh66P1FfvkhjGTQqvE'];
    const stranger = new Member(
      dir,
      runs,
      'stranger',
      '--shards',
      '1',
      '--mesh-port',
      '0',
      ...allow,
      '--join',
      a.address,
    );
    await stranger.start();
    const ready = ({ url }: Member) => fetch(`${url.replace('ws', 'http')}/readyz`);
    const answer = await ready(stranger);
    assert.equal(answer.status, 503);
    assert.match(await answer.text(), /the cluster refuses this node: .* is not in the meshAllow/);
    assert.match(stranger.run!.err, /not ready, because the cluster refuses this node/);
    assert.equal((await ready(a)).status, 200);
  });

  it('keeps a ready node ready, and a refused one refused, when their mesh engines restart', async () => {
    if (process.platform !== 'linux') return;
    const ports = [await freePort(), await freePort()];
    const seeds = ports.map((port) => `127.0.0.1:${port}`).join();
    const pair = ['right', 'wrong'].map((name, i) => {
      const flags = ['--mesh-port', `${ports[i]}`, '--join', seeds, '--mesh-secret', name.repeat(8)];
      return new Member(dir, runs, name, '--shards', '1', ...flags);
    });
    for (const member of pair) await member.start();
    const status = async ({ url }: Member) => (await fetch(`${url.replace('ws', 'http')}/readyz`)).status;
    for (const member of pair) {
      const from = member.run!.err.length;
      process.kill(Number(pidOfMesh(member)), 'SIGKILL');
      await until('the new worker has dialled', () => member.run!.err.includes('another mesh secret', from));
      await setTimeout(3000);
      await until('the verdict', async () => (await status(pair[1])) === 503);
      assert.equal(await status(pair[0]), 200);
    }
  });
});
