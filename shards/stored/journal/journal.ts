/**
 * The journal of a slot keeps the contents of its mailboxes in append-only files, called segments.
 *
 * An acked message survives because its publisher gets the ack only after these steps:
 * 1. `message` adds a record to the open block in memory.
 * 2. `flush` writes the blocks of this event loop cycle. From here on the message survives a killed process.
 * 3. `settled` calls back. By default it first waits for the disk, so the message survives a power cut.
 *
 * A message's record is live until `gone` notes that the message has left its mailbox. After a restart,
 * `open` reads all segments and mailboxes/restorer.ts restores the live records. records.ts has the format.
 *
 * When the files hold more than twice the live bytes, compaction.ts rewrites the oldest segment. So the
 * files stay within twice the live bytes plus a few segments. disk-room.ts says what happens on a small
 * disk. Messages are read from the buffers in which they were written, until pager.ts leaves them to the disk.
 *
 * The shard goes on while a thread flushes, and the next flush covers all that was written meanwhile.
 *
 * No code between journal and socket may fail on a message: it would crash the next process too. So a frame is
 * validated before it is stored, and only copied afterwards.
 */

import { closeSync, openSync, statSync, unlinkSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import { freeBytesIn } from '../../../lib/config/disk.js';
import { crc32OfBytes } from '../../../lib/wire/checksum.js';
import { readU32, writeU32 } from '../../../lib/wire/frame.js';
import { type LimitTables, Pool, tablesInMemory } from '../../base/runtime/node-limits.js';
import type { DiskFault } from '../../live/control/disk-state.js';
import type { MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import { DiskRoom } from './disk-room.js';
import type { FlushGate } from './flusher.js';
import { JournalErasure } from './journal-erasure.js';
import type { Pager } from './pager.js';
import {
  BLOCK_HEADER,
  type JournalVisitor,
  MAX_BLOCK,
  messageSize,
  RecordType,
  SHORT_RECORD,
  type StoredMessage,
  writeMailbox,
  writeMessage,
  writeShort,
} from './records.js';
import { type Held, type Segment, type SegmentSettings, Segments } from './segments.js';

export interface JournalSettings extends SegmentSettings {
  /** The limit for the bytes of live records, shared with all journals on the same `limitTables`. */
  maxBytes: number;
  limitTables?: LimitTables;
}

/** Records are gathered in buffers of this size. Messages are later delivered straight from these buffers. */
const PIECE_BYTES = MAX_BLOCK;
export const RESERVE_BYTES = 1024 * 1024;
/** While the disk is full, a segment is compacted only if it has at most this many live bytes. */
const MAX_REWRITE_WHEN_FULL = RESERVE_BYTES / 2;
/** The journal warns when less than this fraction of its limit is left. */
const NEARLY_FULL = 1 / 32;
/** A refused write counts against the disk until a write succeeds, or for this long (ms). */
const REFUSAL_MEMORY = 5000;

/** The location of a message's frame, and the size of its record in bytes. */
export interface FrameLocation {
  bytes: Buffer;
  start: number;
  stored: number;
}

export class Journal {
  readonly disk: DiskRoom;
  readonly erasure: JournalErasure;
  readonly pager: Pager | undefined;
  readonly flushGate: FlushGate | null;
  /** The live bytes by which mailboxes exceed their own limits. They must not take the room of other mailboxes. */
  excess = 0;
  readonly #pool: Pool;
  readonly #segments: Segments;
  #piece: Buffer;
  readonly #location: FrameLocation;
  /** The open block is `#piece[#blockStart, #at)`. */
  #blockStart = 0;
  #at: number = BLOCK_HEADER;
  /** `liveBytes` at the last `claim`. */
  #checkedBytes = 0;
  #failed = false;
  /** A `flush` has failed since the last `check`. */
  #full = false;
  /** The size of the last message beyond the limit. The journal counts as full until one of that size fits. */
  #refusedSize = 0;
  /** When the disk refused the last write (monotonic ms). */
  #refusedAt = Number.NEGATIVE_INFINITY;
  #goneMailbox = 0;
  #goneFirst = 0;
  #goneCount = 0;
  /** The records of the blocks since the last `flush`. */
  readonly #cycle: Buffer[] = [];
  readonly #unwritten = new UnwrittenRecords();
  readonly #reserve: Reserve;
  /**
   * A write has failed even without the reserve. Unwritten records and compaction wait for the next `check`.
   */
  #isRetryBlocked = false;

  constructor(settings: JournalSettings) {
    this.#pool = new Pool(settings.maxBytes, settings.limitTables ?? tablesInMemory(), 'journal');
    this.#segments = new Segments(settings);
    this.pager = settings.pager;
    this.flushGate = this.#segments.flushGate;
    this.disk = new DiskRoom(settings.dir, this.#segments, this.#pool);
    this.#piece = Buffer.allocUnsafeSlow(PIECE_BYTES);
    this.#location = { bytes: this.#piece, start: 0, stored: 0 };
    this.#reserve = new Reserve(settings.dir);
    this.erasure = new JournalErasure(settings.dir);
  }

  /** The number of the current segment. */
  get segment(): number {
    return this.#segments.last.number;
  }

  /** The position of the next record in the current segment. */
  get position(): number {
    return this.#segments.last.bytes + this.#at - this.#blockStart;
  }

  /** Bytes in the files. */
  get fileBytes(): number {
    return this.#segments.bytes;
  }

  /** Bytes of live records. */
  get liveBytes(): number {
    return this.#segments.liveBytes;
  }

  /** The bytes that count towards the node's limit. */
  get #charged(): number {
    return Math.max(0, this.liveBytes - this.excess);
  }

  /**
   * Reads all segments, oldest first, and prepares to append. `onSegment` is called before each segment, with
   * the bytes read so far and the total.
   */
  open(visitor: JournalVisitor, onSegment: (segment: number, read: number, total: number) => void): void {
    this.#segments.read(visitor, onSegment);
    this.#reserve.take();
    try {
      this.#segments.resume();
    } catch (error) {
      if (!this.#reserve.release()) throw error;
      this.#segments.resume();
    }
    this.disk.measure();
  }

  /** A description of its problem for the log and for `/readyz`, or null. */
  get trouble(): string | null {
    if (this.#segments.isUnsafe)
      return 'the disk cannot flush the journal: a power cut may lose recent messages';
    if (!this.#reserve.isHeld) return 'the disk is full or cannot be written: the journal refuses messages';
    if (this.disk.isNearlyFull)
      return 'the disk is nearly full, so new tasks and assured messages may be refused: start workers, or free space';
    if (this.isNearlyFull)
      return 'the journal is nearly full, so new tasks and assured messages may be refused: start workers, or raise journalSize';
    return null;
  }

  /** What keeps the disk from storing, or null. A flush hangs after `hungAfter` ms. */
  fault(hungAfter: number): DiskFault | null {
    if (this.#segments.flushWait >= hungAfter) return 'hung';
    if (this.disk.isFull) return 'full';
    const isRefusing = !this.#unwritten.isEmpty || performance.now() - this.#refusedAt < REFUSAL_MEMORY;
    return isRefusing || !this.#reserve.isHeld || this.#segments.isUnsafe ? 'unwritable' : null;
  }

  get isNearlyFull(): boolean {
    if (this.room >= this.#refusedSize) this.#refusedSize = 0;
    return this.#refusedSize > 0 || this.room < this.size * NEARLY_FULL;
  }

  /** The node's limit in bytes. */
  get size(): number {
    return this.#pool.size;
  }

  /** Bytes left within the node's limit, regardless of free disk space. */
  get room(): number {
    return this.#pool.room(this.#charged);
  }

  /**
   * Whether `size` bytes of new work fit, if the limit may be exceeded by `overdraft`. A released reserve leaves
   * no room.
   */
  hasRoom(size: number, overdraft = 0): boolean {
    if (!this.#reserve.isHeld || !this.disk.takesWork(size)) return false;
    if (this.#pool.covers(this.#charged + size - overdraft)) return true;
    // One huge message does not make a journal full.
    if (size <= this.size / 2) this.#refusedSize = size;
    return false;
  }

  /** Like `hasRoom`, for an event of a task. Events end tasks, so they may use the rest of the disk and the reserve. */
  hasRoomForEvent(size: number, overdraft: number): boolean {
    const { disk } = this;
    if (disk.isExhausted && this.#reserve.release()) disk.measure();
    // The other shards must see these bytes before the next check, or each would use the whole overdraft.
    if (!this.#pool.covers(this.#charged + size)) this.#pool.settle(this.#charged);
    // Tasks must be able to end however full the journal is. So each check allows another overdraft.
    return (
      disk.takesEvent(size) && size <= overdraft + Math.max(this.room, this.#checkedBytes - this.liveBytes)
    );
  }

  /** Tells the other shards how many bytes this journal holds, and gives its unused blocks back. */
  claim(): void {
    this.#checkedBytes = this.liveBytes;
    this.#pool.settle(this.#charged);
  }

  /**
   * Adds a message to the open block and returns the location of its frame. The next call reuses the returned
   * object. The frame's bytes stay valid for as long as an entry refers to them.
   */
  message(message: StoredMessage): Readonly<FrameLocation> {
    const { from, topic, start, end, idStart, idEnd } = message;
    const location = this.#location;
    this.#flushGone();
    this.#makeRoom(messageSize(from, topic, idEnd - idStart, end - start));
    const at = this.#at;
    location.bytes = this.#piece;
    location.start = writeMessage(this.#piece, at, message);
    this.#at = location.start + end - start;
    location.stored = this.#at - at;
    this.#segments.added(location.stored);
    this.disk.spend(location.stored);
    return location;
  }

  /** Counts the record of a message as live, after `message` has added it or `open` has read it. */
  holds(entry: Held): void {
    this.#segments.holds(entry);
  }

  /** Records that a message has left its mailbox. */
  gone(mailbox: number, entry: Held): void {
    this.released(entry);
    if (
      this.#goneCount > 0 &&
      mailbox === this.#goneMailbox &&
      entry.offset === this.#goneFirst + this.#goneCount
    ) {
      this.#goneCount++;
      return;
    }
    this.#flushGone();
    this.#goneMailbox = mailbox;
    this.#goneFirst = entry.offset;
    this.#goneCount = 1;
  }

  /** Stops counting the record of a message as live, without writing a record. */
  released(entry: Held): void {
    this.#segments.released(entry);
  }

  /** Records a failed attempt, by default the entry's last one. */
  failed(mailbox: number, entry: MailboxEntry, attempt = entry.attempts?.at(-1)): void {
    this.#note(RecordType.failed, mailbox, entry.offset, entry.failures, attempt);
  }

  /** Records the earlier lives of a replayed dead letter. */
  lives(mailbox: number, entry: MailboxEntry): void {
    this.#note(RecordType.lives, mailbox, entry.offset, 0, entry.lives);
  }

  /**
   * Records that a consumer got `count` messages from offset `first` on. `consumer` is its agentId in UTF-8,
   * or empty if the messages were given back.
   */
  taken(mailbox: number, first: number, count: number, consumer: Uint8Array): void {
    this.#flushGone();
    this.#makeRoom(SHORT_RECORD + consumer.length);
    this.#at += writeShort(this.#piece, this.#at, RecordType.taken, mailbox, first, count, consumer);
  }

  mailbox(mailbox: number, text: string): void {
    this.#flushGone();
    const bytes = Buffer.from(text);
    this.#makeRoom(16 + bytes.length);
    this.#at += writeMailbox(this.#piece, this.#at, RecordType.mailbox, mailbox, bytes);
  }

  closed(mailbox: number): void {
    this.#flushGone();
    this.#makeRoom(16);
    this.#at += writeMailbox(this.#piece, this.#at, RecordType.closed, mailbox, NOTHING);
  }

  /**
   * Writes the records of this cycle. Once written, they survive the end of this process.
   *
   * Returns false if the disk is full or broken. Then no message of this cycle is stored, and the next cycle
   * may try again. `UnwrittenRecords` keeps the records that must not be lost. They go into the space of the
   * reserve, or are written later.
   */
  flush(): boolean {
    this.#flushGone();
    this.#writeBlock();
    this.disk.wrote();
    const cycle = this.#cycle;
    if (this.#failed) {
      this.#failed = false;
      this.#full = true;
      this.#refusedAt = performance.now();
      this.disk.measure();
      this.#segments.cutBack();
      for (const records of cycle) this.#unwritten.collect(records);
      cycle.length = 0;
      this.#writeUnwritten();
      if (!this.#reserve.isHeld) this.#isRetryBlocked = true;
      return false;
    }
    this.#segments.commit();
    if (cycle.length > 0) this.#refusedAt = Number.NEGATIVE_INFINITY;
    if (!this.#unwritten.isEmpty) {
      for (const records of cycle) this.#unwritten.supersede(records);
      this.#writeUnwritten();
    }
    cycle.length = 0;
    return true;
  }

  /**
   * Called periodically. Takes the reserve again once the disk has room. Releases it if the disk is full and
   * the current segment has few live records, because compaction needs that space to free the segment.
   */
  check(): void {
    this.claim();
    this.#segments.check();
    this.#isRetryBlocked = false;
    if (this.#full && this.#unwritten.isEmpty && this.#isWorthDropping()) this.#reserve.release();
    else this.#reserve.take();
    this.#full = false;
    this.disk.measure();
    this.erasure.check(this.#segments.oldest.number);
  }

  /**
   * Calls back when all written records are as safe as the `fsync` setting promises. Only `always` has to
   * wait. `safe` is false if the disk could not flush them.
   */
  settled(done: (safe: boolean) => void): void {
    this.#segments.settled(done);
  }

  /** The oldest segment if it is due for compaction, or null. Rewrite its messages, then call `drop`. */
  get segmentToCompact(): number | null {
    const segments = this.#segments;
    if (segments.count < 2) return null;
    const { oldest } = segments;
    const isErased = oldest.number < this.erasure.below && this.disk.canRewriteOldest;
    if ((isErased || this.disk.wantsCompaction) && !this.#full) return oldest.number;
    if (!this.#reserve.isHeld)
      return !this.#isRetryBlocked && oldest.liveBytes <= MAX_REWRITE_WHEN_FULL ? oldest.number : null;
    // A restore reads message ids to detect duplicates. So without an erasure the last 16 MiB stay, even if none is live.
    const isObsolete = oldest.live === 0 && segments.bytes - oldest.bytes >= segments.size;
    if (isObsolete) return oldest.number;
    // On a nearly full disk, each cycle would rewrite part of the segment and then fail.
    return !this.#full && segments.bytes > 2 * segments.liveBytes + 4 * segments.size ? oldest.number : null;
  }

  /** See `Segments.toPageOut`. */
  get segmentToPageOut(): Segment | undefined {
    return this.#segments.toPageOut;
  }

  /** Whether the oldest segment has no live record. */
  get isOldestEmpty(): boolean {
    return this.#segments.oldest.live === 0;
  }

  /** Removes the oldest segment. Its live records must have been rewritten and flushed. */
  drop(): void {
    this.#segments.drop();
  }

  /**
   * Begins a new segment if the current one is full, or must be erased. On a full disk it also does so if the current one is
   * worth dropping.
   */
  roll(): void {
    const { bytes, number } = this.#segments.last;
    const isDue = bytes >= this.disk.segmentSize || this.erasure.needsSegment;
    if (!isDue && (this.#reserve.isHeld || !this.#isWorthDropping())) return;
    try {
      this.#segments.begin(number + 1);
      this.erasure.began(number + 1);
    } catch {
      // The disk is full. The current segment stays in use until there is room.
    }
  }

  close(): void {
    if (this.#segments.isOpen) this.flush();
    this.#segments.close();
  }

  /** Whether dropping the current segment would free more space than rewriting its live records takes. */
  #isWorthDropping(): boolean {
    const { bytes, liveBytes } = this.#segments.last;
    return bytes > RESERVE_BYTES && liveBytes <= MAX_REWRITE_WHEN_FULL;
  }

  #flushGone(): void {
    const count = this.#goneCount;
    if (count === 0) return;
    this.#goneCount = 0;
    this.#makeRoom(SHORT_RECORD);
    this.#at += writeShort(this.#piece, this.#at, RecordType.gone, this.#goneMailbox, this.#goneFirst, count);
  }

  #note(type: number, mailbox: number, offset: number, n: number, value: unknown): void {
    this.#flushGone();
    const text = value === undefined ? NOTHING : Buffer.from(JSON.stringify(value));
    this.#makeRoom(SHORT_RECORD + text.length);
    this.#at += writeShort(this.#piece, this.#at, type, mailbox, offset, n, text);
  }

  #makeRoom(size: number): void {
    if (this.#at + size <= PIECE_BYTES) return;
    this.#writeBlock();
    if (this.#at + size <= PIECE_BYTES) return;
    this.#piece = Buffer.allocUnsafeSlow(PIECE_BYTES);
    this.#blockStart = 0;
    this.#at = BLOCK_HEADER;
  }

  #writeBlock(): void {
    const start = this.#blockStart;
    const end = this.#at;
    if (end === start + BLOCK_HEADER) return;
    const records = this.#piece.subarray(start + BLOCK_HEADER, end);
    writeU32(this.#piece, start, records.length);
    writeU32(this.#piece, start + 4, crc32OfBytes(records));
    this.#blockStart = end;
    this.#at = end + BLOCK_HEADER;
    this.#cycle.push(records);
    if (!this.#failed) this.#failed = !this.#segments.append(this.#piece, start, end);
  }

  /**
   * Call this only while the whole file is committed, because a failed write cuts off all uncommitted bytes.
   */
  #writeUnwritten(): void {
    if (this.#unwritten.isEmpty || this.#isRetryBlocked) return;
    const blocks = this.#unwritten.blocks();
    const appendAll = (): boolean => blocks.every((block) => this.#segments.append(block, 0, block.length));
    let isWritten = appendAll();
    if (!isWritten) {
      this.#segments.cutBack();
      isWritten = this.#reserve.release() && appendAll();
      if (!isWritten) this.#segments.cutBack();
    }
    this.#isRetryBlocked = !isWritten;
    if (!isWritten) return;
    this.#unwritten.clear();
    this.#segments.commit();
  }
}

const NOTHING = new Uint8Array(0);

/**
 * A file that reserves disk space. Freeing space on a full disk first needs a write, of the records that say
 * which messages are gone. While the reserve is released, the journal refuses messages, or they would fill
 * it.
 */
class Reserve {
  readonly #dir: string;
  readonly #path: string;
  isHeld = false;

  constructor(dir: string) {
    this.#dir = dir;
    this.#path = join(dir, 'reserve');
  }

  /** Creates the file if the disk has room for twice its size. */
  take(): void {
    if (this.isHeld) return;
    if (statSync(this.#path, { throwIfNoEntry: false })?.size === RESERVE_BYTES) {
      this.isHeld = true;
      return;
    }
    if (freeBytesIn(this.#dir) < 2 * RESERVE_BYTES) return;
    try {
      const fd = openSync(this.#path, 'w', 0o600);
      try {
        // A sparse file reserves nothing, so write real zeros.
        const zeros = Buffer.alloc(RESERVE_BYTES);
        for (let at = 0; at < RESERVE_BYTES;) at += writeSync(fd, zeros, at);
        this.isHeld = true;
      } finally {
        closeSync(fd);
      }
    } catch {
      this.#remove();
    }
  }

  /** Returns false if no space was freed. */
  release(): boolean {
    if (!this.isHeld) return false;
    this.isHeld = false;
    return this.#remove();
  }

  #remove(): boolean {
    try {
      unlinkSync(this.#path);
      return true;
    } catch {
      return false;
    }
  }
}

/**
 * Records that a full disk refused and that must be written later: `gone`, `mailbox` and `closed`.
 *
 * Other records may be lost. The publisher of a refused message gets an error, and a lost `failed` or `taken`
 * record only resets a count or a consumer. The size is bounded, because each message leaves once and each
 * mailbox keeps only its last record.
 */
class UnwrittenRecords {
  #gone: Buffer[] = [];
  readonly #mailboxes = new Map<number, Buffer>();

  get isEmpty(): boolean {
    return this.#gone.length === 0 && this.#mailboxes.size === 0;
  }

  /** Copies the records that must not be lost out of a refused block. */
  collect(records: Uint8Array): void {
    for (let o = 0; o < records.length; o += readU32(records, o)) {
      const type = records[o + 4];
      if (type !== RecordType.gone && type !== RecordType.mailbox && type !== RecordType.closed) continue;
      const record = Buffer.from(records.subarray(o, o + readU32(records, o)));
      if (type === RecordType.gone) this.#gone.push(record);
      else this.#mailboxes.set(readU32(record, 12), record);
    }
  }

  /** Forgets mailbox records that the written `records` have replaced. */
  supersede(records: Uint8Array): void {
    for (let o = 0; o < records.length; o += readU32(records, o))
      if (records[o + 4] === RecordType.mailbox || records[o + 4] === RecordType.closed)
        this.#mailboxes.delete(readU32(records, o + 12));
  }

  /** Returns the records as complete blocks. */
  blocks(): Buffer[] {
    const blocks: Buffer[] = [];
    let parts: Buffer[] = [];
    let size = 0;
    const end = (): void => {
      if (size === 0) return;
      const block = Buffer.concat([Buffer.alloc(BLOCK_HEADER), ...parts]);
      writeU32(block, 0, size);
      writeU32(block, 4, crc32OfBytes(block.subarray(BLOCK_HEADER)));
      blocks.push(block);
      parts = [];
      size = 0;
    };
    for (const record of [...this.#mailboxes.values(), ...this.#gone]) {
      if (size + record.length > MAX_BLOCK) end();
      parts.push(record);
      size += record.length;
    }
    end();
    return blocks;
  }

  clear(): void {
    this.#gone = [];
    this.#mailboxes.clear();
  }
}
