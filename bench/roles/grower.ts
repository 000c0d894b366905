/** A process that fills a broker with hosts, keys, events or tenants, and then serves their tasks. */
import { type Agent, connect, type RunningTask } from '../../lib/client/index.js';
import { NAME } from '../buses/queue.js';
import { serve } from './serve.js';

const AT_ONCE = 100;
const TO = { capability: NAME };
const VALUE = 'x'.repeat(100);

async function each(count: number, visit: (n: number) => Promise<unknown>): Promise<void> {
  for (let from = 0; from < count; from += AT_ONCE)
    await Promise.all(Array.from({ length: Math.min(AT_ONCE, count - from) }, (_, i) => visit(from + i)));
}

/** The task's result counts the steps and subtasks that have run in this process. Gives the number of its last step. */
async function finishTask(agent: Agent, work: (task: RunningTask, run: () => string) => Promise<void>) {
  let runs = 0;
  const run = (): string => `${VALUE}${runs++}`;
  const handler = (task: RunningTask) => work(task, run).then(() => task.step('last', () => runs));
  await agent.work('leaf', run, { concurrency: AT_ONCE });
  await agent.work(NAME, handler, { durable: true });
  const task = await agent.task(TO, '', { id: NAME });
  await task.result();
  return task.steps - 1;
}

/** Each resolves with what the calls need to know, or with 0. */
const FILLS = {
  /** Each host has an agent of its own. Gives the number of the host that has the conversation. */
  async hosts(agent: Agent, count: number, url: string): Promise<number> {
    await each(count, async (n) => {
      const worker = await connect(url, { host: `host-${n}`, connectTimeout: 60_000 });
      await worker.work(NAME, () => n, { sticky: true });
    });
    const turn = async (conversation: string) => (await agent.task(TO, '', { conversation })).result();
    await each(count - 1, (n) => turn(`other-${n}`));
    return (await turn(NAME)).json();
  },
  async keys(agent: Agent, count: number): Promise<number> {
    await agent.work(NAME, () => null);
    await each(count, (n) => agent.state(TO, NAME).set(`key-${n}`, VALUE));
    return 0;
  },
  checkpoints: (agent: Agent, count: number): Promise<number> =>
    finishTask(agent, (task, run) => each(count, (n) => task.step(`step-${n}`, run))),
  subtasks: (agent: Agent, count: number): Promise<number> =>
    finishTask(agent, (task) =>
      each(count, async (n) => (await task.subtask({ capability: 'leaf' }, n)).result()),
    ),
  async tenants(agent: Agent, count: number): Promise<number> {
    const usage = { model: 'model', input: 9000, cached: 8000, output: 100, ms: 800 };
    await agent.work(NAME, (task) => task.addUsage(usage), { concurrency: AT_ONCE });
    await each(count, async (n) => (await agent.task(TO, '', { tenant: `tenant-${n}` })).result());
    return 0;
  },
};

export type Grown = keyof typeof FILLS;

const operations = {
  fill: async ({ url, what, count }: { url: string; what: Grown; count: number }): Promise<number> =>
    FILLS[what](await connect(url), count, url),
};

export type GrowerOperations = typeof operations;

serve(operations);
