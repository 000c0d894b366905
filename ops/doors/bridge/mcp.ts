/** The asking tools of MCP over HTTP. Each request gets a server of its own, so there is no session to lose. */
import { toNodeHandler } from '@modelcontextprotocol/node';
import { createMcpHandler } from '@modelcontextprotocol/server';
import { FlowbusError } from '../../../lib/errors.js';
import { mailboxOfTask, type TaskRecord } from '../../../lib/wire/task.js';
import type { HttpCall } from '../../../shards/serving/connections/http/answer.js';
import { type Asking, newTaskId, onlyMatch, openAndLatest, recentOrOlder } from '../asking.js';
import { askingServer } from '../asking-tools.js';
import type { Caller } from './caller.js';

export function serveMcp({ req, res }: HttpCall, caller: Caller, request: unknown): Promise<void> {
  const handler = createMcpHandler(() => askingServer(() => httpAsking(caller)));
  res.once('close', () => void handler.close());
  return toNodeHandler(handler)(req, res, request);
}

function httpAsking(caller: Caller): Asking {
  const addressOf = async (name: string): Promise<string> => {
    if (mailboxOfTask(name) !== null) return name;
    const matches = await recentOrOlder(async (history) => {
      const { tasks, missing } = await caller.list({ id: name, history });
      if (tasks.length === 0 && missing.length > 0)
        throw new FlowbusError('MAILBOX_UNAVAILABLE', `${missing.join(', ')} did not answer. Try again.`);
      return tasks;
    });
    return onlyMatch(matches).address;
  };
  const find = async (name: string): Promise<TaskRecord> => (await caller.read(await addressOf(name))).task;
  return {
    agents: () => Array.fromAsync(caller.agents({ online: true })),
    tasks: () => openAndLatest((state) => caller.list({ state: state?.join() })),
    give: (to, payload, { id = newTaskId(), ...options }) =>
      caller.give({ ...(typeof to === 'string' ? { agent: to } : to), id, ...options }, payload),
    wait: async (name, ms) => {
      // `find` refuses another's task at once. A wait would do so only at its end.
      const { task, step } = await caller.wait((await find(name)).address, ms);
      return { task, step: step && { from: step.from, payload: (await caller.contentOf(step)).payload } };
    },
    answer: async (name, payload, question) => {
      await caller.change(await find(name), 'answer', { question }, payload);
    },
    cancel: async (name) => caller.change(await find(name), 'cancel'),
  };
}
