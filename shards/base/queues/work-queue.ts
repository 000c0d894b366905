/**
 * Spreads a burst of small jobs over several cycles, and keeps their order. A chore for each job would not help,
 * because each would end within its first strides. Jobs are counted, since no clock sees the promises they settle.
 */

import { Fifo } from '../../../lib/queues/fifo.js';
import { type Chores, LONG_STRIDE, type Strides } from './chores.js';

/** A job may take some 50 µs. */
export const JOBS_PER_CYCLE = 32;
/** Beyond this many waiting entries, the oldest one runs at once. That delays the engine, but loses nothing. */
export const MAX_ENTRIES = 2 ** 17;

/** A job should not throw, because no caller is there to catch the error in a later cycle. */
type Job = () => void;

export class WorkQueue {
  readonly #chores: Chores;
  readonly #name: string;
  readonly #jobsPerCycle: number;
  readonly #waiting = new Fifo<Job | Iterator<Job>>();
  #startedInCycle = 0;
  #hasChore = false;
  #isServing = false;

  /** `name` appears in the log when the jobs make a cycle long. */
  constructor(chores: Chores, name: string, jobsPerCycle = JOBS_PER_CYCLE) {
    this.#chores = chores;
    this.#name = name;
    this.#jobsPerCycle = jobsPerCycle;
  }

  get isEmpty(): boolean {
    return this.#waiting.length === 0;
  }

  /** Runs `job` in this call, unless this cycle has had its jobs. */
  add(job: Job): void {
    this.#waiting.push(job);
    this.#serve();
  }

  /** Adds a job for each item. It reads an item only when that job is due. */
  addEach<T>(items: Iterable<T>, use: (item: T) => void): void {
    this.#waiting.push(jobsFor(items, use));
    this.#serve();
  }

  /** Resolves when a job added now would run. Async functions await it. */
  cycle(): Promise<void> {
    return new Promise((resolve) => this.add(resolve));
  }

  #serve(): void {
    if (this.#isServing) return;
    this.#isServing = true;
    try {
      while (this.#startedInCycle < this.#jobsPerCycle || this.#waiting.length > MAX_ENTRIES) {
        const job = this.#takeJob();
        if (job === undefined) return;
        this.#startedInCycle++;
        if (!this.#hasChore) this.#chores.start(this.#name, this.#laterCycles());
        job();
      }
    } finally {
      this.#isServing = false;
    }
  }

  #takeJob(): Job | undefined {
    for (let first = this.#waiting.first(); first !== undefined; first = this.#waiting.first()) {
      if (typeof first === 'function') return this.#waiting.shift() as Job;
      const { done, value } = first.next();
      if (!done) return value;
      this.#waiting.shift();
    }
    return undefined;
  }

  *#laterCycles(): Strides {
    this.#hasChore = true;
    while (this.#startedInCycle > 0) {
      yield LONG_STRIDE;
      this.#startedInCycle = 0;
      this.#serve();
    }
    this.#hasChore = false;
  }
}

function* jobsFor<T>(items: Iterable<T>, use: (item: T) => void): Iterator<Job> {
  for (const item of items) yield () => use(item);
}
