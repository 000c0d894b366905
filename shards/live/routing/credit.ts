/**
 * Credit says how many bytes an agent may publish. It is renewed as messages are routed, unless a slow
 * subscriber holds the agent. An agent that obeys holds by topic keeps its credit while single topics are
 * held. If an agent publishes without credit, its connection is not read until the hold ends.
 */
import { URGENT_ALLOWANCE } from '../../../lib/wire/frame.js';
import { ALL_TOPICS, type Publisher, TopicCounts } from './holds.js';
import type { Sink } from './sink.js';

/**
 * The window starts at this size. It doubles, up to the configured one, each time it is used up without a
 * hold.
 */
const FIRST_WINDOW = 256 * 1024;

export type CreditState = Pick<Credit, 'published' | 'limit' | 'window' | 'byTopic'>;

/** The connection whose input the credit limits. */
interface Input {
  readonly sink: Sink | null;
  pause(): void;
}

export class Credit implements Publisher {
  /** Bytes published on this connection, and the limit for them. */
  published = 0;
  limit: number;
  window: number;
  /** The topics on which slow subscribers hold the agent. ALL_TOPICS stands for every topic. */
  readonly holds = new TopicCounts();
  /** The connection is not read. */
  paused = false;
  #byTopic = false;
  /** The largest window, as configured and as narrowed for this agent. */
  readonly #configured: number;
  #most: number;
  /** With less credit than this, the agent's next message might not fit. */
  readonly #least: number;
  readonly #input: Input;

  /** `most` is the largest window, and `largest` the largest message (bytes). */
  constructor(most: number, largest: number, input: Input) {
    this.#configured = most;
    this.#most = most;
    this.#least = largest;
    this.window = Math.min(FIRST_WINDOW, most);
    this.limit = this.window;
    this.#input = input;
  }

  /** The connection obeys holds by topic. */
  get byTopic(): boolean {
    return this.#byTopic;
  }

  /** The agent gets no more credit. */
  get isHeld(): boolean {
    return this.#byTopic ? this.holds.has(ALL_TOPICS) : this.holds.size !== 0;
  }

  /** Keeps the window at `bytes` or less, as far as the largest message allows. Granted credit stays. */
  narrow(bytes: number): void {
    this.#most = Math.min(this.#configured, Math.max(Math.ceil(bytes), this.#least));
    this.window = Math.min(this.window, this.#most);
  }

  /** Starts over for a new connection. */
  renew(): void {
    this.published = 0;
    this.limit = this.window;
    this.paused = false;
    this.#byTopic = false;
  }

  state(): CreditState {
    const { published, limit, window, byTopic } = this;
    return { published, limit, window, byTopic };
  }

  /** Goes on with the credit that the connection had on another shard. */
  takeOver({ published, limit, window, byTopic }: CreditState): void {
    this.published = published;
    this.limit = limit;
    this.window = window;
    this.#byTopic = byTopic;
  }

  /** Switches the connection to holds by topic, and sends it the current ones. */
  holdByTopic(): void {
    if (this.#byTopic) return;
    const wasHeld = this.isHeld;
    this.#byTopic = true;
    for (const topic of this.holds.keys()) if (topic !== ALL_TOPICS) this.#input.sink?.hold?.(topic, true);
    if (wasHeld && !this.isHeld) this.#letGo();
  }

  /** Counts published bytes, and grants more credit when it runs low. */
  charge(bytes: number): void {
    this.published += bytes;
    if (!this.#isLow) return;
    if (!this.isHeld) this.#grant();
    else if (this.published > this.limit + URGENT_ALLOWANCE && !this.paused) {
      this.paused = true;
      this.#input.pause();
    }
  }

  hold(topic: string): void {
    if (this.holds.add(topic) && this.#byTopic && topic !== ALL_TOPICS) this.#input.sink?.hold?.(topic, true);
  }

  unhold(topic: string): void {
    const wasHeld = this.isHeld;
    if (!this.holds.remove(topic)) return;
    if (this.#byTopic && topic !== ALL_TOPICS) this.#input.sink?.hold?.(topic, false);
    if (wasHeld && !this.isHeld) this.#letGo();
  }

  get #isLow(): boolean {
    return this.limit - this.published <= Math.max(this.window >> 1, this.#least);
  }

  #letGo(): void {
    this.window = Math.min(FIRST_WINDOW, this.window);
    if (this.#isLow || this.paused) this.#grant();
  }

  #grant(): void {
    this.window = Math.min(2 * this.window, this.#most);
    this.limit = this.published + this.window;
    this.#input.sink?.credit(this.limit);
    if (!this.paused) return;
    this.paused = false;
    this.#input.sink?.resume();
  }
}
