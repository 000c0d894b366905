/** The five MCP tools of an asker. They keep no state, so the bridge can make them anew for each request. */
import { McpServer } from '@modelcontextprotocol/server';
import { z } from 'zod';
import type { FlowbusError } from '../../lib/errors.js';
import { hasEnded, type TaskRecord } from '../../lib/wire/task.js';
import { version } from '../cli/version.js';
import type { Asking, Listed, TaskNews } from './asking.js';
import { label } from './label.js';
import { type Call, OFFSET, PAGE, pageOf, payloadOf, SECONDS, Tools } from './tools.js';

/** A wait without an id watches this many open tasks, and names this many ended ones. */
const WATCHED = 16;
const NAMED = 10;
/** Characters of one agent's offers in a list of several agents. */
const BRIEF = 1000;

const ID = z.string().min(1).describe('The id that give_task returned.');

/** A host puts the name of the server before that of a tool. */
export const SERVER = 'flowbus';
export const ASKING_TOOLS = ['list_agents', 'give_task', 'wait_for_task', 'answer_question', 'cancel_task'];

/** Says how many of the asker's tasks are open. */
export function countOpen(tasks: readonly TaskRecord[]): string {
  const open = tasks.filter(({ state }) => !hasEnded(state));
  const questions = open.filter(({ state }) => state === 'asking').length;
  return `Tasks you gave: ${open.length} open, ${questions} waiting for your answer.`;
}

/** A server that has only the asking tools. */
export function askingServer(askingOf: () => Asking): McpServer {
  const capabilities = { tools: { listChanged: false } };
  const server = new McpServer({ name: SERVER, version: version() }, { capabilities });
  addAskingTools(new Tools(server, async () => countOpen(await askingOf().tasks())), askingOf);
  return server;
}

/** Each call gets its `Asking` from `askingOf`. An error of that function reaches the model. */
export function addAskingTools(tools: Tools, askingOf: () => Asking | Promise<Asking>): void {
  tools.add('list_agents', {
    description: 'Lists the agents that are online on the flowbus message bus, and what they can do.',
    input: { name: z.string().optional().describe('Only the agents with this name or capability.') },
    isReadOnly: true,
    run: async ({ name }) => showAgents(await (await askingOf()).agents(), name),
  });
  tools.add('give_task', {
    description:
      'Gives work to another agent, and returns its id at once. Name either a capability or an agent. Then call wait_for_task.',
    input: {
      capability: z.string().optional().describe('Any worker with this capability takes the task.'),
      agent: z.string().optional().describe('Only this agent takes the task.'),
      text: z
        .string()
        .describe('All that the worker must know. Write JSON if its input schema is an object or an array.'),
      id: z.string().optional().describe('Your name for the task. The same id and text find it again.'),
      conversation: z.string().optional().describe('Tasks with the same name here belong together.'),
      deadline_seconds: z.number().min(1).optional().describe('The task fails if it has not ended by then.'),
      wait_for_worker: z.boolean().optional().describe('Accepts a name that nobody has served yet.'),
    },
    run: async ({ capability, agent, text, id, conversation, deadline_seconds, wait_for_worker }) => {
      if ((capability === undefined) === (agent === undefined))
        throw new Error('Pass either capability or agent. list_agents shows both kinds of names.');
      const deadline = deadline_seconds && Math.round(deadline_seconds * 1000);
      const options = { id, conversation, deadline, waitForWorker: wait_for_worker };
      const to = agent ?? { capability: capability! };
      const task = await (await askingOf()).give(to, payloadOf(text), options);
      const anew = hasEnded(task.state) ? ' To run it anew, give it with another id.' : '';
      return `${stateOf(task)} Call wait_for_task with this id.${anew}`;
    },
  });
  tools.add('wait_for_task', {
    description:
      'Waits until a task that you gave ends or asks a question. Without an id it waits for any of your open tasks, also those from before a restart. You can read a result again.',
    input: { id: ID.optional(), seconds: SECONDS, offset: OFFSET },
    isReadOnly: true,
    run: async ({ id, offset }, call) => {
      const asking = await askingOf();
      if (id === undefined) return waitForAny(asking, call);
      return showNews(await asking.wait(id, call.wait, call.signal), offset);
    },
  });
  tools.add('answer_question', {
    description: 'Answers the question that the worker of your task has asked.',
    input: {
      id: ID,
      text: z.string().describe('The answer.'),
      question: z.number().int().min(1).optional().describe('Its number. Only the first needs none.'),
    },
    run: async ({ id, text, question }, { signal }) => {
      const asking = await askingOf();
      await asking.answer(id, payloadOf(text), question).catch(async (error: FlowbusError) => {
        if (error.details?.question === undefined) throw error;
        // The broker's message quotes the question without the label that marks another agent's words.
        const news = showNews(await asking.wait(id, 0, signal));
        throw new Error(
          `${error.code}: Your answer did not name the open question, so it was not sent. ${news}`,
        );
      });
      return 'The worker has your answer. Call wait_for_task again.';
    },
  });
  tools.add('cancel_task', {
    description: 'Cancels a task that you gave, with its subtasks.',
    input: { id: ID },
    isDestructive: true,
    run: async ({ id }) => stateOf(await (await askingOf()).cancel(id)),
  });
}

