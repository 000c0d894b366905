/** An asker or a worker of chaos/tasks.test.ts, in its own process. */
import { setTimeout as pause } from 'node:timers/promises';
import { type Agent, connect } from '../../lib/client/index.js';

export interface TaskSpec {
  role: 'asker' | 'worker';
  agentId: string;
  urls: string[];
}

/** An asker gets the number of tasks that it should have asked for, and reports each one that has ended. */
export interface Outcome {
  index: number;
  result: Result;
  /** The number and kind of each step, and the text since the last `begin`. */
  steps: [n: number, kind: string][];
  text: string;
}

export interface Result {
  /** The asker and the payload. */
  of: string;
  /** Names the call of the handler. */
  run: string;
}

const { role, agentId, urls }: TaskSpec = JSON.parse(process.argv[2]);

async function work(agent: Agent): Promise<void> {
  let runs = 0;
  await agent.work(
    'review',
    async (task): Promise<Result> => {
      const run = `${process.pid}-${++runs}`;
      task.write(run);
      await pause(100);
      return { of: `${task.from} ${task.json()}`, run };
    },
    // One task may be in flight at many deaths.
    { concurrency: 20, maxAttempts: 20, retryBase: 10, retryCap: 100 },
  );
}

/** It has no retry loop. An error ends the process, and fails the test. */
async function ask(agent: Agent, index: number): Promise<void> {
  const task = await agent.task({ capability: 'review' }, index, { id: `review-${index}` });
  const steps: Outcome['steps'] = [];
  let text = '';
  for await (const step of task) {
    steps.push([step.n, step.kind]);
    if (step.kind === 'begin') text = '';
    if (step.kind === 'text') text += step.text;
  }
  process.send!({ index, result: (await task.result()).json(), steps, text } satisfies Outcome);
}

process.on('disconnect', () => process.exit());
const agent = await connect(urls, { agentId, reconnect: { minDelay: 50, maxDelay: 500 } });
if (role === 'worker') await work(agent);
// A new process remembers nothing, so it asks for all tasks again.
let asked = 0;
process.on('message', (count: number) => {
  while (asked < count) void ask(agent, asked++);
});
process.send!('ready');
