/** An asker or a worker with the counter. The argument says which. */
import assert from 'node:assert/strict';
import { setImmediate as turn } from 'node:timers/promises';
import type { Agent, RunningTask, TaskOptions } from '../../../lib/client/index.js';
import { type Party, serve } from './cost-counter.js';

export type Kind = keyof typeof KINDS;

/** With the JSON around it, an input or a result has about 2 KiB, as in the benchmark. */
const TEXT = 'x'.repeat(2024);
const CHECKPOINT = TEXT.slice(0, 100);

const KINDS = {
  plain: { options: {}, checkpoints: [] },
  durable: {
    options: { retry: { maxAttempts: 5 }, labels: { team: 'search', stage: 'test' }, tenant: 'acme' },
    checkpoints: ['fetch', 'think', 'store'],
  },
} satisfies Record<string, { options: TaskOptions; checkpoints: string[] }>;

// The counter must be in place before the SDK loads.
const { connect } = await import('../../../lib/client/index.js');

let agent: Agent;
/** All ids have the same length. */
let next = 100_000;
let results: Promise<unknown> = Promise.resolve();

serve(process.argv[2] as Party, {
  async connect(url: string, agentId: string) {
    agent = await connect(url, { agentId });
  },

  async work(kind: Kind, capabilities: string[], concurrency: number) {
    const { checkpoints } = KINDS[kind];
    const handle = (task: RunningTask): object => ({ n: task.json<{ n: number }>().n, text: TEXT });
    const handleDurably = async (task: RunningTask): Promise<object> => {
      for (const name of checkpoints) await task.step(name, () => CHECKPOINT);
      return handle(task);
    };
    const durable = checkpoints.length > 0;
    for (const capability of capabilities)
      await agent.work(capability, durable ? handleDurably : handle, { concurrency, durable });
  },

  /** Resolves when the broker knows that the asker waits for each result. */
  async ask(kind: Kind, capabilities: string[], count: number) {
    const numbers = Array.from({ length: count }, () => next++);
    const tasks = await Promise.all(
      numbers.map((n) => {
        const capability = capabilities[n % capabilities.length];
        return agent.task({ capability }, { n, text: TEXT }, { id: `t${n}`, ...KINDS[kind].options });
      }),
    );
    results = Promise.all(
      tasks.map(async (task, i) => assert.equal((await task.result()).json<{ n: number }>().n, numbers[i])),
    );
    // The reads leave in this turn, and a mailbox answers a later call only after it has seen them.
    await turn();
    await Promise.all(tasks.slice(-capabilities.length).map((task) => task.refresh()));
  },

  async results() {
    await results;
  },
}).on('close', () => process.exit());
