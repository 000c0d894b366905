/** Calls the handler of a job. The job is acked when its handler ends, unless the handler has acked or nacked it. */
import { describe } from '../../errors.js';
import { isPromise } from '../message.js';
import { isOver } from '../receiving/backlog.js';
import type { Dispatch } from '../receiving/dispatch.js';
import type { RunningHandler } from '../receiving/running-handlers.js';
import type { OwnAddress } from '../requests/own-address.js';
import type { AssuredMessage } from './assured-message.js';
import type { ClientConsumer, ClientConsumers } from './consumers.js';
import type { HandlerSlots } from './handler-slots.js';
import type { WaitingJobs } from './waiting-jobs.js';

/** A job's lease is renewed as its handler starts if this fraction of it has passed. */
export const SPENT_PART = 0.1;

export class JobCalls {
  private readonly dispatch: Dispatch;
  private readonly consumers: ClientConsumers;
  private readonly slots: HandlerSlots;
  private readonly waiting: WaitingJobs;
  private readonly own: OwnAddress;

  constructor(
    dispatch: Dispatch,
    consumers: ClientConsumers,
    slots: HandlerSlots,
    waiting: WaitingJobs,
    own: OwnAddress,
  ) {
    this.dispatch = dispatch;
    this.consumers = consumers;
    this.slots = slots;
    this.waiting = waiting;
    this.own = own;
  }

  /** `waited`: how much of the lease may have passed (ms). */
  run(message: AssuredMessage, waited: number, deadline: number): void {
    const consumer = this.consumers.of(message);
    if (consumer === null) return;
    // The mailbox makes a dead letter of an expired job.
    if (consumer.most === 0 || isOver(deadline)) {
      message.release();
      return;
    }
    if (consumer.room <= 0) {
      this.waiting.refuse([{ consumer, message }]);
      return;
    }
    // Give the handler a whole lease. A retry counts as an attempt only once the broker knows that it has
    // started.
    if (waited > message.lease * SPENT_PART || message.attempt > 1) message.working();
    message.holder = consumer.inFlight;
    message.startedAt = performance.now();
    this.slots.endReservation(consumer);
    consumer.running++;
    const { handlers } = this.dispatch;
    try {
      const result = message.isSuspect ? this.handleAlone(consumer, message) : this.handle(consumer, message);
      if (isPromise(result)) {
        const run = handlers.runs.begin(consumer.name, message, handlers.occupy());
        consumer.inFlight.add(message);
        run.outcome = Promise.resolve(result).then(
          (value) => this.done(consumer, message, value, run),
          (cause) => this.failed(consumer, message, cause, run),
        );
      } else this.done(consumer, message, result, null);
    } catch (cause) {
      this.failed(consumer, message, cause, null);
    }
  }

  private handle({ handler }: ClientConsumer, message: AssuredMessage): unknown {
    return handler === null ? this.own.handleJob(message) : handler(message);
  }

  private handleAlone(consumer: ClientConsumer, message: AssuredMessage): Promise<unknown> {
    // After a broker crash, a second copy of the suspect may be waiting here. That copy must not be returned.
    consumer.inFlight.add(message);
    this.waiting.refuse();
    return this.slots.isolation.run(consumer, message, () => this.handle(consumer, message));
  }

  private done(
    consumer: ClientConsumer,
    message: AssuredMessage,
    value: unknown,
    run: RunningHandler | null,
  ): void {
    // A handler that heeds its signal may return before its work is done.
    if (message.hasAborted && message.isOpen) {
      this.failed(consumer, message, message.signal.reason, run);
      return;
    }
    if (message.replyTo !== null && value !== undefined) this.own.replies.answer(message, value);
    void message.ack();
    this.noteFinished(consumer, message, run);
    run?.onDone();
  }

  private failed(
    consumer: ClientConsumer,
    message: AssuredMessage,
    cause: unknown,
    run: RunningHandler | null,
  ): void {
    void message.nack(cause ?? describe(cause));
    this.noteFinished(consumer, message, run);
    if (!message.isLost) this.dispatch.handlers.failed(message, cause);
    run?.onDone();
  }

  private noteFinished(consumer: ClientConsumer, message: AssuredMessage, run: RunningHandler | null): void {
    this.waiting.finished++;
    this.consumers.finished(consumer, message);
    if (!this.dispatch.hasWaiting) return;
    // A synchronous handler blocks all slots.
    const part = run === null ? 1 : 1 / this.dispatch.handlers.maxInFlight;
    this.dispatch.share.jobEnded(part * (performance.now() - message.startedAt), consumer.settings.mayWait);
  }
}
