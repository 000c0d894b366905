/**
 * Tracks running async handlers. It warns about handlers that hang, and finds the one that awaits a call.
 */

import type { Emitter } from '../events.js';
import type { Message } from '../message.js';

/** The name of the listeners for the event `message`. Other handlers are named by their pattern. */
export const OWN_HANDLER = 'message';
/** Handlers are checked this many times within `warnAfter`, and at least once a second. */
const LOOKS = 30;
const MAX_LOOK_INTERVAL = 1000;
/** The most handler names to remember as warned about, and the most to list in an error. */
const MAX_WARNED = 1024;
const MAX_LISTED = 5;
/** The most critical messages that may run in addition to a full window. */
const MAX_EXTRA = 16;
const STACK_DEPTH = 200;
const MAX_SPARE = 1024;
/** Numbers the function names used in stack traces, over all agents of the process. */
let labels = 0;

/**
 * How many critical messages may run in addition to `maxInFlight` others. A limit of 1 promises one at a
 * time.
 */
export function extraForCritical(maxInFlight: number): number {
  return maxInFlight === 1 ? 0 : Math.min(maxInFlight, MAX_EXTRA);
}

/** A running handler's portion of a `maxInFlight` limit. */
export interface HandlerSlot {
  /** The handler of `message` no longer needs its slot. */
  vacate(message: Message): void;
}

/** For the handlers of tasks. `WorkSlots` limits those, and `maxInFlight` does not. */
export const NO_SLOT: HandlerSlot = { vacate: (): void => {} };

/** A job also says whether its mailbox waits for it, and when `working()` was last called. */
type Handled = Message & { readonly isOwed?: boolean; readonly workedAt?: number };

/** A subscription, as far as a running handler needs to know it. */
interface Stream {
  readonly active: boolean;
}
const NO_STREAMS: readonly Stream[] = [];

/**
 * One call of a handler, until its promise settles. The object is then reused, so a call allocates no object
 * or closure.
 */
export class RunningHandler {
  handler = '';
  /** Both are null between two uses. */
  message: Handled | null = null;
  slot: HandlerSlot | null = null;
  readonly onDone: () => void;
  readonly onFailed: (cause: unknown) => void;
  /** Follows the promise of the handler. Nothing else waits for it. */
  outcome: PromiseLike<unknown> | null = null;
  /** Its position among the running handlers, or -1 after it has ended. */
  index = -1;
  /** When a check first saw it (ms), or 0. This saves reading the clock for each call. */
  since = 0;
  label: string | null = null;
  /** The value of `RunningHandlers.subscribeCount` when it began. */
  subscribesBefore = 0;
  /** Its message is no job. */
  isLive = false;
  /** It was running when `drain()` began. */
  predatesDrain = false;
  /** The live subscriptions whose `subscribe()` it has awaited. */
  streams: readonly Stream[] = NO_STREAMS;

  constructor(runs: RunningHandlers) {
    this.onDone = () => {
      runs.hasFinishedLive ||= this.isLive;
      runs.settled(this);
    };
    this.onFailed = (cause) => {
      runs.onFailed(this.message!, cause);
      runs.settled(this);
    };
  }

  addStream(stream: Stream): void {
    this.streams = [...this.streams.filter(({ active }) => active), stream];
  }
}

export class RunningHandlers {
  readonly onFailed: (message: Message, cause: unknown) => void;
  /** Called when a handler has begun to hang, and with false when one has stopped. */
  onHanging: (hasBegun: boolean) => void = () => {};
  /** Called after each check, so at least once a second while handlers run. */
  onCheck: () => void = () => {};
  /** A handler of a live message has succeeded since `takeFinishedLive`. */
  hasFinishedLive = false;
  private readonly spare: RunningHandler[] = [];
  private readonly events: Emitter;
  private readonly warnAfter: number;
  /** Bounded by `maxInFlight`. */
  private readonly all: RunningHandler[] = [];
  /** Handlers that hung at the last check. `warned` holds all that ever did. */
  private hanging = new Set<string>();
  private readonly warned = new Set<string>();
  private timer: ReturnType<typeof setTimeout> | undefined = undefined;
  private isStopped = false;
  /** How many live subscriptions the agent has made. */
  private subscribeCount = 0;

  constructor(events: Emitter, warnAfter: number, onFailed: (message: Message, cause: unknown) => void) {
    this.onFailed = onFailed;
    this.events = events;
    this.warnAfter = warnAfter;
  }

  /** Whether each running handler is that of a task. */
  get areAllTasks(): boolean {
    return this.all.every(({ slot }) => slot === NO_SLOT);
  }

  get size(): number {
    return this.all.length;
  }

  /** Whether a handler had exceeded `warnAfter` at the last check. */
  get hasHanging(): boolean {
    return this.hanging.size > 0;
  }

  /** Whether the agent has subscribed since a running handler began. That handler may await the messages. */
  get mayAwaitSubscription(): boolean {
    return this.firstNeeded < this.subscribeCount;
  }

  /** The `order` of the first subscription that a running handler may have made. */
  get firstNeeded(): number {
    return this.all.reduce((first, run) => Math.min(first, run.subscribesBefore), this.subscribeCount);
  }

  /** Whether a running handler still has a subscription that it made. */
  get hasOpenStream(): boolean {
    return this.all.some(({ streams }) => streams.some(({ active }) => active));
  }

  /** The agent has now made `count` live subscriptions. Resolves with the handler that awaits the last one. */
  async noteSubscribe(count: number): Promise<RunningHandler | undefined> {
    // A calling handler counts as running only once it has returned its promise.
    await null;
    this.subscribeCount = count;
    return this.all.length === 0 ? undefined : await this.caller();
  }

