/** A node whose settings allow far more than its memory. Each test goes on from the state that the last one left. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { setTimeout as pause } from 'node:timers/promises';
import type { Agent, Gap, Task } from '../../lib/client/index.js';
import type { FlowbusError } from '../../lib/errors.js';
import type { RecoveryPage } from '../../lib/telemetry/recovery.js';
import { closeAgents, fetchPage, join, metric } from '../integration/broker/node.js';
import { sharedBytesOf } from '../support/segments.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { Broker } from './broker.js';

const MIB = 1024 * 1024;
/** The five idle processes and their shared memory take about 225 MiB of this. */
const LIMIT = 448 * MIB;
const PAYLOAD = 'x'.repeat(56_000);
const SETTINGS = { shards: 4, memory: LIMIT, lease: 60_000, stallLimit: 2000 };
const TOO_LARGE = { journalSize: 4096 * MIB, mailboxSize: 4096 * MIB, backlog: 32 * MIB };

function statusOf(pid: number, field: string): number {
  return Number(
    new RegExp(`^${field}:\\s+(\\d+)`, 'm').exec(readFileSync(`/proc/${pid}/status`, 'utf8'))![1],
  );
}

/** Returns a function that measures the node from outside: its shards, their primary, and the shared memory. */
function meterOf(shards: number[]): () => number {
  const shared = sharedBytesOf(shards[0]);
  const pids = [...shards, statusOf(shards[0], 'PPid')];
  return () => pids.reduce((sum, pid) => sum + 1024 * statusOf(pid, 'RssAnon'), shared);
}

