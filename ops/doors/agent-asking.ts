/** `Asking` on the SDK: for an agent's own tasks, or for the subtasks of a task that it works on. */
import { createHash } from 'node:crypto';
import { endsWithin } from '../../lib/client/clock.js';
import type { Agent, RunningTask, Task, TaskStep } from '../../lib/client/index.js';
import { hasEnded, mailboxOfTask, type TaskFailure } from '../../lib/wire/task.js';
import { type Asking, newTaskId, onlyMatch, openAndLatest, recentOrOlder, type TaskNews } from './asking.js';

/** The tasks of this agentId. The broker lists them, so they outlast a restart. */
export function agentAsking(agent: Agent): Asking {
  const tasks = (): Promise<readonly Task[]> =>
    openAndLatest((state) => agent.tasks({ state, partial: true }));
  const matching = async (name: string): Promise<readonly Task[]> =>
    mailboxOfTask(name) === null
      ? recentOrOlder(async (history) => (await agent.tasks({ id: name, history })).tasks)
      : (await tasks()).filter((task) => isNamed(task, name));
  return {
    ...sharedCalls(agent, matching),
    tasks,
    give: (to, payload, { id = newTaskId(), ...options }) => agent.task(to, payload, { id, ...options }),
  };
}

/**
 * The subtasks of one attempt at `parent`. Make it once for each attempt.
 *
 * A child without an id is named after its target and payload. So a model that starts over finds it again.
 */
export function subtaskAsking(agent: Agent, parent: RunningTask): Asking {
  // The broker bounds the children of a task.
  const children = new Map<string, Task>();
  const known = (): Task[] => [...children.values()].reverse();
  const matching = async (name: string): Promise<Task[]> => {
    const found = known().filter((child) => isNamed(child, name));
    if (found.length > 0) return found;
    throw new Error(
      'This turn has given no task with that id. If you gave it before a restart, repeat that give_task. It finds the same task.',
    );
  };
  return {
    ...sharedCalls(agent, matching),
    tasks: () => Promise.all(known().map((child) => (hasEnded(child.state) ? child : child.refresh()))),
    give: async (to, payload, options) => {
      const digest = createHash('sha256')
        .update(JSON.stringify(to))
        .update(parent.disguise(payload.bytes))
        .digest('hex');
      const child = await parent.subtask(to, payload, { ...options, id: options.id ?? digest.slice(0, 12) });
      children.set(child.address, child);
      return child;
    },
  };
}

function isNamed({ id, address }: Task, name: string): boolean {
  return id === name || address === name;
}

/** The calls that are the same for tasks and subtasks. `matching` finds the tasks with an id or address. */
function sharedCalls(
  agent: Agent,
  matching: (name: string) => Promise<readonly Task[]>,
): Omit<Asking, 'tasks' | 'give'> {
  const find = async (name: string): Promise<Task> => onlyMatch(await matching(name)).refresh();
  return {
    agents: () => agent.agents({ online: true }),
    wait: async (name, ms, signal) => newsOf(await find(name), ms, signal),
    answer: async (name, payload, question) => {
      // The handle has read questions that the model may not have seen.
      await (await find(name)).answer(payload, { question: question ?? null });
    },
    cancel: async (name) => {
      const task = await find(name);
      await task.cancel();
      return task;
    },
  };
}

async function newsOf(task: Task, ms: number, signal: AbortSignal): Promise<TaskNews> {
  signal.throwIfAborted();
  const events = task[Symbol.asyncIterator]();
  const leave = (): void => void events.return?.();
  const follow = async (): Promise<TaskStep | null> => {
    for (let next = await events.next(); !next.done; next = await events.next())
      if (next.value.n === task.question || ['done', 'failed'].includes(next.value.kind)) return next.value;
    return null;
  };
  signal.addEventListener('abort', leave);
  try {
    const found = follow();
    // An event that exists is worth the wait for its payload.
    const isThere = (await endsWithin(found, ms)) || ['done', 'failed', 'asking'].includes(task.state);
    const step = isThere ? await found : null;
    // The record has the error as the broker sees it, which may be encrypted. The event has it decrypted.
    const error = step?.kind === 'failed' ? step.json<TaskFailure>() : task.error;
    return { task: { ...task, error }, step };
  } finally {
    signal.removeEventListener('abort', leave);
    leave();
  }
}
