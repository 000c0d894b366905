/**
 * Shares a shard's turns among its connections. The event loop reads a busy socket up to 32 times before it
 * looks at another, and a query of forty bytes can cost a millisecond. Work beyond a connection's share waits
 * in one queue, oldest first.
 */
import { Fifo } from '../../lib/queues/fifo.js';

/** One connection's share of a turn (ms). */
const SHARE = 1;
/**
 * The share of a turn for all new input (ms). The queue gets the same again, so a quiet client does not wait
 * behind busy ones.
 */
const ALL_SHARES = 2;

/** The shard's clock and turns, see `Exchange`. */
interface Turns {
  readonly clock: number;
  readonly turnBegan: number;
  tick(): number;
}

export class TurnShare {
  readonly #turns: Turns;
  readonly #share: number;
  /** At most three entries for each connection, and one for each subscribe that has no answer yet. */
  readonly #queue: Fifo<{ readonly work: () => void; readonly callbackTime: number }>;
  #isServing: boolean;
  /** The connection being read. One is enough to remember, since a socket is read without a break. */
  #connection: object | null;
  #turn: number;
  /** When that connection's share ends, and when the share of all connections ends. */
  #end: number;
  #endOfAll: number;

  /** `share` is in milliseconds. */
  constructor(turns: Turns, share = SHARE) {
    this.#turns = turns;
    this.#share = share;
    this.#queue = new Fifo();
    this.#isServing = false;
    this.#connection = null;
    this.#turn = -1;
    this.#end = 0;
    this.#endOfAll = 0;
  }

  /** Whether `connection` has to wait for a later turn. Call it right after `tick`. */
  isSpent(connection: object): boolean {
    const { clock, turnBegan } = this.#turns;
    if (turnBegan !== this.#turn) {
      this.#turn = turnBegan;
      this.#endOfAll = clock + ALL_SHARES;
    } else if (connection === this.#connection) return clock >= this.#end;
    this.#connection = connection;
    this.#end = Math.min(clock + this.#share, this.#endOfAll);
    // A connection that has waited gets at least one message through.
    return clock >= this.#endOfAll && !this.#isServing;
  }

  /** Does `work` in a later turn. Its callbacks run after the clock is read, so `callbackTime` estimates them (ms). */
  defer(work: () => void, callbackTime = 0): void {
    if (this.#queue.length === 0 && !this.#isServing) setImmediate(() => this.#serve());
    this.#queue.push({ work, callbackTime });
  }

  /**
   * Does `work` now if the turn has time left and the queue is empty, otherwise later. Calls keep their
   * order.
   */
  run<T>(work: () => T | Promise<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      const settle = (): void => {
        try {
          resolve(work());
        } catch (error) {
          reject(error);
        }
      };
      this.#turns.tick();
      if (this.#queue.length > 0 || this.isSpent(work)) this.defer(settle);
      else settle();
    });
  }

  #serve(): void {
    const turns = this.#turns;
    turns.tick();
    let end = turns.clock + ALL_SHARES;
    this.#turn = -1;
    this.#isServing = true;
    for (let left = this.#queue.length; left > 0 && turns.clock < end; left--) {
      const { work, callbackTime } = this.#queue.shift()!;
      work();
      end -= callbackTime;
      turns.tick();
    }
    this.#isServing = false;
    this.#turn = -1;
    if (this.#queue.length > 0) setImmediate(() => this.#serve());
  }
}
