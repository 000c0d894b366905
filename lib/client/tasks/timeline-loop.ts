/**
 * Runs a plain generator as the iterator of a `for await`. An async generator would make five promises for each piece
 * of text, and this makes two at most.
 */
import { FollowedEvent, type TaskStep } from './followed-event.js';

/** It yields the events for the loop, and promises whose outcome it wants back. */
export type Events = Generator<FollowedEvent | Promise<unknown>, undefined, unknown>;
type Next = IteratorResult<TaskStep>;

export class TimelineLoop implements AsyncIterator<TaskStep> {
  readonly #events: Events;
  readonly #stop: AbortController;
  /** The calls that have no outcome yet, and the latest of them. */
  #open = 0;
  #last!: Promise<Next>;

  /** `stop` must end the wait of `events`. */
  constructor(events: Events, stop: AbortController) {
    this.#events = events;
    this.#stop = stop;
  }

  readonly next = (): Promise<Next> => this.#inTurn(this.#resume);

  readonly return = (): Promise<Next> => {
    this.#stop.abort();
    return this.#inTurn(() => this.#run('return', undefined));
  };

  readonly #resume = (value?: unknown): Next | Promise<Next> => this.#run('next', value);
  readonly #fail = (error: unknown): Next | Promise<Next> => this.#run('throw', error);

  #inTurn(call: () => Next | Promise<Next>): Promise<Next> {
    this.#last = this.#open++ === 0 ? Promise.resolve(call()) : this.#last.then(call, call);
    return this.#last;
  }

  #run(how: 'next' | 'throw' | 'return', given: unknown): Next | Promise<Next> {
    try {
      const result = how === 'next' ? this.#events.next(given) : this.#events[how](given as undefined);
      if (!result.done && !(result.value instanceof FollowedEvent))
        return result.value.then(this.#resume, this.#fail);
      this.#open--;
      return result as Next;
    } catch (error) {
      this.#open--;
      return Promise.reject(error);
    }
  }
}
