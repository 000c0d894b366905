/**
 * Compaction rewrites the live records of the oldest segment at the end of the journal, then drops the
 * segment.
 */

import { LONG_STRIDE, type Strides } from '../../base/queues/chores.js';
import type { MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import type { Journal } from './journal.js';
import type { Held } from './segments.js';

/** A message in a journal. Its frame is `bytes[start, end)`, and moves when the message is rewritten. */
export interface KeptMessage extends Held {
  readonly lane: number;
  readonly from: string;
  readonly topic: string;
  readonly storedAt: number;
  bytes: Uint8Array;
  start: number;
  end: number;
}

/** The owner of messages in a journal: a mailbox or a copy. */
export interface Keeper<M extends KeptMessage> {
  /**
   * Yields the messages in one segment, and null for every few skipped messages. Messages may come and go
   * between two strides.
   */
  entries(segment: number): Iterable<M | null>;
  /** Called after the message was written at its new location. */
  moved?(message: M): void;
  /** Appends a message to the journal again, because its old record is gone or will be dropped. */
  rewrite(message: M): void;
}

/** A mailbox or a copy. Besides its messages it has a record that describes it. */
export interface MailboxKeeper extends Keeper<MailboxEntry> {
  /** The segment that holds the mailbox record. */
  segment: number;
  /** Writes the mailbox record again. */
  write(): void;
}

/**
 * The work of one stride, in bytes written. Each record, and each look at a mailbox or a few messages, costs extra.
 * Live messages wait for a stride, and one of 64 KiB takes 0.9 ms.
 */
const STRIDE_WORK = 24 * 1024;
const MESSAGE_WORK = 512;
const MAILBOX_WORK = 2048;
const LOOK_WORK = 256;
/**
 * Compaction must keep up with publishers. A stride grows by `STRIDE_WORK` each time the files grow by this many
 * bytes. The growth from copying one segment does not count.
 */
const GROWTH_PER_STRIDE = 3 * 1024 * 1024;
const EXPECTED_GROWTH = 16 * 1024 * 1024;
const MAX_WORK = 1024 * 1024;

/** A rewritten message and its old location. */
interface Move extends Pick<KeptMessage, 'bytes' | 'start' | 'end' | 'stored'> {
  readonly keeper: Keeper<KeptMessage>;
  readonly message: KeptMessage;
}

/** Appends a message to the journal, and points the message at its new location. */
export function append(journal: Journal, mailbox: number, message: KeptMessage, deadline: number): void {
  const { offset, lane, from, topic, storedAt, bytes, start, end } = message;
  const location = journal.message({
    mailbox,
    offset,
    lane,
    from,
    topic,
    storedAt,
    deadline,
    bytes,
    start,
    end,
    idStart: 0,
    idEnd: 0,
  });
  message.bytes = location.bytes;
  message.start = location.start;
  message.end = location.start + end - start;
  message.segment = journal.segment;
  message.stored = location.stored;
  journal.holds(message);
}

/** Like `append`, but also writes the message's failed attempts and earlier lives. */
export function appendWithAttempts(journal: Journal, mailbox: number, entry: MailboxEntry): void {
  append(journal, mailbox, entry, entry.deadline);
  if (entry.lives !== null) journal.lives(mailbox, entry);
  if (entry.attempts !== null) for (const attempt of entry.attempts) journal.failed(mailbox, entry, attempt);
  else if (entry.failures > 0) journal.failed(mailbox, entry);
}

/** The records of one stride. They are written together, or all stay in the old segment. */
class Batch {
  /** The work that the stride may still do. */
  room = 0;
  readonly #journal: Journal;
  readonly #segment: number;
  readonly #moves: Move[] = [];
  readonly #mailboxes: MailboxKeeper[] = [];

  constructor(journal: Journal, segment: number) {
    this.#journal = journal;
    this.#segment = segment;
  }

  /** Yields when `room` is used up. */
  *gather(keepers: Iterable<Keeper<KeptMessage> | MailboxKeeper>): Generator<void> {
    for (const keeper of keepers) {
      this.room -= LOOK_WORK;
      if ('segment' in keeper && keeper.segment === this.#segment) {
        keeper.write();
        this.#mailboxes.push(keeper);
        this.room -= MAILBOX_WORK;
      }
      if (this.room <= 0) yield;
      if (this.#journal.isOldestEmpty) continue;
      for (const message of keeper.entries(this.#segment)) {
        if (message === null) this.room -= LOOK_WORK;
        else this.#move(keeper, message);
        if (this.room <= 0) yield;
        if (this.#journal.isOldestEmpty) break;
      }
    }
  }

  /** Returns false if the disk had no room. */
  write(): boolean {
    const journal = this.#journal;
    const segment = this.#segment;
    const isWritten = journal.flush();
    for (const mailbox of this.#mailboxes.splice(0)) if (!isWritten) mailbox.segment = segment;
    for (const { keeper, message, bytes, start, end, stored } of this.#moves.splice(0)) {
      if (isWritten) keeper.moved?.(message);
      else {
        journal.released(message);
        Object.assign(message, { bytes, start, end, stored, segment });
        journal.holds(message);
      }
    }
    return isWritten;
  }

  #move(keeper: Keeper<KeptMessage>, message: KeptMessage): void {
    const { bytes, start, end, stored } = message;
    this.#moves.push({ keeper, message, bytes, start, end, stored });
    this.#journal.released(message);
    keeper.rewrite(message);
    this.room -= MESSAGE_WORK + stored;
  }
}

/**
 * Rewrites and drops the oldest segment for as long as the journal has a `segmentToCompact`. Only one
 * compaction may run on a journal.
 *
 * `flush` runs before each stride and writes the records that others have gathered. It returns false if that
 * fails or the journal is closed.
 *
 * The result is false if a segment had to stay: the disk is full, or one of its messages has no keeper.
 */
export function* compact(
  journal: Journal,
  keepers: () => Iterable<Keeper<KeptMessage> | MailboxKeeper>,
  flush: () => boolean,
): Strides<boolean> {
  let leastBytes = journal.fileBytes;
  for (let segment = journal.segmentToCompact; segment !== null; segment = journal.segmentToCompact) {
    const batch = new Batch(journal, segment);
    const records = batch.gather(keepers());
    for (let isDone = false; !isDone;) {
      if (!flush()) return false;
      const { fileBytes } = journal;
      leastBytes = Math.min(leastBytes, fileBytes);
      batch.room = Math.min(
        MAX_WORK,
        STRIDE_WORK * Math.max(1, (fileBytes - leastBytes - EXPECTED_GROWTH) / GROWTH_PER_STRIDE),
      );
      isDone = records.next().done === true;
      if (!batch.write()) return false;
      if (!isDone) yield LONG_STRIDE;
    }
    if (!journal.isOldestEmpty) return false;
    journal.drop();
    journal.roll();
    if (journal.segmentToCompact !== null) yield LONG_STRIDE;
  }
  return true;
}
