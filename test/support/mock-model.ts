/** A worker with a `Tuner` and a mock model, in made-up time. */
import { type Outcome, type Tuned, Tuner, type Turn } from '../../lib/client/tasks/tuner.js';

export interface Model {
  /** What happens to a call beyond those that the model admits. */
  readonly beyond: 'refuses' | 'queues';
  /** Draws how long an admitted call takes (ms). */
  readonly duration: () => number;
  /** Draws how an admitted call ends. Undefined is a plain failure. */
  readonly outcome?: () => Outcome | undefined;
  /** Draws the time until the next task comes (ms). Without it the backlog is endless. */
  readonly gap?: () => number;
}

export interface Phase {
  /** The share of the model's capacity that was used. The best fixed value uses all of it. */
  readonly used: number;
  /** The share of calls that the model refused. */
  readonly refused: number;
  readonly changes: Tuned[];
  readonly limit: number;
}

/** How long a refusal takes (ms). */
const REFUSAL = 20;

export class TunedWorker {
  readonly #model: Model;
  readonly #tuner: Tuner;
  readonly #queue: Turn[] = [];
  /** Sorted by time, the latest first. */
  readonly #ends: { at: number; turn: Turn; isAdmitted: boolean }[] = [];
  #changes: Tuned[] = [];
  #now = 0;
  #served = 0;
  #backlog: number;
  #nextTask: number;

  constructor(model: Model, min = 1, max = 64) {
    this.#model = model;
    this.#tuner = new Tuner(min, max, (change) => this.#changes.push(change));
    this.#backlog = model.gap ? 0 : Infinity;
    this.#nextTask = model.gap ? 0 : Infinity;
  }

  /** Lets `ms` pass while the model admits so many calls. */
  run(admits: number, ms: number): Phase {
    const { beyond, gap, outcome = (): Outcome => 'done' } = this.#model;
    const start = this.#now;
    let [busy, calls, refused] = [0, 0, 0];
    this.#changes = [];
    while (this.#now < start + ms) {
      while (this.#queue.length > 0 && this.#served < admits) this.#call(this.#queue.shift()!, true);
      for (; this.#backlog > 0 && this.#running < this.#tuner.limit; this.#backlog--, calls++) {
        const turn = { since: this.#now, others: this.#running };
        if (this.#served < admits || beyond === 'refuses') this.#call(turn, this.#served < admits);
        else this.#queue.push(turn);
      }
      const next = Math.min(this.#nextTask, this.#ends.at(-1)?.at ?? Infinity);
      busy += Math.min(this.#served, admits) * (next - this.#now);
      this.#now = next;
      if (next === this.#nextTask) {
        this.#backlog++;
        this.#nextTask += gap!();
        continue;
      }
      const { turn, isAdmitted } = this.#ends.pop()!;
      if (isAdmitted) this.#served--;
      else {
        refused++;
        this.#backlog++;
      }
      this.#tuner.end(turn, isAdmitted ? outcome() : 'later', next);
    }
    return {
      used: busy / admits / (this.#now - start),
      refused: refused / calls,
      changes: this.#changes,
      limit: this.#tuner.limit,
    };
  }

  get #running(): number {
    return this.#ends.length + this.#queue.length;
  }

  #call(turn: Turn, isAdmitted: boolean): void {
    if (isAdmitted) this.#served++;
    const at = this.#now + (isAdmitted ? this.#model.duration() : REFUSAL);
    this.#ends.splice(this.#ends.findLastIndex((end) => end.at > at) + 1, 0, { at, turn, isAdmitted });
  }
}
