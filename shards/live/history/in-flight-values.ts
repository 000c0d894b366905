/**
 * Tracks last values that other engines have sent to this one, but that have not arrived yet. The `ValueLog`
 * announces them. A later value of the same topic may arrive first, over another link or the other path of
 * the same link. This table then says which earlier values are missing.
 *
 * One topic may have tens of thousands of values in flight, so no lookup walks them.
 */

import { hashOf, LargeMap } from '../../../lib/large-map.js';
import { Fifo } from '../../../lib/queues/fifo.js';
import { OFFSET_CHECKSUM, OFFSET_SEQUENCE, readU32 } from '../../../lib/wire/frame.js';
import type { RetainedValue } from './retained-value.js';

/** Beyond this many bytes the table is cleared: messages arrive faster than they can be put in order. */
const MAX_BYTES = 16 * 1024 * 1024;
/** Bytes added per value, to bound the number of values. The heap needs several times as much. */
const OVERHEAD = 64;
/** A message that has not arrived after this time (ms) is lost: its engine died, or had no room for it. */
const LOST_AFTER = 2000;
/** A lost message may still arrive. After this time (ms) it counts as a new one. */
const REMEMBERED = 60_000;

export class InFlightValues {
  /** All values, by `keyOf` their frame. Equal frames keep their order. */
  #byFrame = new LargeMap<number, RetainedValue[]>();
  /** The values that local sessions have not received from the log either. */
  readonly #missing = new Set<RetainedValue>();
  /** By topic, one queue per engine, since an engine logs in order. The first value of each queue is missing. */
  #queues = new LargeMap<string, Fifo<RetainedValue>[]>();
  #bytes = 0;

  add(value: RetainedValue): void {
    if (this.#bytes > MAX_BYTES) this.#clear();
    const key = keyOf(value.topic, value.bytes, value.topicEnd);
    const alike = this.#byFrame.get(key);
    if (alike === undefined) this.#byFrame.set(key, [value]);
    else alike.push(value);
    this.#missing.add(value);
    this.#queueFor(value).push(value);
    this.#bytes += value.bytes.length + OVERHEAD;
  }

  #queueFor({ topic, slot }: RetainedValue): Fifo<RetainedValue> {
    const queues = this.#queues.get(topic) ?? [];
    let queue = queues.find((one) => one.first()!.slot === slot);
    if (queue === undefined) {
      queue = new Fifo();
      this.#queues.set(topic, [...queues, queue]);
    }
    return queue;
  }

  /** The oldest value that local sessions lack, or null. With `than`, only an older value counts. */
  missing(topic: string, than: RetainedValue | null): RetainedValue | null {
    let oldest = than;
    for (const queue of this.#queues.get(topic) ?? []) {
      const first = queue.first()!;
      if (oldest === null || (oldest !== first && oldest.isAfter(first))) oldest = first;
    }
    return oldest === than ? null : oldest;
  }

  isMissing(value: RetainedValue): boolean {
    return this.#missing.has(value);
  }

  /** The in-flight value that matches the publish frame at `src[start…]` of this sender, or null. */
  find(topic: string, sender: Uint8Array, src: Uint8Array, start: number): RetainedValue | null {
    const alike = this.#byFrame.get(keyOf(topic, src, start));
    return alike?.find((value) => value.topic === topic && value.isOf(sender, src, start)) ?? null;
  }

  /** Call when the message of the value has arrived. */
  remove(value: RetainedValue): void {
    const key = keyOf(value.topic, value.bytes, value.topicEnd);
    const alike = this.#byFrame.get(key);
    if (!alike?.includes(value)) return;
    if (alike.length === 1) this.#byFrame.delete(key);
    else alike.splice(alike.indexOf(value), 1);
    this.given(value);
    this.#bytes -= value.bytes.length + OVERHEAD;
  }

  /** Call when local sessions were given the value from the log. */
  given(value: RetainedValue): void {
    if (!this.#missing.delete(value)) return;
    const queue = this.#queueFor(value);
    while (queue.length > 0 && !this.#missing.has(queue.first()!)) queue.shift();
    if (queue.length > 0) return;
    const queues = this.#queues.get(value.topic)!;
    if (queues.length === 1) this.#queues.delete(value.topic);
    else queues.splice(queues.indexOf(queue), 1);
  }

  /**
   * Yields the topic of each missing value with a serial number above `after`, up to `upTo`, and null for the
   * other missing values.
   */
  *between(after: number, upTo: number): Generator<string | null> {
    let left = this.#missing.size;
    for (const { topic, serial } of this.#missing) {
      if (left-- === 0) return;
      yield serial > after && serial <= upTo ? topic : null;
    }
  }

  /**
   * Yields the lost values, oldest of each topic first, and null where a chore may pause. A value repeats until
   * the caller passes it to `given`. `now` is in monotonic ms.
   */
  *lost(now: number): Generator<RetainedValue | null> {
    let left = this.#byFrame.size;
    for (const alike of this.#byFrame.values()) {
      if (left-- === 0) return;
      for (const value of alike.slice()) {
        const age = now - value.time;
        if (age > REMEMBERED) this.remove(value);
        while (age > LOST_AFTER && this.#missing.has(value)) yield this.missing(value.topic, null);
        yield null;
      }
    }
  }

  #clear(): void {
    this.#byFrame = new LargeMap();
    this.#missing.clear();
    this.#queues = new LargeMap();
    this.#bytes = 0;
  }
}

/** A hash of the frame at `src[start…]`. The checksum is not enough, because a live message may carry any. */
function keyOf(topic: string, src: Uint8Array, start: number): number {
  return hashOf(topic) ^ readU32(src, start + OFFSET_CHECKSUM) ^ readU32(src, start + OFFSET_SEQUENCE);
}
