/**
 * Records the failed attempts of a message, and decides when to stop retrying. A message that never fails has
 * no such record.
 *
 * An attempt fails when the consumer nacks the message, exceeds the lease or crashes. A crash means that the
 * connection is lost without a goodbye and the process does not come back.
 *
 * If the consumer had several messages in flight, only the oldest counts as failed: the others may not have
 * started. Any of them may have caused the crash, so each records that it was present (see `Suspects`).
 */
import type { Attempt, Cause, Outcome } from '../../../lib/dead-letter.js';
import { backoff } from '../../../lib/repeating.js';
import { RETRY_AS_USUAL, retryOfFrame } from '../../../lib/wire/delivery.js';
import { MAX_RETRY_CAP } from '../../../lib/wire/retry.js';
import { isOfTask } from '../../../lib/wire/task-mark.js';
import type { Consumer } from './consumer.js';
import { EntryState, type MailboxEntry } from './mailbox-entry.js';

/** A message keeps only its latest attempts and lives. They must fit into one link record with its frame. */
const MAX_ATTEMPTS_KEPT = 10;
export const MAX_LIVES_KEPT = 4;
/** The reasons of earlier attempts are cut to this length (UTF-16 units). */
const MAX_OLD_REASON = 128;
/** The first wait (ms), unless one is set. A task with `retry` waits as long as a step, to outlast an outage. */
const RETRY_BASE = { message: 100, task: 1000 };

/** The retry rules for messages that bring none of their own. */
export interface RetryPolicy {
  /** A message becomes a dead letter after this many failed attempts. */
  maxAttempts: number;
  /** Milliseconds before a retry. The wait doubles with each failure, up to the cap. 0: nobody has set it. */
  retryBase: number;
  retryCap: number;
  /**
   * A message is poison once this many different consumers have nacked it or crashed with it. Ailing
   * consumers do not count, nor do those that put it off. 0 turns the rule off.
   */
  poisonAfter: number;
}

/** Counts a failure of `entry`. For `others` see `Attempt`. */
export function noteFailure(
  entry: MailboxEntry,
  consumer: Consumer,
  outcome: Outcome,
  reason: string,
  wall: number,
  others?: number,
): Attempt {
  const attempt: Attempt = { at: wall, consumer: consumer.name, outcome, reason };
  if (consumer.noteFailure(entry.offset)) attempt.ailing = true;
  if (others !== undefined) attempt.others = others;
  entry.failures++;
  entry.attempts ??= [];
  remember(entry.attempts, attempt);
  return attempt;
}

/** Records that `entry` was in flight when `consumer` crashed. Another message takes the failure. */
export function notePresence(
  entry: MailboxEntry,
  { name: consumer }: Consumer,
  others: number,
  wall: number,
): void {
  entry.attempts ??= [];
  remember(entry.attempts, { at: wall, consumer, outcome: 'left', reason: '', others });
}

/** Records that the consumer of `entry` has put it off for `wait` ms. That is no failure. */
export function notePutOff(entry: MailboxEntry, wait: number, wall: number): void {
  const { name: consumer } = entry.consumer!;
  entry.attempts ??= [];
  remember(entry.attempts, { at: wall, consumer, outcome: 'nack', reason: '', putOff: true, wait });
}

/**
 * Whether `entry` was in flight beside others in at least two crashes. A single crash may have had any cause.
 */
export function isSuspect({ attempts }: MailboxEntry): boolean {
  if (attempts === null) return false;
  let crashes = 0;
  for (const { others } of attempts) if (others !== undefined) crashes++;
  return crashes > 1;
}

/**
 * Whether `entry` still waits in its consumer's process, for example behind a blocking handler. Consumers do
 * not confirm first attempts, because that would cost a frame for each job.
 */
export function isUnstarted({ consumer, failures, isConfirmed }: MailboxEntry): boolean {
  return consumer?.confirms === true && failures > 0 && !isConfirmed;
}

/** Removes the records up to the time `wall`, except for those of thrown errors. Returns false if there are none. */
export function forgiveCrashes(entry: MailboxEntry, wall: number): boolean {
  const attempts = entry.attempts!;
  const left = attempts.filter(({ at, outcome, putOff }) => at > wall || (outcome === 'nack' && !putOff));
  const forgiven = attempts.length - left.length;
  if (forgiven === 0) return false;
  // The list may have lost its oldest records, and a crash beside other messages may not have counted.
  const counted = left.filter(({ putOff, others }) => !putOff && others === undefined).length;
  entry.failures = Math.max(counted, entry.failures - forgiven);
  entry.attempts = left;
  return true;
}

