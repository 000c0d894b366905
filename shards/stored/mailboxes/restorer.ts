/**
 * Rebuilds the mailboxes of a slot from its journal after a restart.
 *
 * Every message without a `gone` record comes back, with its failed attempts and its last consumer. So a
 * message that its publisher got an ack for survives until a consumer acks it. Restored messages are flagged
 * as repeats, because the journal may lack their last delivery.
 */
import type { Attempt, Life } from '../../../lib/dead-letter.js';
import { delayOfFrame, keyOfFrame } from '../../../lib/wire/delivery.js';
import { Flag, OFFSET_FLAGS } from '../../../lib/wire/frame.js';
import { IdAllowance, KNOWN_IDS, NO_DIGEST, RecentIds } from '../../base/queues/recent-ids.js';
import type { HomeRecord } from '../../live/control/consume-spec.js';
import { MAX_MAILBOX_NUMBER } from '../../live/control/mailbox-notice.js';
import type { JournalVisitor, ReadMessage } from '../journal/records.js';
import { remember } from '../mailbox-queue/attempts.js';
import { Consumer } from '../mailbox-queue/consumer.js';
import { EntriesByOffset } from '../mailbox-queue/entries-by-offset.js';
import type { MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import { blankEntry } from '../mailbox-queue/mailbox-entry.js';
import { readHomeRecord } from './home-record.js';
import { messageIdAt, messageIdOf } from './message-id.js';

const MAX_TEXTS = 65_536;

export interface RestoredMailbox {
  readonly number: number;
  readonly record: HomeRecord;
  /** The segment that holds its record. */
  readonly segment: number;
  /** In the order of their offsets. They can be iterated only once. */
  readonly entries: Iterable<MailboxEntry>;
  /** The ids of the latest messages, including ones that have left. Iterating `entries` completes them. */
  readonly recent: RecentIds;
}

class FoundMailbox {
  readonly number: number;
  /** Null until it is read. After compaction the record may come later than some of the messages. */
  record: HomeRecord | null = null;
  nextOffset = 1;
  segment = 0;
  readonly entries = new EntriesByOffset();
  readonly recent: RecentIds;
  /** Consumers that hold some of its messages, by agentId. */
  readonly consumers = new Map<string, Consumer>();

  constructor(number: number, ids: IdAllowance) {
    this.number = number;
    this.recent = new RecentIds(ids);
  }
}

/** Shares equal strings. A million messages mostly have few senders, topics and keys. */
class InternedTexts {
  readonly #known = new Map<string, string>();

  intern(text: string): string {
    const known = this.#known.get(text);
    if (known !== undefined) return known;
    if (this.#known.size === MAX_TEXTS) this.#known.clear();
    this.#known.set(text, text);
    return text;
  }
}

/** A damaged frame may have no readable key. `Home.takeBack` detects the damage later. */
function keyOf(bytes: Uint8Array, start: number, end: number): string {
  try {
    return keyOfFrame(bytes, start, end);
  } catch {
    return '';
  }
}

/** Compaction, resharding and a replay write a message's record without its id. Its frame still has the id. */
function restoreId(recent: RecentIds, entry: MailboxEntry): void {
  const id = (entry.bytes[entry.start + OFFSET_FLAGS] & Flag.assured) === 0 ? null : messageIdOf(entry);
  if (id !== null) recent.addOlder(id);
}

export class Restorer implements JournalVisitor {
  readonly #found = new Map<number, FoundMailbox>();
  #segment = 0;
  readonly #ids: IdAllowance;
  readonly #wall: number;
  readonly #texts = new InternedTexts();
  /** Messages read so far, including ones that have left. */
  messages = 0;
  /** The highest number of a closed mailbox. Another node may still send messages to it. */
  lastClosed = 0;

  /** `ids` limits the memory for remembered message ids. */
  constructor(ids = new IdAllowance()) {
    this.#ids = ids;
    this.#wall = Date.now();
  }

  /** The following records belong to this segment. */
  begin(segment: number): void {
    this.#segment = segment;
  }

  /** Yields each mailbox once, and forgets it. */
  *mailboxes(): Generator<RestoredMailbox> {
    for (const [number, found] of this.#found) {
      const { record, nextOffset, segment, recent } = found;
      this.#found.delete(number);
      if (record === null) recent.clear();
      else yield { number, record: { ...record, nextOffset }, segment, entries: this.#taken(found), recent };
    }
  }

  /**
   * The clock may have been set back. Messages from the future are moved to now, so that they do not wait.
   */
  *#taken({ entries, recent, nextOffset }: FoundMailbox): Generator<MailboxEntry> {
    for (const entry of entries.drain()) {
      if (entry.storedAt > this.#wall) entry.moveTimes(this.#wall - entry.storedAt);
      if (entry.offset >= nextOffset - KNOWN_IDS || recent.size < KNOWN_IDS) restoreId(recent, entry);
      yield entry;
    }
  }

  onMailbox(number: number, text: string): void {
    const stored = readHomeRecord(text);
    if (stored === null || number < 1 || number > MAX_MAILBOX_NUMBER) return;
    const { clock, freed = [], ...record } = stored;
    const found = this.#of(number);
    found.record = record;
    found.nextOffset = Math.max(record.nextOffset, found.nextOffset);
    found.segment = this.#segment;
    for (const [owner, id] of freed) {
      const bytes = Buffer.from(id, 'base64');
      found.recent.delete({ owner, bytes, start: 0, end: bytes.length, digest: NO_DIGEST });
    }
    if (clock !== undefined) found.entries.moveTimes(clock.before, clock.by);
  }

  onMessage(message: ReadMessage): void {
    this.messages++;
    const found = this.#of(message.mailbox);
    const { offset, lane, storedAt, deadline, bytes, start, end } = message;
    const from = this.#texts.intern(message.from);
    if (offset >= found.nextOffset) found.nextOffset = offset + 1;
    if (message.idEnd > message.idStart)
      found.recent.add(messageIdAt(message, message.idStart, message.idEnd));
    const entry = blankEntry().fill(
      offset,
      lane,
      from,
      this.#texts.intern(message.topic),
      this.#texts.intern(keyOf(bytes, start, end)),
      bytes,
      start,
      end,
      storedAt,
      deadline,
      this.#segment,
      delayOfFrame(bytes, start, end),
    );
    entry.stored = message.stored;
    // The process may have ended before it recorded a delivery.
    entry.repeated = true;
    // This replaces an entry that compaction has rewritten. Its attempts follow in the next records.
    found.entries.set(entry);
  }

  onGone(number: number, first: number, count: number): void {
    const found = this.#found.get(number);
    if (found === undefined) return;
    for (let offset = first; offset < first + count; offset++) found.entries.delete(offset);
  }

  onFailed(number: number, offset: number, failures: number, text: string): void {
    this.#change(number, offset, (entry) => {
      entry.failures = failures;
      entry.heir = null;
      if (text === '') return;
      entry.attempts ??= [];
      remember(entry.attempts, JSON.parse(text) as Attempt);
    });
  }

  onLives(number: number, offset: number, text: string): void {
    this.#change(number, offset, (entry) => {
      entry.lives = JSON.parse(text) as Life[];
    });
  }

  onTaken(number: number, first: number, count: number, name: string, hasBegun: boolean): void {
    const found = this.#found.get(number);
    if (found === undefined) return;
    let consumer = name === '' ? null : (found.consumers.get(name) ?? null);
    for (let offset = first; offset < first + count; offset++)
      this.#change(number, offset, (entry) => {
        if (consumer === null && name !== '') {
          consumer = new Consumer(0, name, 0);
          found.consumers.set(name, consumer);
        }
        entry.heir = consumer;
      });
    if (consumer !== null) consumer.hasUnstoredBegins = hasBegun;
  }

  onClosed(number: number): void {
    if (number <= MAX_MAILBOX_NUMBER) this.lastClosed = Math.max(this.lastClosed, number);
    this.#found.get(number)?.recent.clear();
    this.#found.delete(number);
  }

  #change(number: number, offset: number, change: (entry: MailboxEntry) => void): void {
    const entries = this.#found.get(number)?.entries;
    const entry = entries?.get(offset) ?? null;
    if (entry === null) return;
    change(entry);
    entries!.set(entry);
  }

  #of(number: number): FoundMailbox {
    let found = this.#found.get(number);
    if (found === undefined) {
      found = new FoundMailbox(number, this.#ids);
      this.#found.set(number, found);
    }
    return found;
  }
}

