/**
 * Keeps a task and its job in step. The functions compare the two, and do what is missing. So they also finish
 * what a crash or a full disk has interrupted.
 */

import { hasEnded } from '../../lib/wire/task.js';
import { dueSince } from '../queues/mailbox/attempts.js';
import { Consumer } from '../queues/mailbox/consumer.js';
import { EntryState, type MailboxEntry } from '../queues/mailbox/mailbox-entry.js';
import { BUS_NAME } from '../routing/sender-ids.js';
import type { Book } from './book.js';
import { DAMAGED, failureOfAttempt, isRunning, PAST_DEADLINE } from './life.js';
import type { Task } from './task.js';

/** A handler that was told to stop keeps its key for at most this long (ms). */
const STOP_TIME = 5000;

/** The job, if `worker` has its lease. A worker that has lost its connection keeps the lease for a while. */
export function jobHeldBy(task: Task, worker: string | null): MailboxEntry | null {
  const job = task.findJob();
  const consumer = job?.consumer;
  return consumer?.name === worker && !consumer.isRequeueing ? job : null;
}

/** Whether the latest attempt runs, and still has the job. */
export function isHeld(task: Task): boolean {
  const { record, head, lost, fate } = task;
  const isLost = lost !== null && lost.run === head.run;
  return isRunning(record) && fate === null && !isLost && jobHeldBy(task, record.worker) !== null;
}

/** Writes the step that tells what has happened to the job, if one is due. Throws like `Book.addStep`. */
export function tellFate(book: Book, task: Task): void {
  const { record } = task;
  if (hasEnded(record.state)) return;
  // The check of deadlines may not have come yet, and no attempt must begin meanwhile.
  const job = task.findJob()?.followClock(book.home.clockShift);
  if (job !== undefined && job.deadline <= book.now) task.fate ??= PAST_DEADLINE;
  const { fate } = task;
  if (fate !== null && 'doneBy' in fate) book.addStep(task, { kind: 'done', from: fate.doneBy });
  else if (fate !== null) book.addStep(task, { kind: 'failed', from: BUS_NAME, failure: fate });
  else if (task.job !== 0 && isRunning(record) && !isHeld(task)) interrupt(book, task);
}

export function interrupt(book: Book, task: Task): void {
  const { lost, head, record } = task;
  const failure = lost !== null && lost.run === head.run ? lost.failure : failureOfAttempt(record.worker!);
  book.addStep(task, { kind: 'interrupted', from: BUS_NAME, failure });
}

/** Call this when the job waits again. `mailboxAge` bounds the wait for a worker, so runs and pauses must not count. */
export function restartAge(task: Task, since: number): void {
  const job = task.findJob()?.followClock(task.home.clockShift);
  if (job !== undefined) job.readyAt = Math.max(since, dueSince(job));
}

/** Call this when an attempt has begun. Its handler may outlast the task, and must keep the key meanwhile. */
export function noteHandler(task: Task): void {
  const { key, offset } = task.findJob()!;
  if (key !== '') task.handler = { run: task.head.run!, key, job: offset };
}

/** Frees the key that was kept for the handler of the attempt `run`. */
export function handlerEnded(task: Task | undefined, run: string | undefined): void {
  if (task?.handler == null || task.handler.run !== run) return;
  task.home.mailbox.freeKey(task.handler.key, task.handler.job);
  task.handler = null;
}

/** Removes the job of a task whose end is safe. Returns whether the task had one. */
export function removeJob(book: Book, task: Task): boolean {
  const job = task.findJob();
  book.forgetJob(task);
  if (job === null) return false;
  const { home } = book;
  const { mailbox } = home;
  const { consumer, offset } = job;
  const last = task.steps.all.at(-1);
  const now = performance.now();
  if (task.handler?.job === offset) mailbox.keepKey(job, now + STOP_TIME);
  if (consumer === null || consumer.name !== last?.from || last.kind === 'cancelled') {
    home.remove(job);
    return true;
  }
  if (last.kind === 'done') mailbox.ack(consumer, offset, now);
  else {
    // A broken worker must not fail the tasks that others could do. Without others, a pause would help nobody.
    const isLast = !mailbox.consumers.some((other) => other !== consumer && other.breaker.state === 'closed');
    consumer.breaker.failed(offset, 'nack', isLast, now);
  }
  mailbox.withdraw(job);
  home.left(job);
  home.onDue();
  return true;
}

/** Call this when all messages of a mailbox are back after a restart or a takeover. */
export function restore(book: Book, task: Task): void {
  const { mailbox } = book.home;
  const { record } = task;
  const job = task.findJob();
  task.isOwn = true;
  if (hasEnded(record.state)) return;
  if (job === null) {
    task.fate ??= DAMAGED;
    return;
  }
  if (record.startedAt !== null) restartAge(task, isRunning(record) ? book.now : record.updatedAt);
  if (!isRunning(record)) return;
  noteHandler(task);
  // A copy knows no leases. The worker may well be alive, so the job waits for it.
  if (job.state === EntryState.ready) {
    mailbox.withdraw(job);
    job.heir = mailbox.consumersNamed(record.worker!)[0] ?? new Consumer(0, record.worker!, 0);
    mailbox.putTaken(job, Number.POSITIVE_INFINITY);
  }
}
