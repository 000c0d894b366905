/**
 * Virtual time. Every event is a task in one queue, ordered by time. Each task belongs to a process, and a
 * killed process runs no more tasks. After each task, all pending promise callbacks run.
 */
import { Random } from './random.js';
import { STEPS } from './steps.js';

/** Node's internal function that runs pending `nextTick` and promise callbacks without the event loop. */
const { _tickCallback: runPromises } = process as unknown as { _tickCallback: () => void };

/** Each read advances the clock by this much (ms), so that no two cycles of a shard start at the same time. */
const CLOCK_READ = 0.001;
/**
 * The virtual time of a counted step (ms). Real steps are ten times faster, but at that speed chores would
 * need ten times the data to fill their slices.
 */
const STEP = 0.0002;
/** The longest delay of a `setImmediate` (ms). */
const TURN = 0.03;
/** A tiny delay (ms) that keeps events in order when they would otherwise have the same time. */
export const INSTANT = 1e-6;

/** The initial values of the monotonic clock and the wall clock (ms). Both are arbitrary. */
const START = 1_000_000;
const EPOCH = 1_790_000_000_000;

/** A process of the simulation: a shard, an agent's program, or the test itself. */
export class Process {
  readonly name: string;
  /** As after `kill -9`. */
  isDead: boolean;
  /** The process is paused until this time (ms), as after SIGSTOP or during a long cycle. */
  stillUntil: number;
  lastImmediate: number;
  /** When the other side last closed one of its connections (ms). A paused process notices only later. */
  cutAt: number;
  /** The process is a shard that has started, so its turns delay agents. */
  isServing: boolean;

  constructor(name: string) {
    this.name = name;
    this.isDead = false;
    this.stillUntil = 0;
    this.lastImmediate = 0;
    this.cutAt = 0;
    this.isServing = false;
  }
}

/** A scheduled callback. The simulated `setTimeout` returns it as the timer. */
export class Task {
  at: number;
  order: number;
  readonly process: Process;
  readonly run: () => void;
  /** Milliseconds between two runs, or 0 to run once. */
  readonly interval: number;
  isOff: boolean;

  constructor(at: number, order: number, process: Process, run: () => void, interval: number) {
    this.at = at;
    this.order = order;
    this.process = process;
    this.run = run;
    this.interval = interval;
    this.isOff = false;
  }

  ref(): this {
    return this;
  }

  unref(): this {
    return this;
  }

  hasRef(): boolean {
    return true;
  }

  isBefore(other: Task): boolean {
    return this.at < other.at || (this.at === other.at && this.order < other.order);
  }
}

/** A binary heap: the earliest task is first. */
class Queue {
  readonly #tasks: Task[] = [];

  get length(): number {
    return this.#tasks.length;
  }

  push(task: Task): void {
    const tasks = this.#tasks;
    let at = tasks.length;
    tasks.push(task);
    while (at > 0) {
      const parent = (at - 1) >> 1;
      if (tasks[parent].isBefore(task)) break;
      tasks[at] = tasks[parent];
      at = parent;
    }
    tasks[at] = task;
  }

  pop(): Task {
    const tasks = this.#tasks;
    const first = tasks[0];
    const last = tasks.pop()!;
    if (tasks.length === 0) return first;
    let at = 0;
    for (;;) {
      let child = 2 * at + 1;
      if (child >= tasks.length) break;
      if (child + 1 < tasks.length && tasks[child + 1].isBefore(tasks[child])) child++;
      if (last.isBefore(tasks[child])) break;
      tasks[at] = tasks[child];
      at = child;
    }
    tasks[at] = last;
    return first;
  }
}

export class World {
  readonly seed: number;
  /** Milliseconds of the monotonic clock. */
  now: number;
  /** Tasks that have run. */
  steps: number;
  /** The most steps of the broker's code in one task of a serving process, see steps.ts. */
  longestCycle: number;
  #stepsSeen: number;
  /** Called for an uncaught error. */
  onCrash: (process: Process, error: unknown) => void;
  readonly test: Process;
  process: Process;
  readonly #queue: Queue;
  readonly #cycles: Random;
  #order: number;
  #fingerprint: number;
  readonly #isTraced: boolean;

