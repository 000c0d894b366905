/** Tasks with a result on flowbus and on BullMQ, and the choice among all task queues. */
import type { Job } from 'bullmq';
import type { RunningTask } from '../../lib/client/index.js';
import { now, sleep } from '../clock.js';
import type { Access } from './bus.js';
import { sdkOf } from './flowbus.js';
import { DAY_IN_SECONDS, NAME, type QueueOptions, type TaskQueue } from './queue.js';

/** How long a new mailbox may take to get its copy, and how often to check (ms). */
const COPY_LIMIT = 30_000;
const POLL_INTERVAL = 50;

/** The options and checkpoints of a durable task. */
const STEPS = ['plan', 'act', 'check'];
const ATTEMPTS = 3;
const DURABLE = {
  retry: { maxAttempts: ATTEMPTS },
  labels: { team: 'search', kind: 'report' },
  tenant: 'acme',
};

export async function taskQueueOf(options: QueueOptions): Promise<TaskQueue> {
  if (options.bus === 'restate') return (await import('./restate.js')).restateQueue(options);
  if (options.bus === 'jetstream') return (await import('./jetstream-queue.js')).jetStreamQueue(options);
  return options.bus === 'flowbus' ? flowbusQueue(options) : bullQueue(options);
}

/**
 * Creates the mailbox on a flowbus cluster, and chooses the nodes of the longest way: the worker's node has the copy,
 * and the asker's has nothing, if there is such a node. Left to chance, the way could differ between contestants.
 */
export async function longestWay(
  urls: readonly string[],
  access: Access,
): Promise<[worker: string, asker: string]> {
  if (urls.length === 1) return [urls[0], urls[0]];
  const [{ connect }, { nodesAt }] = [await sdkOf(null), await import('./deployed.js')];
  const founder = await connect(urls[0], access);
  await founder.work(NAME, () => null).finally(() => founder.close());
  const statusOf = async (url: string) => ({ url, ...(await nodesAt(url, access.ca))[0] });
  for (const limit = now() + COPY_LIMIT; now() < limit; await sleep(POLL_INTERVAL)) {
    const nodes = await Promise.all(urls.map(statusOf));
    const home = nodes.find(({ mailboxes, uncopied }) => mailboxes === 1 && uncopied === 0);
    const copy = nodes.find(({ copies }) => copies === 1);
    if (home && copy) return [copy.url, (nodes.find((node) => node !== home && node !== copy) ?? home).url];
  }
  throw new Error(`The mailbox of the tasks has no copy after ${COPY_LIMIT} ms.`);
}

async function flowbusQueue({ url, checkout, durable, access }: QueueOptions): Promise<TaskQueue> {
  const agent = await (await sdkOf(checkout)).connect(url, access);
  const ask = async (id: string, input: object): Promise<unknown> => {
    const task = await agent.task({ capability: NAME }, input, durable ? { id, ...DURABLE } : { id });
    return (await task.result()).json();
  };
  const inSteps = async <T>(task: RunningTask, resultOf: (input: T) => T): Promise<T> => {
    for (const step of STEPS) await task.step(step, () => step);
    return resultOf(task.json());
  };
  return {
    work: (concurrency, resultOf) =>
      durable
        ? agent.work(NAME, (task) => inSteps(task, resultOf), { concurrency, durable })
        : agent.work(NAME, (task) => resultOf(task.json()), { concurrency }),
    asker: async () => ask,
  };
}

async function bullQueue({ url, durable }: QueueOptions): Promise<TaskQueue> {
  const { Queue, QueueEvents, Worker } = await import('bullmq');
  const { hostname, port } = new URL(url);
  const connection = { host: hostname, port: Number(port) };
  const kept = { removeOnComplete: { age: DAY_IN_SECONDS }, ...(durable && { attempts: ATTEMPTS }) };
  const handler = async <T>(job: Job, resultOf: (input: T) => T): Promise<T> => {
    // BullMQ has no checkpoints. A line in the job's log is its cheapest way to store a value.
    if (durable) for (const step of STEPS) await job.log(step);
    return resultOf(job.data);
  };
  return {
    work: (concurrency, resultOf) =>
      new Worker(NAME, (job) => handler(job, resultOf), { connection, concurrency }).waitUntilReady(),
    async asker() {
      const queue = new Queue(NAME, { connection });
      const events = new QueueEvents(NAME, { connection, lastEventId: '0' });
      await Promise.all([queue.waitUntilReady(), events.waitUntilReady()]);
      // One listener serves all jobs. `job.waitUntilFinished()` would cost a further call to Redis for each.
      const waiting = new Map<string, (result: unknown) => void>();
      events.on('completed', ({ jobId, returnvalue }) => {
        waiting.get(jobId)?.(returnvalue);
        waiting.delete(jobId);
      });
      return async (jobId, input) => {
        const result = new Promise((resolve) => waiting.set(jobId, resolve));
        await queue.add('task', input, { jobId, ...kept });
        return result;
      };
    },
  };
}
