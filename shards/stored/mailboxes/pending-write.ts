/**
 * A message on its way into the mailboxes of this slot, and the state of its answer. These objects are
 * reused.
 */

import type { ErrorCode } from '../../../lib/errors.js';
import { OFFSET_LANE } from '../../../lib/wire/frame.js';
import type { RecentIds } from '../../base/queues/recent-ids.js';
import type { MailboxEntry } from '../mailbox-queue/mailbox-entry.js';

/** A mailbox or a copy that stores messages. */
export interface Destination {
  readonly recent: RecentIds;
  /** Takes back a message that could not be journaled. */
  withdraw(entry: MailboxEntry): void;
}

/** The slot of a write that no engine waits for, such as a live message. It is not checked for duplicates. */
export const NOBODY = -1;
/** A time to live that has run out. 0 would mean none. */
const EXPIRED = -1;
const NOTHING = new Uint8Array(0);

export class PendingWrite {
  slot: number = NOBODY;
  token = 0;
  /** Its index among the messages with this token. */
  index = 0;
  from = '';
  /** Empty if the frame contains the topic. */
  topic = '';
  /** The time to live (ms), or 0 for none. */
  ttl = 0;
  /** The frame is `bytes[start, end)`, until `releaseFrame`. */
  bytes: Uint8Array = NOTHING;
  start = 0;
  end = 0;
  /** Its checksum has been verified, so further mailboxes need not do that. */
  isVerified = false;
  /** Mailboxes that have the message, and how many knew its id: see `KNOWN`. */
  stored = 0;
  code: ErrorCode | null = null;
  /** The number of mailboxes that have newly stored it. */
  taken = 0;
  /**
   * For a message from another home: whether a consumer may have got it, its age (ms), and its offset or 0.
   */
  repeated = false;
  age = 0;
  offset = 0;
  /** The number of copies or mailboxes that it waits for, and whether the journal here has written and flushed it. */
  awaits = 0;
  isWritten = false;
  isSafe = false;
  /** If set, it gets the result instead of the engine in `slot`. */
  onStored: ((code: ErrorCode | null) => void) | null = null;
  /** A failed flush does not end its wait. Readers of a task must not see an event that a power cut could take back. */
  outwaitsFlush = false;
  /** It comes from another home of its mailbox. `age` cannot tell, because it grows in the `FanOut`. */
  isMoved = false;
  /** A standby keeps its number when it becomes a copy, and must then refuse what is still on its way. */
  isForStandby = false;
  /** These end its reservations under the limit `stored`. */
  releases: (() => void)[] | null = null;
  // Most messages have one mailbox, so the first needs no list.
  #destination: Destination | null = null;
  #entry: MailboxEntry | null = null;
  #others: [Destination, MailboxEntry][] | null = null;

  /** Resets the object for a new message. */
  begin(slot: number, token: number, index: number): void {
    this.outwaitsFlush = false;
    this.isMoved = false;
    this.isForStandby = false;
    this.releases = null;
    this.slot = slot;
    this.token = token;
    this.index = index;
    this.isVerified = false;
    this.stored = 0;
    this.code = null;
    this.taken = 0;
    this.repeated = false;
    this.age = 0;
    this.offset = 0;
    this.awaits = 0;
    this.isWritten = false;
    this.isSafe = false;
    this.onStored = null;
    this.#destination = null;
    this.#entry = null;
    this.#others = null;
  }

  setMessage(from: string, topic: string, ttl: number, bytes: Uint8Array, start: number, end: number): void {
    this.from = from;
    this.topic = topic;
    this.ttl = ttl;
    this.bytes = bytes;
    this.start = start;
    this.end = end;
  }

  get lane(): number {
    return this.bytes[this.start + OFFSET_LANE] & 7;
  }

  /** Other writes will store the message in this many mailboxes. This one only waits for their results. */
  awaitParts(mailboxes: number): void {
    this.awaits = mailboxes;
    this.isWritten = true;
    this.isSafe = true;
  }

  /** Takes the message of `whole`, which has waited for `waited` ms. */
  setMessageFrom(whole: PendingWrite, waited: number): void {
    const left = waited < whole.ttl ? whole.ttl - waited : EXPIRED;
    const ttl = whole.ttl === 0 ? 0 : left;
    this.setMessage(whole.from, whole.topic, ttl, whole.bytes, whole.start, whole.end);
    this.isVerified = whole.isVerified;
    this.repeated = whole.repeated;
    this.isMoved = whole.isMoved;
    this.age = whole.age + waited;
  }

  /** Call this after the last `store`, so that a waiting write does not keep the receive buffer alive. */
  releaseFrame(): void {
    this.bytes = NOTHING;
  }

  took(destination: Destination, entry: MailboxEntry): void {
    if (this.taken++ === 0) {
      this.#destination = destination;
      this.#entry = entry;
      return;
    }
    this.#others ??= [];
    this.#others.push([destination, entry]);
  }

  forEach(act: (destination: Destination, entry: MailboxEntry) => void): void {
    if (this.#destination !== null && this.#entry !== null) act(this.#destination, this.#entry);
    for (const [destination, entry] of this.#others ?? []) act(destination, entry);
  }
}
