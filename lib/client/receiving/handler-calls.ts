/** Calls handlers, and settles their outcomes. A promise keeps one of the `maxInFlight` slots until it settles. */
import { describe, FlowbusError } from '../../errors.js';
import type { TaskFailure } from '../../wire/task.js';
import type { Emitter } from '../events.js';
import { masked } from '../masking.js';
import { type Handler, isPromise, type Message } from '../message.js';
import type { Settings } from '../options.js';
import { Cycle } from './cycle.js';
import { FailureLog } from './failure-log.js';
import { type HandlerSlot, RunningHandlers } from './running-handlers.js';

/** A subscription, as far as a call needs to know it. */
export interface Callee {
  readonly pattern: string;
  readonly handler: Handler;
  readonly active: boolean;
  /** Its own `maxInFlight`, which applies within the agent's. */
  readonly limit: { readonly maxInFlight: number; occupy(outer: HandlerSlot): HandlerSlot } | null;
}

export class HandlerCalls implements HandlerSlot {
  readonly cycle = new Cycle();
  readonly runs: RunningHandlers;
  readonly maxInFlight: number;
  /** Slots that are kept free for a mailbox. */
  reserved = 0;
  /** The agent was closed, so no handler may start. */
  isStopped = false;
  onVacated: () => void = () => {};
  private readonly events: Emitter;
  private readonly failureLog = new FailureLog();
  private inFlight = 0;

  constructor(events: Emitter, { maxInFlight, warnAfter }: Settings) {
    this.events = events;
    this.maxInFlight = maxInFlight;
    this.runs = new RunningHandlers(events, warnAfter, (message, cause) => this.failed(message, cause));
  }

  /** How many more handlers may start. */
  get free(): number {
    return this.maxInFlight - this.inFlight - this.reserved;
  }

  call(callee: Callee, message: Message): void {
    if (!callee.active || this.isStopped) return;
    try {
      const result = callee.handler(message);
      if (isPromise(result))
        this.await(callee.pattern, message, result, callee.limit?.occupy(this.occupy()) ?? this.occupy());
      else this.runs.hasFinishedLive = true;
    } catch (cause) {
      this.failed(message, cause);
    }
  }

  /** Takes a slot for an async handler that has started. */
  occupy(): HandlerSlot {
    this.inFlight++;
    this.cycle.countAsync();
    return this;
  }

  vacate(): void {
    this.inFlight--;
    this.onVacated();
  }

  /** Keeps the slot taken until the promise of the handler settles. */
  await(handler: string, message: Message, result: PromiseLike<unknown>, slot: HandlerSlot): void {
    const run = this.runs.begin(handler, message, slot);
    run.isLive = true;
    // A foreign thenable might call back twice.
    run.outcome = Promise.resolve(result).then(run.onDone, run.onFailed);
  }

  /** Prints the failure unless the program listens to `error`. Returns whether it has. */
  logFailedTask(id: string, failure: TaskFailure): boolean {
    if (this.events.hasErrorListener) return false;
    this.failureLog.add(id, failure);
    return true;
  }

  failedTask(name: string, cause: unknown): void {
    const text = `An attempt of the task ${name} failed: ${masked(describe(cause))}`;
    this.events.error(new FlowbusError('HANDLER_FAILED', text, { cause }));
  }

  failed({ topic, from }: Message, cause: unknown): void {
    const text = `A message handler threw on a message on ${topic} from ${from}: ${masked(describe(cause))}`;
    this.events.error(new FlowbusError('HANDLER_FAILED', text, { cause }));
  }
}
