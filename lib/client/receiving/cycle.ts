/** Limits the handlers' work in one cycle of the event loop, so that acks, credit and heartbeats can leave. */
import { nextCycle } from '../clock.js';

/** Handlers may block one cycle for this long (ms). Further messages wait for the next cycle. */
const LONGEST_CYCLE = 25;
/** The clock is read after messages 1, 2, 4 and 8 of a batch, and then at most this many messages apart. */
const CLOCK_EVERY = 16;
/** How many async handlers may start in one cycle: at first, and at most. They can block later in the same cycle. */
const FIRST_BEGUN = 4;
const MOST_BEGUN = 64;
/** A process that was blocked needs about this long (ms) to read the messages that arrived meanwhile. */
const CATCHING_UP = 50;

export class Cycle {
  batchBegan = performance.now();
  /** The last pause between two batches (ms). If the process was blocked, jobs may have waited that long. */
  pause = 0;
  /** Work continues in the next cycle. One cycle can bring many batches. */
  hasEnded = false;
  /** No handler starts, because the user has had no chance to add listeners yet. */
  isSuspended = false;
  /** Handlers may start again. `hadEnded` is false if only the count of async handlers has begun anew. */
  onNext: (hadEnded: boolean) => void = () => {};
  private pauseEnded = 0;
  /** Handlers are slow, so messages wait until the whole batch is read. */
  private looksAhead = false;
  /** Messages of this batch that went straight to their handlers. */
  private direct = 0;
  private nextClockCheck = 1;
  /** Async handlers started in this cycle, when the first one started, and how many may start. */
  private begun = 0;
  private firstBegan = 0;
  private mostBegun: number = FIRST_BEGUN;

  /** No further async handler may start in this cycle. */
  get isFull(): boolean {
    return this.begun >= this.mostBegun;
  }

  /** An arriving message may not go straight to its handler. */
  get mustWait(): boolean {
    return this.looksAhead || this.hasEnded || this.begun >= this.mostBegun || this.isSuspended;
  }

  /** A batch is about to be read. `looksAhead`: the handlers were slow on earlier batches. */
  beginBatch(looksAhead: boolean): void {
    this.looksAhead = looksAhead;
    this.direct = 0;
    this.nextClockCheck = 1;
    const now = performance.now();
    const pause = now - this.batchBegan;
    if (pause > CATCHING_UP) {
      this.pause = pause;
      this.pauseEnded = now;
    } else if (now - this.pauseEnded > CATCHING_UP) this.pause = 0;
    this.batchBegan = now;
  }

  /** The deadline of a message of this batch that has `ms` left to live. */
  deadlineIn(ms: number): number {
    return Math.max(1, Math.ceil(this.batchBegan + ms));
  }

  /** A live message went straight to its handlers. */
  countDirect(): void {
    if (++this.direct < this.nextClockCheck) return;
    this.nextClockCheck += Math.min(this.nextClockCheck, CLOCK_EVERY);
    this.endIfLong();
  }

  countAsync(): void {
    if (this.begun++ > 0) return;
    this.firstBegan = performance.now();
    nextCycle(this.fitMostBegun);
  }

  endIfLong(): void {
    if (performance.now() - this.batchBegan > LONGEST_CYCLE) this.end();
  }

  end(): void {
    if (this.hasEnded) return;
    this.hasEnded = true;
    nextCycle(this.begin);
  }

  private readonly begin = (): void => {
    this.hasEnded = false;
    this.onNext(true);
  };

  private readonly fitMostBegun = (): void => {
    const took = performance.now() - this.firstBegan;
    const fitting =
      took > LONGEST_CYCLE ? Math.floor((this.begun * LONGEST_CYCLE) / took) : 2 * this.mostBegun;
    this.mostBegun = Math.min(Math.max(1, fitting), MOST_BEGUN);
    this.begun = 0;
    this.onNext(false);
  };
}
