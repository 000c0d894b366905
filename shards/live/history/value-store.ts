/**
 * The last values of a node, in shared memory. No engine keeps a copy, so the values cost no heap, and a new
 * engine has nothing to load.
 *
 * A value is an immutable chain of cells. Writers hold the store's lock. One compare-and-swap in the index
 * replaces a value, so a writer that dies or loses the lock leaves the store consistent. Readers take no
 * lock: they copy a value, then check that its serial number is unchanged.
 */

import { decodeTopic } from '../../../lib/topics/topic.js';
import { crc32 } from '../../../lib/wire/checksum.js';
import { writeUtf8 } from '../../../lib/wire/text.js';
import { CELL, Cells, cellsFor, LINKED_CELL } from '../../base/memory/cells.js';
import { MAX_ENGINES } from '../../base/memory/layout.js';
import { fence } from '../../base/queues/history-ring.js';
import { fingerprintOf } from './fingerprint.js';
import type { PatternMatcher } from './pattern-matcher.js';
import { newBytes, RetainedValue } from './retained-value.js';

// The first cell of a value, as doubles, words and bytes. Topic, sender and frame follow.
const VERSION = 0;
const OFFSET = 1;
const TIME = 2;
const FORGET_AT = 3;
const LENGTH = 8;
const ENTRY = 9;
const SLOT = 40;
const FLAGS = 41;
const SENDER_SIZE = 42;
const TOPIC_SIZE = 43;
const HEADER = 44;
const LATE = 1;
const EMPTY = 2;

// The counts of the store: cells of values, cells of cleared topics, the longest probe of the index, then
// cells and values by slot.
const LIVE = 0;
const CLEARED = 1;
const MAX_PROBE = 2;
const CELLS_OF = 3;
const VALUES_OF = CELLS_OF + MAX_ENGINES;
// The marks of the store. The two `DROPPED` ones are the highest serial number and version of a clearing that
// found no room.
const SERIAL = 0;
const LATE_SERIAL = 1;
const DROPPED_SERIAL = 2;
const DROPPED_VERSION = 3;
const CLEARINGS_STAY_UNTIL = 4;
const CONTROL_BYTES = 1024;

/** Cells that a walk looks at, or skips, together. */
const GROUP = 128;
/** Groups in one stride of a search. A stride costs more than the fingerprints of one group. */
const SEARCHED_GROUPS = 8;
/** A cell has a link, a serial number, a fingerprint and an entry of the index. A group has two doubles. */
const GROUP_BYTES = GROUP * (LINKED_CELL + 8 + 4 + 4) + 16;
/** A topic's entry lies within this many entries after its hash. At most half of the index is in use. */
const WINDOW = 128;
/** An entry holds its cell + 1 in these bits, and a part of the hash in the others. */
const CELL_BITS = (1 << 22) - 1;
/**
 * Cells of the largest value. This many stay free, because a value is written before the old one is freed.
 */
const LARGEST = cellsFor(HEADER + 64 * 1024);
/** The fraction of the cells that may remember cleared topics. */
const CLEARED_FRACTION = 1 / 16;

const WORDS = new Int32Array((LARGEST * CELL) >> 2);
const BYTES = new Uint8Array(WORDS.buffer);
const DOUBLES = new Float64Array(WORDS.buffer);
const TOPIC = new Uint8Array(1024);

export class ValueStore {
  readonly #cells: Cells;
  readonly #marks: Float64Array;
  readonly #counts: Int32Array;
  /** By cell, the serial number of the value that begins there, or 0. */
  readonly #serials: Float64Array;
  /** By group, the highest serial number that it ever held. */
  readonly #newest: Float64Array;
  /** By group, when its next value may be forgotten. 0 means never. */
  readonly #due: Float64Array;
  /** By cell, the fingerprint of the most recent topic there. */
  readonly #fingerprints: Int32Array;
  readonly #index: Int32Array;
  /** The chain that this engine holds for its next value. */
  #reserved = -1;
  #reservedLength = 0;
  /**
   * The results of `#search`: the topic's entry, else a free one, else -1; its content; and the topic's hash.
   */
  #entry = -1;
  #content = 0;
  #hash = 0;

