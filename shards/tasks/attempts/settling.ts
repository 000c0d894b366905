/**
 * Keeps a task and its job in step. What happens to the job is a trigger for the task. An event cannot be stored at every
 * moment, so such triggers are first *reported*. They stay until their events are safe, and the task takes each only once.
 */

import type { EventCall } from '../../../lib/wire/calls/tasks.js';
import { isStopped } from '../../../lib/wire/stops.js';
import type { TaskFailure } from '../../../lib/wire/task.js';
import { firstRunOf } from '../../../lib/wire/task-mark.js';
import { ignoreRefusal } from '../../live/control/task-query.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import { dueSince, isSuspect } from '../../stored/mailbox-queue/attempts.js';
import { Consumer } from '../../stored/mailbox-queue/consumer.js';
import { EntryState, isStandIn, type MailboxEntry } from '../../stored/mailbox-queue/mailbox-entry.js';
import { limitOf } from '../../stored/mailbox-queue/tenant-limits.js';
import type { LeaseEnd } from '../../stored/mailboxes/task-hooks.js';
import { followStop, restoreKey } from '../index/stopped-keys.js';
import type { TaskIndex } from '../index/task-index.js';
import { DAMAGED, failureOfAttempt, PAST_DEADLINE } from '../life/failures.js';
import { hasEnded, hasFailedBy, isRunning, isUnconfirmed, type Trigger, takes } from '../life/life.js';
import { jsonBody } from '../life/messages.js';
import type { Task } from '../life/task.js';

/** A handler that was told to stop keeps its key, its slot and its tenant's place for at most this long (ms). */
const STOP_TIME = 5000;

/** The job, if `worker` has its lease. A worker that has lost its connection keeps the lease for a while. */
export function jobHeldBy(task: Task, worker: string | null): MailboxEntry | null {
  const job = task.findJob();
  const consumer = job?.consumer;
  return consumer?.name === worker && !consumer.isRequeueing ? job : null;
}

/** Whether the latest attempt runs, and still has the job. Each trigger of the job ends an attempt. */
export function isHeld(task: Task): boolean {
  const { record, head, reported } = task;
  if (reported?.some((trigger) => takes(head, trigger))) return false;
  return isRunning(record) && jobHeldBy(task, record.worker) !== null;
}

export function report(task: Task, trigger: Trigger): void {
  task.reported ??= [];
  if (!task.reported.some(({ kind, of }) => kind === trigger.kind && of === trigger.of))
    task.reported.push(trigger);
}

export function failing(failure: TaskFailure): Trigger {
  return { kind: 'failed', from: BUS_NAME, failure };
}

/** The trigger for the latest attempt when its lease ends. One that has never reached its handler does not count. */
export function endOfLease(task: Task, how: LeaseEnd): Trigger {
  const { head } = task;
  const of = head.run ?? '';
  // The job of an early `begin` leaves only when that event is safe.
  const isUnsent = (task.safe?.steps ?? 0) < head.last!;
  if (isUnconfirmed(head) && (how === 'released' || isUnsent))
    return { kind: 'later', from: BUS_NAME, of, body: jsonBody({ ms: 0 }) };
  const attempt = how === 'failed' ? task.findJob()?.attempts?.at(-1) : undefined;
  return { kind: 'interrupted', from: BUS_NAME, of, failure: failureOfAttempt(head.task.worker!, attempt) };
}

/** Writes the events for all that has happened to the job. Throws like `TaskIndex.addEvent`. */
export function catchUp(index: TaskIndex, task: Task): void {
  const job = task.findJob()?.followClock(index.home.clockShift);
  // The check of deadlines may not have come yet, and no attempt must begin meanwhile.
  if (job !== undefined && job.deadline <= index.now) index.addEvent(task, failing(PAST_DEADLINE));
  for (const trigger of task.reported ?? []) index.addEvent(task, trigger);
  // A mailbox that has moved here knows no leases.
  if (task.job !== 0 && isRunning(task.record) && !isHeld(task))
    index.addEvent(task, endOfLease(task, 'lost'));
}

/**
 * Whether the worker starts the job on arrival. Not so for a retry or a suspect job, whose real start the mailbox must
 * learn, or for a large payload, which needs a download.
 */
export function startsAtOnce(job: MailboxEntry): boolean {
  return job.failures === 0 && !isSuspect(job) && !isStandIn(job);
}

/** Like `TaskIndex.addEvent`, for a `begin`. The handler may outlast the task, and must keep the key meanwhile. */
export function beginAttempt(index: TaskIndex, task: Task, begin: Trigger): boolean {
  if (!index.addEvent(task, begin)) return false;
  task.awaited = null;
  noteHandler(task);
  return true;
}

/** The worker of a held task has made a call for it, so the job has left its socket. */
export function noteHeard(task: Task): void {
  task.home.mailbox.noteBegun(task.findJob()!, false, performance.now());
}

/** Each event of a worker shows that it lives. */
export function renewLease(task: Task): void {
  const job = task.findJob()!;
  job.isConfirmed = true;
  // The job of a worker without a connection waits only as long as that worker may resume.
  if (!job.consumer!.left) task.home.mailbox.renew(job.consumer!, job.offset, performance.now());
}

/** A finished step or model call speaks for the worker. A stored error, or the SDK's own bookkeeping, does not. */
export function noteResult(task: Task, { checkpoint, usage }: EventCall): void {
  const isStep = checkpoint !== undefined && !checkpoint.threw && !checkpoint.name.startsWith('@');
  if (isStep || usage !== undefined) task.findJob()!.consumer!.breaker.advanced(task.job);
}

