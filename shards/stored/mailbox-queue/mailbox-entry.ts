/** One message in a mailbox: where its frame lies, and how far its delivery has come. */

import type { Attempt, Life } from '../../../lib/dead-letter.js';
import { OFFSET_CHECKSUM, readU32 } from '../../../lib/wire/frame.js';
import { standInOf } from '../../../lib/wire/stand-in.js';
import type { HeapItem } from '../../base/queues/deadline-heap.js';
import type { Timer } from '../../base/queues/timing-wheel.js';
import type { Consumer } from './consumer.js';
import type { EntryBlock } from './entry-block.js';
import type { Mailbox } from './mailbox.js';
import type { Party } from './party.js';

export const EntryState = {
  ready: 0,
  leased: 1,
  /** The message failed, and waits for its retry. */
  resting: 2,
  gone: 3,
  /** Another message with its key is in flight, or waits for a retry. */
  parked: 4,
  /** Its publisher wants it delivered later. */
  delayed: 5,
  /** It is stored, and never delivered. */
  kept: 6,
  /** It is a stand-in, and waits for a consumer that reads these. */
  setAside: 7,
  /** Its task waits without a worker. */
  suspended: 8,
  /** Its turn has come, and it waits for a worker of its host. */
  forHost: 9,
} as const;
export type EntryState = (typeof EntryState)[keyof typeof EntryState];

const NOTHING = new Uint8Array(0);

export class MailboxEntry implements Timer<MailboxEntry>, HeapItem {
  offset = 0;
  lane = 0;
  /** The publisher's agentId. */
  from = '';
  /** The topic if the frame carries a topic id, else ''. */
  topic = '';
  /** The ordering key; '' is none. */
  key = '';
  /** Null unless it is a task for a capability. */
  party: Party | null = null;
  /** The frame as its publisher sealed it: `bytes[start, end)`. They move when a journal rewrites them. */
  bytes: Uint8Array = NOTHING;
  start = 0;
  end = 0;
  /** The checksum of its frame, kept here so that a comparison need not read the disk. */
  checksum = 0;
  /** Milliseconds since the Unix epoch; a deadline of Infinity is none. */
  storedAt = 0;
  /** The end of its delay. Its age counts from here. */
  readyAt = 0;
  deadline = Number.POSITIVE_INFINITY;
  /** The sum of the clock changes that these three times include, see `followClock`. */
  clockShift = 0;
  /** The part of the journal that holds it. */
  segment = 0;
  /** Bytes that it takes in the journal. With its names, that can be several times the frame. */
  stored = 0;
  /** Attempts that failed, see attempts.ts. */
  failures = 0;
  /** The latest failed attempts, and its lives before each replay. Null if there are none. */
  attempts: Attempt[] | null = null;
  lives: Life[] | null = null;
  /** A consumer may have received it before. */
  repeated = false;
  /** A consumer acked it after its lease had expired, so it is not retried. */
  isDone = false;
  /** Its current consumer has confirmed that it is working on it. */
  isConfirmed = false;
  /** The copy on another node that has it too, see `Replica.copyId`; 0: none. */
  copiedTo = 0;
  /** The block in which this object has a row; null: it is not packed. */
  block: EntryBlock | null = null;
  /** Others with its key wait for it. */
  holdsKey = false;
  /**
   * The preferred consumer: the one that acked the previous message of its key, or had this message in flight
   * when the connection or the broker was lost.
   */
  heir: Consumer | null = null;
  state: EntryState = EntryState.ready;
  consumer: Consumer | null = null;
  /** Null until it is put into one. */
  mailbox: Mailbox | null = null;
  /** The length of its running lease (ms). The mailbox's setting may have changed since the lease began. */
  lease = 0;
  /** When its lease, its wait for the next attempt, or its delay ends. */
  due: number;
  timerSlot = -1;
  timerPrevious: MailboxEntry | null = null;
  timerNext: MailboxEntry | null = null;
  /** Its index in the deadline heap. */
  heapAt = -1;
  /** Links in the list for its state. */
  previous: MailboxEntry | null = null;
  next: MailboxEntry | null = null;

  constructor() {
    // With an integer here, the first lease would make V8 convert every waiting entry, at 2 µs each.
    this.due = Number.POSITIVE_INFINITY;
  }

  /**
   * Sets the entry to a new message. The entry must come from `blankEntry` or be new. The parameters are
   * positional because this runs once per message, and an options object would cost an allocation.
   */
  fill(
    offset: number,
    lane: number,
    from: string,
    topic: string,
    key: string,
    bytes: Uint8Array,
    start: number,
    end: number,
    storedAt: number,
    deadline: number,
    segment: number,
    delay = 0,
    checksum: number = readU32(bytes, start + OFFSET_CHECKSUM) | 0,
  ): this {
    this.offset = offset;
    this.lane = lane;
    this.from = from;
    this.topic = topic;
    this.key = key;
    this.bytes = bytes;
    this.start = start;
    this.end = end;
    this.checksum = checksum;
    this.storedAt = storedAt;
    this.readyAt = storedAt + delay;
    this.deadline = deadline;
    this.segment = segment;
    this.stored = 0;
    this.repeated = false;
    this.copiedTo = 0;
    this.clockShift = 0;
    this.state = EntryState.ready;
    return this;
  }

  /** Shifts its times by `by` milliseconds, after the wall clock was set. */
  moveTimes(by: number): void {
    this.storedAt += by;
    this.readyAt += by;
    this.deadline += by;
  }

  /**
   * Call this before reading its times. `shift` is the sum of all clock changes so far. Catching up lazily
   * means that a clock change need not visit every message.
   */
  followClock(shift: number): this {
    if (shift !== this.clockShift) this.moveTimes(shift - this.clockShift);
    this.clockShift = shift;
    return this;
  }

  /** The size of its frame, which counts against the mailbox's limit. */
  get size(): number {
    return this.end - this.start;
  }
}

/** More than one consumer may have in flight. Each entry takes a third of a KiB. */
const MAX_SPARE = 16_384;
/** Entries kept for reuse. A shard's young heap is too small for the entries of a busy mailbox. */
const spare: MailboxEntry[] = [];

/** Whether the message never failed, has no deadline or preferred consumer, and holds no key. */
export function isPlain(entry: MailboxEntry): boolean {
  return (
    entry.deadline === Number.POSITIVE_INFINITY &&
    entry.attempts === null &&
    entry.failures === 0 &&
    entry.lives === null &&
    entry.heir === null &&
    !entry.holdsKey
  );
}

/** Whether the payload of the message is large or packed. */
export function isStandIn({ bytes, start, end }: MailboxEntry): boolean {
  return standInOf(bytes, start, end) !== null;
}

/** Offers `entry` for reuse. It must be in no list, and no reference to it may remain. */
export function spareEntry(entry: MailboxEntry): void {
  if (spare.length >= MAX_SPARE || !isPlain(entry)) return;
  entry.bytes = NOTHING;
  entry.mailbox = null;
  entry.party = null;
  spare.push(entry);
}

/** Returns an entry for `fill`, reused if possible. */
export function blankEntry(): MailboxEntry {
  return spare.pop() ?? new MailboxEntry();
}
