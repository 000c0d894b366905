/**
 * With `replicas: 2`, a job enters its mailbox only when the copy has it. If a worker is idle, the home reserves a place
 * there, and stores the `begin` right behind the job. So one round trip to the copy serves both, and the job still goes
 * out only when both are safe. If the worker cannot take it by then, the attempt ends with `later`, and does not count.
 */
import { STAND_IN_BODY } from '../../../lib/wire/stand-in.js';
import { ignoreRefusal } from '../../live/control/task-query.js';
import type { Consumer } from '../../stored/mailbox-queue/consumer.js';
import { isKept } from '../../stored/mailboxes/home.js';
import type { TaskIndex } from '../index/task-index.js';
import { isRunning } from '../life/life.js';
import type { Input } from '../life/messages.js';
import type { Task } from '../life/task.js';
import { beginFor, deliverWhenSafe, mayBeginFor } from './early-begin.js';
import { endOfLease, report } from './settling.js';

/** While more messages wait for the copy, the mailbox is too busy to gain from a reservation. */
const MAX_HELD = 64;

/** Call this right behind the job of a new task. */
export function reserveWorker(index: TaskIndex, task: Task, { key, delay, body }: Input): void {
  const { home, reservations } = index;
  if (!home.replica?.isWhole || home.replica.isInDoubt || home.role.holdsJobs) return;
  if (key !== undefined || delay !== undefined || body.encoding === STAND_IN_BODY) return;
  // A reservation would take none of the tenant's places.
  if (task.record.tenantConcurrency !== undefined) return;
  // Only the mailbox routes a job to its host.
  if (home.mailbox.hosts !== null) return;
  const { offset } = task.writes[0];
  if (home.replica.held.size > MAX_HELD || wouldOvertake(index, offset)) return;
  const consumer = home.mailbox.nextConsumer(performance.now());
  if (consumer?.breaker.state !== 'closed' || consumer.isThrottled || !mayBeginFor(task, consumer)) return;
  try {
    index.addEvent(task, beginFor(index, task, consumer));
  } catch (error) {
    ignoreRefusal(error);
    return;
  }
  home.mailbox.reserve(consumer);
  reservations.set(offset, consumer);
  deliverWhenSafe(index, task, consumer, () => {
    if (endReservation(index, offset) !== undefined) report(task, endOfLease(task, 'released'));
  });
}

/** Call this when the message at `offset` has entered the mailbox. */
export function useReservation(index: TaskIndex, offset: number): void {
  const consumer = endReservation(index, offset);
  const task = index.byJob.get(offset);
  if (consumer === undefined || task === undefined || !isRunning(task.record)) return;
  if (!index.home.mailbox.leaseTo(consumer, task.findJob()!, performance.now()))
    report(task, endOfLease(task, 'released'));
}

/** Whether an earlier job than that at `offset` has no worker yet. */
function wouldOvertake({ home, reservations }: TaskIndex, offset: number): boolean {
  if (home.mailbox.ready > 0) return true;
  for (const entry of home.replica!.held.keys())
    if (entry.offset !== offset && !reservations.has(entry.offset) && !isKept(entry)) return true;
  return false;
}

/** Returns the consumer, unless the reservation has ended before. */
function endReservation({ home, reservations }: TaskIndex, offset: number): Consumer | undefined {
  const consumer = reservations.get(offset);
  if (consumer === undefined) return undefined;
  reservations.delete(offset);
  consumer.reserved--;
  home.onDue();
  return consumer;
}