(process.platform === 'linux' ? describe : describe.skip)('a node with little memory (alone)', function () {
  this.timeout(120_000);
  let dataDir: string;
  let broker: Broker;
  let pids: number[];
  let sampler: NodeJS.Timeout;
  let peak = 0;
  let sender: Agent;
  const jobs = new Set<number>();
  const tasks: Task[] = [];
  const pressure = () => metric(broker, 'flowbus_memory_pressure');

  before(async () => {
    // On a disk, stored messages would leave the memory.
    dataDir = tempDir('memory', '/dev/shm');
    broker = await Broker.start({ ...SETTINGS, ...TOO_LARGE, dataDir });
    pids = (await broker.pids()) as number[];
    const use = meterOf(pids);
    sampler = setInterval(() => {
      peak = Math.max(peak, use());
    }, 25);
    await (await join(broker.url, { agentId: 'clerk', mailbox: true })).close();
    sender = await join(broker.url);
  });
  afterEach(() => assert.ok(peak < LIMIT, `the node took ${Math.round(peak / MIB)} MiB`));
  after(async () => {
    clearInterval(sampler);
    await closeAgents();
    await broker.stop();
  });

  /** Repeats `store`, 16 at a time, until the node refuses. */
  async function fill(store: () => Promise<unknown>): Promise<void> {
    const refusal = { code: 'MEMORY_FULL', retriable: true, message: /more memory/ };
    const flood = async (): Promise<void> => {
      while (peak < LIMIT) await store();
    };
    await Promise.all(Array.from({ length: 16 }, () => assert.rejects(flood, refusal)));
  }

  let lastJob = 0;
  async function storeJob(): Promise<void> {
    const number = ++lastJob;
    await sender.send('clerk', `${number} ${PAYLOAD}`, { assured: true });
    jobs.add(number);
  }

  const isStored = () =>
    storeJob().then(
      () => true,
      () => false,
    );

  async function takeAllJobs(): Promise<void> {
    const clerk = await join(broker.url, { agentId: 'clerk', mailbox: true });
    clerk.on('message', (message) => void jobs.delete(Number.parseInt(message.text(), 10)));
    await until('every acked job', () => jobs.size === 0);
    await clerk.close();
  }

  it('refuses jobs and tasks that nobody takes, and lets a running task end', async () => {
    let finish: ((result: string) => void) | undefined;
    await (await join(broker.url)).work('report', () => new Promise<string>((resolve) => (finish = resolve)));
    const running = await sender.task({ capability: 'report' }, 'begin');
    await until('the start of the task', () => finish !== undefined);

    const ask = async () =>
      tasks.push(await sender.task({ capability: 'ocr' }, PAYLOAD, { waitForWorker: true }));
    await Promise.all([fill(storeJob), fill(ask)]);
    assert.ok((jobs.size + tasks.length) * PAYLOAD.length > LIMIT / 8, 'the node refused too early');
    assert.equal(await metric(broker, 'flowbus_memory_limit_bytes'), LIMIT);
    assert.ok(peak > 0.7 * LIMIT);
    // The use falls by about a tenth of the limit once the node refuses.
    assert.ok((await metric(broker, 'flowbus_memory_used_bytes')) > 0.6 * LIMIT);

    await until('the entry in the record', async () => {
      const { entries }: RecoveryPage = JSON.parse((await fetchPage(broker, '/v1/recovery')).body);
      return entries.some(({ kind, why }) => kind === 'memory' && why.includes('of its 448MiB'));
    });

    finish!(PAYLOAD.repeat(10));
    assert.equal((await running.result()).text().length, 10 * PAYLOAD.length);
  });

  it('holds live publishers, passes critical messages, and loses nothing for slow subscribers', async () => {
    const topics = Array.from({ length: 8 }, (_, index) => `flood.${index}`);
    const gaps: Gap[] = [];
    let isFlooding = true;
    let missing = 0;
    const handleSlowly = async () => {
      if (isFlooding) await pause(200);
    };
    const stuck = await join(broker.url, { maxInFlight: 1 });
    await stuck.subscribe('flood.0', () =>
      until('the end of the flood', () => !isFlooding, { limit: 100_000 }),
    );
    const hoarder = await join(broker.url, { maxInFlight: 1 });
    await hoarder.subscribe('ballast', handleSlowly);
    for (const topic of topics) {
      const slow = await join(broker.url, { maxInFlight: 1 });
      slow.on('gap', (gap) => gaps.push(gap));
      await slow.subscribe(topic, () => {
        missing--;
        return handleSlowly();
      });
    }
    const [listener, speaker, flooder] = await Promise.all([1, 2, 3].map(() => join(broker.url)));
    const heard = new Set<string>();
    await listener.subscribe('news', (message) => void heard.add(message.text()));
    const floods = topics.map(async (topic) => {
      while (isFlooding) {
        missing++;
        if (!flooder.publish(topic, PAYLOAD)) await flooder.drained(topic);
      }
    });

    try {
      await until('the hold', () => {
        // The slow subscribers may stop the flood before memory runs out. Critical messages pass their holds.
        sender.publish('ballast', PAYLOAD, { priority: 'critical' });
        // No subscriber of this topic is behind, so only the lack of memory can hold it.
        return !speaker.publish('news', 'plain');
      });
      speaker.publish('news', 'alarm', { priority: 'critical' });
      await until('the critical message', () => heard.has('alarm'));
    } finally {
      isFlooding = false;
    }
    await Promise.all(floods);
    speaker.publish('news', 'last');
    await until('all live messages', () => gaps.length > 0 || (missing === 0 && heard.has('last')));
    assert.deepEqual(gaps, []);
  });

  it('delivers all that it has acked when consumers come, and gives the memory back', async () => {
    await (await join(broker.url)).work('ocr', () => 'read', { concurrency: 32 });
    await takeAllJobs();
    for (const task of tasks) assert.equal((await task.result()).text(), 'read');
    await until('the end of the pressure', async () => (await pressure()) === 0);
    await until('room for a new job', isStored);
    assert.deepEqual(await broker.pids(), pids);
  });

  it('opens a journal whole that is larger than its new budget', async () => {
    // With this much memory the journal gets 40 MiB.
    const memory = 192 * MIB;
    clearInterval(sampler);
    await closeAgents();
    await broker.stop();

    // Beside the archive's threads, the first node has no room for such a journal.
    broker = await Broker.start({ ...SETTINGS, ...TOO_LARGE, memory: 2 * LIMIT, dataDir });
    sender = await join(broker.url);
    while (jobs.size * PAYLOAD.length < 44 * MIB) await Promise.all(Array.from({ length: 16 }, isStored));
    await closeAgents();
    await broker.stop();

    broker = await Broker.start({ shards: 1, memory, dataDir });
    sender = await join(broker.url);
    await assert.rejects(storeJob, ({ code }: FlowbusError) => /^(MAILBOX|JOURNAL|MEMORY)_FULL$/.test(code));
    await takeAllJobs();
    await until('room for a new job', isStored);
  });
});
