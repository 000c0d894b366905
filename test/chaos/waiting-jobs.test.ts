/** Jobs and live messages compete for one slot. The SDK returns jobs that wait for a third of their lease. */
import assert from 'node:assert/strict';
import { setTimeout as pause } from 'node:timers/promises';
import type { Agent } from '../../lib/client/index.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, fetchPage, join, startBroker } from '../integration/broker/node.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const NUMBERS = [...Array(12).keys()];
const OPTIONS = { group: 'crew', prefetch: 4, lease: 3000 };

describe('jobs that wait for a slot (alone)', function () {
  this.timeout(60_000);
  let node: RunningNode;
  let worker: Agent;
  let publisher: Agent;

  before(async () => {
    node = await startBroker({ shards: 4, dataDir: tempDir('waiting') });
  });
  beforeEach(async () => {
    worker = await join(node.url, { maxInFlight: 1 });
    publisher = await join(node.url);
  });
  afterEach(closeAgents);
  after(() => node.stop());

  const publishAll = (topic: string) =>
    Promise.all(NUMBERS.map((number) => publisher.publish(topic, `${number}`, { assured: true })));

  it('keep their order behind a slow job', async () => {
    const begun: number[] = [];
    await worker.subscribe(
      'steps',
      (job) => pause(begun.push(Number(job.text())) === 1 ? OPTIONS.lease / 2 : 5),
      OPTIONS,
    );
    await publishAll('steps');
    await until('all jobs', () => begun.length >= NUMBERS.length);
    assert.deepEqual(begun, NUMBERS);
  });

  it('are prefetched again after the slow job', async () => {
    const inFlight = async () =>
      JSON.parse((await fetchPage(node, '/v1/mailboxes')).body).mailboxes.find(
        ({ name }: { name: string }) => name === 'group:crew:pages',
      ).unacked;
    const ends: (() => void)[] = [];
    await worker.subscribe('pages', () => new Promise<void>((resolve) => ends.push(resolve)), OPTIONS);
    await publishAll('pages');
    await until('their return', async () => ends.length === 1 && (await inFlight()) === 1);
    ends[0]();
    await until('the next jobs', async () => (await inFlight()) === OPTIONS.prefetch);
  });

  const handlers = {
    async: () => pause(100),
    blocking: () => void Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 100),
  };
  for (const [kind, handler] of Object.entries(handlers))
    it(`do not starve behind the live backlog of a handler that is ${kind}`, async () => {
      let heard = 0;
      const begun: number[] = [];
      await worker.subscribe('news', () => ++heard && handler());
      await worker.subscribe(kind, (job) => void begun.push(Number(job.text())), {
        ...OPTIONS,
        lease: 600_000,
      });
      for (let i = 0; i < 300; i++) publisher.publish('news', '');
      await until('the first live message', () => heard > 0);
      await publishAll(kind);
      await until('all jobs', () => begun.length >= NUMBERS.length);
      assert.ok(heard < 200, `${heard} live messages came first`);
      assert.deepEqual(begun, NUMBERS);
    });

  it('pass older live messages only a few at a time', async () => {
    const begun: string[] = [];
    await worker.subscribe('news', () => pause(100, begun.push('live')));
    await worker.subscribe('many', () => pause(100, begun.push('job')), { group: 'crew', prefetch: 50 });
    for (let i = 0; i < 35; i++) publisher.publish('news', '');
    await until('the first live message', () => begun.length > 0);
    for (let i = 0; i < 4; i++) await publishAll('many');
    await until('all live messages', () => begun.filter((kind) => kind === 'live').length === 35);
    assert.doesNotMatch(begun.join(' '), /(job ){15}live/);
  });

  it('of two busy mailboxes share it with a flood of live messages', async () => {
    const done = { left: 0, right: 0, news: 0 };
    for (const topic of ['left', 'right'] as const) {
      const addJob = () => publisher.publish(topic, '', { assured: true }).catch(() => {});
      await worker.subscribe(topic, () => pause(100, done[topic]++).then(addJob), { group: 'crew' });
      await publishAll(topic);
    }
    await until('both mailboxes', () => done.left > 1 && done.right > 1);
    await worker.subscribe('news', () => pause(2, done.news++));
    for (let i = 0; i < 10_000; i++) publisher.publish('news', '');
    await until('more jobs', () => done.left > 6 && done.right > 6);
    assert.ok(done.news > 30 && done.news < 5000, `${done.news} live messages ran`);
  });
});
