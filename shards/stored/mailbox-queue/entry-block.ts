/**
 * Messages as rows of numbers in typed arrays. A message that failed, has a time to live or holds an ordering
 * key keeps its object, since a row has no room for that.
 *
 *   numbers  0 offset · 1 start · 2 end · 3 storedAt · 4 readyAt · 5 segment · 6 stored
 *            7 lane + 8 × repeated + 16 × copiedTo · 8 checksum
 *   values   0 bytes, or the object · 1 sender · 2 topic · 3 ordering key
 */
import { LONG_STRIDE, type Strides } from '../../base/queues/chores.js';
import { blankEntry, isPlain, MailboxEntry, spareEntry } from './mailbox-entry.js';
import type { OffsetIndex } from './offset-index.js';
import type { Party } from './party.js';

export const ROWS = 1024;
const NUMBERS = 9;
const VALUES = 4;
const REPEATED = 8;
const COPIED_TO = 16;
/** Blocks kept for reuse, 104 KiB each. A restore frees blocks as fast as mailboxes need them. */
const MAX_SPARE = 64;
const spare: EntryBlock[] = [];
/** Reading this many checksums takes about as long as a slice of a chore. */
export const CHECKSUMS_PER_STRIDE = 4096;

export class EntryBlock {
  /** Rows `[first, end)` are in use, except the cleared ones. */
  first = 0;
  end = 0;
  /** The number of messages in the block. */
  count = 0;
  /** The party of all its messages, because a block belongs to one queue. */
  party: Party | null = null;
  /** The row that `rowOf` found last. */
  #found = 0;
  readonly #numbers: Float64Array;
  readonly #values: (MailboxEntry | Uint8Array | string | null)[];

  constructor() {
    this.#numbers = new Float64Array(ROWS * NUMBERS);
    this.#values = new Array<MailboxEntry | Uint8Array | string | null>(ROWS * VALUES).fill(null);
  }

  /** Returns an empty block. */
  static take(): EntryBlock {
    return spare.pop() ?? new EntryBlock();
  }

  /** Offers the block for reuse. All its rows must be clear, and no reference to it may remain. */
  free(): void {
    if (spare.length === MAX_SPARE) return;
    this.first = 0;
    this.end = 0;
    this.party = null;
    spare.push(this);
  }

  /** Stores `entry` in the next row. True: the row keeps the object. False: the object may be reused. */
  push(entry: MailboxEntry): boolean {
    this.count++;
    return this.set(this.end++, entry);
  }

  /** As `push`, but overwrites `row`. */
  set(row: number, entry: MailboxEntry): boolean {
    const numbers = this.#numbers;
    const values = this.#values;
    const n = row * NUMBERS;
    const v = row * VALUES;
    numbers[n] = entry.offset;
    numbers[n + 5] = entry.segment;
    numbers[n + 8] = entry.checksum;
    if (!isPlain(entry)) {
      values[v] = entry;
      return true;
    }
    numbers[n + 1] = entry.start;
    numbers[n + 2] = entry.end;
    numbers[n + 3] = entry.storedAt - entry.clockShift;
    numbers[n + 4] = entry.readyAt - entry.clockShift;
    numbers[n + 6] = entry.stored;
    numbers[n + 7] = entry.lane + (entry.repeated ? REPEATED : 0) + entry.copiedTo * COPIED_TO;
    values[v] = entry.bytes;
    values[v + 1] = entry.from;
    values[v + 2] = entry.topic;
    values[v + 3] = entry.key;
    return false;
  }

  /** The message in a row, in a fresh object unless the row keeps one. Null for a cleared row. */
  get(row: number): MailboxEntry | null {
    const numbers = this.#numbers;
    const values = this.#values;
    const n = row * NUMBERS;
    const v = row * VALUES;
    const own = values[v];
    if (own === null || own instanceof MailboxEntry) return own;
    const storedAt = numbers[n + 3];
    const flags = numbers[n + 7];
    const entry = blankEntry().fill(
      this.#integer(n),
      flags & (REPEATED - 1),
      values[v + 1] as string,
      values[v + 2] as string,
      values[v + 3] as string,
      own as Uint8Array,
      this.#integer(n + 1),
      this.#integer(n + 2),
      storedAt,
      Number.POSITIVE_INFINITY,
      this.#integer(n + 5),
      numbers[n + 4] - storedAt,
      this.checksumOf(row),
    );
    entry.party = this.party;
    entry.stored = this.#integer(n + 6);
    entry.repeated = (flags & REPEATED) !== 0;
    entry.copiedTo = Math.floor(flags / COPIED_TO);
    return entry;
  }

