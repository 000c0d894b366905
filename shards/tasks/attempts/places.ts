/**
 * A task with `tenantConcurrency` gives up its place while its handler waits. Otherwise it would block the task that it
 * waits for. mailbox-queue/tenant-limits.ts counts the places.
 *
 * The worker of a durable handler knows when all branches wait, so it frees the place and takes one again. For any other
 * handler, the home follows the waits for subtasks and answers. It holds back the end of such a wait until the task
 * has a place again.
 */
import type { ReadCall } from '../../../lib/wire/calls/tasks.js';
import type { TaskAnswer } from '../../../lib/wire/task.js';
import type { Reply } from '../../live/control/task-query.js';
import { limitOf } from '../../stored/mailbox-queue/tenant-limits.js';
import { hasEnded, isAsking, isAttemptOf } from '../life/life.js';
import type { Task } from '../life/task.js';
import { lost } from './access.js';
import { isHeld } from './settling.js';

/** How long (ms) an answer is held back at most. The read may have waited `MAX_READ_WAIT`, and its caller gives up 5 s later. */
const MAX_HOLD = 3000;

/** Keyed by a parent: the subtask whose end was held back for `MAX_HOLD`, so that the worker must read it again. */
const rereads = new WeakMap<Task, string>();

/** The tasks whose read ended while they were in line. Their place may come before their next read does. */
const betweenReads = new WeakSet<Task>();

/** The limit that holds for the task's tenant now. A later submission may have changed it. */
export function currentLimitOf(task: Task): number | undefined {
  const job = task.record.tenantConcurrency === undefined ? null : task.findJob();
  return (job && limitOf(job))?.concurrency ?? task.record.tenantConcurrency;
}

/** Call this when the handler may have begun or ended a wait, and when its lease is restored. */
export function followWait(task: Task): void {
  const { head, record } = task;
  if (record.tenantConcurrency !== undefined && !head.isDurable)
    setIdle(task, isAsking(record) || task.waitsForChild);
}

function setIdle(task: Task, isIdle: boolean): void {
  if (isIdle) betweenReads.delete(task);
  const job = isHeld(task) ? task.findJob() : null;
  if (job !== null) limitOf(job)?.setIdle(job, isIdle);
}

export function freePlace(task: Task): void {
  setIdle(task, true);
}

/** Resolves with false if the attempt is over, or still in line after `MAX_HOLD`. It keeps its position in line then. */
export async function takePlace(task: Task): Promise<boolean> {
  const { run } = task.head;
  if (!hasPlace(task, () => setIdle(task, false))) await untilOutOfLine(task);
  return task.head.run === run && isHeld(task) && !awaitsPlace(task);
}

/** Whether the handler's wait is over, and the task has no place yet. */
export function awaitsPlace(task: Task): boolean {
  return callbacksOf(task) !== undefined;
}

function callbacksOf(task: Task): Set<() => void> | undefined {
  const job = task.record.tenantConcurrency === undefined ? null : task.home.mailbox.peek(task.job);
  return job === null ? undefined : limitOf(job)?.callbacksOf(job);
}

/** Whether the worker repeats a read that was held back. That begins no new wait, so the parent keeps its position in line. */
export function isReread(parent: Task, child: string): boolean {
  return rereads.get(parent) === child && rereads.delete(parent);
}

/** Wraps the reply to a read with which the handler of `task` waits for an answer, or for one of its subtasks. */
export function afterPlace(task: Task, call: ReadCall, reply: Reply): Reply {
  const { run, isDurable } = task.head;
  if (task.record.tenantConcurrency === undefined || isDurable) return reply;
  const { worker } = task.record;
  const isOwn = call.task === task.record.address;
  let { after } = call;
  const endsWait = (answer: TaskAnswer): boolean =>
    isOwn ? answer.steps.some(({ kind }) => kind === 'answer') : hasEnded(answer.task);
  const release = (answer: TaskAnswer): void => {
    if (!isAttemptOf(task.head, worker!, run!) || !isHeld(task)) reply.fail(lost(task));
    else if (!awaitsPlace(task)) reply.answer({ ...answer, more: undefined });
    else {
      if (!isOwn) rereads.set(task, call.task);
      // After a page without events, the worker reads again.
      reply.answer({ task: answer.task, steps: [], after });
    }
  };
  return {
    answer: (answer) => {
      if (endsWait(answer) && !hasPlace(task)) {
        void untilOutOfLine(task).then(() => release(answer));
        return false;
      }
      after = answer.after;
      return reply.answer(answer);
    },
    pieces: (packed) => reply.pieces(packed),
    fail: (error) => reply.fail(error),
  };
}

/** A restart gives each lease a place, also one that was in line. So a handler must win its place anew before it goes on. */
function hasPlace(task: Task, endWait = (): void => followWait(task)): boolean {
  const wasInLine = betweenReads.delete(task);
  if (awaitsPlace(task)) return false;
  if (wasInLine) return true;
  freePlace(task);
  endWait();
  return !awaitsPlace(task);
}

/** Resolves after `MAX_HOLD` at the latest. */
async function untilOutOfLine(task: Task): Promise<void> {
  const callbacks = callbacksOf(task)!;
  const { promise, resolve } = Promise.withResolvers<void>();
  const timer = setTimeout(resolve, MAX_HOLD).unref();
  callbacks.add(resolve);
  await promise;
  clearTimeout(timer);
  callbacks.delete(resolve);
  if (awaitsPlace(task)) betweenReads.add(task);
}
