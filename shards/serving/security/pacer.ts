/**
 * Publishes the messages that wait for their agent's rate. Each agent has one line, so a new connection does
 * not overtake the messages of an earlier one. Lines that wait for the same bucket take turns.
 */

import { Fifo } from '../../../lib/queues/fifo.js';
import { LONG_STRIDE, type Strides } from '../../base/queues/chores.js';
import type { Exchange } from '../../live/routing/exchange.js';
import { type Bucket, type Rate, UNLIMITED } from '../../live/routing/rate.js';

/** The messages of one connection that wait. */
export interface Waiting {
  readonly isEmpty: boolean;
  /** Publishes a few of the oldest messages, as far as `rate` allows. */
  release(rate: Rate): void;
}

interface Line {
  readonly agentId: string;
  rate: Rate;
  /** Oldest connection first. `Limiter.admit` bounds their number. */
  readonly queues: Fifo<Waiting>;
  /** The lines among which it waits. */
  parked: Set<Line> | null;
  /** Called when its last message has left. */
  onEmpty: (() => void) | null;
}

/** A timer is set again after this time (ms), because a very low rate would overflow it. */
const LONGEST_WAIT = 60_000;

export class Pacer {
  /** The ended connections whose messages still wait. */
  leftovers = 0;
  readonly #exchange: Exchange;
  readonly #lines = new Map<string, Line>();
  /** By the bucket that they wait for, or null if they only wait for a turn. Each has a timer or a chore. */
  readonly #parked = new Map<Bucket | null, Set<Line>>();
  #isLifted = false;

  constructor(exchange: Exchange) {
    this.#exchange = exchange;
  }

  /** The number of the agent's connections whose messages wait. */
  queuesOf(agentId: string): number {
    return this.#lines.get(agentId)?.queues.length ?? 0;
  }

  /** Whether a new message of the agent may go at once. If so, it has been paid for. */
  admit(agentId: string, rate: Rate, bytes: number): boolean {
    return this.#isLifted || (!this.#lines.has(agentId) && rate.admit(bytes, this.#exchange.clock));
  }

  /** Call this when a queue gets its first message. It leaves the line once it is empty. */
  add(agentId: string, rate: Rate, queue: Waiting): void {
    const line = this.#lines.get(agentId) ?? {
      agentId,
      rate,
      queues: new Fifo(),
      parked: null,
      onEmpty: null,
    };
    this.#lines.set(agentId, line);
    line.queues.push(queue);
    if (line.parked === null) this.#park(line);
  }

  /** Calls `onEmpty` when the agent's last waiting message has left. Returns false if none waits. */
  watch(agentId: string, onEmpty: () => void): boolean {
    const line = this.#lines.get(agentId);
    if (line !== undefined) line.onEmpty = onEmpty;
    return line !== undefined;
  }

  /** The agent has another rate. It applies to the waiting messages too. */
  change(agentId: string, rate: Rate): void {
    const line = this.#lines.get(agentId);
    if (line === undefined) return;
    line.rate = rate;
    this.#park(line);
  }

  /** Publishes all waiting messages, and lets later ones pass. A node that shuts down must not lose them. */
  lift(): void {
    this.#isLifted = true;
    for (const line of this.#lines.values()) {
      line.rate = UNLIMITED;
      while (line.queues.length > 0) this.#release(line);
    }
  }

  #park(line: Line): void {
    const bucket = line.rate.blocker(this.#exchange.clock);
    let lines = this.#parked.get(bucket);
    if (lines === undefined) {
      lines = new Set();
      this.#parked.set(bucket, lines);
      this.#serveLater(bucket, lines);
    }
    line.parked?.delete(line);
    line.parked = lines.add(line);
  }

  #serveLater(bucket: Bucket | null, lines: Set<Line>): void {
    const exchange = this.#exchange;
    const serve = (): void => {
      exchange.tick('publishing at a rate');
      exchange.chores.start('publishing at a rate', this.#serve(bucket, lines));
    };
    const wait = Math.ceil((bucket?.readyAt ?? 0) - exchange.clock);
    setTimeout(serve, Math.min(Math.max(wait, 1), LONGEST_WAIT)).unref();
  }

  *#serve(bucket: Bucket | null, lines: Set<Line>): Strides {
    // A line that has to wait again goes to the back of the set, and this loop reaches it there.
    for (const line of lines) {
      if (bucket?.isReady(this.#exchange.clock) === false) return this.#serveLater(bucket, lines);
      this.#release(line);
      if (line.queues.length > 0) this.#park(line);
      yield LONG_STRIDE;
    }
    this.#parked.delete(bucket);
  }

  #release(line: Line): void {
    const queue = line.queues.first()!;
    queue.release(line.rate);
    if (queue.isEmpty) line.queues.shift();
    if (line.queues.length > 0) return;
    line.parked?.delete(line);
    this.#lines.delete(line.agentId);
    line.onEmpty?.();
  }
}
