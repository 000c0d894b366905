/**
 * An engine does all long work as chores. A chore is a generator that yields after each small step. The engine
 * runs steps for a fraction of a millisecond, then serves its agents. Anything may change across a `yield`,
 * so a chore must check its assumptions again.
 */
import { TimeSlice } from '../../../lib/queues/time-budget.js';

/** A step takes some microseconds. A longer one, such as a write to the disk, yields `LONG_STEP`. */
export type Steps<T = void> = Generator<typeof LONG_STEP | undefined, T, undefined>;
export const LONG_STEP = true;

/**
 * Milliseconds of each cycle for the chores of one queue. A message that arrives meanwhile waits this long.
 */
const SLICE = 0.2;
/**
 * Milliseconds between two slices of paced and of background chores, on a quiet and on a busy engine. The
 * kernel preempts an engine that never sleeps, and messages then wait for a whole time slice.
 */
const PACED: Rests = { quiet: 0, busy: 1 };
const BACKGROUND: Rests = { quiet: 1, busy: 4 };
const NO_RESTS: Rests = { quiet: 0, busy: 0 };
/** Steps that run in the call that starts a chore. So small work ends at once, however busy the machine is. */
const FIRST_STEPS = 64;
/** A step that starts another chore counts as this many, plus the first steps of that chore. */
const START_COST = 4;
/** Visiting this many agents in a loop takes about as long as a step. */
const VISITS_PER_STEP = 16;
/** Items in one step of `inPieces`, by default. */
const PIECE = 64;

interface Rests {
  readonly quiet: number;
  readonly busy: number;
}

interface Chore {
  readonly name: string;
  readonly steps: Steps<unknown>;
}

/** Names the work that runs from now on, see `Cycle.tick`. */
type Tick = (name: string) => void;

/** A count that rises with each message that passes the engine. */
type Traffic = () => number;

/** Only rises. All queues share it, so an inner chore also spends the first steps of the chore that starts it. */
let stepsSpent = 0;

/**
 * Reports that the current step has visited `count` agents. No clock limits the first steps of a chore, so such a
 * step must count as several.
 */
export function countVisits(count: number): void {
  stepsSpent += Math.floor(count / VISITS_PER_STEP);
}

/** Chores that get a slice each, in turn. Their callers bound how many there are. */
class ChoreQueue {
  readonly #chores = new Set<Chore>();
  readonly #tick: Tick;
  readonly #traffic: Traffic;
  readonly #rests: Rests;
  readonly #time = new TimeSlice(SLICE, () => this.#slice());
  #lastTraffic = 0;

  constructor(tick: Tick, traffic: Traffic, rests: Rests) {
    this.#tick = tick;
    this.#traffic = traffic;
    this.#rests = rests;
  }

  get size(): number {
    return this.#chores.size;
  }

  start(name: string, steps: Steps<unknown>): void {
    stepsSpent += START_COST;
    for (const end = stepsSpent + FIRST_STEPS; stepsSpent < end;) {
      const { done, value } = steps.next();
      if (done) return;
      stepsSpent += value === LONG_STEP ? FIRST_STEPS : 1;
    }
    this.#chores.add({ name, steps });
    this.#goOn();
  }

  clear(): void {
    this.#chores.clear();
  }

  #goOn(): void {
    if (this.#time.isScheduled || this.#chores.size === 0) return;
    const traffic = this.#traffic();
    this.#time.schedule(traffic === this.#lastTraffic ? this.#rests.quiet : this.#rests.busy);
    this.#lastTraffic = traffic;
  }

  #slice(): void {
    for (const chore of this.#chores) {
      this.#tick(chore.name);
      let step = chore.steps.next();
      while (!step.done && step.value !== LONG_STEP && !this.#time.isSpent) step = chore.steps.next();
      // An unfinished chore goes to the back.
      if (this.#chores.delete(chore) && !step.done) this.#chores.add(chore);
      if (!step.done || this.#time.isSpent) break;
    }
    this.#goOn();
  }
}

/** The `name` of a chore appears in the log when one of its steps takes long. */
export class Chores {
  readonly #awaited: ChoreQueue;
  readonly #paced: ChoreQueue;
  readonly #background: ChoreQueue;
  readonly #inBackground = new Set<string>();

  constructor(tick: Tick = () => {}, traffic: Traffic = () => 0) {
    this.#awaited = new ChoreQueue(tick, traffic, NO_RESTS);
    this.#paced = new ChoreQueue(tick, traffic, PACED);
    this.#background = new ChoreQueue(tick, traffic, BACKGROUND);
  }

  get isIdle(): boolean {
    return this.#awaited.size + this.#paced.size + this.#background.size === 0;
  }

  /** Starts work that a caller waits for. It gets a slice in each cycle. */
  start(name: string, steps: Steps<unknown>): void {
    this.#awaited.start(name, steps);
  }

  /** As `start`. Resolves with the result of the steps, and rejects with their error. */
  run<T>(name: string, steps: Steps<T>): Promise<T> {
    return new Promise((resolve, reject) => this.start(name, settling(steps, resolve, reject)));
  }

  /** Resolves in a later cycle: for work that awaits promises, and so cannot be a generator. */
  nextSlice(name: string): Promise<void> {
    return this.run(name, endOfSlice());
  }

  /** Starts awaited work that grows with the amount of stored data. It rests while messages pass. */
  paced(name: string, steps: Steps<unknown>): void {
    this.#paced.start(name, steps);
  }

  /** As `paced`. Resolves with the result of the steps, and rejects with their error. */
  runPaced<T>(name: string, steps: Steps<T>): Promise<T> {
    return new Promise((resolve, reject) => this.paced(name, settling(steps, resolve, reject)));
  }

  /** Starts work that no caller waits for, unless a background chore of this name is running. */
  background(name: string, steps: Steps<unknown>): void {
    if (!this.#inBackground.has(name)) this.#background.start(name, this.#alone(name, steps));
  }

  /** Drops all chores when the engine ends. */
  stop(): void {
    this.#awaited.clear();
    this.#paced.clear();
    this.#background.clear();
  }

  *#alone(name: string, steps: Steps<unknown>): Steps {
    this.#inBackground.add(name);
    yield* steps;
    this.#inBackground.delete(name);
  }
}

/** Runs all steps in this call, for a caller that cannot wait. Agents wait meanwhile. */
export function atOnce<T>(steps: Steps<T>): T {
  for (;;) {
    const step = steps.next();
    if (step.done) return step.value;
  }
}

/**
 * Calls `use` with up to `size` items in each step. Each step reads its own piece, so `items` may change
 * between steps.
 */
export function* inPieces<T>(items: Iterable<T>, use: (piece: T[]) => void, size: number = PIECE): Steps {
  const piece: T[] = [];
  for (const item of items) {
    if (piece.push(item) < size) continue;
    use(piece.splice(0));
    yield LONG_STEP;
  }
  if (piece.length > 0) use(piece);
}

function* endOfSlice(): Steps {
  yield LONG_STEP;
}

function* settling<T>(
  steps: Steps<T>,
  resolve: (result: T) => void,
  reject: (error: unknown) => void,
): Steps {
  try {
    resolve(yield* steps);
  } catch (error) {
    reject(error);
  }
}
