/**
 * A task with `tenantConcurrency` gives up its place while its handler waits for a subtask or an answer. Otherwise a parent
 * would block its own subtasks. The home then holds back the end of that wait until the task has a place again, so the
 * limit needs nothing from the worker. mailbox-queue/tenant-limits.ts counts the places.
 */
import type { ReadCall } from '../../lib/wire/calls/tasks.js';
import type { TaskAnswer } from '../../lib/wire/task.js';
import type { Reply } from '../control/task-query.js';
import { limitOf } from '../mailbox-queue/tenant-limits.js';
import { capacityOf } from '../mailbox-queue/workers-needed.js';
import { lost } from './access.js';
import { hasEnded, isAsking, isAttemptOf } from './life.js';
import { isHeld } from './settling.js';
import type { Task } from './task.js';

/** How long (ms) an answer is held back at most. The read may have waited `MAX_READ_WAIT`, and its caller gives up 5 s later. */
const MAX_HOLD = 3000;

/** Keyed by a parent: the subtask whose end was held back for `MAX_HOLD`, so that the worker must read it again. */
const rereads = new WeakMap<Task, string>();

/** The limit that holds for the task's tenant now. A later submission may have changed it. */
export function currentLimitOf(task: Task): number | undefined {
  const job = task.record.tenantConcurrency === undefined ? null : task.findJob();
  return (job && limitOf(job))?.concurrency ?? task.record.tenantConcurrency;
}

/** Call this when the handler may have begun or ended a wait, and when its lease is restored. */
export function followWait(task: Task, isIdle = isAsking(task.record) || task.waitsForChild): void {
  if (task.record.tenantConcurrency === undefined || !isHeld(task)) return;
  const job = task.findJob()!;
  limitOf(job)?.setIdle(job, isIdle);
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
  if (task.record.tenantConcurrency === undefined) return reply;
  const { run } = task.head;
  const { worker } = task.record;
  const isOwn = call.task === task.record.address;
  let { after } = call;
  const endsWait = (answer: TaskAnswer): boolean =>
    isOwn
      ? answer.steps.some(({ kind }) => kind === 'answer') && !mayBlockParent(task)
      : hasEnded(answer.task);
  const release = (answer: TaskAnswer): void => {
    if (!isAttemptOf(task.head, worker!, run!) || !isHeld(task)) reply.fail(lost(task));
    else if (!awaitsPlace(task)) reply.answer({ ...answer, more: undefined });
    else {
      if (!isOwn) rereads.set(task, call.task);
      // After a page without steps, the worker reads again.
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
function hasPlace(task: Task): boolean {
  if (awaitsPlace(task)) return false;
  followWait(task, true);
  followWait(task);
  return !awaitsPlace(task);
}

/**
 * A handler that is neither durable nor a subtask's keeps its worker's slot while it asks. A parent on that worker may
 * have the place, and wait for this slot. So the handler must go on, even beyond the limit.
 */
function mayBlockParent(task: Task): boolean {
  if (task.head.isDurable || task.record.parent !== null) return false;
  const job = task.findJob();
  return job?.consumer != null && capacityOf(job.consumer).parents > Number(job.consumer.isParent(job));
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
}
