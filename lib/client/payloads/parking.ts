/**
 * Keeps stand-ins until their payloads are loaded, and with each the later messages that must not overtake it. All
 * other messages pass. Only the first few stand-ins load at a time, so a slow handler reads late. The publisher's pool
 * then fills up, which holds the publisher.
 */
import { Fifo } from '../../queues/fifo.js';
import { LANE_COUNT, LANES } from '../../wire/frame.js';
import type { Message } from '../message.js';
import type { Load } from './load.js';

/** The first lines of each lane that may load and go. A line that has moved goes to the end. */
const ACTIVE_LINES = 64;
/** Loads begin this many messages ahead in a line. */
const DEPTH = 8;
/**
 * The first message of a line loads while its lane holds less than the first portion of `maxMessage`. Later messages
 * load only within the second portion, so they never keep a first one from loading.
 */
const FIRST_FRACTION = 0.5;
const AHEAD_FRACTION = 0.25;
/** Unpacking needs about this much memory (bytes), however small the payload is. */
const LEAST_COST = 256 * 1024;

/** Each lane has a bit in `Line.holds`. This one stands for last values, which keep their order across lanes. */
const VALUES = 1 << LANE_COUNT;
const EVERYTHING = 2 * VALUES - 1;

export interface Parked {
  readonly message: Message;
  /** Null unless the message came as a stand-in. */
  readonly load: Load | null;
}

interface ParkingOwner<T> {
  /** Only messages with the same key keep their order. */
  keyOf(entry: T): unknown;
  /** False while a stand-in could not go on, even with its payload. */
  hasRoomFor(entry: T): boolean;
  /** A load has ended, so `shift` may have a message. */
  onLoaded(): void;
}

interface Line<T> {
  readonly key: unknown;
  readonly lane: number;
  readonly entries: Fifo<T>;
  /** The kinds of messages that have to join it, as bits. */
  holds: number;
}

export class Parking<T extends Parked> {
  length = 0;
  /** The size of the frames as they came. */
  bytes = 0;
  readonly #limits: { readonly maxMessage: number };
  readonly #owner: ParkingOwner<T>;
  readonly #byKey = new Map<unknown, Line<T>[]>();
  /** `begun` has the messages whose loads were started here. */
  readonly #lanes = LANES.map(() => ({ lines: new Set<Line<T>>(), begun: new Set<T>() }));

  constructor(limits: { readonly maxMessage: number }, owner: ParkingOwner<T>) {
    this.#limits = limits;
    this.#owner = owner;
  }

  /** Returns false if the message may go on at once. Otherwise call `shift` next, which starts the loads. */
  takes(entry: T): boolean {
    if (entry.load === null && this.length === 0) return false;
    const { lane, isValue, isPast, frameSize } = entry.message;
    const key = this.#owner.keyOf(entry);
    const kinds = (1 << lane) | (isValue ? VALUES : 0);
    const lines = this.#byKey.get(key) ?? [];
    let line = lines.find(({ holds }) => holds & (1 << lane)) ?? lines.find(({ holds }) => holds & kinds);
    if (line === undefined) {
      if (entry.load === null) return false;
      line = { key, lane, entries: new Fifo(), holds: 0 };
      this.#byKey.set(key, [...lines, line]);
      this.#lanes[lane].lines.add(line);
    }
    // Nothing overtakes the history of its topic.
    line.holds |= isPast ? EVERYTHING : kinds;
    line.entries.push(entry);
    this.length++;
    this.bytes += frameSize;
    return true;
  }

  /** The most urgent message that can go on, from the lanes up to `lastLane`. Its load may have failed. */
  shift(lastLane = LANE_COUNT - 1, mayGo?: (entry: T) => boolean): T | undefined {
    let entry: T | undefined;
    for (const line of this.#activeLines()) {
      const first = line.entries.first()!;
      if (line.lane > lastLane) break;
      if (mayGo?.(first) === false) continue;
      if (first.load !== null && !(first.load.hasEnded && this.#owner.hasRoomFor(first))) continue;
      entry = line.entries.shift()!;
      this.#left(line, entry);
      if (this.#lanes[line.lane].lines.delete(line)) this.#lanes[line.lane].lines.add(line);
      break;
    }
    this.#startLoads();
    return entry;
  }

  /** Removes up to `most` wanted messages, the newest of a line first. With `key`, it looks only at that key. */
  remove(most: number, isWanted: (entry: T) => boolean, key?: unknown): T[] {
    const taken: T[] = [];
    for (const line of key === undefined ? this.#lines() : (this.#byKey.get(key) ?? [])) {
      const before = taken.length;
      const kept: T[] = [];
      for (const entry of line.entries.takeAll().reverse())
        (taken.length < most && isWanted(entry) ? taken : kept).push(entry);
      for (const entry of kept.reverse()) line.entries.push(entry);
      for (const entry of taken.slice(before)) this.#left(line, entry);
    }
    for (const { load } of taken) load?.drop();
    // Messages that waited behind the removed ones may go on now.
    if (taken.length > 0 && this.length > 0) queueMicrotask(() => this.#owner.onLoaded());
    return taken;
  }

  *values(): Generator<T> {
    for (const { entries } of this.#lines()) yield* entries.values();
  }

  /** The stand-ins that are first in their lines. */
  leaders(): T[] {
    return this.#lines()
      .map(({ entries }) => entries.first()!)
      .filter(({ load }) => load !== null);
  }

  #lines(): Line<T>[] {
    return this.length === 0 ? [] : [...this.#byKey.values()].flat();
  }

  *#activeLines(): Generator<Line<T>> {
    for (const { lines } of this.#lanes) {
      let count = 0;
      for (const line of lines) {
        if (count++ === ACTIVE_LINES) break;
        yield line;
      }
    }
  }

  #startLoads(): void {
    const { maxMessage } = this.#limits;
    const used: number[] = [];
    for (const { lane, entries } of this.#activeLines()) {
      const { begun } = this.#lanes[lane];
      let depth = 0;
      for (const entry of entries.values()) {
        if (++depth > DEPTH) break;
        const { load } = entry;
        if (load === null || begun.has(entry)) continue;
        used[lane] ??= this.#usedBy(begun);
        const fits =
          depth === 1
            ? used[lane] <= maxMessage * FIRST_FRACTION
            : used[lane] + costOf(load) <= maxMessage * AHEAD_FRACTION;
        if (!fits || !this.#owner.hasRoomFor(entry)) break;
        begun.add(entry);
        used[lane] += costOf(load);
        void load.start().then(() => this.#owner.onLoaded());
      }
    }
  }

  /** Payloads that wait for a busy handler do not count. They would keep the other handlers from getting theirs. */
  #usedBy(begun: Set<T>): number {
    let used = 0;
    for (const entry of begun) if (this.#owner.hasRoomFor(entry)) used += costOf(entry.load!);
    return used;
  }

  #left(line: Line<T>, entry: T): void {
    const lane = this.#lanes[line.lane];
    this.length--;
    this.bytes -= entry.message.frameSize;
    lane.begun.delete(entry);
    if (line.entries.length > 0 || !lane.lines.delete(line)) return;
    const others = this.#byKey.get(line.key)!.filter((other) => other !== line);
    if (others.length > 0) this.#byKey.set(line.key, others);
    else this.#byKey.delete(line.key);
  }
}

function costOf({ size }: Load): number {
  return Math.max(size, LEAST_COST);
}
