/** Large and packed jobs beside consumers that cannot read them, and as dead letters. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import type { Message } from '../../lib/client/index.js';
import type { LetterDetail, LetterPage, LetterSummary } from '../../lib/dead-letter.js';
import type { MailboxPage } from '../../lib/mailbox.js';
import type { JobPage } from '../../lib/telemetry/jobs.js';
import { FIRST_SHARD as mesh } from '../../ops/programs.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { Command, endAll, type Run } from '../integration/cli/run.js';
import { Member } from '../integration/member.js';
import {
  type Bus,
  call,
  joinWith,
  jsonWith,
  startSecured,
  tokenFor,
} from '../integration/security/secured.js';
import { JsonClient } from '../support/json-client.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const MiB = 1024 * 1024;
const LARGE = randomBytes(MiB);
const PACKED = Buffer.from('packed '.repeat(1000));
const SMALL = Buffer.from('small');
const ASSURED = { assured: true } as const;

const reject = (job: Message): Promise<void> => job.nack('torn', { retry: false });

/** A failed comparison of the bytes themselves would print megabytes. */
function nameOf(payload: Uint8Array): string {
  return Object.entries({ LARGE, PACKED, SMALL }).find(([, bytes]) => bytes.equals(payload))?.[0] ?? 'other';
}

async function get<T>(bus: Bus, path: string, token = ''): Promise<T> {
  const { status, body } = await call(bus, token, `GET ${path}`);
  assert.equal(status, 200, JSON.stringify(body));
  return body as T;
}

/** Oldest first. */
async function untilLetters(bus: Bus, topic: string, count: number, token = ''): Promise<LetterSummary[]> {
  const list = async () => (await get<LetterPage>(bus, `/v1/dead-letters?topic=${topic}`, token)).letters;
  await until(`${count} dead letters`, async () => (await list()).length === count);
  return (await list()).toReversed();
}

async function download(bus: Bus, { payload }: LetterDetail, token = ''): Promise<string | number> {
  const headers = { Authorization: `Bearer ${token}` };
  const response = await fetch(bus.url.replace('ws', 'http') + payload!.url, { headers });
  const bytes = new Uint8Array(await response.arrayBuffer());
  return response.ok ? nameOf(bytes) : response.status;
}

