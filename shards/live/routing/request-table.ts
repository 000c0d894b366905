/**
 * Remembers requests by a hash of their reply address and correlation, so that it allocates nothing for each.
 * The hash has 64 bits and a secret seed: a client cannot make up one request that passes for another.
 */
import { getRandomValues } from 'node:crypto';
import { endOfExtension } from '../../../lib/wire/extensions.js';

/** The most requests in one table. A full table forgets its answered requests first. */
export const MAX_REQUESTS = 65_536;
const FIRST_SLOTS = 16;
/** A table of up to this many slots keeps its memory, and so its requests, after they have expired. */
const SMALL_SLOTS = 256;
/**
 * A time to live limits only the delivery, and the work may take much longer. So an unanswered request stays this
 * long after it has expired (ms), unless more than `MAX_LATE` are unanswered.
 */
const LATE = 3_600_000;
const MAX_LATE = 4096;

/** The cells of a slot: the hash, when the request expires (monotonic ms, low 32 bits), and its state. */
const HIGH = 0;
const LOW = 1;
const UNTIL = 2;
const STATE = 3;
const CELLS = 4;
const State = { free: 0, answered: 1, open: 2 } as const;

const NO_SLOTS = new Int32Array(0);
/** The hash of the selected request. In a field, a number of 32 bits would live on the heap. */
const hash = new Int32Array(2);

/** A table as plain data, for another shard. */
export interface RequestTableState {
  seed: Int32Array | null;
  /** Open addressing. At most half of the slots are used. */
  slots: Int32Array;
  size: number;
  /** When `trim` is due. By then all requests have expired. */
  until: number;
}

export class RequestTable {
  readonly state: RequestTableState;

  constructor(state: RequestTableState = { seed: null, slots: NO_SLOTS, size: 0, until: 0 }) {
    this.state = state;
  }

  /**
   * Selects the request for the next call. Its reply address is `b[start, end)`. `correlation` is where that
   * extension's value begins, or -1.
   */
  select(b: Uint8Array, start: number, end: number, correlation: number): this {
    this.state.seed ??= getRandomValues(new Int32Array(2));
    hash[HIGH] = this.state.seed[HIGH];
    hash[LOW] = this.state.seed[LOW];
    mix(b, start, end);
    if (correlation >= 0) mix(b, correlation, endOfExtension(b, correlation));
    return this;
  }

  /** Remembers the selected request for at least `life` milliseconds. */
  add(now: number, life: number): void {
    const { state } = this;
    if (2 * CELLS * state.size >= state.slots.length) this.#rebuild(now);
    const { slots } = state;
    const at = slotOf(slots, hash[HIGH], hash[LOW]);
    const until = (now + life) | 0;
    if (state.size === 0 || isAfter(until, state.until)) state.until = until;
    if (slots[at + STATE] === State.free) state.size++;
    else if (isAfter(slots[at + UNTIL], until)) return;
    slots[at + HIGH] = hash[HIGH];
    slots[at + LOW] = hash[LOW];
    slots[at + UNTIL] = until;
    slots[at + STATE] = State.open;
  }

  /**
   * Whether the selected request is known. It stays known, because a request may get several answers. With
   * `isNote`, it still counts as unanswered.
   */
  answer(isNote = false): boolean {
    const { slots, size } = this.state;
    if (size === 0) return false;
    const at = slotOf(slots, hash[HIGH], hash[LOW]);
    if (slots[at + STATE] === State.free) return false;
    if (!isNote) slots[at + STATE] = State.answered;
    return true;
  }

  /** Shrinks a large table once all its requests have expired. */
  trim(now: number): void {
    const { state } = this;
    if (state.slots.length <= SMALL_SLOTS * CELLS || !isAfter(now, state.until)) return;
    this.#rebuild(now);
    state.until = (now + LATE) | 0;
  }

  /** Drops the expired requests, and makes room for as many new ones as remain. */
  #rebuild(now: number): void {
    const { state } = this;
    const old = state.slots;
    const most = MAX_REQUESTS / 2;
    const late = count(old, State.open, now, LATE) <= MAX_LATE ? LATE : 0;
    const least = count(old, State.answered, now, late) <= most ? State.answered : State.open;
    const kept = count(old, least, now, late);
    const size = Math.min(kept, MAX_REQUESTS - most / 2);
    let slotCount = FIRST_SLOTS;
    while (slotCount < 4 * size && slotCount < 2 * MAX_REQUESTS) slotCount *= 2;
    const slots = new Int32Array(slotCount * CELLS);
    // Drop the surplus evenly. If only the last slots were freed, the first would fill up and searches get long.
    for (let from = 0, portion = 0; from < old.length; from += CELLS) {
      if (!isKept(old, from, least, now, late)) continue;
      portion += size;
      if (portion < kept) continue;
      portion -= kept;
      const to = slotOf(slots, old[from + HIGH], old[from + LOW]);
      for (let cell = 0; cell < CELLS; cell++) slots[to + cell] = old[from + cell];
    }
    state.slots = slots;
    state.size = size;
  }
}

function mix(b: Uint8Array, start: number, end: number): void {
  let high = hash[HIGH] ^ (end - start);
  let low = hash[LOW];
  for (let i = start; i < end; i++) {
    high = (Math.imul(high ^ b[i], 0x9e3779b1) + low) | 0;
    high ^= high >>> 15;
    low = Math.imul(low ^ high, 0x85ebca6b);
    low ^= low >>> 13;
  }
  hash[HIGH] = high;
  hash[LOW] = low;
}

/** The slot that has this hash, or the free one that it belongs in. */
function slotOf(slots: Int32Array, high: number, low: number): number {
  const mask = slots.length - 1;
  let at = (low * CELLS) & mask;
  while (slots[at + STATE] !== State.free && (slots[at + HIGH] !== high || slots[at + LOW] !== low))
    at = (at + CELLS) & mask;
  return at;
}

function isAfter(time: number, other: number): boolean {
  return ((time - other) | 0) > 0;
}

/**
 * Whether the slot has a request that has not expired, in the state `least` or a higher one. An open request
 * expires `late` milliseconds after its time.
 */
function isKept(slots: Int32Array, at: number, least: number, now: number, late: number): boolean {
  const state = slots[at + STATE];
  return state >= least && !isAfter(now, slots[at + UNTIL] + (state === State.open ? late : 0));
}

function count(slots: Int32Array, least: number, now: number, late: number): number {
  let kept = 0;
  for (let at = 0; at < slots.length; at += CELLS) if (isKept(slots, at, least, now, late)) kept++;
  return kept;
}
