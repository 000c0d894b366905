/**
 * Subscriptions that a `for await` loop reads. Each has an ordinary handler with one slot, which runs until the loop
 * asks for the next message. So the dispatch bounds the waiting messages, slows publishers, and acks jobs.
 */
import { FlowbusError } from '../../errors.js';
import type { Line } from '../connection/line.js';
import { ASYNC_DISPOSE } from '../disposing.js';
import type { Handler, Message } from '../message.js';
import type { EndingSubscription, SubscribeOptions, Subscription } from './subscriptions.js';

/** Options of `subscribe()` without a handler. */
export type LoopOptions = Omit<SubscribeOptions, 'maxInFlight'>;

/** A subscription without a handler. Read it with `for await`. Leaving the loop unsubscribes. */
export interface Messages extends Subscription, AsyncIterable<Message> {}

/** One call of the handler, which lasts until `finish`. */
interface Iteration {
  readonly message: Message;
  readonly finish: () => void;
}

const LEFT = 'The consumer left its loop before it had finished this job.';

/** The loops of one agent. */
export class Loops {
  readonly #line: Line;
  /** The limits on subscriptions and mailboxes bound it. */
  readonly #open = new Set<Loop>();

  constructor(line: Line) {
    this.#line = line;
    line.ended.catch(() => {
      for (const loop of this.#open) loop.end();
    });
  }

  async open(
    options: SubscribeOptions | undefined,
    subscribe: (handler: Handler, options: SubscribeOptions) => Promise<Subscription>,
  ): Promise<Messages> {
    if (options?.maxInFlight !== undefined)
      throw new FlowbusError(
        'BAD_OPTION',
        'A loop takes one message at a time. maxInFlight needs a handler.',
      );
    const loop = new Loop(this.#line);
    const end = (): void => {
      this.#open.delete(loop);
      loop.end();
    };
    this.#open.add(loop);
    const subscription = await subscribe((message) => loop.take(message), {
      ...options,
      maxInFlight: 1,
    }).catch((error: unknown) => {
      end();
      throw error;
    });
    (subscription as EndingSubscription).whenEnded(end);
    const leave = (): Promise<void> => {
      // This comes first, or the mailbox could send the job straight back.
      const left = subscription.unsubscribe();
      loop.leave();
      return left;
    };
    return {
      pattern: subscription.pattern,
      unsubscribe: () => subscription.unsubscribe(),
      everywhere: () => subscription.everywhere(),
      [Symbol.asyncIterator]: () => loop.read(leave),
      [ASYNC_DISPOSE]: leave,
    };
  }
}

class Loop {
  readonly #line: Line;
  /** The handler's one slot bounds it. */
  readonly #waiting: Iteration[] = [];
  /** The iteration whose message the body of the loop has. */
  #current: Iteration | undefined;
  #isRead = false;
  #hasEnded = false;
  #wake: (() => void) | undefined;

  constructor(line: Line) {
    this.#line = line;
  }

  take(message: Message): Promise<void> {
    return new Promise((finish) => {
      this.#waiting.push({ message, finish });
      if (this.#hasEnded) this.end();
      this.#wake?.();
    });
  }

  async *read(leave: () => Promise<void>): AsyncGenerator<Message, void> {
    if (this.#isRead)
      throw new FlowbusError('BAD_OPTION', 'A subscription serves only one loop. Subscribe once for each.');
    this.#isRead = true;
    try {
      while (!this.#hasEnded) {
        const iteration = this.#waiting.shift();
        this.#current = iteration;
        if (iteration === undefined) await new Promise<void>((resolve) => (this.#wake = resolve));
        else yield iteration.message;
        this.#current = undefined;
        iteration?.finish();
      }
      this.#line.checkOpen();
    } catch (error) {
      if ((error as FlowbusError).code !== 'CLOSED') throw error;
    } finally {
      await leave();
    }
  }

  /** No further message comes. The body of the loop may still finish its own. */
  end(): void {
    this.#hasEnded = true;
    for (const { message, finish } of this.#waiting.splice(0)) {
      void message.release();
      finish();
    }
    this.#wake?.();
  }

  /** An iterator cannot tell a `break` from a throw. So the job counts as failed, unless the body has acked it. */
  leave(): void {
    const iteration = this.#current;
    void iteration?.message.nack(LEFT);
    iteration?.finish();
  }
}
