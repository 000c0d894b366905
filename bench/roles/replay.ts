/** A process that takes a long named conversation through a durable task, and times its replays. */
import { connect, type RunningTask } from '../../lib/client/index.js';
import { serve } from './serve.js';

const NAME = 'bench';
const TOOL_OUTPUT = 'compiling a module, no warnings so far\n'.repeat(100);

/** Processor time (ms) of the handler's thread. `own` is the part in which the handler has built its requests. */
export interface ReplayTimes {
  own: number;
  bus: number;
}

function cpu(): number {
  const { user, system } = process.threadCpuUsage();
  return (user + system) / 1000;
}

let paid = 0;

async function model(): Promise<Response> {
  const message = { role: 'assistant', content: `Step ${++paid}.` };
  return Response.json({ choices: [{ message, finish_reason: 'stop' }] });
}

async function converse(task: RunningTask, system: string, turns: number): Promise<ReplayTimes> {
  const fetch = task.fetchWith({ name: 'coder', fetch: model });
  const messages = [{ role: 'system', content: system }];
  const began = cpu();
  let own = 0;
  for (let turn = 0; turn < turns; turn++) {
    const before = cpu();
    const body = JSON.stringify({ model: 'm', messages });
    own += cpu() - before;
    const answer = await fetch('http://model.invalid/chat/completions', { method: 'POST', body });
    const { choices } = (await answer.json()) as { choices: { message: (typeof messages)[0] }[] };
    const output = await task.tool('build', { turn }, () => `${turn} ${TOOL_OUTPUT}`);
    messages.push(choices[0].message, { role: 'user', content: output });
  }
  return { own, bus: cpu() - began - own };
}

const operations = {
  /** The second run has the first one's system prompt, and the third another. */
  async replay({
    url,
    turns,
  }: {
    url: string;
    turns: number;
  }): Promise<{ same: ReplayTimes; edited: ReplayTimes; paid: number }> {
    const agent = await connect(url);
    const runs: ReplayTimes[] = [];
    const handler = async (task: RunningTask): Promise<void> => {
      runs.push(await converse(task, runs.length < 2 ? 'Fix the build.' : 'Mend the build.', turns));
      if (runs.length < 3) await task.later(0);
    };
    await agent.work(NAME, handler, { durable: true });
    await (await agent.task({ capability: NAME }, '')).result();
    await agent.close();
    return { same: runs[1], edited: runs[2], paid };
  },
};

export type ReplayOperations = typeof operations;

serve(operations);
