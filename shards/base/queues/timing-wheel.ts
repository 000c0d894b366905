/**
 * A hierarchical timing wheel (Varghese and Lauck, "Hashed and Hierarchical Timing Wheels", SOSP 1987, scheme
 * 7). Adding and cancelling take constant time. They allocate nothing, because the timers hold their own
 * links.
 *
 *   wheel 0   64 slots of   8 ms     the next half second: a slot for each tick
 *   wheel 1   64 slots of 512 ms
 *   wheel 2   64 slots of  33 s
 *   wheel 3   64 slots of  35 min
 *   wheel 4   64 slots of  37 h      99 days; a later timer waits in the last slot and is added again
 *
 * The highest six bits in which a timer's tick differs from the current tick select its wheel. When time
 * reaches its slot, the timer moves to a finer wheel. That happens at most four times.
 */

/** The fields that the wheel needs in a timer. Only the wheel writes them, except for `due`. */
export interface Timer<T> {
  /** When it is due, on the wheel's clock (ms). Raise it to postpone the timer cheaply. */
  due: number;
  /** -1 when it is in no slot. */
  timerSlot: number;
  timerPrevious: T | null;
  timerNext: T | null;
}

/** Milliseconds. A timer fires at most this late, plus any delay in calling `advance`. */
export const TICK = 8;
const BITS = 6;
const SLOTS = 1 << BITS;
const SLOT_MASK = SLOTS - 1;
const WHEELS = 5;
const TOP = WHEELS - 1;
/** No timer is placed a whole revolution of the top wheel ahead, where it would look due now. */
const SPAN = 2 ** (BITS * WHEELS) - 2 ** (BITS * TOP) - 1;
const TICK_MASK = 2 ** (BITS * WHEELS) - 1;

export class TimingWheel<T extends Timer<T>> {
  /**
   * The slots of all wheels in one array. Timers of the same tick fire in the order in which they were added.
   */
  readonly #heads: (T | null)[];
  readonly #tails: (T | null)[];
  /** A bitmap of the non-empty slots: 64 bits for each wheel. */
  readonly #used: Int32Array;
  /** The current tick. All earlier timers have fired. */
  #tick: number;
  readonly #fire: (timer: T) => void;

  /** `fire` may add and cancel timers, also the one that it is called with, which is in no slot by then. */
  constructor(now: number, fire: (timer: T) => void) {
    this.#heads = new Array<T | null>(WHEELS * SLOTS).fill(null);
    this.#tails = new Array<T | null>(WHEELS * SLOTS).fill(null);
    this.#used = new Int32Array(WHEELS * 2);
    this.#tick = Math.floor(now / TICK);
    this.#fire = fire;
  }

  /** `timer` must not be in the wheel. An overdue timer fires at the next `advance`. */
  add(timer: T, due: number): void {
    timer.due = due;
    this.#place(timer);
  }

  /** Nothing happens if it is in no slot. */
  cancel(timer: T): void {
    const slot = timer.timerSlot;
    if (slot < 0) return;
    const { timerPrevious: previous, timerNext: next } = timer;
    if (next === null) this.#tails[slot] = previous;
    else next.timerPrevious = previous;
    if (previous === null) this.#heads[slot] = next;
    else previous.timerNext = next;
    if (next === null && previous === null) this.#used[slot >>> 5] &= ~(1 << (slot & 31));
    timer.timerSlot = -1;
    timer.timerPrevious = null;
    timer.timerNext = null;
  }

  /** Fires the timers due at `now`, in at most `most` strides. False: the strides ran out, so call again soon. */
  advance(now: number, most: number): boolean {
    const present = Math.max(this.#tick, Math.floor(now / TICK));
    for (let left = most; ;) {
      const slot = this.#earliest();
      const begin = slot < 0 ? Number.POSITIVE_INFINITY : this.#beginOf(slot);
      if (begin > present) {
        this.#tick = present;
        return true;
      }
      this.#tick = begin;
      for (let timer = this.#heads[slot]; timer !== null; timer = this.#heads[slot]) {
        if (left-- === 0) return false;
        this.cancel(timer);
        if (timer.due > begin * TICK) this.#place(timer);
        else this.#fire(timer);
      }
    }
  }

  /**
   * When `advance` has something to do next (ms); Infinity: never. Perhaps it will only move timers to a
   * finer wheel.
   */
  get next(): number {
    const slot = this.#earliest();
    return slot < 0 ? Number.POSITIVE_INFINITY : this.#beginOf(slot) * TICK;
  }

  #place(timer: T): void {
    const tick = this.#tick;
    const due = Math.max(tick, Math.min(Math.ceil(timer.due / TICK), tick + SPAN));
    const apart = (due ^ tick) & TICK_MASK;
    const wheel = apart < SLOTS ? 0 : Math.floor((31 - Math.clz32(apart)) / BITS);
    const slot = wheel * SLOTS + ((due >>> (BITS * wheel)) & SLOT_MASK);
    const tail = this.#tails[slot];
    if (tail === null) {
      this.#heads[slot] = timer;
      this.#used[slot >>> 5] |= 1 << (slot & 31);
    } else tail.timerNext = timer;
    timer.timerPrevious = tail;
    timer.timerSlot = slot;
    this.#tails[slot] = timer;
  }

  /** The earliest non-empty slot, or -1. */
  #earliest(): number {
    // A slot that is being moved to finer wheels may hold timers earlier than any in those wheels.
    for (let wheel = TOP; wheel > 0; wheel--) {
      const slot = wheel * SLOTS + this.#handOf(wheel);
      if ((this.#used[slot >>> 5] & (1 << (slot & 31))) !== 0) return slot;
    }
    // Otherwise every timer in a wheel is due before all timers in coarser wheels.
    for (let wheel = 0; wheel < WHEELS; wheel++) {
      const slot = this.#firstUsed(wheel, this.#handOf(wheel));
      if (slot >= 0) return slot;
    }
    return this.#firstUsed(TOP, 0);
  }

  #handOf(wheel: number): number {
    return (this.#tick >>> (BITS * wheel)) & SLOT_MASK;
  }

  #firstUsed(wheel: number, from: number): number {
    const first = (wheel * SLOTS + from) >>> 5;
    for (let word = first; word <= 2 * wheel + 1; word++) {
      const used = word === first ? this.#used[word] & (-1 << (from & 31)) : this.#used[word];
      if (used !== 0) return word * 32 + 31 - Math.clz32(used & -used);
    }
    return -1;
  }

  /** The tick at which a slot begins, or the current tick if that is later. */
  #beginOf(slot: number): number {
    const wheel = slot >>> BITS;
    const size = 2 ** (BITS * wheel);
    const ahead = ((slot & SLOT_MASK) - this.#handOf(wheel)) & SLOT_MASK;
    const begin = this.#tick - (this.#tick % size) + ahead * size;
    return Math.max(this.#tick, begin);
  }
}
