/** Several brokers in processes of their own, which are one cluster. */
import assert from 'node:assert/strict';
import { generateKeyPairSync } from 'node:crypto';
import type { Agent, Message } from '../../lib/client/index.js';
import type { LetterDetail, LetterSummary } from '../../lib/dead-letter.js';
import type { FlowbusError } from '../../lib/errors.js';
import type { ClusterNode } from '../../lib/mesh.js';
import { version } from '../../ops/cli/version.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { closeAgents, join } from './broker/node.js';
import { Command, endAll, type Run } from './cli/run.js';
import { type Member, publishNumbers, startCluster } from './member.js';

const { privateKey, publicKey } = generateKeyPairSync('ed25519');
const KEYS = { signingKey: privateKey, trustedKeys: [publicKey] };

describe('a cluster', function () {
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

  it('is listed by every node, itself first', async () => {
    const list = new Command(['cluster', '--json'], b.url);
    assert.equal(await list.exit(), 0, list.err);
    const nodes = list.lines.map((line) => JSON.parse(line) as ClusterNode);
    assert.deepEqual(
      nodes.map(({ node }) => node),
      ['node-b', 'node-a', 'node-c'],
    );
    assert.equal(nodes[0].roundTrip, null);
    for (const node of nodes) assert.equal(node.version, version());
    const shown = new Command(['cluster'], c.url);
    assert.equal(await shown.exit(), 0, shown.err);
    assert.match(
      shown.lines[0],
      /^NODE +STATE +SINCE \(UTC\) +RTT +AGENTS +IN +OUT +VERSION +MAILBOXES +COPIES +ADDRESSES$/,
    );
    assert.match(
      shown.lines[2],
      /^node-a +alive +[\d-]+ [\d:]+ +\d.* m?s +\d+ .* \d+\.\d+\.\d+ +0 +off +127\.0\.0\.1/,
    );
  });

  it('shows routes and changed agents on every node, and reaches all of a kind', async () => {
    const got: string[] = [];
    const [near, far] = await Promise.all(
      [a, b].map(({ url }, i) => join(url, { agentId: `baker-${i}`, agentType: 'baker' })),
    );
    for (const baker of [near, far]) {
      await baker.subscribe('bread.*', () => {});
      await baker.update({ capabilities: ['bake'], busy: baker === near });
      baker.on('message', (msg) => {
        got.push(msg.text());
        return baker.agentId;
      });
    }
    const asker = await join(c.url);
    const { nodes, counts, missing } = await asker.route('bread.rye');
    assert.deepEqual([nodes, counts.agents, missing], [['node-a', 'node-b'], 2, []]);
    const states = async () => (await asker.agents({ capability: 'bake' })).map(({ busy = false }) => busy);
    await until('the updates', async () => `${await states()}` === 'true,false');
    for (let i = 0; i < 4; i++)
      assert.equal((await asker.request({ capability: 'bake' }, 'one')).text(), 'baker-1');
    assert.equal((await asker.sendTo({ type: 'baker' }, 'all', { all: true })).reached, 2);
    await until('both messages', () => got.filter((text) => text === 'all').length === 2);
  });

  it('delivers a message from one node to subscribers on all nodes, once and in order', async () => {
    const COUNT = 2000;
    const got: number[][] = [];
    for (const [i, { url }] of [a, a, b, c].entries()) {
      const agent = await join(url, `subscriber-${i}`);
      const numbers: number[] = [];
      got.push(numbers);
      const subscription = await agent.subscribe('count.**', (message) => {
        numbers.push(message.json() as number);
      });
      await subscription.everywhere();
    }
    await publishNumbers(await join(c.url, 'publisher'), 'count.up', COUNT);
    await until('all', () => got.every(({ length }) => length >= COUNT));
    const expected = Array.from({ length: COUNT }, (_, i) => i);
    for (const numbers of got) assert.deepEqual(numbers, expected);
  });

  it('gives a new group the messages of every node after everywhere()', async () => {
    const worker = await join(a.url, 'worker');
    const publishers = await Promise.all([b, c].map(({ url }) => join(url)));
    let count = 0;
    for (let i = 0; i < 20; i++) {
      const subscription = await worker.subscribe(`fresh.${i}`, () => void count++, { group: 'crew' });
      await subscription.everywhere();
      for (const publisher of publishers) publisher.publish(`fresh.${i}`, '');
    }
    await until(
      () => `40 messages, but ${count}`,
      () => count === 40,
    );
  });

  it('stops sending to a node where nobody subscribes any more', async () => {
    const subscriber = await join(b.url, 'subscriber');
    const subscription = await subscriber.subscribe('gone.x', () => {});
    await subscription.everywhere();
    await subscription.unsubscribe();
    const sentTo = async () => (await c.nodes()).find(({ node }) => node === 'node-b')!.bytesOut;
    const publisher = await join(c.url, 'publisher');
    const mark = await join(b.url, 'mark');
    const seen: Message[] = [];
    await (await mark.subscribe('mark', (message) => void seen.push(message))).everywhere();
    publisher.publish('mark', '');
    await until('the mark', () => seen.length === 1);
    const before = await sentTo();
    for (let i = 0; i < 100; i++) publisher.publish('gone.x', 'x'.repeat(1000));
    publisher.publish('mark', '');
    await until('the next mark', () => seen.length === 2);
    assert.ok((await sentTo()) - before < 50_000);
  });

  it('lets agents ask, send to and find each other wherever they are', async () => {
    const [asker, answerer, other] = await Promise.all([
      join(a.url, { agentId: 'asker' }),
      join(b.url, { agentId: 'answerer', capabilities: ['add'], metadata: { room: 7 } }),
      join(c.url, { agentId: 'other' }),
    ]);
    answerer.on('message', (message) => (message.json() as number) + 1);
    const records = async (agent: Agent) => agent.agents({ capability: 'add', online: true });
    for (const agent of [asker, answerer, other]) {
      await until('the record', async () => (await records(agent)).length === 1);
      const [{ agentId, node, metadata }] = await records(agent);
      assert.deepEqual([agentId, node, metadata], ['answerer', 'node-b', { room: 7 }]);
    }
    assert.equal((await asker.request('answerer', 1)).json(), 2);
    const inbox: string[] = [];
    other.on('message', (message) => void inbox.push(`${message.from}: ${message.text()}`));
    const known = async () => (await answerer.agents({ online: true })).map(({ agentId }) => agentId);
    await until('the other is known', async () => (await known()).includes('other'));
    answerer.send('other', 'hello');
    await until('the letter', () => inbox.length === 1);
    assert.deepEqual(inbox, ['answerer: hello']);
    const worked: string[] = [];
    answerer.on('message', (message) => void worked.push(message.text()));
    other.sendTo({ capability: 'add' }, 5);
    await until('the work', () => worked.length > 0);
    await assert.rejects(asker.request('nobody', ''), { code: 'UNKNOWN_AGENT' });
  });

  it('keeps the signatures of live messages, jobs, requests and replies between nodes', async () => {
    const signer = await join(c.url, { agentId: 'signer', ...KEYS });
    const checker = await join(a.url, { agentId: 'checker', ...KEYS });
    const verdicts: boolean[] = [];
    const note = (message: Message) => void verdicts.push(message.verified);
    checker.on('message', (message) => message.verified);
    await checker.subscribe('signed.task', note, { group: 'checkers' });
    await (await checker.subscribe('signed.live', note)).everywhere();
    await until('the mailbox', () =>
      signer.publish('signed.task', 'task', { assured: true, ttl: 60_000 }).then(Boolean, () => false),
    );
    for (let i = 0; i < 20; i++) signer.publish('signed.live', i, { ttl: 60_000 });
    await until('all messages', () => verdicts.length === 21);
    assert.deepEqual(verdicts, Array(21).fill(true));
    await until(
      'the record',
      async () => (await signer.agents({ id: 'checker', online: true })).length === 1,
    );
    const reply = await signer.request('checker', 'signed?');
    assert.deepEqual([reply.json(), reply.verified], [true, true]);
  });

  it('keeps the signatures of past messages and last values from another node', async () => {
    const signer = await join(c.url, { agentId: 'historian', ...KEYS });
    const checker = await join(a.url, { agentId: 'latecomer', ...KEYS });
    const got: Message[] = [];
    const keep = (message: Message) => void got.push(message);
    const live = await checker.subscribe('signed.*', keep);
    await live.everywhere();
    signer.publish('signed.past', 'past');
    signer.publish('signed.value', 'value', { retain: true });
    await until('the live messages', () => got.length === 2);
    await live.unsubscribe();
    await checker.subscribe('signed.past', keep, { replay: 1 });
    await checker.subscribe('signed.value', keep);
    await until('the stored messages', () => got.length === 4);
    assert.ok(got.slice(2).every(({ replayed, retained, verified }) => (replayed || retained) && verified));
    signer.publish('signed.value', '', { retain: true });
  });

  it('shows, replays and purges its dead letters from any node, wherever they are', async () => {
    const dlq = async (...args: string[]): Promise<string[]> => {
      const run = new Command(['dlq', ...args, '--json'], c.url);
      assert.equal(await run.exit(), 0, run.err);
      return run.lines;
    };
    const sender = await join(c.url, { agentId: 'sender', ...KEYS });
    let broken = true;
    const got: string[] = [];
    // Mailboxes are shared out by name: two of these four to each node that keeps a journal.
    const names = ['clerk-2', 'clerk-4', 'clerk-3', 'clerk-6'];
    for (const [i, agentId] of names.entries()) {
      const agent = await join([a, b, c][i % 3].url, { agentId, mailbox: true, ...KEYS });
      agent.on('error', () => {});
      agent.on('message', (message) => {
        if (broken) throw new Error('no paper');
        got.push(`${agentId}: ${message.text()}, verified: ${message.verified}`);
      });
      // Its node may not know the mailbox yet.
      await until('the mailbox', () =>
        sender.send(agentId, 'a form', { assured: true, retry: { maxAttempts: 1 } }).then(
          () => true,
          ({ code }: FlowbusError) => {
            assert.equal(code, 'NO_MAILBOX');
            return false;
          },
        ),
      );
    }
    let letters: LetterSummary[] = [];
    await until('four dead letters', async () => {
      letters = (await dlq('ls')).map((line) => JSON.parse(line));
      return letters.length === 4;
    });
    assert.deepEqual(letters.map(({ id }) => id.split('@')[1]).sort(), [
      'node-a',
      'node-a',
      'node-b',
      'node-b',
    ]);
    for (const { id, mailbox } of letters) {
      const [line] = await dlq('show', id);
      const { data, reason, attempts } = JSON.parse(line) as LetterDetail;
      assert.deepEqual([data, attempts[0].consumer], ['a form', mailbox.replace('agent:', '')]);
      assert.match(reason, /no paper/);
    }
    assert.equal(JSON.parse((await dlq('purge', letters[0].id))[0]).done, 1);
    broken = false;
    assert.equal(JSON.parse((await dlq('replay', '--all'))[0]).done, 3);
    await until('the forms', () => got.length === 3);
    const left = letters
      .slice(1)
      .map(({ mailbox }) => `${mailbox.replace('agent:', '')}: a form, verified: true`);
    assert.deepEqual(got.sort(), left.sort());
    assert.deepEqual(await dlq('ls'), []);
  });
});
