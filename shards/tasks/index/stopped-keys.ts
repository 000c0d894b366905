/**
 * A stopped task keeps its ordering key, or a later task of that key would overtake it. Its job has left the mailbox, so
 * a placeholder holds the key until the job of its retry takes over. The journal needs no record of that, because the
 * task's `input` has the key.
 */
import { isStop } from '../../../lib/wire/stops.js';
import { jsonOf } from '../life/messages.js';
import type { Task } from '../life/task.js';

/** Call this when the end of a task is safe, before its job is removed, and when a task is restored. */
export function followStop(task: Task): void {
  const { mailbox } = task.home;
  const key = task.keyOfStop;
  if (key === undefined) releaseKey(task);
  else task.keyHolder ??= mailbox.reserveKey(key, task.input!.offset, task.job);
}

/** Call this when a task is restored. The job of a retry is younger than the jobs that must wait for it. */
export function restoreKey(task: Task): void {
  const job = task.head.round ? task.findJob() : null;
  const retry = job?.key ? task.timeline.all.findLast(({ kind }) => kind === 'retry') : undefined;
  if (task.keyOfStop !== undefined) followStop(task);
  else if (retry !== undefined && isStop(jsonOf(retry.entry))) {
    task.keyHolder ??= task.home.mailbox.reserveKey(job!.key, (task.input ?? retry.entry).offset);
    passKeyToRetry(task);
  }
}

/** Call this when the job of a retry is safe. If the disk refused a job that had the key, the next task would get it. */
export function passKeyToRetry(task: Task): void {
  const job = task.keyHolder === null ? null : task.findJob();
  if (job === null) return;
  const { mailbox } = task.home;
  if (mailbox.holderOf(job.key) === task.keyHolder) mailbox.passReservedKey(job);
  task.keyHolder = null;
}

export function releaseKey(task: Task): void {
  if (task.keyHolder !== null) task.home.mailbox.freeKey(task.keyHolder.key, task.keyHolder.offset);
  task.keyHolder = null;
}
