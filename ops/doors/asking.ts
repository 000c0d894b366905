/** The asking tools reach the bus through `Asking`. `agent-asking.ts` implements it on the SDK, and the bridge over HTTP. */
import { randomBytes } from 'node:crypto';
import type { EncodedPayload } from '../../lib/client/payload.js';
import { FlowbusError } from '../../lib/errors.js';
import type { ListedAgent } from '../../lib/wire/directory-frames.js';
import { hasEnded, type TaskRecord, type TaskState } from '../../lib/wire/task.js';

export type Listed = Pick<ListedAgent, 'agentId' | 'capabilities' | 'busy' | 'offers'>;

export interface GiveOptions {
  /** Without it, the implementation names the task. */
  readonly id?: string | undefined;
  readonly conversation?: string | undefined;
  /** Milliseconds from now. */
  readonly deadline?: number | undefined;
  readonly waitForWorker?: boolean | undefined;
}

/** How a task stands. */
export interface TaskNews {
  readonly task: TaskRecord;
  /** The open question, or the result of a task that is done. Otherwise the tools do not read it. */
  readonly step: { readonly from: string; readonly payload: Uint8Array } | null;
}

/** The tasks of one asker. `task` is an id or an address. Each call rejects with a `FlowbusError`. */
export interface Asking {
  /** The agents that are online. */
  agents(): Promise<readonly Listed[]>;
  /** The asker's open tasks, and its latest ended ones. Each kind is newest first. */
  tasks(): Promise<readonly TaskRecord[]>;
  give(
    to: string | { capability: string },
    payload: EncodedPayload,
    options: GiveOptions,
  ): Promise<TaskRecord>;
  /** Resolves when the task has ended or asks, or else after `ms`. After `signal` nobody reads the outcome. */
  wait(task: string, ms: number, signal: AbortSignal): Promise<TaskNews>;
  /** Answers the question with the event number `question`, or else the task's first. */
  answer(task: string, payload: EncodedPayload, question?: number): Promise<void>;
  cancel(task: string): Promise<TaskRecord>;
}

/** A model must repeat the id in its calls, so it is shorter than a UUID. */
export function newTaskId(): string {
  return randomBytes(6).toString('hex');
}

/** `Asking.tasks` on the broker's list. Its first page may lack open tasks that are old. */
export async function openAndLatest<T extends TaskRecord>(
  list: (state?: TaskState[]) => Promise<{ tasks: readonly T[]; cursor: string | null }>,
): Promise<readonly T[]> {
  const latest = await list();
  if (latest.cursor === null) return latest.tasks;
  const open = await list(['waiting', 'working', 'asking']);
  return [...open.tasks, ...latest.tasks.filter(({ state }) => hasEnded(state))];
}

/** Searches the history only if no recent task matches, as the broker does for an id. */
export async function recentOrOlder<T extends TaskRecord>(
  list: (history?: true) => Promise<readonly T[]>,
): Promise<readonly T[]> {
  const recent = await list();
  return recent.length > 0 ? recent : list(true);
}

/** The one task that a name has matched. Throws UNKNOWN_TASK or AMBIGUOUS_TASK. */
export function onlyMatch<T extends TaskRecord>([task, ...others]: readonly T[]): T {
  if (task === undefined) throw new FlowbusError('UNKNOWN_TASK');
  // An id that was used again has left older tasks with the same address.
  const second = others.find(({ address }) => address !== task.address);
  if (second === undefined) return task;
  throw new FlowbusError(
    'AMBIGUOUS_TASK',
    `Several tasks have this id. Pass ${task.address} or ${second.address}.`,
  );
}
