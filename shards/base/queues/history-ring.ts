/**
 * A ring that overwrites its oldest records. It has one writer and any number of readers, also in other
 * processes. The writer does not know its readers and never waits for them.
 *
 * The rings of a node take their memory in blocks from one pool, see history-pool.ts.
 *
 * A record starts at a multiple of 8 and holds messages of one topic, lane and sender:
 *
 *   offset size
 *     0     4   length       of all of it, a multiple of 8; negative: padding up to the end of the block
 *     4     4   used         header, texts and frames
 *     8     8   first        sequence number of the first message (f64); the others follow
 *    16     8   arrival      milliseconds of the machine's monotonic clock (f64)
 *    24     4   count        messages
 *    28     1   lane
 *    29     1   size of the sender
 *    30     1   size of the topic
 *    32         sender · topic · the frames
 *    -4     4   length again, for walking back
 *
 * Positions wrap at 32 bits and are compared as differences. The writer first gives up a block (head), then
 * overwrites it, then publishes (tail). A reader copies first and checks the head afterwards. If the head has
 * passed the record, the reader discards the copy: a sequence lock whose counter is the head. Sequence
 * numbers reveal a reader that slept through a whole wrap.
 */

import { readU32 } from '../../../lib/wire/frame.js';
import {
  BLOCK_HEADER,
  GONE,
  GONE_AT,
  HEAD,
  type HistoryPool,
  MAX_RECORD,
  MISSED_AT,
  NEXT,
  TAIL,
} from './history-pool.js';

const HISTORY_HEADER = 32;
const FOOTER = 4;
const OFFSET_COUNT = 24;
const OFFSET_LANE = 28;
const OFFSET_SENDER_SIZE = 29;
const OFFSET_TOPIC_SIZE = 30;

/** The state that the writer and the readers share. */
class HistoryRegion {
  protected readonly pool: HistoryPool;
  protected readonly slot: number;
  /** Head and tail are never further apart. */
  protected readonly span: number;
  protected readonly control: Int32Array;
  protected readonly sequence: Float64Array;
  protected readonly words: Int32Array;
  protected readonly doubles: Float64Array;
  protected readonly bytes: Uint8Array;
  /** Turns a position into its offset within a block. */
  protected readonly mask: number;
  protected readonly room: number;

  constructor(pool: HistoryPool, slot: number) {
    const { shift, queued, engines, room } = pool.layout;
    const line = pool.ringAt(slot);
    this.pool = pool;
    this.slot = slot;
    this.span = (queued + engines) << shift;
    this.mask = (1 << shift) - 1;
    this.room = room;
    this.control = pool.words.subarray(line >> 2);
    this.sequence = pool.doubles.subarray(line >> 3);
    this.words = pool.words;
    this.doubles = pool.doubles;
    this.bytes = pool.bytes;
  }

  /** The offset of a position in the pool. The footer of a block's padding is the last word of the block. */
  protected offsetOf(position: number): number {
    return (
      this.pool.blockAt(this.slot, position) +
      BLOCK_HEADER +
      Math.min(position & this.mask, this.room + FOOTER)
    );
  }

  /** The sequence number of the next message, starting at 1. All lower ones have been written. */
  get next(): number {
    return this.sequence[NEXT] || 1;
  }

  /**
   * The arrival time of the last evicted record (monotonic ms). NaN if none, so that all comparisons fail.
   */
  get goneAt(): number {
    return this.sequence[GONE_AT] || Number.NaN;
  }

  /** The sequence number of the last evicted message of `lane`. NaN if none. */
  gone(lane: number): number {
    return this.sequence[GONE + lane] || Number.NaN;
  }

  /** The arrival time of the last message that belongs here but never came (monotonic ms). NaN if none. */
  get missedAt(): number {
    return this.sequence[MISSED_AT] || Number.NaN;
  }

  /** Bytes that the records take, with the unused ends of their blocks. */
  get used(): number {
    const positions = (Atomics.load(this.control, TAIL) - Atomics.load(this.control, HEAD)) | 0;
    return (positions >> this.pool.layout.shift) * this.room + (positions & this.mask);
  }

  /** The arrival time of the oldest record (monotonic ms), or 0 in an empty ring. */
  get oldest(): number {
    return this.#ofOldest(2) ?? 0;
  }

  /** Messages that are kept. */
  get kept(): number {
    return this.next - (this.#ofOldest(1) ?? this.next);
  }

  /** A double in the header of the oldest record; null: there is no record. */
  #ofOldest(index: number): number | null {
    for (;;) {
      const head = Atomics.load(this.control, HEAD);
      if (head === Atomics.load(this.control, TAIL)) return null;
      const value = this.doubles[(this.offsetOf(head) >> 3) + index];
      if (head === Atomics.load(this.control, HEAD)) return value;
    }
  }
}

/** The writing end. A ring has one at a time, and a successor continues after the last published record. */
export class HistoryWriter extends HistoryRegion {
  #tail: number;
  #next: number;
  /** The offset of the block that it fills. */
  #block: number;

