/**
 * A home that has taken over from a dead one does not know which consumer works on which job. So it asks each consumer
 * that follows it, and the consumer answers with `working` for each of its jobs. The consumer then keeps a job that
 * nobody else has got, and hears at once that it has lost any other.
 */
import { isOfTask } from '../../../lib/wire/task-mark.js';
import type { Consumer } from '../mailbox-queue/consumer.js';
import { EntryState } from '../mailbox-queue/mailbox-entry.js';
import type { Home } from './home.js';

/** The offsets of one mailbox lie this close together, see `Homes.firstOffset`. */
const OFFSET_SPAN = 2 ** 32;

/** Handles `working` for a job that the consumer does not hold here. Returns whether it must hear of the loss. */
export function isLostUnlessAdopted(home: Home, consumer: Consumer, offset: number, now: number): boolean {
  const { mailbox, role } = home;
  // A consumer with a ban has been told already.
  if (role.isOutranked || consumer.ban !== null) return false;
  const job = mailbox.find(offset);
  // An offset from another span belongs to a second mailbox of this name, which lets its running jobs end.
  if (job === null) return offset < mailbox.nextOffset && mailbox.nextOffset - offset < OFFSET_SPAN;
  // The record of a task names its worker.
  if (isOfTask(job.bytes, job.start, job.end)) return false;
  // The consumer's earlier connection may still count as the holder.
  if (job.state === EntryState.leased) return job.consumer!.name !== consumer.name;
  // The retry of a failed job may come to this consumer, whose handler then goes on.
  if (job.failures > 0) return false;
  return !mailbox.adopt(consumer, job, now);
}
