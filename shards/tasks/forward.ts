/** Calls from the home of one task to the home of another, which may be on any shard or node. */
import { FlowbusError } from '../../lib/errors.js';
import { backoff, sleep } from '../../lib/repeating.js';
import { mailboxOfTask, type TaskAnswer, type TaskRecord } from '../../lib/wire/task.js';
import {
  type Caller,
  type Charge,
  ignoreRefusal,
  type Reply,
  type TaskQuery,
} from '../live/control/task-query.js';
import { BUS_NAME } from '../live/routing/sender-ids.js';

/** Passes a call to the home of its mailbox, anywhere in the cluster. */
export type Forward = (query: TaskQuery, reply: Reply) => void;

/** Resolves with the first answer to a call. */
export function answerOf(forward: Forward, query: TaskQuery): Promise<TaskAnswer> {
  return new Promise((resolve, reject) => {
    const answer = (first: TaskAnswer): boolean => {
      resolve(first);
      return false;
    };
    forward(query, { answer, pieces: () => false, fail: reject });
  });
}

/** The `room` of a call that needs only the record, which fits into the smallest frame. */
export const SMALL_ROOM = 16 * 1024;

/** The record of any task in the cluster. Null if there is none. */
export function recordOf(forward: Forward, address: string): Promise<TaskRecord | null> {
  return send(forward, address, {});
}

// The commands of commands/homes.ts. Each travels as a read with a flag.

export function chargeAccount(forward: Forward, account: string, charge: Charge): Promise<TaskRecord | null> {
  return send(forward, account, { charge });
}

export function wakeParent(
  forward: Forward,
  parent: string,
  subtasks: readonly string[],
): Promise<TaskRecord | null> {
  return send(forward, parent, { news: subtasks });
}

export function watchSubtask(forward: Forward, subtask: string): Promise<TaskRecord | null> {
  return send(forward, subtask, { awaits: true });
}

async function send(
  forward: Forward,
  address: string,
  { news, awaits, charge }: Pick<Caller, 'news' | 'awaits' | 'charge'>,
): Promise<TaskRecord | null> {
  try {
    const answer = await answerOf(forward, {
      mailbox: mailboxOfTask(address)!,
      caller: { name: BUS_NAME, admin: 'read', news, awaits, charge },
      call: { call: 'read', task: address, after: Number.MAX_SAFE_INTEGER },
      room: SMALL_ROOM,
    });
    return answer.task;
  } catch (error) {
    if (error instanceof FlowbusError && error.code === 'UNKNOWN_TASK') return null;
    throw error;
  }
}

/** The pause before a repeat (ms). */
const FIRST_PAUSE = 50;
const LONGEST_PAUSE = 1000;

/** Repeats `work` until it resolves with true, also after a refusal. */
export async function repeat(work: () => Promise<boolean>): Promise<void> {
  for (let failures = 0; !(await work().catch(ignoreRefusal)); failures++)
    await sleep(backoff(failures, FIRST_PAUSE, LONGEST_PAUSE), { ref: false });
}
