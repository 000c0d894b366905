/**
 * The requests that one agent has not answered, each until its requester stops waiting. A request is known by a
 * hash, so adding and answering allocate nothing. Times are monotonic milliseconds, low 32 bits.
 */
import { randomInt } from 'node:crypto';

/** Further requests are not counted. */
export const MAX_OWED = 65_536;
const FIRST_SLOTS = 8;
/** A table of up to this many slots keeps its memory when its last request is answered. */
const SMALL_SLOTS = 1024;

/** The cells of a slot. Requests with one hash share a slot, and a count of 0 marks a free one. */
const HASH = 0;
const UNTIL = 1;
const COUNT = 2;
const CELLS = 3;
const NO_SLOTS = new Int32Array(0);

/** Clients choose what is hashed. They do not know this odd factor, so they cannot crowd one place of a table. */
const SPREAD = randomInt(2 ** 32) | 1;

export class OwedReplies {
  /** Open addressing. At most half of the slots are used. */
  #slots = NO_SLOTS;
  #count = 0;
  /** No request expires before the first of these times, or after the second. */
  #earliest = 0;
  #latest = 0;

  /** Counts the requests whose requesters still wait. It may read the whole table. */
  count(now: number): number {
    if (this.#count !== 0 && isAfter(now, this.#earliest)) this.#dropExpired(now);
    return this.#count;
  }

  /** Whether a requester may still wait. Unlike `count`, this is cheap enough for each message. */
  isAwaited(now: number): boolean {
    return this.#count !== 0 && !isAfter(now, this.#latest);
  }

  add(hash: number, now: number, life: number): void {
    if (this.#count >= MAX_OWED) return;
    if (2 * CELLS * this.#count >= this.#slots.length) this.#dropExpired(now);
    this.#put(hash, (now + life) | 0, 1);
  }

  /** Forgets one request with this hash, if there is one. */
  answer(hash: number): void {
    if (this.#count === 0) return;
    const at = this.#find(hash);
    if (this.#slots[at + COUNT] === 0) return;
    this.#count--;
    if (--this.#slots[at + COUNT] === 0) this.#closeGap(at);
    if (this.#count === 0 && this.#slots.length > SMALL_SLOTS * CELLS) this.#slots = NO_SLOTS;
  }

  /** The table as plain data, for `addAll` on another shard. */
  state(): Int32Array {
    return this.#slots.slice();
  }

  addAll(slots: Int32Array): void {
    this.#rebuild([this.#slots, slots]);
  }

  #put(hash: number, until: number, count: number): void {
    if (this.#count === 0 || isAfter(this.#earliest, until)) this.#earliest = until;
    if (this.#count === 0 || isAfter(until, this.#latest)) this.#latest = until;
    const slots = this.#slots;
    const at = this.#find(hash);
    if (slots[at + COUNT] === 0 || isAfter(until, slots[at + UNTIL])) slots[at + UNTIL] = until;
    slots[at + HASH] = hash;
    slots[at + COUNT] += count;
    this.#count += count;
  }

  #dropExpired(now: number): void {
    const slots = this.#slots;
    for (let at = 0; at < slots.length; at += CELLS)
      if (isAfter(now, slots[at + UNTIL])) slots[at + COUNT] = 0;
    this.#rebuild([slots]);
  }

  /** Puts the requests of these tables into a new one, with room for at least half as many again. */
  #rebuild(tables: readonly Int32Array[]): void {
    let count = 0;
    for (const old of tables) for (let at = 0; at < old.length; at += CELLS) count += old[at + COUNT];
    let size = FIRST_SLOTS;
    while (size < 3 * count) size *= 2;
    this.#slots = new Int32Array(size * CELLS);
    this.#count = 0;
    for (const old of tables)
      for (let at = 0; at < old.length; at += CELLS)
        if (old[at + COUNT] !== 0) this.#put(old[at + HASH], old[at + UNTIL], old[at + COUNT]);
  }

  /** The slot that has this hash, or the free one that it belongs in. */
  #find(hash: number): number {
    const slots = this.#slots;
    const size = slots.length / CELLS;
    let at = (Math.imul(hash, SPREAD) >>> (Math.clz32(size) + 1)) * CELLS;
    while (slots[at + COUNT] !== 0 && slots[at + HASH] !== hash) at = (at + CELLS) % slots.length;
    return at;
  }

  /** A search ends at a free slot. So each request behind a freed one must find its place again. */
  #closeGap(freed: number): void {
    const slots = this.#slots;
    for (let at = (freed + CELLS) % slots.length; slots[at + COUNT] !== 0; at = (at + CELLS) % slots.length) {
      const count = slots[at + COUNT];
      slots[at + COUNT] = 0;
      const to = this.#find(slots[at + HASH]);
      slots[to + HASH] = slots[at + HASH];
      slots[to + UNTIL] = slots[at + UNTIL];
      slots[to + COUNT] = count;
    }
  }
}

function isAfter(time: number, other: number): boolean {
  return ((time - other) | 0) > 0;
}
