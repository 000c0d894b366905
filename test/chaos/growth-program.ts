/**
 * Does each kind of work on a new broker, first in a small size and then in ten times that size. It prints what each
 * stage has cost the shards and the clients. The shards inherit `cost-meter.ts` from this process.
 */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { existsSync, readFileSync, rmSync } from 'node:fs';
import { join as joinPath } from 'node:path';
import { closeAgents, join, nameOn, startBroker } from '../integration/broker/node.js';
import { until } from '../support/until.js';
import { type Cost, readCost } from './cost-meter.js';

/** By the name of a stage and a side, such as "waiting, shards". `endedAt` counts from the start of the work (ms). */
export type Costs = Record<string, Cost & { endedAt: number }>;
export type Report = Record<'tasks' | 'archive' | 'mailboxes' | 'payload', [few: Costs, many: Costs]>;

/** Ends a stage. Its memory counts from the start of the first stage, and all else from the end of the last. */
type EndStage = (name: string) => Promise<void>;

const TEXT = 'x'.repeat(2048);
const MAILBOXES_PER_AGENT = 100;
/** Calls in flight at a time. */
const WINDOW = 100;

const dir = process.env.COST_DIR!;
let node: Awaited<ReturnType<typeof startBroker>>;

async function inWindows<T>(count: number, call: (index: number) => Promise<T>): Promise<T[]> {
  const results: T[] = [];
  while (results.length < count) {
    const length = Math.min(WINDOW, count - results.length);
    results.push(...(await Promise.all(Array.from({ length }, (_, i) => call(results.length + i)))));
  }
  return results;
}

/** `reached` resolves at the last of `count` calls of `tick`. */
function countdown(count: number): { tick: () => void; reached: Promise<void> } {
  let left = count;
  let tick = (): void => {};
  const reached = new Promise<void>((resolve) => {
    tick = () => void (--left === 0 && resolve());
  });
  return { tick, reached };
}

/** Two agents on different shards. Wherever a mailbox lives, one of them reaches it over a link. */
function joinPair(size: number) {
  return Promise.all([0, 1].map((slot) => join(node.url, nameOn(slot, `agent-${size}`))));
}

async function tasks(count: number, endStage: EndStage): Promise<void> {
  const [asker, worker] = await joinPair(count);
  // Both sizes use one mailbox, so their calls take the same way.
  const capability = 'work';
  // The home begins only so many bytes of jobs itself. Beyond that, the larger size would take a dearer way.
  const asked = await inWindows(count, () => asker.task({ capability }, 'x', { waitForWorker: true }));
  await endStage('waiting');

  const [begun, released] = [countdown(count), countdown(1)];
  const handler = async (): Promise<string> => {
    begun.tick();
    await released.reached;
    return 'done';
  };
  await worker.work(capability, handler, { concurrency: count });
  await begun.reached;
  // A list makes the home store all begins now. Otherwise a timer would decide in which stage it does.
  await asker.tasks({ id: asked[0].id });
  await endStage('running');

  released.tick();
  await Promise.all(asked.map((task) => task.result()));
  await endStage('finished');

  let page = await asker.tasks();
  let listed = page.tasks.length;
  for (; page.cursor !== null; listed += page.tasks.length) page = await asker.tasks({ cursor: page.cursor });
  assert.equal(listed, count);
  await endStage('listed');
}

/** Timers decide when tasks move to the archive. So all stages count as one. */
async function archive(count: number, endStage: EndStage): Promise<void> {
  await tasks(count, async () => {});
  await endStage('all stages');
}

async function mailboxes(count: number, endStage: EndStage): Promise<void> {
  const publisher = await join(node.url);
  const consumers = await inWindows(Math.ceil(count / MAILBOXES_PER_AGENT), (i) =>
    join(node.url, nameOn(i % 2, `consumer-${count}-${i}`)),
  );
  const consumed = countdown(count);
  const topicOf = (index: number): string => `jobs-${count}.${index}`;
  await inWindows(count, (i) =>
    consumers[i % consumers.length].subscribe(topicOf(i), consumed.tick, { group: 'crew' }),
  );
  await endStage('made');

  await inWindows(count, (i) => publisher.publish(topicOf(i), TEXT, { assured: true, timeout: 60_000 }));
  await consumed.reached;
  await endStage('consumed');
}

async function payload(bytes: number, endStage: EndStage): Promise<void> {
  const [sender, receiver] = await joinPair(bytes);
  const data = randomBytes(bytes);
  const [message, job] = [countdown(1), countdown(1)];
  await receiver.subscribe('large.message', message.tick);
  await receiver.subscribe('large.job', job.tick, { group: 'crew' });
  receiver.on('message', (request) => request.payload);
  await receiver.work('large', (task) => task.payload);

  sender.publish('large.message', data);
  await message.reached;
  await endStage('message');

  assert.equal((await sender.request(receiver.agentId, data, { timeout: 60_000 })).payload.length, bytes);
  await endStage('request');

  await sender.publish('large.job', data, { assured: true, timeout: 60_000 });
  await job.reached;
  await endStage('job');

  const task = await sender.task({ capability: 'large' }, data);
  assert.equal((await task.result()).payload.length, bytes);
  await endStage('task');
}

async function readShard(pid: number): Promise<Cost> {
  const path = joinPath(dir, String(pid));
  process.kill(pid, 'SIGUSR2');
  await until('the reading of a shard', () => existsSync(path));
  const cost = JSON.parse(readFileSync(path, 'utf8'));
  rmSync(path);
  return cost;
}

async function readAll(): Promise<Record<'shards' | 'clients', Cost[]>> {
  const shards = await Promise.all(node.processes().map(({ pid }) => readShard(pid!)));
  return { shards, clients: [readCost()] };
}

async function costsOf(work: typeof tasks, size: number): Promise<Costs> {
  const costs: Costs = {};
  const first = await readAll();
  let last = first;
  const began = performance.now();
  await work(size, async (stage) => {
    const now = await readAll();
    for (const side of ['shards', 'clients'] as const) {
      const since = (before: typeof now, measure: keyof Cost): number =>
        now[side].reduce((sum, cost, i) => sum + cost[measure] - before[side][i][measure], 0);
      costs[`${stage}, ${side}`] = {
        blocks: since(last, 'blocks'),
        copied: since(last, 'copied'),
        time: since(last, 'time'),
        memory: since(first, 'memory'),
        endedAt: performance.now() - began,
      };
    }
    last = now;
  });
  await closeAgents();
  return costs;
}

async function growthOf(work: typeof tasks, size: number, settings = {}): Promise<[Costs, Costs]> {
  // A flush would keep buffers alive for a second.
  node = await startBroker({ dataDir: joinPath(dir, work.name), fsync: 'never', ...settings });
  try {
    return [await costsOf(work, size), await costsOf(work, 10 * size)];
  } finally {
    await closeAgents();
    await node.stop();
  }
}

const report: Report = {
  // Only the larger size would fill a batch for the archive, and so take a dearer way.
  tasks: await growthOf(tasks, 200, { archiveSize: 0 }),
  archive: await growthOf(archive, 200),
  mailboxes: await growthOf(mailboxes, 200),
  payload: await growthOf(payload, 500_000),
};
console.log(JSON.stringify(report));