export function stateOf({ id, to, state }: TaskRecord): string {
  return `Task ${JSON.stringify(id)} for ${to} is ${state}.`;
}

function showNews({ task, step }: TaskNews, offset?: number): string {
  const head = stateOf(task);
  if (task.state === 'cancelled') return head;
  if (task.error !== null && task.state === 'failed') {
    const { cause, message } = task.error;
    return `${head}\n${label((cause === 'error' && task.worker) || 'flowbus', 'reason', message)}`;
  }
  if (step === null) return `${head} Nothing yet. Call wait_for_task again.`;
  const isDone = task.state === 'done';
  const { text, next } = pageOf(step.from, isDone ? 'result' : 'question', step.payload, offset);
  const more = next === null ? '' : ` Call wait_for_task with this id and offset ${next}.`;
  const then = isDone ? '' : `\nCall answer_question with this id and question ${task.question}.`;
  return `${head}\n${text}${more}${then}`;
}

/** Nothing records which results the model has seen. So the latest ended tasks are always named. */
async function waitForAny(asking: Asking, { wait, signal }: Call): Promise<string> {
  const before = await asking.tasks();
  if (before.length === 0) return 'You have given no task. Call give_task first.';
  const open = before.filter(({ state }) => !hasEnded(state));
  const first = open.length === 0 ? latestEnded(before)[0] : open.find(({ state }) => state === 'asking');
  const watched = first === undefined ? open.slice(-WATCHED) : [first];
  const news = await Promise.race(watched.map(({ address }) => asking.wait(address, wait, signal)));
  const others = (await asking.tasks()).filter(({ address }) => address !== news.task.address);
  const named = [...others.filter(({ state }) => !hasEnded(state)).slice(-WATCHED), ...latestEnded(others)];
  if (named.length === 0) return showNews(news);
  return `${showNews(news)}\n\nYour other tasks, which wait_for_task shows by id:\n${named.map(stateOf).join('\n')}`;
}

function latestEnded(tasks: readonly TaskRecord[]): TaskRecord[] {
  const ended = tasks.filter(({ state }) => hasEnded(state));
  return ended.sort((a, b) => b.updatedAt - a.updatedAt).slice(0, NAMED);
}

function showAgents(all: readonly Listed[], name: string | undefined): string {
  const agents = all.filter((one) => !name || one.agentId === name || one.capabilities.includes(name));
  let text = `Agents online: ${agents.length}.`;
  for (const { agentId, capabilities, busy, offers } of agents) {
    if (text.length > PAGE) return `${text}\nThere are more. Pass a name to see fewer.`;
    text += `\n- agent ${JSON.stringify(agentId)}${busy ? ', busy' : ''}, capabilities ${JSON.stringify(capabilities)}`;
    if (offers === undefined) continue;
    const whole = JSON.stringify(offers);
    const most = agents.length === 1 ? PAGE : BRIEF;
    text += `\n${label(agentId, 'description', whole.slice(0, most))}`;
    if (whole.length > most) text += "\nIt is cut off. Pass this agent's name to see more.";
  }
  return text;
}