describe('large jobs on four shards', function () {
  this.timeout(120_000);
  const runs: Run[] = [];
  let dir: string;
  let broker: Member;

  async function start(shards: number): Promise<void> {
    broker = new Member(dir, runs, 'node', `--shards=${shards}`, `--min-shards=${shards}`, '--data-dir=data');
    await broker.start();
  }

  async function flowbus(...args: string[]): Promise<Command> {
    const command = new Command(args, broker.url);
    assert.equal(await command.exit(), 0, command.err);
    return command;
  }

  before(() => {
    dir = tempDir('large-letters');
    return start(4);
  });
  afterEach(closeAgents);
  after(() => endAll(runs));

  it('become letters with their payloads when their group closes, and go to the other groups', async () => {
    const worker = await join(broker.url, 'worker');
    const subscription = await worker.subscribe('scan.*', reject, { group: 'gone', maxAge: 1000 });
    // Because of its delay, the job does not expire before the group closes.
    await worker.publish('scan.page', LARGE, { ...ASSURED, delay: 3_600_000 });
    await subscription.unsubscribe();
    const [{ id }] = await untilLetters(broker, 'scan.page', 1);
    const mailboxes = async () => (await get<MailboxPage>(broker, '/v1/mailboxes?kind=group')).mailboxes;
    await until('the group to close', async () => (await mailboxes()).length === 0);

    const got: string[] = [];
    for (const group of ['a', 'b', 'c', 'd'])
      await worker.subscribe('scan.*', (job) => void got.push(nameOf(job.payload)), { group });
    assert.ok(new Set((await mailboxes()).map(({ shard }) => shard)).size > 1);
    await flowbus('dlq', 'replay', id);
    await until('the jobs', () => got.length === 4);
    assert.deepEqual(got, Array(4).fill('LARGE'));
    await until('the parts to leave', async () => (await mailboxes()).every(({ bytes }) => bytes === 0));
  });

  it('wait for a consumer that can read them, also if an old program takes the name of their holder', async () => {
    const consume = { op: 'subscribe', group: 'crew', pattern: 'wait.*' };
    const holder = await JsonClient.join(broker.url, { agentId: 'w', largePayloads: true });
    await holder.ask(consume, 'consuming');
    const boss = await join(broker.url, 'boss');
    await boss.publish('wait.a', LARGE, { ...ASSURED, key: 'k' });
    await holder.next('message');
    await broker.kill();
    await broker.start();

    const old = await JsonClient.join(broker.url, { agentId: 'w' });
    await old.ask(consume, 'consuming');
    await boss.publish('wait.b', PACKED, { ...ASSURED, compress: true });
    await boss.publish('wait.c', SMALL, { ...ASSURED, key: 'k' });
    await boss.publish('wait.d', SMALL, ASSURED);
    await old.next('message');
    const name = 'group:crew:wait.*';
    const { jobs } = await get<JobPage>(broker, `/v1/mailboxes/${name}/jobs`);
    assert.deepEqual(
      jobs.map(({ state, needsReader, size }) => [state, needsReader, size]),
      [
        ['waiting', true, LARGE.length],
        ['waiting', true, PACKED.length],
        ['blocked', undefined, SMALL.length],
        ['running', undefined, SMALL.length],
      ],
    );
    const { out, err } = await flowbus('mailbox', 'show', name);
    assert.match(out, /waiting .* 1\.00 MiB /);
    assert.match(err, /job \d+ \(and 1 more\) waits because its payload is large or packed/);

    const got: string[] = [];
    const able = await join(broker.url, 'able');
    await able.subscribe('wait.*', (job) => void got.push(nameOf(job.payload)), { group: 'crew' });
    await until('the jobs', () => got.length === 3);
    assert.deepEqual(got, ['LARGE', 'PACKED', 'SMALL']);
    assert.deepEqual(
      old.messages.map(({ topic }) => topic),
      ['wait.d'],
    );
    await old.leave();
  });

  it('are shown and replayed in order, after a kill and a change of the number of shards', async () => {
    const worker = await join(broker.url, 'worker');
    await worker.subscribe('dead.*', reject, { group: 'crew' });
    const keyed = { ...ASSURED, key: 'k' };
    await worker.publish('dead.a', LARGE, keyed);
    await worker.publish('dead.a', PACKED.toString(), { ...keyed, compress: true });
    await worker.publish('dead.a', SMALL, keyed);
    await worker.publish('dead.a', LARGE, keyed);
    await untilLetters(broker, 'dead.a', 4);
    await worker.close();
    await broker.kill();
    await start(2);

    const [large, packed] = await untilLetters(broker, 'dead.a', 4);
    assert.deepEqual([large.size, packed.size], [LARGE.length, PACKED.length]);
    assert.equal((await get<LetterDetail>(broker, `/v1/dead-letters/${packed.id}`)).data, PACKED.toString());
    const detail = await get<LetterDetail>(broker, `/v1/dead-letters/${large.id}`);
    assert.equal(await download(broker, detail), 'LARGE');
    assert.ok((await flowbus('dlq', 'show', large.id)).out.includes(detail.payload!.url));

    const got: string[] = [];
    const mended = await join(broker.url, 'mended');
    await mended.subscribe('dead.*', (job) => void got.push(nameOf(job.payload)), { group: 'crew' });
    await flowbus('dlq', 'replay', '--topic', 'dead.a');
    await until('the jobs', () => got.length === 4);
    assert.deepEqual(got, ['LARGE', 'PACKED', 'SMALL', 'LARGE']);
    await untilLetters(broker, 'dead.a', 0);
  });
});

