/**
 * The rules for stopped tasks, see lib/wire/stops.ts. One with a key, subtasks or clean-ups stays in its mailbox,
 * because nobody would give it up in the archive. A parent stops when it sees a stopped subtask, and a retry resumes both.
 */
import { isStop, isStopAbove, isStopped } from '../../../lib/wire/stops.js';
import { mailboxOfTask, type TaskFailure, type TaskRecord } from '../../../lib/wire/task.js';
import type { Caller } from '../../live/control/task-query.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import { answerOf, type Forward, recordOf, repeat, SMALL_ROOM } from '../forward.js';
import { PAST_DEADLINE } from '../life/failures.js';
import { canRunAgain, isCancelled, type Trigger } from '../life/life.js';
import { jsonOf } from '../life/messages.js';
import type { Task } from '../life/task.js';
import { failing } from './settling.js';

/** A parent whose home refuses for about a minute stays stopped, until somebody retries it. */
const MAX_TRIES = 60;

/** When and how the home gives a stopped task up: at its deadline, or when its record would expire after `age` (ms). */
export function endOfStop(
  { deadlineAt, endedAt }: TaskRecord,
  age: number,
): { at: number; trigger: Trigger } {
  const expiry = endedAt! + age;
  if (deadlineAt !== null && deadlineAt < expiry) return { at: deadlineAt, trigger: failing(PAST_DEADLINE) };
  return { at: expiry, trigger: { kind: 'cancelled', from: BUS_NAME } };
}

/** What the subtasks of this task must know about its retries. */
export function retriesOf({
  head,
  timeline,
}: Task): Pick<Caller, 'resumptions' | 'failedSteps' | 'elsewhere'> {
  let count = 0;
  let failedSteps: true | undefined;
  let elsewhere: true | undefined;
  for (const { kind, entry, n } of head.round ? timeline.all : []) {
    if (kind !== 'retry') continue;
    const retry = jsonOf<TaskFailure & { failedSteps?: true; elsewhere?: true }>(entry);
    ({ failedSteps, elsewhere } = retry);
    count = n !== timeline.freshRetry && !failedSteps && isStop(retry) ? count + 1 : 0;
  }
  return { resumptions: count || undefined, failedSteps, elsewhere };
}

/**
 * After its retry, a parent must not get the subtasks that failed or were cancelled along with it. But a stop has ended
 * no other subtask, unless a node of 0.3.0 has cancelled them. The parent may have handled their failures long ago.
 */
export function runsAgainWithParent(
  { head, record, timeline }: Task,
  { parent, resumptions = 0 }: Caller,
): boolean {
  const retries = (parent?.round ?? 0) - (head.parentRound ?? 0);
  if (retries <= 0 || !canRunAgain(record) || record.replacedBy !== undefined) return false;
  return (
    retries > resumptions ||
    isStopped(record) ||
    (isCancelled(record) && timeline.all.at(-1)?.from === BUS_NAME)
  );
}

/** Retries the task with this address, if it has stopped only because of a subtask. Its home does the same for its parent. */
export async function resumeParent(forward: Forward, task: string): Promise<void> {
  const caller = { name: BUS_NAME, admin: 'change' } as const;
  const call = { call: 'step', task, kind: 'retry' } as const;
  let tries = 0;
  await repeat(async () => {
    if (++tries > MAX_TRIES) return true;
    const record = await recordOf(forward, task);
    if (record !== null && isStopped(record) && isStopAbove(record.error!.message))
      await answerOf(forward, { mailbox: mailboxOfTask(task)!, caller, call, room: SMALL_ROOM });
    return true;
  });
}
