/** Tasks with a result, on flowbus and on BullMQ. Both keep each finished task for a day. */
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import type { Job } from 'bullmq';
import type { RunningTask } from '../../lib/client/index.js';
import type { BusName } from './bus.js';

const NAME = 'bench';
const DAY_IN_SECONDS = 86_400;

/** The options and checkpoints of a durable task. */
const STEPS = ['plan', 'act', 'check'];
const ATTEMPTS = 3;
const DURABLE = {
  retry: { maxAttempts: ATTEMPTS },
  labels: { team: 'search', kind: 'report' },
  tenant: 'acme',
};

export interface QueueOptions {
  bus: BusName;
  url: string;
  /** Only for flowbus: another built checkout, whose SDK is used. Null means this one. */
  checkout: string | null;
  /** Each task may be retried, and stores a checkpoint for each step. On flowbus it also has labels and a tenant. */
  durable: boolean;
}

export interface TaskQueue {
  /** Serves this many tasks at a time. The result of each is its input. */
  work(concurrency: number): Promise<unknown>;
  /** Resolves with a function that asks for a task, and resolves with its result. */
  asker(): Promise<(id: string, input: object) => Promise<unknown>>;
}

export function taskQueueOf(options: QueueOptions): Promise<TaskQueue> {
  return options.bus === 'flowbus' ? flowbusQueue(options) : bullQueue(options);
}

async function flowbusQueue({ url, checkout, durable }: QueueOptions): Promise<TaskQueue> {
  const { connect }: typeof import('../../lib/client/index.js') =
    checkout === null
      ? await import('../../lib/client/index.js')
      : await import(pathToFileURL(join(checkout, 'dist/lib/client/index.js')).href);
  const agent = await connect(url);
  const ask = async (id: string, input: object): Promise<unknown> => {
    const task = await agent.task({ capability: NAME }, input, durable ? { id, ...DURABLE } : { id });
    return (await task.result()).json();
  };
  const inSteps = async (task: RunningTask): Promise<object> => {
    for (const step of STEPS) await task.step(step, () => step);
    return task.json<object>();
  };
  return {
    // The SDK of every release knows `atOnce`, the earlier name of `concurrency`.
    work: (atOnce) =>
      durable
        ? agent.work(NAME, inSteps, { atOnce, durable })
        : agent.work(NAME, (task) => task.json<object>(), { atOnce }),
    asker: async () => ask,
  };
}

async function bullQueue({ url, durable }: QueueOptions): Promise<TaskQueue> {
  const { Queue, QueueEvents, Worker } = await import('bullmq');
  const { hostname, port } = new URL(url);
  const connection = { host: hostname, port: Number(port) };
  const kept = { removeOnComplete: { age: DAY_IN_SECONDS }, ...(durable && { attempts: ATTEMPTS }) };
  const handler = async (job: Job): Promise<unknown> => {
    // BullMQ has no checkpoints. A line in the job's log is its cheapest way to store a value.
    if (durable) for (const step of STEPS) await job.log(step);
    return job.data;
  };
  return {
    work: (concurrency) => new Worker(NAME, handler, { connection, concurrency }).waitUntilReady(),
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