describe('large jobs on two nodes', function () {
  this.timeout(120_000);
  const nodes: RunningNode[] = [];
  let root: string;

  before(async () => {
    root = await tokenFor('root', { admin: true, subscribe: ['**'] });
    for (const node of ['a', 'b']) {
      const settings = { node, shards: 1, meshPort: 0, deadLetterSize: 16 * MiB, dataDir: tempDir(node) };
      nodes.push(await startSecured({ ...settings, join: nodes[0]?.meshAddresses ?? [] }, { mesh }));
    }
    const [boss, worker] = await Promise.all(nodes.map((node, i) => joinWith(node, `probe-${i}`)));
    let hasCrossed = false;
    await worker.subscribe('probe', () => {
      hasCrossed = true;
    });
    await until('a link', () => boss.publish('probe', 1) && hasCrossed);
  });
  afterEach(closeAgents);
  after(() => Promise.all(nodes.map((node) => node.stop())));

  it('are readable on any node for admins that may get their topic, and are replayed to any node', async () => {
    const worker = await joinWith(nodes[0], 'worker');
    const first = await worker.subscribe('far.*', reject, { group: 'first' });
    await worker.publish('far.a', LARGE, ASSURED);
    const [{ id, mailbox }] = await untilLetters(nodes[0], 'far.a', 1, root);
    const stranger = await tokenFor('stranger', { admin: 'read', subscribe: ['other'] });
    for (const node of nodes) {
      const detail = await get<LetterDetail>(node, `/v1/dead-letters/${id}`, root);
      assert.deepEqual(
        [await download(node, detail, root), await download(node, detail, stranger)],
        ['LARGE', 403],
      );
      const hidden = await get<LetterDetail>(node, `/v1/dead-letters/${id}`, stranger);
      assert.deepEqual([hidden.payload, hidden.size], [undefined, LARGE.length]);
    }

    await first.unsubscribe();
    await until(
      'the removal',
      async () => (await call(nodes[0], root, `DELETE /v1/mailboxes/${mailbox}`)).status === 200,
    );
    const got: string[] = [];
    const old = await jsonWith(nodes[1], 'old');
    const groups = ['a', 'b', 'c', 'd', 'e', 'f'];
    for (const group of groups) {
      await old.ask({ op: 'subscribe', group, pattern: 'far.*' }, 'consuming');
      await worker.subscribe('far.*', (job) => void got.push(nameOf(job.payload)), { group });
    }
    const { mailboxes } = await get<MailboxPage>(nodes[0], '/v1/mailboxes?kind=group', root);
    assert.equal(new Set(mailboxes.map(({ node }) => node)).size, 2);
    for (const node of nodes)
      await until(
        'the groups',
        async () =>
          (await get<{ groups: unknown[] }>(node, '/v1/route/far.a', root)).groups.length === groups.length,
      );
    assert.equal((await call(nodes[1], root, `POST /v1/dead-letters/replay?id=${id}`)).body.done, 1);
    await until('the jobs', () => got.length === groups.length);
    assert.deepEqual([got, old.messages], [groups.map(() => 'LARGE'), []]);
    await old.leave();
  });

  it('keep a payload that exceeds deadLetterSize', async () => {
    const worker = await joinWith(nodes[0], 'worker');
    const sizes: number[] = [];
    await worker.subscribe(
      'huge',
      (job) => (sizes.push(job.payload.length) === 1 ? reject(job) : undefined),
      { group: 'crew' },
    );
    await worker.publish('huge', new Uint8Array(16 * MiB), ASSURED);
    const [{ id }] = await untilLetters(nodes[0], 'huge', 1, root);
    assert.equal((await call(nodes[0], root, `POST /v1/dead-letters/replay?id=${id}`)).body.done, 1);
    await until('the job', () => sizes.length === 2);
    assert.deepEqual(sizes, [16 * MiB, 16 * MiB]);
  });
});
