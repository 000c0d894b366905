/** How the SDK and the command line receive large and packed payloads. The receiver's reads pass a gate. */
import assert from 'node:assert/strict';
import { generateKeyPairSync, randomBytes } from 'node:crypto';
import { readFileSync, writeFileSync } from 'node:fs';
import { join as path } from 'node:path';
import { setTimeout as pause } from 'node:timers/promises';
import type { Agent, ConnectOptions, FlowbusError, Gap, Message } from '../../lib/client/index.js';
import type { LetterPage } from '../../lib/dead-letter.js';
import type { PayloadCall } from '../../lib/wire/payload-calls.js';
import { SECRET_SIZE } from '../../lib/wire/stand-in.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, fetchPage, join, startBroker } from '../integration/broker/node.js';
import { Command, endAll, Run } from '../integration/cli/run.js';
import { tokenFor } from '../integration/security/secured.js';
import { PartGate } from '../support/part-gate.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const MAX_MESSAGE = 1024 * 1024;
const LARGE = randomBytes(300_000);
const LARGEST = randomBytes(MAX_MESSAGE);
const WORDS = { words: 'many words '.repeat(2000) };
const KEY = generateKeyPairSync('ed25519');

const nameOf = (message: Message): string => (message.payloadSize > 1000 ? 'large' : message.text());
const elsewhere = (call: PayloadCall): PayloadCall =>
  call.call === 'stream'
    ? { ...call, address: '0'.repeat(SECRET_SIZE) + call.address.slice(SECRET_SIZE) }
    : call;

