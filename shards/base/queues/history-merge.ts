/**
 * Reads several histories as one. It walks back from their ends to the first wanted message, then forward,
 * merged by arrival time. It works in strides, so a long walk does not block the engine.
 */
import { LANE_COUNT } from '../../../lib/wire/frame.js';
import type { HistoryCursor } from '../../../lib/wire/past.js';
import type { HistoryReader } from './history-ring.js';

export interface Wanted {
  matches(topic: Uint8Array, start: number, end: number): boolean;
  /** The number of latest messages to read, or Infinity for all. */
  last: number;
  /** The earliest arrival time to read (ms, on the clock of the records). */
  since: number;
  /**
   * If set, only messages that this cursor lacks are read. `since` then says when the cursor fell behind, and
   * earlier losses are no gap.
   */
  progress: HistoryCursor | null;
}

/** One of the histories. */
export class HistorySource {
  readonly slot: number;
  readonly reader: HistoryReader;
  /** The lowest wanted offset. */
  start: number;
  /** A record has been read and not yet used. On the way forward its frames are copied too. */
  ready = false;
  /** The walk back has nothing more to find here. */
  done = false;
  /** The lowest offset of a wanted message lost since the last `gone()`, or Infinity. */
  goneFrom = Number.POSITIVE_INFINITY;

  constructor(slot: number, reader: HistoryReader) {
    this.slot = slot;
    this.reader = reader;
    this.start = reader.expected;
  }

  get end(): number {
    return this.reader.first + this.reader.count;
  }
}

export class HistoryMerge {
  readonly sources: readonly HistorySource[];
  /** A wanted message was evicted, before or during the walk. The caller resets this flag. */
  gap = false;
  /** The last `next` found no record in any history. */
  caughtUp = false;
  /** Strides that the last `next` did not use. */
  stridesLeft = 0;
  readonly #wanted: Wanted;
  #left: number;
  /** The arrival time of the oldest wanted message. */
  #begin = Number.POSITIVE_INFINITY;
  #found: boolean;

  /** `readers`: one for each slot, positioned after its last record. */
  constructor(readers: readonly HistoryReader[], wanted: Wanted) {
    this.sources = readers.map((reader, slot) => new HistorySource(slot, reader));
    this.#wanted = wanted;
    this.#left = wanted.last;
    this.#found = wanted.last === 0;
  }

  /**
   * Looks at up to `strides` records on the way back. True when the beginning is found, and `next` may be
   * called.
   */
  seek(strides: number): boolean {
    for (let i = 0; i < strides && !this.#found; i++) {
      const source = this.#newest();
      if (source === null) this.#found = true;
      else if (this.#wanted.progress !== null) this.#back(source, this.#wanted.progress);
      else this.#take(source);
    }
    if (!this.#found) return false;
    for (const source of this.sources) {
      source.ready = false;
      // Without a cursor, all messages before the start count as missing anyway.
      if (this.#misses(source)) this.#gone(source, this.#wanted.progress?.least(source.slot) ?? source.start);
    }
    return true;
  }

  /** For each slot, the lowest offset that the merge may still return. */
  places(): number[] {
    return this.sources.map(({ start, ready, reader }) =>
      Math.max(start, ready ? reader.first : reader.expected),
    );
  }

  /** For each slot, the lowest offset of a wanted message lost since the last call, or Infinity. */
  gone(): number[] {
    return this.sources.map((source) => {
      const { goneFrom } = source;
      source.goneFrom = Number.POSITIVE_INFINITY;
      return goneFrom;
    });
  }

  /**
   * Looks at up to `strides` records, and returns the source of the next one with its frames copied. Null:
   * there is no record, or the strides ran out. The same source is returned until the caller clears its
   * `ready`.
   */
  next(strides: number): HistorySource | null {
    this.stridesLeft = strides;
    let oldest: HistorySource | null = null;
    for (const source of this.sources) {
      while (!source.ready) {
        if (this.stridesLeft === 0) {
          this.caughtUp = false;
          return null;
        }
        if (!this.#forward(source)) break;
        this.stridesLeft--;
      }
      if (source.ready && (oldest === null || source.reader.arrival < oldest.reader.arrival)) oldest = source;
    }
    this.caughtUp = oldest === null;
    return oldest;
  }

  /** False: there is no further record. */
  #forward(source: HistorySource): boolean {
    const { reader } = source;
    const { expected } = reader;
    const more = reader.forward();
    if (reader.lost) {
      reader.lost = false;
      // The lost records may all lie before the wanted ones.
      if (!more || reader.first > source.start) this.#gone(source, expected);
    }
    if (!more) return false;
    if (source.end <= source.start || !this.#matches(reader)) return true;
    if (reader.copy()) source.ready = true;
    else this.#gone(source, reader.first);
    return true;
  }

  #gone(source: HistorySource, offset: number): void {
    this.gap = true;
    source.goneFrom = Math.min(source.goneFrom, offset);
  }

  /** The history whose next record on the way back is the newest. */
  #newest(): HistorySource | null {
    let newest: HistorySource | null = null;
    for (const source of this.sources) {
      if (source.done) continue;
      if (!source.ready) {
        source.ready = source.reader.back();
        source.done = !source.ready;
        if (source.done) continue;
      }
      if (newest === null || source.reader.arrival > newest.reader.arrival) newest = source;
    }
    return newest;
  }

  /** Whether a message that may have been wanted was evicted before the walk. */
  #misses({ slot, reader }: HistorySource): boolean {
    const { progress, since } = this.#wanted;
    // Enough messages were found. Only a loss after the first of them is a gap.
    if (this.#left <= 0) return reader.goneAt > this.#begin || reader.missedAt > this.#begin;
    if (reader.missedAt >= since) return true;
    if (!(reader.goneAt >= since)) return false;
    if (progress === null) return true;
    for (let lane = 0; lane < LANE_COUNT; lane++)
      if (progress.wants(slot, lane, reader.gone(lane))) return true;
    return false;
  }

  #take(source: HistorySource): void {
    const { reader } = source;
    if (reader.arrival < this.#wanted.since) {
      this.#found = true;
      return;
    }
    source.ready = false;
    if (!this.#matches(reader)) return;
    source.start = reader.first;
    this.#left -= reader.count;
    if (this.#left > 0) return;
    source.start -= this.#left;
    this.#begin = reader.arrival;
    this.#found = true;
  }

  #back(source: HistorySource, progress: HistoryCursor): void {
    const { slot, reader, end } = source;
    source.done = end <= progress.least(slot);
    source.ready = false;
    if (progress.wants(slot, reader.lane, end - 1) && this.#matches(reader)) source.start = reader.first;
  }

  #matches(reader: HistoryReader): boolean {
    return this.#wanted.matches(reader.scratch, reader.senderEnd, reader.topicEnd);
  }
}
