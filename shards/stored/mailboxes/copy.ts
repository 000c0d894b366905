/**
 * The copy of a mailbox that lives on another node. It is only journal records, with no queue and no consumers. Its
 * home sends each message with its offset, and reports which messages have left.
 */

import { Fifo } from '../../../lib/queues/fifo.js';
import type { Strides } from '../../base/queues/chores.js';
import type { RecentIds } from '../../base/queues/recent-ids.js';
import type { ClockChange } from '../../base/runtime/wall-clock.js';
import type { HomeRecord } from '../../live/control/consume-spec.js';
import type { MailboxNotice } from '../../live/control/mailbox-notice.js';
import type { Exchange } from '../../live/routing/exchange.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import { appendWithAttempts, type MailboxKeeper } from '../journal/compaction.js';
import type { Journal } from '../journal/journal.js';
import { CopiedEntries } from '../mailbox-queue/copied-entries.js';
import { EntryState, type MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import { freeIds, type SentFrame } from './freed-ids.js';
import type { HomeEvents } from './home-record.js';
import type { PassedLeases } from './passed-leases.js';
import type { Destination } from './pending-write.js';
import type { TaskCatalog } from './task-catalog.js';

/** Up to this many messages are removed at once. A chore removes more. */
const FEW = 64;
/**
 * A promoted copy skips this many offsets. Its old home may have delivered offsets that the copy never saw.
 */
const TAKEN_OVER = 2 ** 20;

export class Copy implements MailboxKeeper, Destination {
  readonly number: number;
  notice: MailboxNotice;
  record: HomeRecord;
  segment = 0;
  readonly recent: RecentIds;
  readonly byOffset = new CopiedEntries();
  /** Null until the copy is large. */
  catalog: TaskCatalog | null = null;
  /** The serial number of its home's last request, counted over this shard. 0 if there was none yet. */
  lastQuestion = 0;
  /** When it last got a message (monotonic ms). */
  usedAt = Number.NEGATIVE_INFINITY;
  /** When it last got a live message. Only groups store those. */
  liveAt = Number.NEGATIVE_INFINITY;
  /** Its home seemed lost, and has sent no request since. */
  isOrphan = false;
  /**
   * Each message was intact when this process got it. `Pager.verify` finds later damage on the disk. Older releases have
   * written damaged messages into valid blocks, which no restart removes.
   */
  isVerified = true;
  /** It is closed, or has become the mailbox. */
  isEnded = false;
  /** Resolves when all messages that have left the mailbox are removed here. */
  trimmed: Promise<void> | null = null;
  /** Null unless its home stops or retires with jobs in flight. */
  leases: PassedLeases | null = null;
  /** Whether the last request has worked. Null if that did not have to wait for the disk. */
  outcome: Promise<boolean> | null = null;
  /** It has refused a message since its home's last request. Later ones may depend on that, so it refuses them too. */
  hasRefused = false;
  /** It has had a message of the bus itself, such as an event of a task. Only those can exceed the mailbox's limit. */
  #hasEvents = false;
  /** The mean size of a message's record without its frame, in bytes. */
  overhead = 0;
  /** Offsets that still have to be removed. */
  readonly #unwanted = new Fifo<{ from: number; readonly to: number; readonly freesIds: boolean }>();
  /** The last clock change written to the journal for this copy. */
  #writtenChange: ClockChange | undefined;
  readonly #exchange: Exchange;
  /** The sender number of its home. Only that sender may remove messages. */
  home: number | null = null;
  readonly #journal: Journal;
  readonly #onGrown: (copy: Copy) => void;

  constructor(
    exchange: Exchange,
    journal: Journal,
    number: number,
    notice: MailboxNotice,
    record: HomeRecord,
    recent: RecentIds,
    onGrown: (copy: Copy) => void,
  ) {
    this.#onGrown = onGrown;
    this.#journal = journal;
    this.number = number;
    this.notice = notice;
    this.record = record;
    this.recent = recent;
    this.#writtenChange = exchange.wall.lastChange;
    this.#exchange = exchange;
  }

  /** The record of the mailbox that it becomes when it takes over. */
  get recordAsHome(): HomeRecord {
    const { name, kind, pattern, wish, epoch, nextOffset, placement, gaps } = this.record;
    const end = Math.max(nextOffset, this.byOffset.end);
    const record = { name, kind, pattern, wish, gaps, epoch: epoch + 1, nextOffset: end + TAKEN_OVER };
    return placement === undefined
      ? record
      : { ...record, epoch: placement.epoch, placement, store: this.notice.store };
  }

  /** Its placement does not name it, so it may lack acked messages. */
  get awaitsVote(): boolean {
    const { placement } = this.record;
    return placement !== undefined && placement.copyStore !== this.notice.store;
  }

  /** See `Home.excessOver`. */
  excessOver(maxBytes: number): number {
    const { bytes, size } = this.byOffset;
    return this.#hasEvents && bytes > maxBytes
      ? (bytes - maxBytes) * (1 + (size * this.overhead) / bytes)
      : 0;
  }

  add(entry: MailboxEntry): void {
    this.#hasEvents ||= entry.from === BUS_NAME;
    this.byOffset.add(entry);
    this.overhead += (entry.stored - entry.size - this.overhead) / this.byOffset.size;
    this.catalog?.add(entry);
    this.#onGrown(this);
  }

  #take(offset: number): MailboxEntry | null {
    const entry = this.byOffset.take(offset);
    if (entry !== null) this.catalog?.delete(entry);
    return entry;
  }

  *entries(segment: number): Generator<MailboxEntry | null> {
    for (const entry of this.byOffset.entriesIn(segment)) {
      if (this.isEnded) return;
      yield entry;
    }
  }

  peek(offset: number): MailboxEntry | null {
    return this.byOffset.peek(offset);
  }

  moved(entry: MailboxEntry): void {
    this.byOffset.save(entry);
  }

  write(events: HomeEvents = {}): void {
    const { lastChange } = this.#exchange.wall;
    const clock = lastChange === this.#writtenChange ? undefined : lastChange;
    this.#writtenChange = lastChange;
    this.#journal.mailbox(
      this.number,
      JSON.stringify({ ...this.record, copyStore: this.notice.store, clock, ...events }),
    );
    this.segment = this.#journal.segment;
  }

  /** See `Home.writeClockChange`. */
  writeClockChange(): void {
    if (this.#writtenChange !== this.#exchange.wall.lastChange) this.write();
  }

  rewrite(entry: MailboxEntry): void {
    // The new block would get a valid checksum, and no start would find the damage.
    if (this.isVerified) this.#journal.pager?.verify(entry);
    this.writeClockChange();
    appendWithAttempts(this.#journal, this.number, entry.followClock(this.#exchange.wall.shift));
  }

  withdraw(entry: MailboxEntry): void {
    this.hasRefused = true;
    this.#take(entry.offset);
    // The copy may have become the mailbox in the same cycle.
    entry.mailbox?.withdraw(entry);
  }

  /** Removes and returns a message that has left the mailbox. Null if the copy does not have it. */
  gone(offset: number): MailboxEntry | null {
    const entry = this.#take(offset);
    if (entry === null) return null;
    entry.state = EntryState.gone;
    this.#journal.gone(this.number, entry);
    return entry;
  }

  /** Removes a message that the home had no room for. */
  refuse(offset: number): void {
    this.#undo(offset, offset + 1);
  }

  /**
   * Removes a few messages that may never have been done, and returns the offset to go on with. Their ids are forgotten, so
   * that a publisher's repeat is stored after a takeover.
   */
  #undo(from: number, to: number): number {
    const undone: SentFrame[] = [];
    let at = from;
    for (; undone.length < FEW && at < to; at = this.byOffset.next(at + 1)) {
      const entry = this.gone(at);
      if (entry !== null)
        undone.push({ from: entry.from, frame: entry.bytes.subarray(entry.start, entry.end) });
    }
    // After a takeover, the record belongs to the home.
    freeIds(this.recent, undone, (events) => this.isEnded || this.write(events));
    return at;
  }

  /** Removes `count` messages from `offset` on. `freesIds`: see `#undo`. */
  goneFrom(offset: number, count: number, freesIds = false): void {
    const to = Math.min(offset + count, this.byOffset.end);
    const from = this.byOffset.next(offset);
    if (to - from <= FEW) {
      if (freesIds) this.#undo(from, to);
      else for (let at = from; at < to; at++) this.gone(at);
      return;
    }
    this.#unwanted.push({ from, to, freesIds });
    if (this.#unwanted.length === 1) this.trimmed = this.#exchange.chores.run('trimming a copy', this.trim());
  }

  /** Removes the unwanted messages. Two chores may run this at the same time. */
  *trim(): Strides {
    for (let range = this.#unwanted.first(); range !== undefined; range = this.#unwanted.first()) {
      range.from = this.byOffset.next(range.from);
      if (range.from >= range.to) this.#unwanted.shift();
      else if (range.freesIds) range.from = this.#undo(range.from, range.to);
      else this.gone(range.from);
      this.#exchange.cycle.unsettle();
      yield;
    }
  }

  /** Takes all messages out, in the order of their offsets. */
  *drain(): Generator<MailboxEntry> {
    for (const offset of this.byOffset.keys()) yield this.byOffset.take(offset)!;
  }

  /** Releases the journal room of a closed copy. */
  *discard(): Strides {
    this.#unwanted.clear();
    for (const entry of this.drain()) {
      entry.state = EntryState.gone;
      this.#journal.released(entry);
      yield;
    }
  }

  /** Whether the home's node still has the data directory that this copy was made from. */
  isKnownOn(disk: string | undefined): boolean {
    return disk === this.record.disk;
  }

  /** Removes all messages outside `runs`, see `CopyRequest.keeps` and `isRestarted`. */
  keep(runs: readonly number[], isRestarted = false): void {
    let end = 0;
    for (let i = 0; i < runs.length; i += 2) {
      this.goneFrom(end, runs[i], isRestarted);
      end += runs[i] + runs[i + 1];
    }
    this.goneFrom(end, Number.POSITIVE_INFINITY, isRestarted);
  }
}