  constructor(seed: number, isTraced = false) {
    this.seed = seed;
    this.#isTraced = isTraced;
    this.now = START;
    this.steps = 0;
    this.longestCycle = 0;
    this.#stepsSeen = STEPS.count;
    this.onCrash = (process, error) => console.error(`${process.name} crashed:`, error);
    this.test = new Process('the test');
    this.process = this.test;
    this.#queue = new Queue();
    this.#cycles = new Random(seed, 'turns');
    this.#order = 0;
    this.#fingerprint = 0x811c9dc5;
  }

  /** Milliseconds since the run began. */
  get elapsed(): number {
    return this.now - START;
  }

  /** Formats a time for a finding. */
  secondsAt(time: number): string {
    return `${((time - START) / 1000).toFixed(3)} s`;
  }

  /** The monotonic clock, as programs read it. */
  look(): number {
    this.now += CLOCK_READ + (STEPS.count - this.#stepsSeen) * STEP;
    this.#stepsSeen = STEPS.count;
    return this.now;
  }

  /** Milliseconds since the Unix epoch. */
  timeOfDay(): number {
    return EPOCH + this.look();
  }

  /** Calls `run` as `process`, which owns all tasks that `run` schedules. */
  as<T>(process: Process, run: () => T): T {
    const before = this.process;
    this.process = process;
    try {
      return run();
    } finally {
      this.process = before;
    }
  }

  after(delay: number, run: () => void, process = this.process, interval = 0): Task {
    return this.at(this.now + delay, run, process, interval);
  }

  at(time: number, run: () => void, process = this.process, interval = 0): Task {
    const task = new Task(time, this.#order++, process, run, interval);
    this.#queue.push(task);
    return task;
  }

  /** Simulates `setImmediate`: callbacks run soon, in the order of the calls. */
  soon(run: () => void): Task {
    const { process } = this;
    const cycle = this.now + this.#cycles.next() * TURN;
    process.lastImmediate = Math.max(process.lastImmediate + INSTANT, cycle);
    return this.at(process.lastImmediate, run, process);
  }

  /** Resumes the caller as the test process, whichever process it ran in before. */
  sleep(ms: number): Promise<void> {
    return new Promise((resolve) => this.after(ms, resolve, this.test));
  }

  /** Prints an event if the run is traced. It does not read the clock, so the run stays the same. */
  trace(event: string): void {
    if (this.#isTraced)
      console.log(`${this.secondsAt(this.now).padStart(10)}  ${this.process.name}: ${event}`);
  }

  /** Adds to the fingerprint of the run, and to its trace. */
  note(event: string): void {
    this.trace(event);
    let hash = this.#fingerprint;
    for (let i = 0; i < event.length; i++) hash = Math.imul(hash ^ event.charCodeAt(i), 0x01000193);
    this.#fingerprint = hash >>> 0;
  }

  /** Equal in two runs only if the same things happened at the same times. */
  get fingerprint(): string {
    this.note(this.now.toFixed(3));
    return this.#fingerprint.toString(16).padStart(8, '0');
  }

  /**
   * Runs tasks until `main` ends. Returns false if the queue runs empty first, or after `mostSteps` tasks.
   */
  run(main: () => Promise<void>, mostSteps: number): boolean {
    let isDone = false;
    const end = (): void => {
      isDone = true;
    };
    this.#carryOut(this.test, () => {
      main().then(end, (error) => {
        end();
        this.onCrash(this.test, error);
      });
    });
    while (!isDone && this.#queue.length > 0 && this.steps < mostSteps) {
      const task = this.#queue.pop();
      if (task.isOff || task.process.isDead) continue;
      if (task.process.stillUntil > Math.max(this.now, task.at)) {
        task.at = task.process.stillUntil;
        task.order = this.#order++;
        this.#queue.push(task);
        continue;
      }
      this.now = Math.max(this.now, task.at);
      this.steps++;
      const { count } = STEPS;
      const { isServing } = task.process;
      this.#carryOut(task.process, task.run);
      if (isServing) this.longestCycle = Math.max(this.longestCycle, STEPS.count - count);
      if (task.interval === 0 || task.isOff) continue;
      task.at = this.now + task.interval;
      task.order = this.#order++;
      this.#queue.push(task);
    }
    this.process = this.test;
    return isDone;
  }

  #carryOut(process: Process, run: () => void): void {
    this.process = process;
    try {
      run();
    } catch (error) {
      this.onCrash(process, error);
    }
    for (;;) {
      try {
        runPromises();
        return;
      } catch (error) {
        // Keep running the remaining promise callbacks.
        this.onCrash(process, error);
      }
    }
  }
}
