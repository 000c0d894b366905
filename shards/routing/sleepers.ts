/**
 * The shards of the node that have no process yet. The primary starts one when the load needs it, or when a
 * new mailbox hashes to it. A sleeping shard has no agents, mailboxes or dead letters.
 */
import type { Chores } from '../../lib/chores.js';
import { WorkQueue } from '../../lib/work-queue.js';
import type { Peer } from './peer.js';

/** How long a callback waits for a shard to start (ms). It then runs anyway, and finds the shard down. */
const START_LIMIT = 8000;

export class Sleepers {
  /** Asks the primary to start a shard. */
  wake: (slot: number) => void;
  readonly #peers: readonly (Peer | null)[];
  /** The shards that have never greeted this worker. */
  readonly #asleep: Set<number>;
  /** The shards that the primary has not reported as ready. Other workers may not know them yet. */
  readonly #unready: Set<number>;
  /** By slot. Each callback is a consume request, so the limits on those bound the lists. */
  readonly #waiting: Map<number, { callbacks: (() => void)[]; timer: NodeJS.Timeout }>;
  readonly #due: WorkQueue;

  constructor(slots: readonly number[], peers: readonly (Peer | null)[], chores: Chores) {
    this.wake = () => {};
    this.#peers = peers;
    this.#asleep = new Set(slots);
    this.#unready = new Set(slots);
    this.#waiting = new Map();
    this.#due = new WorkQueue(chores, 'requests for a shard that has started');
  }

  get size(): number {
    return this.#asleep.size;
  }

  has(slot: number): boolean {
    return this.#asleep.has(slot);
  }

  /** Whether the shard sleeps or is still starting. */
  mustWaitFor(slot: number): boolean {
    return this.#asleep.has(slot) || this.#unready.has(slot);
  }

  /** Runs `callback` once the shard is ready, and wakes the shard if need be. Callbacks keep their order. */
  whenAwake(slot: number, callback: () => void): void {
    const waiting = this.#waiting.get(slot);
    if (waiting !== undefined) waiting.callbacks.push(callback);
    else if (this.mustWaitFor(slot)) {
      const timer = setTimeout(() => this.#run(slot), START_LIMIT).unref();
      this.#waiting.set(slot, { callbacks: [callback], timer });
      this.wake(slot);
    } else if (this.#due.isEmpty) callback();
    else this.#due.add(callback);
  }

  /** The shard has greeted this worker. Returns true if it slept until now. */
  greeted(slot: number): boolean {
    return this.#asleep.delete(slot);
  }

  /** The primary reports that the shard is ready. */
  ready(slot: number): void {
    this.#unready.delete(slot);
    this.runIfReady(slot);
  }

  /** The primary's report and the shard's state come in either order, so call this after each. */
  runIfReady(slot: number): void {
    if (!this.mustWaitFor(slot) && this.#peers[slot]?.up) this.#run(slot);
  }

  #run(slot: number): void {
    const waiting = this.#waiting.get(slot);
    if (waiting === undefined) return;
    this.#waiting.delete(slot);
    clearTimeout(waiting.timer);
    this.#due.addEach(waiting.callbacks, (callback) => callback());
  }
}
