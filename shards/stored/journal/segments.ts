/**
 * The files of a journal: their sizes, their live records, and their flushing. Appended bytes can be cut off
 * again until `commit` is called.
 */
import {
  close,
  closeSync,
  constants,
  fdatasync,
  ftruncateSync,
  mkdirSync,
  openSync,
  readSync,
  rmSync,
  statSync,
  writeSync,
} from 'node:fs';
import { flush, flushSync } from '../../../lib/flush.js';
import type { LostBytes } from '../../live/control/damage.js';
import { segmentPath, segmentsIn } from './directory.js';
import { FlushedSizes } from './flushed-sizes.js';
import { Flusher, type FlushGate, type Sync } from './flusher.js';
import type { Inventory } from './inventory.js';
import { PADDING, SMALL_FLUSH } from './padding.js';
import type { Pager } from './pager.js';
import { type JournalVisitor, readSegment } from './records.js';

/**
 * When an acked message is safe from a power cut: before the ack, within a second, or when the system
 * flushes.
 */
export type Fsync = 'always' | 'interval' | 'never';

export interface SegmentSettings {
  dir: string;
  fsync: Fsync;
  /** Bytes after which a new file begins; default 16 MiB. */
  segmentBytes?: number;
  /** Is told of each file that comes or goes. */
  inventory?: Inventory;
  /** Replacements for writing and flushing. Tests use them to simulate a full, slow or broken disk. */
  write?: typeof writeSync;
  sync?: Sync;
  /** Reports a write that was torn before anything in it was confirmed. */
  onTorn?: (path: string, bytes: number) => void;
  onDamage?: (path: string, lost: LostBytes) => void;
  /** Whether records are salvaged from damaged blocks; default true. */
  salvages?: boolean;
  /** Without one, all messages stay in memory. */
  pager?: Pager;
}

export const SEGMENT_BYTES = 16 * 1024 * 1024;
const SYNC_INTERVAL = 1000;
/**
 * With `fsync: always`, records that no publisher waits for are flushed after this time (ms). Most are acks of
 * consumers. Without a flush, a power cut would bring back work that was done long ago.
 */
const UNAWAITED_DELAY = 100;
/** With more unflushed bytes than this, the journal refuses writes as on a full disk. */
const MAX_UNFLUSHED = 256 * 1024 * 1024;

/** The fields of a live record that the journal needs. */
export interface Held {
  readonly offset: number;
  /** The segment that holds its record, and the record's size in bytes. */
  segment: number;
  stored: number;
}

export interface Segment {
  readonly number: number;
  readonly path: string;
  bytes: number;
  /** The number of live records, and their bytes. */
  live: number;
  liveBytes: number;
  /** The bytes of all messages that it has had. A segment of an earlier process counts whole. */
  messageBytes: number;
  /** The pager has tried to map its file, and will not try again. */
  isPaged: boolean;
}

export class Segments {
  readonly #dir: string;
  readonly #fsync: Fsync;
  /** The size in bytes at which a new segment is due. */
  readonly size: number;
  /** Oldest first. Only the last segment is written to. */
  readonly #all: Segment[] = [];
  readonly #byNumber = new Map<number, Segment>();
  /** The position in `#all` at which the search for a segment to page out begins. */
  #paged = 0;
  /** Bytes in the files. */
  bytes = 0;
  readonly #write: typeof writeSync;
  /** Null with `fsync: never`, which leaves flushing to the system. */
  readonly #flusher: Flusher | null;
  readonly #settings: SegmentSettings;
  readonly #flushed: FlushedSizes;
  readonly #inventory: Inventory | undefined;
  readonly #pager: Pager | undefined;
  /** Caches the last result of `#find`. */
  #lastFound: Segment | undefined = undefined;
  #fd = -1;
  /** Where the padding of the current file ends. The file has none if its blocks reach that far. */
  #padded = 0;
  /** The names of the segments up to this number are flushed. */
  #named = 0;
  /** The end of the committed bytes in the current file. No publisher has an ack for anything after it. */
  #committed = 0;
  /** Bytes of live records. */
  liveBytes = 0;
  #messageBytes = 0;
  /** The last segment read ends in a torn write. */
  #isTorn = false;
  /** Starts the next flush: periodically with `interval`, and after a commit with `always`. */
  #timer: NodeJS.Timeout | null;