  /** Keeps the changes to a fresh object from `get`. The caller must not use the object afterwards. */
  save(entry: MailboxEntry): void {
    this.set(this.rowOf(entry.offset), entry);
    spareEntry(entry);
  }

  /** Takes all messages out as objects, and frees the block. */
  unpack(): MailboxEntry[] {
    const entries: MailboxEntry[] = [];
    for (let row = this.first; row < this.end; row++) {
      if (!this.has(row)) continue;
      entries.push(this.get(row)!);
      this.clear(row);
    }
    this.free();
    return entries;
  }

  /** Shifts the times of all messages stored at or before `before` by `by` milliseconds. */
  moveTimes(before: number, by: number): void {
    const numbers = this.#numbers;
    for (let row = this.first; row < this.end; row++) {
      const own = this.#values[row * VALUES];
      const n = row * NUMBERS;
      if (own instanceof MailboxEntry) {
        if (own.storedAt <= before) own.moveTimes(by);
      } else if (numbers[n + 3] <= before) {
        numbers[n + 3] += by;
        numbers[n + 4] += by;
      }
    }
  }

  offsetOf(row: number): number {
    return this.#numbers[row * NUMBERS];
  }

  checksumOf(row: number): number {
    return this.#numbers[row * NUMBERS + 8] | 0;
  }

  /** Prefers the row's object, because its message may have moved since the row was written. */
  segmentOf(row: number): number {
    const own = this.#values[row * VALUES];
    return own instanceof MailboxEntry ? own.segment : this.#integer(row * NUMBERS + 5);
  }

  /** The key that the message in a row has yet to take, or ''. */
  wantedKeyOf(row: number): string {
    const own = this.#values[row * VALUES];
    if (own instanceof MailboxEntry) return own.holdsKey ? '' : own.key;
    return own === null ? '' : (this.#values[row * VALUES + 3] as string);
  }

  /** Whether the row has a message. */
  has(row: number): boolean {
    return this.#values[row * VALUES] !== null;
  }

  /**
   * The row of a message that is here. Without gaps, the offset gives the row. Otherwise the search starts at the last
   * row found, because searches mostly come in order.
   */
  rowOf(offset: number): number {
    const guess = offset - this.offsetOf(0);
    if (guess >= 0 && guess < ROWS && this.offsetOf(guess) === offset) this.#found = guess;
    for (let tried = 0; tried < ROWS; tried++) {
      if (this.offsetOf(this.#found) === offset && this.has(this.#found)) return this.#found;
      this.#found = (this.#found + 1) % ROWS;
    }
    throw new RangeError(`The block has no message at offset ${offset}.`);
  }

  /** The row keeps this object of its message from now on. */
  pin(row: number, entry: MailboxEntry): void {
    this.#values[row * VALUES] = entry;
    entry.block = this;
  }

  clear(row: number): void {
    this.#values[row * VALUES] = null;
    this.count--;
  }

  /**
   * V8 reads a Float64Array as boxed numbers, and `Math.trunc` makes small integers of them. One boxed number
   * would change the layout of all entries and of the journal, and V8 would compile 50 functions again.
   */
  #integer(at: number): number {
    return Math.trunc(this.#numbers[at]);
  }
}

export type ChecksumVisitor = (offset: number, checksum: number) => void;

/** Visits the present messages in order. It makes no objects, and reads no frames. */
export function* visitChecksums(
  index: OffsetIndex<MailboxEntry | EntryBlock>,
  visit: ChecksumVisitor,
): Strides {
  const { end } = index;
  for (let offset = index.next(0), count = 1; offset < end; offset = index.next(offset + 1), count++) {
    const found = index.get(offset)!;
    visit(offset, found instanceof EntryBlock ? found.checksumOf(found.rowOf(offset)) : found.checksum);
    if (count % CHECKSUMS_PER_STRIDE === 0) yield LONG_STRIDE;
  }
}