/** Call this when the job waits again. `mailboxAge` bounds the wait for a worker, so runs and pauses must not count. */
export function restartAge(task: Task, since: number): void {
  const job = task.findJob()?.followClock(task.home.clockShift);
  if (job !== undefined) job.readyAt = Math.max(since, dueSince(job));
}

/** The attempt has ended before its handler. So the consumer's next task may have to wait for the slot. */
export function noteStopping({ consumer }: MailboxEntry): void {
  if (consumer !== null) consumer.stoppingUntil = performance.now() + STOP_TIME;
}

function noteHandler(task: Task): void {
  const { key, offset } = task.findJob()!;
  if (key !== '' || task.record.tenantConcurrency !== undefined)
    task.handler = { run: task.head.run!, key, job: offset };
}

/** Call this before the lease ends. A handler that may still run then counts for its tenant until `handlerEnded`. */
export function keepPlace(task: Task): void {
  const { handler } = task;
  const job = handler && task.findJob();
  const free = job?.consumer?.left === false && limitOf(job)?.keepPlace(job);
  if (!free) return;
  const timer = setTimeout(free, STOP_TIME).unref();
  handler!.freePlace = () => {
    clearTimeout(timer);
    free();
  };
}

/** Frees the key and the place that were kept for the handler of the attempt `run`. */
export function handlerEnded(task: Task | undefined, run: string | undefined): void {
  if (task?.handler == null || task.handler.run !== run) return;
  task.home.mailbox.freeKey(task.handler.key, task.handler.job);
  task.handler.freePlace?.();
  task.handler = null;
}

/** Removes the job of a task whose end is safe, or keeps it `asInput`. Returns whether the task had one. */
export function removeJob(index: TaskIndex, task: Task, asInput: boolean): boolean {
  followStop(task);
  keepPlace(task);
  const job = task.findJob();
  index.forgetJob(task);
  if (job === null) return false;
  const { home } = index;
  const { mailbox } = home;
  const { consumer, offset } = job;
  const last = task.timeline.all.at(-1);
  const now = performance.now();
  if (last?.kind !== 'done') noteStopping(job);
  if (task.handler?.job === offset) mailbox.keepKey(job, now + STOP_TIME);
  if (consumer === null || consumer.name !== last?.from || last.kind === 'cancelled') {
    if (consumer?.left === false) home.onLost(job);
  } else if (last.kind === 'done') mailbox.ack(consumer, offset, now);
  else if (
    !hasFailedBy(task.record, 'budget') &&
    !isStopped(task.record) &&
    !task.home.mailbox.isRefused(job)
  ) {
    consumer.noteFailure(offset);
    // A broken worker must not fail the tasks that others could do. Without others, a pause would help nobody.
    if (hasPeerAtWork(task, consumer)) consumer.breaker.failed(offset, 'nack', false, now);
    noteSidelined(task, consumer);
  }
  mailbox.withdraw(job);
  if (asInput) {
    job.attempts = null;
    mailbox.keep(job);
    index.replace(task, 'input', job);
  } else home.left(job);
  home.onDue();
  return true;
}

/** Call this when a failure of the task may have opened the breaker of its worker. */
export function noteSidelined(task: Task, worker: Consumer): void {
  worker.isSidelined ||= worker.breaker.state !== 'closed' && hasPeerAtWork(task, worker);
}

/** Unlike `Mailbox.hasHealthyPeer`, this also accepts a peer whose retries keep failing. */
function hasPeerAtWork({ home }: Task, worker: Consumer): boolean {
  return home.mailbox.consumers.some(
    (other) => other !== worker && other.isServing && other.breaker.state === 'closed',
  );
}

/** See `Consumer.hasUnstoredBegins`. If the disk refuses the event, the task begins again. */
function storeFirstBegin(index: TaskIndex, task: Task, { name }: Consumer): void {
  try {
    index.addEvent(task, { kind: 'begin', from: name, run: firstRunOf(task.record) });
  } catch (error) {
    ignoreRefusal(error);
  }
}

/** Call this when all messages of a mailbox are back after a restart or a takeover. */
export function restore(index: TaskIndex, task: Task): void {
  const { mailbox } = index.home;
  const job = task.findJob();
  if (task.record.steps === 0 && job?.consumer?.hasUnstoredBegins && startsAtOnce(job))
    storeFirstBegin(index, task, job.consumer);
  const { record } = task;
  task.isOwn = true;
  restoreKey(task);
  if (hasEnded(record)) return;
  if (job === null) {
    report(task, failing(DAMAGED));
    return;
  }
  // The journal has the crashes, but not that they were forgiven.
  const progress = task.timeline.all.findLast(({ kind }) => kind === 'checkpoint' || kind === 'suspended');
  if (progress !== undefined) mailbox.forgive(job, progress.at);
  if (record.startedAt !== null) restartAge(task, isRunning(record) ? index.now : record.updatedAt);
  if (!isRunning(record)) return;
  noteHandler(task);
  const worker = mailbox.consumersNamed(record.worker!)[0] ?? new Consumer(0, record.worker!, 0);
  // A copy knows no leases. The worker may well be alive, so the job waits for it.
  if (job.state === EntryState.ready) {
    mailbox.withdraw(job);
    job.heir = worker;
    mailbox.putTaken(job, Number.POSITIVE_INFINITY);
  } else if (job.consumer?.left && job.consumer.name !== worker.name) {
    // A full disk has refused the record of the last delivery, so the journal names an earlier worker.
    mailbox.reassign(job, worker, Number.POSITIVE_INFINITY);
  }
}
