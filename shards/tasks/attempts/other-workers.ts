/**
 * Old and new code run side by side during a deploy. So a replay that diverges on one worker, a handler that cannot replay,
 * or an input that does not fit its schema, fails the task only when all connected workers have refused it.
 * mailbox-queue/refusals.ts routes the job.
 */

import type { EventCall } from '../../../lib/wire/calls/tasks.js';
import { isStop, isStopAbove, STOP_PREFIX } from '../../../lib/wire/stops.js';
import { isCleanUp } from '../../../lib/wire/task.js';
import type { Mark } from '../../stored/marks/mark.js';
import type { TaskIndex } from '../index/task-index.js';
import { dueAt } from '../life/life.js';
import { jsonBody } from '../life/messages.js';
import type { Task } from '../life/task.js';
import { restartAge } from './settling.js';

/** Whether a durable handler has stored checkpoints, whose work a plain handler would repeat. */
export function needsReplay({ timeline: { all, freshRetry }, writes }: Task): boolean {
  const isOfHandler = ({ checkpoint, from = '' }: Pick<Mark, 'checkpoint' | 'from'>): boolean =>
    checkpoint !== undefined && !isCleanUp({ checkpoint, from });
  // The job of a retry goes out before that event is safe.
  const unsafe = writes.findLast(({ mark }) => mark.fresh || isOfHandler(mark));
  if (unsafe !== undefined) return !unsafe.mark.fresh;
  return all.some((event) => event.n > freshRetry && isOfHandler(event));
}

/** The event that follows the `begin` of a plain worker for such a task. */
export function refusalOfPlainWorker(worker: string, begin: EventCall): EventCall {
  const message = `${STOP_PREFIX}The task has checkpoints, but the handler of ${worker} is not durable, and would repeat their work. Deploy the durable handler, and retry the task. Or start over with a fresh retry.`;
  return { ...begin, kind: 'failed', failure: { cause: 'error', message }, final: true };
}

/** Ends the run with another event than the worker's `failed`, and returns true, if another worker can try the task. */
export function passesToOtherWorker(
  index: TaskIndex,
  task: Task,
  { failure, misfit, run, seq }: EventCall,
): boolean {
  const { isDurable } = task.head;
  // A parent would meet the same stopped subtask on any worker.
  const hasDiverged = isDurable && isStop(failure!) && !isStopAbove(failure!.message);
  const { mailbox } = index.home;
  const job = task.findJob()!;
  if (!(hasDiverged || misfit) || !mailbox.refuse(job)) return false;
  const event = { from: task.record.worker!, run, seq };
  if (isDurable) {
    // Unlike `later`, a suspension keeps the open question and the caught errors of the attempt.
    const body = jsonBody({ waits: [{ for: 'worker' }] });
    index.addEvent(task, { ...event, kind: 'suspended', suspension: dueAt(index.now), body });
  } else {
    index.addEvent(task, { ...event, kind: 'later', body: jsonBody({ ms: 0 }) });
    mailbox.putOff(job, 0, performance.now(), index.now);
    restartAge(task, index.now);
  }
  return true;
}
