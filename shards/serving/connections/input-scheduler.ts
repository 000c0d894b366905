/**
 * Shares a shard's cycles among its connections. The event loop reads a busy socket up to 32 times before it
 * looks at another, and a query of forty bytes can cost a millisecond. Work beyond the portion waits for a later cycle.
 *
 * A round through 500 busy connections takes half a second, and a quiet one must not wait for it. So the two kinds
 * wait in different queues. A connection with much input may have only one large message. It first gets a short visit
 * among the quiet ones, and counts as busy if that was not enough.
 */
import { Fifo } from '../../../lib/queues/fifo.js';

/** One connection's portion of a cycle (ms). */
const PORTION = 1;
/** A short visit is enough for a few messages (ms). */
const SHORT_VISIT = 0.2;
/** A connection with less waiting input is quiet (bytes). */
const MUCH_INPUT = 16 * 1024;
/** The portion of a cycle for all new input (ms). The waiting work gets the same again. */
const ALL_PORTIONS = 2;

/** The shard's clock and turns, see `Exchange`. */
interface Cycles {
  readonly clock: number;
  readonly began: number;
  tick(): number;
}

interface Visit {
  readonly work: () => void;
  /** The connection's portion, and the time that the callbacks of `work` will take (ms). */
  readonly portion: number;
  readonly callbackTime: number;
  readonly isBusy: boolean;
}

export class InputScheduler {
  readonly #cycles: Cycles;
  /** These two have at most three entries for each connection. */
  readonly #quiet = new Fifo<Visit>();
  readonly #busy = new Fifo<Visit>();
  /** The calls of `run`. There is one for each hello or subscribe that has no answer yet. */
  readonly #calls = new Fifo<Visit>();
  #isScheduled = false;
  /** The visit being made. Null while new input is read. */
  #visit: Visit | null = null;
  /** The connection being read, and since when. One is enough to remember, since a socket is read without a break. */
  #connection: object | null = null;
  #since = 0;
  /** That connection was stopped after more than a short visit. */
  #hasUsedVisit = false;
  #cycle = -1;
  /** When that connection's portion ends, and when the portion of all connections ends. */
  #end = 0;
  #endOfAll = 0;

  constructor(cycles: Cycles) {
    this.#cycles = cycles;
  }

  /** Whether `connection` has to wait for a later cycle. Call it right after `tick`. */
  isSpent(connection: object): boolean {
    const { clock, began } = this.#cycles;
    if (began !== this.#cycle) {
      this.#cycle = began;
      this.#endOfAll = clock + ALL_PORTIONS;
    } else if (connection === this.#connection) {
      this.#hasUsedVisit = clock >= this.#end && clock >= this.#since + SHORT_VISIT;
      return clock >= this.#end;
    }
    this.#connection = connection;
    this.#since = clock;
    this.#hasUsedVisit = false;
    if (this.#visit === null) {
      this.#end = Math.min(clock + PORTION, this.#endOfAll);
      return clock >= this.#endOfAll;
    }
    // A connection that has waited gets its whole visit, and at least one message.
    this.#end = clock + this.#visit.portion;
    return false;
  }

  /**
   * Handles a connection's waiting input in a later cycle. Call it right after `isSpent`, if that is the reason. Input
   * of unknown size counts as much. The callbacks of `work` run after the clock is read, so `callbackTime` estimates
   * them (ms).
   */
  defer(work: () => void, { bytes = MUCH_INPUT, callbackTime = 0 } = {}): void {
    // A busy connection stays so. Otherwise the ends of many bursts would fill the quiet queue together.
    const hasMuch = bytes >= MUCH_INPUT || this.#visit?.isBusy === true;
    const isBusy = hasMuch && this.#hasUsedVisit;
    const portion = hasMuch && !isBusy ? SHORT_VISIT : PORTION;
    (isBusy ? this.#busy : this.#quiet).push({ work, portion, callbackTime, isBusy });
    this.#hasUsedVisit = false;
    this.#schedule();
  }

  /** Does `work` now if the cycle has time left and no earlier call waits, otherwise later. Calls keep their order. */
  run<T>(work: () => T | Promise<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      const settle = (): void => {
        try {
          resolve(work());
        } catch (error) {
          reject(error);
        }
      };
      this.#cycles.tick();
      if (this.#calls.length === 0 && !this.isSpent(work)) return settle();
      this.#calls.push({ work: settle, portion: PORTION, callbackTime: 0, isBusy: false });
      this.#schedule();
    });
  }

  #schedule(): void {
    if (this.#isScheduled) return;
    this.#isScheduled = true;
    setImmediate(() => this.#serve());
  }

  /** Divides the time among the queues that have work. Each may use the time that the earlier ones have left. */
  #serve(): void {
    const cycles = this.#cycles;
    cycles.tick();
    const queues = [this.#quiet, this.#calls, this.#busy].filter(({ length }) => length > 0);
    const counts = queues.map(({ length }) => length);
    let end = cycles.clock + ALL_PORTIONS;
    this.#isScheduled = false;
    this.#cycle = -1;
    for (const [index, queue] of queues.entries()) {
      const forLaterQueues = ((end - cycles.clock) * (queues.length - index - 1)) / (queues.length - index);
      let left = counts[index];
      do {
        const visit = queue.shift()!;
        this.#visit = visit;
        visit.work();
        end -= visit.callbackTime;
        cycles.tick();
      } while (--left > 0 && cycles.clock < end - Math.max(0, forLaterQueues));
      if (queue.length > 0) this.#schedule();
    }
    this.#visit = null;
    this.#cycle = -1;
  }
}