  constructor(settings: SegmentSettings) {
    const { dir, fsync: policy, segmentBytes, write, sync, inventory, pager } = settings;
    this.#settings = settings;
    this.#dir = dir;
    this.#fsync = policy;
    this.size = segmentBytes ?? SEGMENT_BYTES;
    this.#write = write ?? writeSync;
    this.#flushed = new FlushedSizes(dir);
    this.#flusher =
      policy === 'never'
        ? null
        : new Flusher(sync ?? ((fd, done) => this.#sync(fd, done)), this.#write, (path, size) =>
            this.#noteFlushed(path, size),
          );
    this.#inventory = inventory;
    this.#pager = pager;
    this.#timer = policy === 'interval' ? setInterval(() => this.#flusher?.flush(), SYNC_INTERVAL) : null;
    this.#timer?.unref();
  }

  get isOpen(): boolean {
    return this.#fd >= 0;
  }

  get count(): number {
    return this.#all.length;
  }

  /** The bytes of messages that are gone. It leaves out the other records, which compaction would write again. */
  get garbage(): number {
    return this.#messageBytes - this.liveBytes;
  }

  get oldest(): Readonly<Segment> {
    return this.#all[0];
  }

  /** The current segment. */
  get last(): Readonly<Segment> {
    return this.#all[this.#all.length - 1];
  }

  /**
   * The next segment whose messages should leave the memory. The two newest stay, because most of their messages are
   * about to leave, and some may not have entered their mailbox yet.
   * A file must be flushed first, because after a failed flush the system may drop its pages.
   */
  get toPageOut(): Segment | undefined {
    if (this.#pager === undefined || this.liveBytes < this.size) return undefined;
    const all = this.#all;
    while (all[this.#paged]?.isPaged || (this.#paged < all.length - 2 && all[this.#paged].live === 0))
      this.#paged++;
    const next = all[this.#paged];
    return this.#paged < all.length - 2 && (this.#flusher?.isDone(next.path) ?? true) ? next : undefined;
  }

  /** Reads all segments, oldest first. See `Journal.open`. */
  read(visitor: JournalVisitor, onSegment: (segment: number, read: number, total: number) => void): void {
    mkdirSync(this.#dir, { recursive: true, mode: 0o700 });
    const numbers = segmentsIn(this.#dir);
    const sizes = numbers.map((number) => statSync(segmentPath(this.#dir, number)).size);
    const total = sizes.reduce((sum, size) => sum + size, 0);
    const memory = Buffer.allocUnsafeSlow(Math.max(0, ...sizes));
    let read = 0;
    for (const number of numbers) {
      const segment = this.#newSegment(number);
      const { path } = segment;
      this.#add(segment);
      onSegment(number, read, total);
      const file = this.#readFile(path, memory);
      const staysOnDisk = total > 2 * this.size && number !== numbers.at(-1) && !this.isUnsafe;
      const mapped = staysOnDisk ? this.#pager?.map(segment) : null;
      const contents = readSegment(file, visitor, mapped, this.#settings.salvages);
      const { end, torn } = contents;
      segment.bytes = end;
      this.bytes += end;
      this.added(end);
      this.#isTorn = torn > 0;
      this.#padded = file.length;
      const losses = this.#flushed.lossesOf(number, contents);
      for (const lost of losses) this.#settings.onDamage?.(path, lost);
      if (torn > 0 && losses.length === 0 && number === numbers.at(-1)) this.#settings.onTorn?.(path, torn);
      read += file.length;
    }
  }

  /**
   * Continues the last segment, so that frequent restarts leave no small files. Begins a new segment if the
   * last is full or torn. Throws if the disk is full.
   */
  resume(): void {
    const last = this.#all.at(-1);
    if (last === undefined || this.#isTorn || last.bytes >= this.size) this.begin((last?.number ?? 0) + 1);
    else this.#writeTo(last);
  }

  /** The current segment has this many more bytes of messages. */
  added(bytes: number): void {
    this.#all[this.#all.length - 1].messageBytes += bytes;
    this.#messageBytes += bytes;
  }

  /** Counts the record of a message as live. */
  holds(entry: Held): void {
    this.liveBytes += entry.stored;
    const segment = this.#find(entry.segment)!;
    segment.live++;
    segment.liveBytes += entry.stored;
  }

  released(entry: Held): void {
    this.liveBytes -= entry.stored;
    const segment = this.#find(entry.segment);
    if (segment === undefined) return;
    segment.live--;
    segment.liveBytes -= entry.stored;
  }

  /** Begins a new segment. Throws if the disk is full. */
  begin(number: number): void {
    const segment = this.#newSegment(number);
    // The number may be that of a missing file.
    if (this.#flushed.of(number) > 0) this.#flushed.set(number, 0);
    this.#cutPadding();
    this.#writeTo(segment);
    this.#add(segment);
  }

  #newSegment(number: number): Segment {
    const path = segmentPath(this.#dir, number);
    return { number, path, bytes: 0, live: 0, liveBytes: 0, messageBytes: 0, isPaged: false };
  }

  /** Returns false if the disk is full or broken. */
  append(bytes: Buffer, start: number, end: number): boolean {
    const segment = this.#all[this.#all.length - 1];
    if (this.#flusher !== null && this.#flusher.bytes + end - start > MAX_UNFLUSHED) return false;
    try {
      for (let at = start; at < end;) {
        const written = this.#write(this.#fd, bytes, at, end - at, segment.bytes);
        this.#flusher?.wrote(bytes, at, at + written, segment.bytes);
        at += written;
        segment.bytes += written;
        this.bytes += written;
      }
      return true;
    } catch {
      return false;
    }
  }

  /** Commits all appended bytes. */
  commit(): void {
    const segment = this.#all[this.#all.length - 1];
    if (segment.bytes === this.#committed) return;
    this.#committed = segment.bytes;
    this.#flusher?.commit(this.#committed);
    if (this.#fsync !== 'always') return;
    this.#timer ??= setTimeout(() => this.#flushUnawaited(), UNAWAITED_DELAY).unref();
    if (segment.bytes > this.#padded && this.#flusher!.bytes <= SMALL_FLUSH) this.#pad(segment.bytes);
  }

  #pad(position: number): void {
    const length = Math.min(PADDING.length, this.size - position);
    try {
      if (length > 0) this.#padded = position + this.#write(this.#fd, PADDING, 0, length, position);
    } catch {
      // The disk is full. The next block will find out by itself.
    }
  }

  #cutPadding(): void {
    try {
      if (this.isOpen && this.#padded > this.last.bytes) ftruncateSync(this.#fd, this.last.bytes);
    } catch {
      // Readers skip the padding.
    }
    this.#padded = 0;
  }

  #flushUnawaited(): void {
    this.#timer = null;
    // Unlike `flush`, this starts another flush if an older one is still running.
    this.settled(() => {});
  }

  /** Cuts off the uncommitted bytes. A reader would take a half-written block for damage or for the end. */
  cutBack(): void {
    const segment = this.#all[this.#all.length - 1];
    if (segment.bytes === this.#committed) return;
    try {
      ftruncateSync(this.#fd, this.#committed);
      this.bytes -= segment.bytes - this.#committed;
      segment.bytes = this.#committed;
      this.#padded = 0;
      this.#flusher?.cutBack();
    } catch {
      this.begin(segment.number + 1);
    }
  }

  get flushGate(): FlushGate | null {
    return this.#flusher;
  }

  /** See `Journal.settled`. */
  settled(done: (safe: boolean) => void): void {
    if (this.#fsync === 'always') this.#flusher!.settled(done);
    else done(true);
  }

  /**
   * Removes the oldest segment, whose messages were rewritten. Files are deleted in order, once the rewritten
   * messages are flushed. A failed deletion is retried. If the process ends first, the next start reads the
   * file.
   */
  drop(): void {
    const oldest = this.#all.shift();
    if (oldest === undefined) return;
    this.#byNumber.delete(oldest.number);
    this.#paged = Math.max(0, this.#paged - 1);
    this.#pager?.dropped(oldest);
    this.bytes -= oldest.bytes;
    this.#messageBytes -= oldest.messageBytes;
    if (this.#inventory === undefined) this.#delete(oldest);
    else void this.#inventory.remove(this.#dir, oldest.number).then(() => this.#delete(oldest));
  }

  #delete({ path }: Segment): void {
    if (!this.isOpen) return;
    if (this.#flusher === null) removeFile(path);
    else this.#flusher.replaces(() => removeFile(path));
  }

  /** Whether the last flush failed. */
  get isUnsafe(): boolean {
    return this.#flusher?.hasFailed ?? false;
  }

  /** See `Flusher.waited`. */
  get flushWait(): number {
    return this.#flusher?.waited ?? 0;
  }

  /** Called periodically to retry failed flushes and deletions. */
  check(): void {
    if (this.#fd >= 0) this.#flusher?.retry();
  }

  close(): void {
    if (this.#timer !== null) clearInterval(this.#timer);
    if (this.#fd < 0) return;
    this.#cutPadding();
    if (this.#flusher === null) closeSync(this.#fd);
    else this.#flusher.close(this.#flushNames());
    this.#flushed.close();
    this.#fd = -1;
  }

  /** The `size` of a file from an earlier process includes its padding, or a torn write. */
  #noteFlushed(path: string, size: number): void {
    const segment = path === this.last.path ? this.last : this.#all.find((one) => one.path === path);
    if (segment !== undefined && size > 0) this.#flushed.set(segment.number, Math.min(size, segment.bytes));
  }

  #add(segment: Segment): void {
    this.#all.push(segment);
    this.#byNumber.set(segment.number, segment);
  }

  #find(number: number): Segment | undefined {
    // Consecutive messages are mostly in the same segment.
    if (this.#lastFound?.number !== number) this.#lastFound = this.#byNumber.get(number);
    return this.#lastFound;
  }

  /** Flushes a file, and at the same time the directory if the file is new. A power cut loses an unflushed name. */
  #sync(fd: number, done: (error: Error | null) => void): void {
    const { number } = this.last;
    if (this.#named === number) {
      fdatasync(fd, done);
      return;
    }
    const naming = flush(this.#dir).then(
      () => {
        this.#named = number;
        return null;
      },
      (error: Error) => error,
    );
    fdatasync(fd, (error) => naming.then((nameError) => done(error ?? nameError)));
  }

  /** Returns false if the name of a file may not be on the disk. */
  #flushNames(): boolean {
    try {
      if (this.#named !== this.last.number) flushSync(this.#dir);
      return true;
    } catch {
      return false;
    }
  }

  #writeTo({ number, path, bytes }: Segment): void {
    const fd = openSync(path, constants.O_WRONLY | constants.O_CREAT, 0o600);
    if (this.#flusher !== null) {
      this.#flusher.begin(fd, path, bytes);
      // The previous segment is complete, so flush it now.
      if (this.#fsync === 'interval') this.#flusher.flush();
    } else if (this.#fd >= 0) closeSync(this.#fd);
    this.#fd = fd;
    this.#committed = bytes;
    this.#inventory?.add(this.#dir, number);
  }

  /** `memory` must be large enough for the file. */
  #readFile(path: string, memory: Buffer): Buffer {
    const fd = openSync(path, 'r+');
    const file = readInto(fd, memory);
    if (this.#flusher === null) closeSync(fd);
    else this.#flusher.found(fd, path, file.length);
    return file;
  }
}

/** Reads a whole file into `memory`, which must be large enough. */
export function readInto(fd: number, memory: Buffer): Buffer {
  let size = 0;
  for (let count = -1; count !== 0 && size < memory.length; size += count)
    count = readSync(fd, memory, size, memory.length - size, null);
  return memory.subarray(0, size);
}

/**
 * Freeing the blocks of a file takes milliseconds. The kernel does that at the last `close`, so another
 * thread closes the file.
 */
function removeFile(path: string): void {
  let fd = -1;
  try {
    fd = openSync(path, 'r');
  } catch {
    // The file is gone already, or the process has no descriptor left.
  }
  try {
    rmSync(path, { force: true });
  } finally {
    if (fd >= 0) close(fd, () => {});
  }
}