  /** Zeroed memory is an empty store. `size` is at most 256 MiB. */
  constructor(buffer: ArrayBuffer, offset: number, size: number) {
    const groups = Math.floor((size - CONTROL_BYTES - 4 * WINDOW - 8) / GROUP_BYTES);
    const count = groups * GROUP;
    const endOf = (view: ArrayBufferView): number => view.byteOffset + view.byteLength;
    this.#marks = new Float64Array(buffer, offset, 5);
    this.#counts = new Int32Array(buffer, endOf(this.#marks), VALUES_OF + MAX_ENGINES);
    this.#cells = new Cells(buffer, offset + CONTROL_BYTES, count);
    this.#serials = new Float64Array(buffer, offset + CONTROL_BYTES + count * LINKED_CELL + 8, count);
    this.#newest = new Float64Array(buffer, endOf(this.#serials), groups);
    this.#due = new Float64Array(buffer, endOf(this.#newest), groups);
    this.#fingerprints = new Int32Array(buffer, endOf(this.#due), count);
    this.#index = new Int32Array(buffer, endOf(this.#fingerprints), count + WINDOW);
  }

  get cellCount(): number {
    return this.#cells.count;
  }

  /** The serial number of the newest value. Serial numbers count all values of the node. */
  get serial(): number {
    return this.#marks[SERIAL];
  }

  /** The serial number of the last value that came late. */
  get lateSerial(): number {
    return this.#marks[LATE_SERIAL];
  }

  /** No value of the topic has had a higher serial number. */
  serialOf(topic: string): number {
    const cell = this.cellOf(topic);
    return cell < 0 ? this.#marks[DROPPED_SERIAL] : this.#serials[cell] || this.serial;
  }

  /** The next value of the topic needs a higher version than this. */
  versionOf(topic: string): number {
    return this.cellOf(topic) < 0 ? this.#marks[DROPPED_VERSION] : DOUBLES[VERSION];
  }

  /** The number of stored values that an engine wrote. */
  countOf(slot: number): number {
    return this.#counts[VALUES_OF + slot];
  }

  bytesOf(slot: number): number {
    return this.#counts[CELLS_OF + slot] * CELL;
  }

  /** The first cell of the topic's value, or -1. */
  cellOf(topic: string): number {
    return this.#search(TOPIC, 0, writeUtf8(TOPIC, 0, topic));
  }

  find(topic: string): RetainedValue | undefined {
    for (let cell = this.cellOf(topic); cell >= 0; cell = this.cellOf(topic)) {
      const value = this.at(cell);
      if (value?.topic === topic) return value;
    }
    return undefined;
  }