  beginDrain(): void {
    // A handler that calls `drain()` counts as running only once it has returned its promise.
    queueMicrotask(() => {
      for (const run of this.all) run.predatesDrain = true;
    });
  }

  /** Names a few of the running handlers. */
  handlers(): string[] {
    return [...new Set(this.all.map(({ handler }) => handler))].slice(0, MAX_LISTED);
  }

  /** The time and the topic of the handler that has shown no progress for longest. */
  oldest(): { longest: number; topic: string } {
    const now = Math.ceil(performance.now());
    let oldest: RunningHandler | undefined;
    for (const run of this.all) if (ageOf(run, now) > (oldest ? ageOf(oldest, now) : -1)) oldest = run;
    return oldest ? { longest: ageOf(oldest, now), topic: oldest.message!.topic } : { longest: 0, topic: '' };
  }

  /** Whether live messages got handled since the last call. That proves nothing about a running job, which may hang. */
  takeFinishedLive(): boolean {
    const { hasFinishedLive } = this;
    this.hasFinishedLive = false;
    return hasFinishedLive && this.all.every(({ isLive }) => isLive);
  }

  /** Whether a mailbox waits for a handler that hangs. */
  get hangsOnJob(): boolean {
    const now = Math.ceil(performance.now());
    return this.all.some((run) => run.message!.isOwed && ageOf(run, now) >= this.warnAfter);
  }

  /** The caller sets `outcome`, and calls `onDone` or `onFailed` once, when the handler has ended. */
  begin(handler: string, message: Handled, slot: HandlerSlot): RunningHandler {
    const run = this.spare.pop() ?? new RunningHandler(this);
    run.handler = handler;
    run.message = message;
    run.slot = slot;
    run.subscribesBefore = this.subscribeCount;
    run.index = this.all.length;
    this.all.push(run);
    if (this.timer === undefined) this.lookLater();
    return run;
  }

  settled(run: RunningHandler): void {
    this.end(run);
    run.message = null;
    run.slot = null;
    run.outcome = null;
    run.since = 0;
    run.label = null;
    run.isLive = false;
    run.predatesDrain = false;
    run.streams = NO_STREAMS;
    if (this.spare.length < MAX_SPARE) this.spare.push(run);
  }

  private end(run: RunningHandler): void {
    if (run.index < 0) return;
    const last = this.all.pop()!;
    if (last !== run) {
      last.index = run.index;
      this.all[run.index] = last;
    }
    run.index = -1;
    run.slot!.vacate(run.message!);
  }

  stop(): void {
    this.isStopped = true;
    clearTimeout(this.timer);
  }

  /** Stops counting the handler that awaits the caller. One that awaits `drain()` would wait for itself. */
  async excuseCaller(): Promise<void> {
    const caller = await this.caller();
    if (caller !== undefined) this.end(caller);
  }

  /**
   * Finds the handler that awaits the caller, if any.
   *
   * A V8 stack trace lists the async functions that await the current one. So a uniquely named function
   * awaits each handler, and the trace shows which one is the caller. AsyncLocalStorage would slow every
   * promise of the process, and could not tell whether a call is awaited.
   */
  async caller(): Promise<RunningHandler | undefined> {
    // Lets the handler return its promise. An async function that returns another promise follows it one step
    // later.
    await null;
    await null;
    for (const run of this.all) run.label ??= awaitByName(run.outcome);
    const { stackTraceLimit } = Error;
    Reflect.set(Error, 'stackTraceLimit', STACK_DEPTH);
    const stack = String(new Error().stack);
    Reflect.set(Error, 'stackTraceLimit', stackTraceLimit);
    return this.all.find(({ label }) => stack.includes(label!));
  }

  private lookLater(): void {
    if (this.isStopped) return;
    this.timer = setTimeout(() => this.look(), Math.min(this.warnAfter / LOOKS, MAX_LOOK_INTERVAL));
    this.timer.unref?.();
  }

  private look(): void {
    const now = Math.ceil(performance.now());
    const hanging = new Map<string, Message>();
    for (const run of this.all) if (ageOf(run, now) >= this.warnAfter) hanging.set(run.handler, run.message!);
    for (const [handler, message] of hanging) if (!this.hanging.has(handler)) this.warn(handler, message);
    if ([...this.hanging].some((handler) => !hanging.has(handler))) this.onHanging(false);
    this.hanging = new Set(hanging.keys());
    this.timer = undefined;
    if (this.all.length > 0) this.lookLater();
    this.onCheck();
  }

  private warn(handler: string, { topic, from }: Message): void {
    const isFirst = !this.warned.has(handler) && this.warned.size < MAX_WARNED;
    if (isFirst) this.warned.add(handler);
    const message = `The handler of '${handler}' has not ended after ${this.warnAfter} ms with a message on ${topic} from ${from}, and counts against maxInFlight. Give its work a time limit, or raise warnAfter.`;
    this.events.warning({ code: 'HANDLER_HANGS', message, handler, topic, from }, isFirst);
    this.onHanging(true);
  }
}

/** Milliseconds since the handler was first seen here, or since its last `working()`. */
function ageOf(run: RunningHandler, now: number): number {
  run.since ||= now;
  return now - Math.max(run.since, run.message!.workedAt ?? 0);
}

/** Returns the name of a new function that awaits `outcome`. */
function awaitByName(outcome: PromiseLike<unknown> | null): string {
  const label = `flowbusHandler_${++labels}_`;
  const wait = async (): Promise<void> => void (await outcome);
  void Object.defineProperty(wait, 'name', { value: label })();
  return label;
}