export interface Restored {
  /** Messages read so far, including the ones that have left their mailboxes. */
  messages: number;
  /** The fraction of the bytes read, from 0 to 1, rounded to thousandths. */
  share: number;
}

const REPORT_INTERVAL = 1000;

/**
 * Reports about once a second how much of the journal is read, so that a long start does not look like a
 * hang.
 */
export class RestoreProgress {
  readonly #report: (restored: Restored) => void;
  readonly #clock: () => number;
  #reportedAt: number;

  /** `clock`: milliseconds, monotonic. */
  constructor(report: (restored: Restored) => void, clock: () => number = () => performance.now()) {
    this.#report = report;
    this.#clock = clock;
    this.#reportedAt = clock();
  }

  /** Notes that `read` of `total` bytes are read. */
  at(messages: number, read: number, total: number): void {
    const now = this.#clock();
    if (now - this.#reportedAt < REPORT_INTERVAL) return;
    this.#reportedAt = now;
    this.#report({ messages, share: total === 0 ? 1 : Math.round((1000 * read) / total) / 1000 });
  }
}

/**
 * A power cut takes the last messages, although a consumer may be working on them. That consumer would mistake a new
 * job with such an offset for a repeat, and ack it undone. The random part covers a second cut, which may lose the skip.
 */
export function pastLostOffsets(nextOffset: number): number {
  return nextOffset + 2 ** 18 + Math.floor(Math.random() * 2 ** 18);
}