describe('receiving large payloads', function () {
  this.timeout(60_000);
  let node: RunningNode;
  let gate: PartGate;
  let sender: Agent;
  let topic: string;
  let serial = 0;
  let got: string[];
  let gaps: Gap[];
  let errors: FlowbusError[];
  const note = (message: Message): void => void got.push(nameOf(message));
  const arrival = (count: number): Promise<void> =>
    until(
      () => `${count} messages, not ${got}`,
      () => got.length >= count,
    );
  const download = (count = 1): Promise<void> => until('a download', () => gate.downloads >= count);

  before(async () => {
    const dataDir = tempDir('receive');
    const limits = { maxMessage: MAX_MESSAGE, payloadPool: 16 * MAX_MESSAGE };
    node = await startBroker({ shards: 4, dataDir, history: ['kept.*'], ...limits });
  });
  after(() => node.stop());
  beforeEach(async () => {
    [got, gaps, errors, topic] = [[], [], [], `t${++serial}`];
    gate = await PartGate.open(node.url);
    sender = await join(node.url, { signingKey: KEY.privateKey });
  });
  afterEach(async () => {
    await closeAgents();
    gate.close();
  });

  async function receiver(options: ConnectOptions = {}): Promise<Agent> {
    const agent = await join(gate.url, { trustedKeys: KEY.publicKey, ...options });
    agent.on('gap', (gap) => void gaps.push(gap));
    agent.on('error', (error) => void errors.push(error));
    return agent;
  }

  describe('live', () => {
    it('gives all subscriptions the real payload, from one download', async () => {
      const agent = await receiver();
      const seen: Message[][] = [];
      for (const options of [{}, { maxInFlight: 1 }, { whenSlow: 'skip' }] as const) {
        const mine: Message[] = [];
        seen.push(mine);
        await agent.subscribe(topic, (message) => void mine.push(message), options);
      }
      sender.publish(topic, LARGEST, { headers: { a: 'b' } });
      sender.publish(topic, WORDS, { compress: true });
      await until('both messages', () => seen.every(({ length }) => length === 2));
      for (const [large, packed] of seen) {
        assert.ok(LARGEST.equals(large.payload));
        assert.deepEqual(
          [large.encoding, large.payloadSize, large.headers],
          ['bytes', MAX_MESSAGE, { a: 'b' }],
        );
        assert.deepEqual([packed.encoding, packed.compressed, packed.toJSON().data], ['json', false, WORDS]);
        assert.ok(large.verified && packed.verified);
      }
      assert.deepEqual([gate.downloads, gate.count('done')], [1, 1]);
    });

    it('unpacks last values and replayed messages, and reports a replayed payload that is gone', async () => {
      const first = await join(node.url);
      await first.subscribe(`kept.${topic}`, note);
      sender.publish(`kept.${topic}`, WORDS, { compress: true });
      sender.publish(`kept.${topic}`, LARGE);
      sender.publish(`kept.${topic}`, 'last');
      sender.publish(topic, WORDS, { compress: true, retain: true });
      await arrival(3);
      gate.change = elsewhere;
      const agent = await receiver();
      const late: unknown[] = [];
      await agent.subscribe(`kept.${topic}`, (message) => void late.push(message.toJSON().data), {
        replay: 10,
      });
      await until('the history', () => late.length === 2);
      await agent.subscribe(topic, (message) => void late.push([message.retained, message.json()]));
      await until('the last value', () => late.length === 3);
      assert.deepEqual(late, [WORDS, 'last', [true, WORDS]]);
      assert.deepEqual(gaps, [{ missed: 1, reason: 'payload-gone' }]);
    });

    it('lets higher priorities, other topics and replies pass, and keeps the order of the rest', async () => {
      const agent = await receiver({ maxInFlight: 1 });
      await agent.subscribe(`${topic}.*`, async (message) => note(message));
      sender.on('message', () => 'reply');
      gate.hold();
      sender.publish(`${topic}.a`, LARGE, { priority: 'low' });
      // These take far more than the credit that the agent gives at first.
      for (let i = 0; i < 500; i++) sender.publish(`${topic}.a`, `${i}`.padEnd(900), { priority: 'low' });
      await download();
      await sender.flush();
      const passing = ['normal', 'high', 'critical'] as const;
      for (const [i, priority] of passing.entries()) {
        sender.publish(`${topic}.a`, priority, { priority });
        await arrival(i + 1);
      }
      sender.publish(`${topic}.b`, 'other', { priority: 'low' });
      await arrival(4);
      assert.equal((await agent.request(sender.agentId, '', { priority: 'low' })).text(), 'reply');
      gate.release();
      await arrival(505);
      assert.deepEqual(got.slice(0, 5), [...passing, 'other', 'large']);
      assert.deepEqual(got.slice(5).map(Number), [...Array(500).keys()]);
    });

    for (const [what, connecting, subscribing, downloads] of [
      ['agent', { maxInFlight: 1 }, {}, 2],
      ['subscription', {}, { maxInFlight: 1 }, 3],
    ] as const) {
      it(`reads only a little ahead of a busy ${what}`, async () => {
        const agent = await receiver(connecting);
        let finish = (): void => {};
        const busy = new Promise<void>((resolve) => {
          finish = resolve;
        });
        await agent.subscribe(
          topic,
          (message) => {
            note(message);
            return busy;
          },
          subscribing,
        );
        await agent.subscribe(`${topic}.end`, note, { whenSlow: 'skip' });
        for (let i = 0; i < 4; i++) sender.publish(topic, LARGEST);
        await sender.flush();
        await arrival(1);
        sender.publish(`${topic}.end`, 'end');
        await arrival(2);
        await until('the ends of the downloads', () => gate.count('done') >= downloads);
        await agent.agents();
        assert.equal(gate.downloads, downloads);
        finish();
        await arrival(5);
      });
    }

    it('keeps the newest for `latest`, and does not hold the publisher', async () => {
      const agent = await receiver();
      await agent.subscribe(topic, note, { whenSlow: 'latest' });
      gate.hold();
      // Together they exceed the publisher's share of the pool.
      for (let i = 0; i < 8; i++) sender.publish(topic, LARGEST);
      await sender.flush();
      await until('the skipped payloads', () => gate.count('done') === 6);
      sender.publish(topic, 'newer', { priority: 'high' });
      await until('the other two', () => gate.count('done') === 8);
      gate.release();
      sender.publish(topic, 'end');
      await arrival(2);
      assert.deepEqual(got, ['newer', 'end']);
    });

    it('drops a message whose time to live ends during its download (alone)', async () => {
      const agent = await receiver();
      await agent.subscribe(topic, note);
      gate.hold();
      sender.publish(topic, LARGE, { ttl: 1000 });
      sender.publish(topic, 'next');
      await download();
      await pause(1100);
      gate.release();
      await arrival(1);
      assert.deepEqual([got, gaps], [['next'], []]);
      assert.ok(gate.count('stream') < 2, 'it has read all parts');
    });

    it('goes on after a lost connection, and `drain()` waits for it', async () => {
      const agent = await receiver();
      await agent.subscribe(topic, note);
      gate.hold();
      sender.publish(topic, LARGE);
      await download();
      gate.cut();
      gate.hold();
      await download(2);
      const drained = agent.drain();
      await agent.agents();
      gate.release();
      await drained;
      assert.deepEqual(got, ['large']);
    });

    it('reports a payload that is gone as a gap, and tells a requester', async () => {
      const agent = await receiver();
      await agent.subscribe(topic, note);
      agent.on('message', note);
      gate.change = elsewhere;
      sender.publish(topic, LARGE);
      sender.publish(topic, 'next');
      await arrival(1);
      await assert.rejects(sender.request(agent.agentId, LARGE), {
        code: 'HANDLER_FAILED',
        message: /cannot be read/,
      });
      assert.deepEqual([got, errors], [['next'], []]);
      assert.deepEqual(gaps, Array(2).fill({ missed: 1, reason: 'payload-gone' }));
    });
  });

  describe('replies', () => {
    it('arrive although the replier has left meanwhile', async () => {
      const agent = await receiver();
      sender.on('message', () => LARGE);
      gate.hold();
      const reply = agent.request(sender.agentId, '', { timeout: 30_000 });
      await download();
      await sender.close();
      // The agent checks each second whether the replier is there, and gives up at the third check.
      await pause(3300);
      gate.release();
      assert.ok(LARGE.equals((await reply).payload));
    });

    it('are not read for a request that has ended', async () => {
      const agent = await receiver();
      const asked = new Promise<Message>((resolve) => sender.on('message', (message) => resolve(message)));
      const stop = new AbortController();
      const reply = agent.request(sender.agentId, '', { signal: stop.signal });
      const request = await asked;
      gate.hold();
      request.reply(LARGEST);
      await download();
      stop.abort();
      await assert.rejects(reply, { code: 'ABORTED' });
      request.reply(LARGE);
      await until('both payloads', () => gate.count('done') === 2);
      assert.equal(gate.downloads, 1);
    });
  });

  describe('jobs', () => {
    it('keep their order and their leases during a download that outlasts the lease (alone)', async () => {
      const agent = await receiver();
      const take = (job: Message): void => void got.push(`${nameOf(job)} ${job.redelivered}`);
      await agent.subscribe(topic, take, { group: 'crew', lease: 3000 });
      gate.hold();
      await sender.publish(topic, LARGEST, { assured: true });
      await sender.publish(topic, 'next', { assured: true });
      await sender.publish(topic, 'urgent', { assured: true, priority: 'high' });
      const slowLine = setInterval(() => gate.step(), 220);
      await arrival(3).finally(() => clearInterval(slowLine));
      assert.deepEqual(got, ['urgent 0', 'large 0', 'next 0']);
      assert.deepEqual([gate.downloads, gate.count('done')], [1, 0]);
    });

    it('let an urgent job pass with `maxInFlight: 1`', async () => {
      const agent = await receiver({ maxInFlight: 1 });
      await agent.subscribe(topic, async (job) => note(job), { group: 'crew' });
      gate.hold();
      await sender.publish(topic, LARGE, { assured: true });
      await download();
      await sender.publish(topic, 'urgent', { assured: true, priority: 'high' });
      await arrival(1);
      await sender.publish(topic, 'next', { assured: true });
      gate.release();
      await arrival(3);
      assert.deepEqual([got, gate.downloads], [['urgent', 'large', 'next'], 1]);
    });

    it('go to another consumer when `drain()` ends their download', async () => {
      const agent = await receiver();
      await agent.subscribe(topic, () => assert.fail(), { group: 'crew' });
      gate.hold();
      await sender.publish(topic, LARGEST, { assured: true });
      await download();
      await agent.drain();
      const reads = gate.count('stream');
      gate.release();
      await sender.subscribe(topic, note, { group: 'crew' });
      await arrival(1);
      assert.deepEqual([gate.count('stream'), errors], [reads, []]);
    });
  });

  describe('tasks', () => {
    it('carry a large payload, question, answer, note and result', async () => {
      const worker = await receiver({ signingKey: KEY.privateKey });
      await worker.work(topic, async (task) => {
        assert.ok(task.verified && LARGEST.equals(task.payload));
        assert.ok(LARGE.equals(await task.ask<Uint8Array>(LARGEST)));
        const notes = await task.notes.take();
        assert.ok(notes[0].verified && LARGE.equals(notes[0].payload));
        assert.deepEqual(notes[1].json(), WORDS);
        return LARGEST;
      });
      const asker = await receiver({ signingKey: KEY.privateKey });
      const task = await asker.task({ capability: topic }, LARGEST, {
        onQuestion: async (question, handle) => {
          assert.ok(LARGEST.equals(question.payload));
          await handle.send(LARGE);
          await handle.send(WORDS, { compress: true });
          return LARGE;
        },
      });
      const result = await task.result();
      assert.ok(result.verified && result.encoding === 'bytes' && LARGEST.equals(result.payload));
      const sizes: number[] = [];
      for await (const { payload } of task) sizes.push(payload.length);
      assert.deepEqual(sizes.slice(1), [
        MAX_MESSAGE,
        LARGE.length,
        JSON.stringify(WORDS).length,
        LARGE.length,
        MAX_MESSAGE,
      ]);
    });

    it('let an urgent task pass the download, which outlasts the lease (alone)', async () => {
      const worker = await receiver();
      await worker.work(topic, (task) => note(task.job), { lease: 2000 });
      gate.hold();
      const large = await sender.task({ capability: topic }, LARGE);
      await download();
      await (await sender.task({ capability: topic }, 'urgent', { priority: 'high' })).result();
      const next = await sender.task({ capability: topic }, 'next');
      await pause(2100);
      gate.release();
      await Promise.all([large.result(), next.result()]);
      assert.deepEqual([got, gate.downloads, large.attempts], [['urgent', 'large', 'next'], 1, 1]);
    });

    it('reject a result that is gone, and say why', async () => {
      await sender.work(topic, () => LARGE);
      gate.change = elsewhere;
      const task = await (await receiver()).task({ capability: topic }, '');
      await assert.rejects(task.result(), { code: 'PAYLOAD_GONE', message: /no longer keeps/ });
      gate.change = (call) => call;
      assert.ok(LARGE.equals((await task.result()).payload));
    });
  });

  it('gives a damaged payload a typed error on every way', async () => {
    const damaged = await receiver();
    gate.change = (call) =>
      call.call === 'put' ? { ...call, data: new Uint8Array(call.data.length) } : call;
    const [text, packed] = ['x'.repeat(100_000), { compress: true }];
    sender.on('error', (error) => void errors.push(error));
    await sender.subscribe(topic, note);
    await sender.subscribe(`${topic}.job`, note, { group: 'crew' });
    await sender.work(topic, (task) => note(task.job));
    await damaged.work(`${topic}-result`, () => text, packed);
    damaged.on('message', (message) => void message.reply(text, packed));

    damaged.publish(topic, text, packed);
    damaged.publish(topic, 'next');
    await arrival(1);
    assert.deepEqual([got, errors.map(({ code }) => code)], [['next'], ['BAD_PACKING']]);
    await assert.rejects(sender.request(damaged.agentId, ''), { code: 'BAD_PACKING' });
    await assert.rejects((await sender.task({ capability: `${topic}-result` }, '')).result(), {
      code: 'BAD_PACKING',
    });
    const task = await damaged.task({ capability: topic }, text, packed);
    await assert.rejects(task.result(), { code: 'TASK_FAILED', message: /BAD_PACKING/ });
    await damaged.publish(`${topic}.job`, text, { ...packed, assured: true });
    await until('the dead letter', async () => {
      const { letters }: LetterPage = JSON.parse((await fetchPage(node, '/v1/dead-letters')).body);
      return letters.some((letter) => letter.topic === `${topic}.job` && /BAD_PACKING/.test(letter.reason));
    });
    assert.deepEqual(got, ['next']);
  });

  describe('on the command line', () => {
    const text = randomBytes(200_000).toString('hex');
    const runs: Run[] = [];
    let dir: string;
    let file: string;

    before(() => {
      dir = tempDir('receive-cli');
      file = path(dir, 'text');
      writeFileSync(file, text);
      writeFileSync(path(dir, 'largest'), LARGEST);
      writeFileSync(path(dir, 'beyond'), Buffer.alloc(MAX_MESSAGE + 1));
    });
    afterEach(() => endAll(runs.splice(0)));

    async function start(ready: string, ...args: string[]): Promise<Run> {
      const run = new Run(args, { FLOWBUS_URL: node.url }, dir);
      runs.push(run);
      await run.until(ready, () => run.err.includes(ready));
      return run;
    }

    async function output(...args: string[]): Promise<string> {
      const command = new Command(args, node.url);
      assert.equal(await command.exit(), 0, command.err);
      return command.out;
    }

    it('`pub` sends a file to `sub --exec`, live and assured', async () => {
      const run = await start(
        'subscribed',
        'sub',
        topic,
        '--group',
        'crew',
        '-n',
        '2',
        '--exec',
        'cat >> copy',
      );
      await output('pub', topic, '--file', path(dir, 'largest'));
      await output('pub', topic, '--file', file, '--assured', '--compress');
      assert.equal(await run.exit(), 0, run.err);
      assert.ok(readFileSync(path(dir, 'copy')).equals(Buffer.concat([LARGEST, Buffer.from(text)])));
    });

    it('`pub` sends long lines, and refuses more than maxMessage', async () => {
      await sender.subscribe(topic, (message) => void got.push(message.text()));
      const run = new Run(['pub', topic], { FLOWBUS_URL: node.url });
      run.child.stdin!.end(`${text}\nshort\n${'x'.repeat(MAX_MESSAGE + 1)}`);
      assert.equal(await run.exit(), 1);
      assert.match(run.err, /line 3 .* 1048576 bytes \(PAYLOAD_TOO_LARGE\)/);
      await arrival(2);
      assert.deepEqual(got, [text, 'short']);
      for (const words of [
        ['pub', topic],
        ['task', 'run', topic],
      ]) {
        const command = new Command([...words, '--file', path(dir, 'beyond')], node.url);
        assert.equal(await command.exit(), 1);
        assert.match(command.err, /\(PAYLOAD_TOO_LARGE\)/);
      }
    });

    it('`sub` fetches payloads beside the running agent whose token it has', async () => {
      const sub = new Command(['sub', topic, '-n', '1', '--token', await tokenFor(sender.agentId)], node.url);
      await sub.until('its start', () => sub.err.includes('beside the running agent'));
      sender.publish(topic, { text });
      assert.equal(await sub.exit(), 0, sub.err);
      assert.equal(sub.out, `${topic}  ${sender.agentId}  {"text":"${text}"}\n`);
    });

    it('`task run` prints the largest JSON result', async () => {
      const result = 'x'.repeat(MAX_MESSAGE - '[""]'.length);
      await sender.work(topic, () => [result]);
      assert.equal(await output('task', 'run', topic, ''), `["${result}"]\n`);
    });

    it('`request` gets a large answer from `reply`', async () => {
      const reply = new Command(
        ['reply', '--exec', 'tr a-f A-F', '--agent-id', topic, '--compress', '-n', '1'],
        node.url,
      );
      await reply.until('its start', () => reply.err.includes('answering'));
      assert.equal(await output('request', topic, '--file', file), `${text.toUpperCase()}\n`);
      assert.equal(await reply.exit(), 0, reply.err);
    });

    it('`work` gives binary output as the result, and not as text', async () => {
      await start('working', 'work', topic, '--exec', String.raw`printf '\377\000'`);
      assert.equal(await output('task', 'run', topic, ''), 'base64:/wA=\n');
    });

    it('`task` fetches the large result of `work`', async () => {
      await start('working', 'work', topic, '--exec', 'tr a-f A-F', '--compress');
      const lines = await output('task', 'run', topic, '--file', file, '--compress', '--id', topic, '--json');
      const last = JSON.parse(lines.trimEnd().split('\n').at(-1)!);
      assert.deepEqual([last.kind, last.data, last.payload], ['done', text.toUpperCase(), undefined]);
      assert.ok((await output('task', 'show', topic)).endsWith(`result\n  ${text.toUpperCase()}\n`));
    });
  });
});