/** Appends an attempt, and keeps the list within its bounds. */
export function remember(attempts: Attempt[], attempt: Attempt): void {
  const last = attempts.at(-1);
  if (last !== undefined) last.reason = last.reason.slice(0, MAX_OLD_REASON);
  attempts.push(attempt);
  if (attempts.length > MAX_ATTEMPTS_KEPT) attempts.shift();
}

function isRetriedTask({ bytes, start, end }: MailboxEntry): boolean {
  return isOfTask(bytes, start, end) && retryOfFrame(bytes, start, end) !== null;
}

/** Why `entry`, which has just failed, gets no retry. Null: it gets one. */
export function causeOfDeath(entry: MailboxEntry, policy: RetryPolicy): Cause | null {
  let attempts = entry.attempts ?? [];
  // In an outage the handler throws on every worker. More workers must not mean fewer attempts.
  if (isRetriedTask(entry)) attempts = attempts.filter(({ outcome }) => outcome !== 'nack');
  if (isPoison(attempts, policy.poisonAfter)) return 'consumers';
  const own = retryOfFrame(entry.bytes, entry.start, entry.end);
  return entry.failures >= (own?.maxAttempts ?? policy.maxAttempts) ? 'attempts' : null;
}

/**
 * Whether enough different consumers have failed the message. An expired lease shows only that the work is
 * slow, and a consumer that puts a message off does not blame it. Crashes with several messages in flight count
 * once the message was alone in two crashes. One such crash is not enough, because the consumer may have been
 * killed.
 */
function isPoison(attempts: readonly Attempt[], poisonAfter: number): boolean {
  if (poisonAfter === 0 || attempts.length < poisonAfter) return false;
  const isGuilty =
    attempts.filter(({ outcome, others }) => outcome === 'left' && others === undefined).length > 1;
  const failed = attempts.filter(
    ({ ailing, putOff, outcome, others }) =>
      !ailing && !putOff && outcome !== 'timeout' && (isGuilty || others === undefined),
  );
  return new Set(failed.map(({ consumer }) => consumer)).size >= poisonAfter;
}

/**
 * Milliseconds until the next attempt: the `retry` of the nack frame, or else exponential backoff. Half of
 * the backoff is random, so that messages that failed together do not return together.
 */
export function retryWait(entry: MailboxEntry, policy: RetryPolicy, retry: number, jitter: number): number {
  if (retry !== RETRY_AS_USUAL) return Math.min(MAX_RETRY_CAP, retry);
  const own = retryOfFrame(entry.bytes, entry.start, entry.end);
  const base = own?.base ?? (policy.retryBase || RETRY_BASE[isRetriedTask(entry) ? 'task' : 'message']);
  const cap = own?.cap ?? policy.retryCap;
  const wait = backoff(entry.failures - 1, base, cap);
  return Math.ceil(wait / 2 + (wait / 2) * jitter);
}

/** Milliseconds that `entry`, restored from a journal, must still wait for its next attempt. */
export function restOf({ attempts }: MailboxEntry, wall: number): number {
  const last = attempts?.at(-1);
  // The clock may have been set back since.
  return last?.wait === undefined ? 0 : Math.min(last.at, wall) + last.wait - wall;
}

/** When `entry` became due: when it was stored, or at the end of the time for which it was delayed or put off. */
export function dueSince({ attempts, readyAt }: MailboxEntry): number {
  const last = attempts?.at(-1);
  return last?.putOff ? last.at + (last.wait ?? 0) : readyAt;
}

/**
 * Messages that were in flight beside others in two or more consumer crashes. Any of them may be the cause.
 * So a consumer gets a suspect alone, and nothing else until it is done. If it crashes then, the cause is
 * known.
 */
export class Suspects {
  /** Null until the first suspect. */
  #all: Set<MailboxEntry> | null = null;

  /** After `entry` has failed, or came into the mailbox with failures. */
  look(entry: MailboxEntry): void {
    if (!isSuspect(entry)) return;
    this.#all ??= new Set();
    this.#all.add(entry);
  }

  /** `entry` has left the mailbox. */
  forget(entry: MailboxEntry): void {
    this.#all?.delete(entry);
  }

  /**
   * Whether `consumer` may get another message. While suspects wait, consumers first finish their messages in
   * flight. Parents of subtasks do not count, because they may wait for a message of this mailbox.
   */
  admit(consumer: Consumer): boolean {
    if (this.#all === null || this.#all.size === 0) return true;
    let oldest = consumer.leases.head;
    while (oldest !== null && consumer.isParent(oldest)) oldest = oldest.next;
    if (oldest === null) return true;
    if (this.#all.has(oldest)) return false;
    for (const { state } of this.#all)
      if (state === EntryState.ready || (state === EntryState.setAside && consumer.readsStandIns))
        return false;
    return true;
  }
}
