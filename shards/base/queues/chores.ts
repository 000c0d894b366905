/**
 * An engine does all long work as chores. A chore is a generator that yields after each small stride. The engine
 * runs strides for a fraction of a millisecond, then serves its agents. Anything may change across a `yield`,
 * so a chore must check its assumptions again.
 */
import { TimeSlice } from '../../../lib/queues/time-slice.js';

/** A stride takes some microseconds. A longer one, such as a write to the disk, yields `LONG_STRIDE`. */
export type Strides<T = void> = Generator<typeof LONG_STRIDE | undefined, T, undefined>;
export const LONG_STRIDE = true;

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
/** Strides that run in the call that starts a chore. So small work ends at once, however busy the machine is. */
const FIRST_STRIDES = 64;
/** A stride that starts another chore counts as this many, plus the first strides of that chore. */
const START_COST = 4;
/** Visiting this many agents in a loop takes about as long as a stride. */
const VISITS_PER_STRIDE = 16;
/** Items in one stride of `inPieces`, by default. */
const PIECE = 64;

interface Rests {
  readonly quiet: number;
  readonly busy: number;
}

interface Chore {
  readonly name: string;
  readonly strides: Strides<unknown>;
}

/** Names the work that runs from now on, see `Cycle.tick`. */
type Tick = (name: string) => void;

/** A count that rises with each message that passes the engine. */
type Traffic = () => number;

/** Only rises. All queues share it, so an inner chore also spends the first strides of the chore that starts it. */
let stridesSpent = 0;

/**
 * Reports that the current stride has visited `count` agents. No clock limits the first strides of a chore, so such a
 * stride must count as several.
 */
export function countVisits(count: number): void {
  stridesSpent += Math.floor(count / VISITS_PER_STRIDE);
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

  start(name: string, strides: Strides<unknown>): void {
    stridesSpent += START_COST;
    for (const end = stridesSpent + FIRST_STRIDES; stridesSpent < end;) {
      const { done, value } = strides.next();
      if (done) return;
      stridesSpent += value === LONG_STRIDE ? FIRST_STRIDES : 1;
    }
    this.#chores.add({ name, strides });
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
      let stride = chore.strides.next();
      while (!stride.done && stride.value !== LONG_STRIDE && !this.#time.isSpent)
        stride = chore.strides.next();
      // An unfinished chore goes to the back.
      if (this.#chores.delete(chore) && !stride.done) this.#chores.add(chore);
      if (!stride.done || this.#time.isSpent) break;
    }
    this.#goOn();
  }
}

/** The `name` of a chore appears in the log when one of its strides takes long. */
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
  start(name: string, strides: Strides<unknown>): void {
    this.#awaited.start(name, strides);
  }

  /** As `start`. Resolves with the result of the strides, and rejects with their error. */
  run<T>(name: string, strides: Strides<T>): Promise<T> {
    return new Promise((resolve, reject) => this.start(name, settling(strides, resolve, reject)));
  }

  /** Resolves in a later cycle: for work that awaits promises, and so cannot be a generator. */
  nextSlice(name: string): Promise<void> {
    return this.run(name, endOfSlice());
  }

  /** Starts awaited work that grows with the amount of stored data. It rests while messages pass. */
  paced(name: string, strides: Strides<unknown>): void {
    this.#paced.start(name, strides);
  }

  /** As `paced`. Resolves with the result of the strides, and rejects with their error. */
  runPaced<T>(name: string, strides: Strides<T>): Promise<T> {
    return new Promise((resolve, reject) => this.paced(name, settling(strides, resolve, reject)));
  }

  /** Starts work that no caller waits for, unless a background chore of this name is running. */
  background(name: string, strides: Strides<unknown>): void {
    if (!this.#inBackground.has(name)) this.#background.start(name, this.#alone(name, strides));
  }

  /** Drops all chores when the engine ends. */
  stop(): void {
    this.#awaited.clear();
    this.#paced.clear();
    this.#background.clear();
  }

  *#alone(name: string, strides: Strides<unknown>): Strides {
    this.#inBackground.add(name);
    yield* strides;
    this.#inBackground.delete(name);
  }
}

/** Runs all strides in this call, for a caller that cannot wait. Agents wait meanwhile. */
export function atOnce<T>(strides: Strides<T>): T {
  for (;;) {
    const stride = strides.next();
    if (stride.done) return stride.value;
  }
}

/**
 * Calls `use` with up to `size` items in each stride. Each stride reads its own piece, so `items` may change
 * between strides.
 */
export function* inPieces<T>(items: Iterable<T>, use: (piece: T[]) => void, size: number = PIECE): Strides {
  const piece: T[] = [];
  for (const item of items) {
    if (piece.push(item) < size) continue;
    use(piece.splice(0));
    yield LONG_STRIDE;
  }
  if (piece.length > 0) use(piece);
}

function* endOfSlice(): Strides {
  yield LONG_STRIDE;
}

function* settling<T>(
  strides: Strides<T>,
  resolve: (result: T) => void,
  reject: (error: unknown) => void,
): Strides {
  try {
    resolve(yield* strides);
  } catch (error) {
    reject(error);
  }
}