  constructor(pool: HistoryPool, slot: number) {
    super(pool, slot);
    this.#tail = Atomics.load(this.control, TAIL);
    // Not `next`: it may count a record that a dying writer never published, and that must leave no gap.
    this.#next = new HistoryReader(pool, slot).expected;
    this.#block = pool.blockAt(slot, this.#tail);
  }

  /**
   * Appends the frames `src[start, end)`: `count` messages of one topic, lane and sender. Readers see them at
   * once. `arrival` is in monotonic milliseconds. Returns the first sequence number, or 0 if the record does
   * not fit a block.
   */
  write(
    lane: number,
    arrival: number,
    sender: Uint8Array,
    topic: Uint8Array,
    src: Uint8Array,
    start: number,
    end: number,
    count: number,
  ): number {
    const used = HISTORY_HEADER + sender.length + topic.length + end - start;
    const size = (used + FOOTER + 7) & ~7;
    if (size > this.room || size > MAX_RECORD) return 0;
    if ((this.#tail & this.mask) + size > this.room) this.#closeBlock();
    if ((this.#tail & this.mask) === 0) {
      if (!this.pool.open(this.slot, this.#tail)) return 0;
      this.#block = this.pool.blockAt(this.slot, this.#tail);
    }
    const offset = this.#block + BLOCK_HEADER + (this.#tail & this.mask);
    const { words, doubles, bytes } = this;
    const word = offset >> 2;
    words[word] = size;
    words[word + 1] = used;
    doubles[(offset >> 3) + 1] = this.#next;
    doubles[(offset >> 3) + 2] = arrival;
    words[word + 6] = count;
    words[word + 7] = lane | (sender.length << 8) | (topic.length << 16);
    words[(offset + size - FOOTER) >> 2] = size;
    let at = offset + HISTORY_HEADER;
    // Texts are short: a call costs more than their bytes.
    for (let i = 0; i < sender.length; i++) bytes[at + i] = sender[i];
    at += sender.length;
    for (let i = 0; i < topic.length; i++) bytes[at + i] = topic[i];
    at += topic.length;
    // Not src.subarray: on a Buffer that goes through the species constructor, for 10 ns more.
    bytes.set(new Uint8Array(src.buffer, src.byteOffset + start, end - start), at);
    const first = this.#next;
    this.#next = first + count;
    this.#tail = (this.#tail + size) | 0;
    doubles[(this.#block >> 3) + GONE_AT] = arrival;
    doubles[(this.#block >> 3) + GONE + lane] = this.#next - 1;
    this.sequence[NEXT] = this.#next;
    Atomics.store(this.control, TAIL, this.#tail);
    return first;
  }

  /** Notes that a message which arrived elsewhere at `arrival` is missing here. */
  miss(arrival: number): void {
    if (!(this.missedAt >= arrival)) this.sequence[MISSED_AT] = arrival;
  }

  #closeBlock(): void {
    const padding = this.mask + 1 - (this.#tail & this.mask);
    this.words[this.offsetOf(this.#tail) >> 2] = -padding;
    this.#tail = (this.#tail + padding) | 0;
    this.words[this.offsetOf(this.#tail - FOOTER) >> 2] = -padding;
    this.pool.close(this.slot, this.#tail);
  }
}

/** A reader that is overtaken this often while it seeks the end treats the ring as corrupt. */
const MAX_TRIES = 64;

/** The target of the readers' fence. No processor reorders an earlier load past an atomic addition. */
const FENCE = new Int32Array(new SharedArrayBuffer(4));

export function fence(): void {
  Atomics.add(FENCE, 0, 0);
}

/** A reading end. It stands between two records and walks in either direction. */
export class HistoryReader extends HistoryRegion {
  // The record read last. `scratch` holds its sender and topic, and after `copy` its frames.
  first = 0;
  count = 0;
  arrival = 0;
  lane = 0;
  /** Where that record begins. */
  position = 0;
  /** `copy` replaces it with a larger one when the frames do not fit. */
  scratch: Uint8Array = new Uint8Array(0);
  senderEnd = 0;
  topicEnd = 0;
  framesEnd = 0;
  /** The reader missed records on the way forward. The caller resets this flag. */
  lost = false;
  /** The first sequence number of the record at the reader's position. */
  expected = 1;
  #at = 0;
  /** The head that the reader jumped to when it was last overtaken, or -1. */
  #skippedTo = -1;

  constructor(pool: HistoryPool, slot: number) {
    super(pool, slot);
    this.toEnd();
  }

  /** Moves to just after the last record. */
  toEnd(): void {
    for (let tries = 0; tries < MAX_TRIES; tries++) {
      const tail = Atomics.load(this.control, TAIL);
      this.#at = tail;
      // Not `next`: it runs ahead of the tail, and may count an unpublished record.
      const found = this.back();
      // `back` may have stepped over padding even when it found no record.
      this.#at = tail;
      if (found) {
        this.expected = this.first + this.count;
        return;
      }
      this.expected = tail === 0 ? 1 : this.next;
      if (this.#headAfter() === tail) return;
    }
  }

  /** Goes before the oldest record. */
  toBeginning(): void {
    this.#at = Atomics.load(this.control, HEAD);
    this.expected = 0;
  }

  /** Steps back over the previous record and reads it. Returns false when no earlier record is left. */
  back(): boolean {
    for (;;) {
      const head = Atomics.load(this.control, HEAD);
      const kept = (this.#at - head) | 0;
      if (kept <= 0 || kept > this.span) return false;
      const length = this.words[this.offsetOf(this.#at - FOOTER) >> 2] | 0;
      const size = Math.abs(length);
      if (size < 8 || size > kept || (size & 7) !== 0) return false;
      const before = (this.#at - size) | 0;
      if (length > 0 && !this.#load(before, kept)) return false;
      if (length < 0 && ((before - this.#headAfter()) | 0) < 0) return false;
      this.#at = before;
      if (length < 0) continue;
      this.expected = this.first;
      return true;
    }
  }

  /** Reads the next record and steps over it. Returns false at the end. */
  forward(): boolean {
    for (;;) {
      const left = (Atomics.load(this.control, TAIL) - this.#at) | 0;
      if (left === 0) return false;
      const length = this.words[this.offsetOf(this.#at) >> 2] | 0;
      if (left < 0 || left > this.span || Math.abs(length) > left || length === 0) {
        this.#skip();
        continue;
      }
      if (length < 0) {
        if (((this.#at - this.#headAfter()) | 0) < 0) this.#skip();
        else this.#at = (this.#at - length) | 0;
        continue;
      }
      if (!this.#load(this.#at, left)) {
        this.#skip();
        continue;
      }
      if (this.expected !== 0 && this.first !== this.expected) this.lost = true;
      this.expected = this.first + this.count;
      this.#at = (this.#at + length) | 0;
      return true;
    }
  }

  /** Copies the frames of the record that was read last; false when they are overwritten by now. */
  copy(): boolean {
    const offset = this.offsetOf(this.position) + HISTORY_HEADER;
    this.#grow(this.framesEnd);
    this.scratch.set(this.bytes.subarray(offset + this.topicEnd, offset + this.framesEnd), this.topicEnd);
    return ((this.position - this.#headAfter()) | 0) >= 0;
  }

  #grow(size: number): void {
    if (size <= this.scratch.length) return;
    const larger = new Uint8Array(Math.min(MAX_RECORD, 2 * size));
    larger.set(this.scratch);
    this.scratch = larger;
  }

  /** Continues at the oldest remaining record after the writer has overtaken this reader. */
  #skip(): void {
    const head = Atomics.load(this.control, HEAD);
    // An overtaken reader finds a new head each time. The same head means that the ring is corrupt.
    const isRuined = head === this.#at || head === this.#skippedTo;
    // Otherwise the next record shows whether more than padding was lost.
    if (isRuined || this.expected === 0) this.lost = true;
    if (isRuined) this.toEnd();
    else {
      this.#skippedTo = head;
      this.#at = head;
    }
  }

  /**
   * Reads the header, sender and topic of the record at `position`. `room`: published bytes from there on.
   */
  #load(position: number, room: number): boolean {
    const { words, bytes } = this;
    const offset = this.offsetOf(position);
    const length = words[offset >> 2];
    const used = words[(offset >> 2) + 1];
    const first = this.doubles[(offset >> 3) + 1];
    const arrival = this.doubles[(offset >> 3) + 2];
    const count = words[(offset + OFFSET_COUNT) >> 2];
    const sizes = readU32(bytes, offset + OFFSET_LANE);
    const senderEnd = (sizes >>> (8 * (OFFSET_SENDER_SIZE - OFFSET_LANE))) & 0xff;
    const topicEnd = senderEnd + ((sizes >>> (8 * (OFFSET_TOPIC_SIZE - OFFSET_LANE))) & 0xff);
    const framesEnd = used - HISTORY_HEADER;
    if (length < 0 || length > room || (length & 7) !== 0 || used + FOOTER > length) return false;
    if (topicEnd > framesEnd || length > MAX_RECORD || (position & this.mask) + length > this.room)
      return false;
    this.#grow(topicEnd);
    const { scratch } = this;
    for (let i = 0; i < topicEnd; i++) scratch[i] = bytes[offset + HISTORY_HEADER + i];
    if (((position - this.#headAfter()) | 0) < 0) return false;
    this.position = position;
    this.first = first;
    this.arrival = arrival;
    this.count = count;
    this.lane = sizes & 7;
    this.senderEnd = senderEnd;
    this.topicEnd = topicEnd;
    this.framesEnd = framesEnd;
    return true;
  }

  /** Reads the head, ordered after all earlier reads. */
  #headAfter(): number {
    fence();
    return Atomics.load(this.control, HEAD);
  }
}
