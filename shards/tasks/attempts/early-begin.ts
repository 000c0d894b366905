/**
 * Begins a task as its job is leased, so that the worker needs no round trip before its handler starts. The job goes out
 * when that event is safe. It goes out only once in this form: a worker that gets the job again must send a `begin` of its
 * own. reservations.ts begins a task even earlier.
 */
import { FlowbusError } from '../../../lib/errors.js';
import { type Consumer, MAX_IN_FLIGHT_BYTES } from '../../stored/mailbox-queue/consumer.js';
import type { MailboxEntry } from '../../stored/mailbox-queue/mailbox-entry.js';
import type { TaskIndex } from '../index/task-index.js';
import { homeRunOf, type Trigger } from '../life/life.js';
import type { Task } from '../life/task.js';
import { needsReplay } from './other-workers.js';
import { whenSafe } from './safe-wait.js';
import { beginAttempt, catchUp, startsAtOnce } from './settling.js';

/**
 * A job that the home has begun counts as in flight until its worker's first call. A quarter of that allowance stays free
 * for the jobs that the worker begins itself.
 */
const MAX_UNHEARD_BYTES = 0.75 * MAX_IN_FLIGHT_BYTES;

/** See `TaskHooks.begin`. */
export function beginEarly(index: TaskIndex, task: Task, job: MailboxEntry): boolean {
  const consumer = job.consumer!;
  if (!startsAtOnce(job) || !mayBeginFor(task, consumer)) return false;
  try {
    catchUp(index, task);
    if (!beginAttempt(index, task, beginFor(index, task, consumer))) return false;
  } catch (error) {
    if (!(error instanceof FlowbusError)) throw error;
    return false;
  }
  deliverWhenSafe(index, task, consumer);
  return true;
}

/**
 * A job that comes back unstarted ends its attempt with `later`, and a replay forgets its failures at that event. So the
 * home begins only the first attempt of a durable task.
 */
export function mayBeginFor(task: Task, consumer: Consumer): boolean {
  const { begins, inFlightBytes, stoppingUntil } = consumer;
  const hasRun = task.record.worker !== null || task.record.forkOf !== undefined;
  if (hasRun && (begins === 'durable' || needsReplay(task))) return false;
  return begins !== null && inFlightBytes <= MAX_UNHEARD_BYTES && stoppingUntil < performance.now();
}

export function beginFor(index: TaskIndex, { head }: Task, { name, begins }: Consumer): Trigger {
  return { kind: 'begin', from: name, run: homeRunOf(head, index.now), durable: begins === 'durable' };
}

/** Call this behind the `begin`. `onEnd` hears when the wait is over, for any reason. */
export function deliverWhenSafe(index: TaskIndex, task: Task, consumer: Consumer, onEnd?: () => void): void {
  const { home } = index;
  const { run } = task.head;
  const mark = { task: task.record, run };
  const end = (isSafe: boolean): boolean => {
    onEnd?.();
    const job = task.findJob();
    // The lease may have ended meanwhile, and the job may have a new one.
    if (task.isGone || job?.consumer !== consumer || (isSafe && task.head.run !== run)) return false;
    if (!isSafe) consumer.begins = null;
    if (consumer.prefetch > 0 && isSafe) {
      home.begun ??= [];
      home.begun.push({ job, consumer, mark });
    } else if (home.mailbox.release(consumer, job.offset) !== null) home.returned(job);
    home.onDue();
    return false;
  };
  whenSafe(index, task, { answer: () => end(true), fail: () => end(false) });
}