  /** A copy of the value that begins at `cell`. */
  at(cell: number): RetainedValue | undefined {
    const serial = this.#load(cell, true);
    // A writer may have died before it changed the index, or before it freed the older value.
    if (serial === 0 || (Atomics.load(this.#index, WORDS[ENTRY]) & CELL_BITS) !== cell + 1) return undefined;
    const senderEnd = BYTES[SENDER_SIZE];
    const topicSize = BYTES[TOPIC_SIZE];
    const bytes = newBytes(WORDS[LENGTH]);
    bytes.set(BYTES.subarray(HEADER, HEADER + bytes.length));
    for (let i = 0; i < senderEnd; i++) bytes[i] = BYTES[HEADER + topicSize + i];
    for (let i = 0; i < topicSize; i++) bytes[senderEnd + i] = BYTES[HEADER + i];
    const value = new RetainedValue(BYTES[SLOT], DOUBLES[TIME], bytes, senderEnd, senderEnd + topicSize);
    value.version = DOUBLES[VERSION];
    value.offset = DOUBLES[OFFSET];
    value.isLate = (BYTES[FLAGS] & LATE) !== 0;
    value.serial = serial;
    value.cell = cell;
    return value;
  }

  serialAt(cell: number): number {
    return this.#serials[cell];
  }

  timeAt(cell: number): number {
    return this.#cells.doubles[(cell << 3) + TIME];
  }

  topicAt(cell: number): string | null {
    return this.#load(cell, false) === 0 ? null : decodeTopic(BYTES, HEADER, HEADER + BYTES[TOPIC_SIZE]);
  }

  /**
   * Yields the cells of the wanted values with serial numbers above `after`, up to `upTo`.
   * It yields -1 after each group, so that a chore can pause. Values never move, so the walk finds each
   * value that is not replaced meanwhile.
   */
  *walk(after: number, upTo: number, isWanted: (cell: number) => boolean = () => true): Generator<number> {
    for (let group = this.#nextGroup(0, after); group >= 0; group = this.#nextGroup(group + 1, after)) {
      for (let cell = group * GROUP; cell < (group + 1) * GROUP; cell++) {
        const serial = this.#serials[cell];
        if (serial > after && serial <= upTo && isWanted(cell)) yield cell;
      }
      yield -1;
    }
  }

  /**
   * Yields the cells whose topics may match one of `patterns`, cleared topics included. It yields -1 after
   * every SEARCHED_GROUPS groups.
   */
  *candidates(patterns: PatternMatcher<object>): Generator<number> {
    const upTo = this.serial;
    for (let group = this.#nextGroup(0, 0); group >= 0; group = this.#nextGroup(group + SEARCHED_GROUPS, 0)) {
      const end = Math.min(this.cellCount, (group + SEARCHED_GROUPS) * GROUP);
      let cell = this.#nextCandidate(group * GROUP, end, patterns);
      for (; cell >= 0; cell = this.#nextCandidate(cell + 1, end, patterns))
        if (this.#serials[cell] <= upTo) yield cell;
      yield -1;
    }
  }

  /** Fingerprints are tested first because they lie side by side. Each look at a cell misses the cache. */
  #nextCandidate(from: number, end: number, patterns: PatternMatcher<object>): number {
    const fingerprints = this.#fingerprints;
    const { commonBits } = patterns;
    for (let cell = from; cell < end; cell++) {
      if ((fingerprints[cell] & commonBits) !== commonBits) continue;
      if (!patterns.mayMatchFingerprint(fingerprints[cell]) || this.#serials[cell] === 0) continue;
      if (patterns.mayMatchPrefix(this.#cells.bytes, cell * CELL + HEADER, (cell + 1) * CELL)) return cell;
    }
    return -1;
  }

  #nextGroup(from: number, after: number): number {
    const newest = this.#newest;
    for (let group = from; group < newest.length; group++) if (newest[group] > after) return group;
    return -1;
  }

  /**
   * Reserves room for this engine's next value, whose sender and frame have `size` bytes. Returns false if
   * the store is full.
   */
  reserve(topic: string, size: number): boolean {
    const { count, bytes } = this.#cells;
    const topicSize = writeUtf8(TOPIC, 0, topic);
    const cell = this.#search(TOPIC, 0, topicSize);
    const length = cellsFor(HEADER + topicSize + size);
    const freed = cell < 0 || (bytes[cell * CELL + FLAGS] & EMPTY) !== 0 ? 0 : this.#lengthAt(cell);
    const room = count * (1 - CLEARED_FRACTION) - LARGEST - this.#counts[LIVE];
    return this.#entry >= 0 && length - freed <= Math.max(0, room) && this.#hold(length);
  }

  /** Gives reserved room back. */
  release(): void {
    if (this.#reserved >= 0) this.#cells.free(this.#reserved, this.#reservedLength);
    this.#reserved = -1;
  }

  #hold(length: number): boolean {
    if (this.#reserved >= 0 && this.#reservedLength === length) return true;
    this.release();
    this.#reserved = this.#cells.take(length);
    this.#reservedLength = length;
    return this.#reserved >= 0;
  }

  /**
   * Stores the value and sets its `serial` and `cell`. The caller holds the lock, and has reserved room
   * unless the value is empty.
   */
  put(value: RetainedValue): void {
    const { bytes, senderEnd, topicEnd, isEmpty, forgetAt } = value;
    const marks = this.#marks;
    const length = cellsFor(HEADER + bytes.length);
    const before = this.#search(bytes, senderEnd, topicEnd);
    value.serial = ++marks[SERIAL];
    const isTooMany = isEmpty && this.#counts[CLEARED] + length > this.#cells.count * CLEARED_FRACTION;
    if (isTooMany || this.#entry < 0 || !this.#hold(length)) {
      marks[DROPPED_SERIAL] = value.serial;
      marks[DROPPED_VERSION] = Math.max(marks[DROPPED_VERSION], value.version);
      if (before >= 0) this.#remove(before);
      return;
    }
    const cell = this.#reserved;
    this.#reserved = -1;
    encode(value, this.#entry);
    this.#cells.write(cell, length, WORDS);
    this.#count(cell, 1);
    this.#fingerprints[cell] = fingerprintOf(bytes, senderEnd, topicEnd);
    this.#serials[cell] = value.serial;
    const group = Math.floor(cell / GROUP);
    this.#newest[group] = Math.max(this.#newest[group], value.serial);
    this.#noteDue(group, forgetAt);
    const probe = this.#entry - this.#firstEntry(this.#hash) + 1;
    for (let seen = this.#counts[MAX_PROBE]; seen < probe;)
      seen = Atomics.compareExchange(this.#counts, MAX_PROBE, seen, probe);
    const content = (this.#hash & ~CELL_BITS) | (cell + 1);
    if (Atomics.compareExchange(this.#index, this.#entry, this.#content, content) !== this.#content) {
      // This engine stalled and lost the lock.
      this.#free(cell);
      if (this.find(value.topic)?.isAfter(value) !== true) this.put(value);
      return;
    }
    value.cell = cell;
    if (value.isLate) marks[LATE_SERIAL] = value.serial;
    if (before >= 0) this.#free(before);
  }

  /** The first group from `from` on that has a value to forget, or -1. */
  nextDue(from: number, now: number): number {
    const due = this.#due;
    for (let group = from; group < due.length; group++)
      if (due[group] !== 0 && due[group] <= now) return group;
    return -1;
  }

  /** No cleared topic is forgotten before this time (monotonic ms). */
  keepClearings(until: number): void {
    this.#marks[CLEARINGS_STAY_UNTIL] = until;
  }

  /** Removes the values of a group that are past their `forgetAt`. The caller holds the lock. */
  sweep(group: number, now: number): void {
    let next = Number.POSITIVE_INFINITY;
    for (let cell = group * GROUP; cell < (group + 1) * GROUP; cell++) {
      if (this.#serials[cell] === 0) continue;
      const isCleared = (this.#cells.bytes[cell * CELL + FLAGS] & EMPTY) !== 0;
      const least = isCleared ? this.#marks[CLEARINGS_STAY_UNTIL] : Number.NEGATIVE_INFINITY;
      const forgetAt = Math.max(least, this.#cells.doubles[(cell << 3) + FORGET_AT]);
      if (forgetAt <= now) this.#remove(cell);
      else next = Math.min(next, forgetAt);
    }
    this.#due[group] = next;
  }

  #noteDue(group: number, time: number): void {
    if (this.#due[group] === 0 || time < this.#due[group]) this.#due[group] = time;
  }

  #remove(cell: number): void {
    const entry = this.#cells.words[(cell << 4) + ENTRY];
    const content = this.#index[entry];
    if ((content & CELL_BITS) !== cell + 1) return;
    if (Atomics.compareExchange(this.#index, entry, content, 0) === content) this.#free(cell);
  }

  #free(cell: number): void {
    this.#serials[cell] = 0;
    this.#count(cell, -1);
    this.#cells.free(cell, this.#lengthAt(cell));
  }

  #lengthAt(cell: number): number {
    return cellsFor(HEADER + this.#cells.words[(cell << 4) + LENGTH]);
  }

  #count(cell: number, sign: 1 | -1): void {
    const { bytes } = this.#cells;
    const length = sign * this.#lengthAt(cell);
    const isEmpty = (bytes[cell * CELL + FLAGS] & EMPTY) !== 0;
    Atomics.add(this.#counts, isEmpty ? CLEARED : LIVE, length);
    if (isEmpty) return;
    const slot = bytes[cell * CELL + SLOT];
    Atomics.add(this.#counts, CELLS_OF + slot, length);
    Atomics.add(this.#counts, VALUES_OF + slot, sign);
  }

  #firstEntry(hash: number): number {
    return (hash >>> 0) % (this.#cells.count - 1);
  }

  /** The cell of the value of the topic `src[start, end)`, or -1. */
  #search(src: Uint8Array, start: number, end: number): number {
    const index = this.#index;
    const hash = Math.imul(crc32(src, start, end, 0), 0x9e37_79b1);
    const first = this.#firstEntry(hash);
    const probeEnd = first + Atomics.load(this.#counts, MAX_PROBE);
    this.#hash = hash;
    this.#entry = -1;
    this.#content = 0;
    for (let entry = first; entry < (this.#entry < 0 ? first + WINDOW : probeEnd); entry++) {
      const content = index[entry];
      if (content === 0 && this.#entry < 0) this.#entry = entry;
      if (content === 0 || ((content ^ hash) & ~CELL_BITS) !== 0) continue;
      const cell = this.#loadEntry(entry);
      if (cell < 0 || !isLoadedTopic(src, start, end)) continue;
      this.#entry = entry;
      this.#content = (hash & ~CELL_BITS) | (cell + 1);
      return cell;
    }
    return -1;
  }

  /**
   * Loads the topic of an entry and returns its cell, or -1 if the entry is free. It retries if a writer
   * replaces the value meanwhile.
   */
  #loadEntry(entry: number): number {
    for (let tries = 0; tries < 1000; tries++) {
      const cell = (Atomics.load(this.#index, entry) & CELL_BITS) - 1;
      if (cell < 0 || (this.#load(cell, false) !== 0 && WORDS[ENTRY] === entry)) return cell;
    }
    return -1;
  }

  /**
   * Copies the value at `cell` to BYTES, whole or up to the end of its topic. Returns its serial number, or 0
   * if there is no value.
   */
  #load(cell: number, isWhole: boolean): number {
    const serial = this.#serials[cell];
    if (serial === 0) return 0;
    fence();
    const length = isWhole
      ? this.#lengthAt(cell)
      : cellsFor(HEADER + this.#cells.bytes[cell * CELL + TOPIC_SIZE]);
    this.#cells.read(cell, Math.min(length, LARGEST), WORDS);
    fence();
    return this.#serials[cell] === serial ? serial : 0;
  }
}

function isLoadedTopic(src: Uint8Array, start: number, end: number): boolean {
  if (BYTES[TOPIC_SIZE] !== end - start) return false;
  for (let i = start; i < end; i++) if (src[i] !== BYTES[HEADER + i - start]) return false;
  return true;
}

/**
 * Writes the record of a value to BYTES. The topic comes first, so that the first cell holds its beginning.
 */
function encode(value: RetainedValue, entry: number): void {
  const { bytes, senderEnd, topicEnd } = value;
  const topicSize = topicEnd - senderEnd;
  DOUBLES[VERSION] = value.version;
  DOUBLES[OFFSET] = value.offset;
  DOUBLES[TIME] = value.time;
  DOUBLES[FORGET_AT] = value.forgetAt;
  WORDS[LENGTH] = bytes.length;
  WORDS[ENTRY] = entry;
  BYTES[SLOT] = value.slot;
  BYTES[FLAGS] = (value.isLate ? LATE : 0) | (value.isEmpty ? EMPTY : 0);
  BYTES[SENDER_SIZE] = senderEnd;
  BYTES[TOPIC_SIZE] = topicSize;
  BYTES.set(bytes, HEADER);
  for (let i = 0; i < topicSize; i++) BYTES[HEADER + i] = bytes[senderEnd + i];
  for (let i = 0; i < senderEnd; i++) BYTES[HEADER + topicSize + i] = bytes[i];
}
