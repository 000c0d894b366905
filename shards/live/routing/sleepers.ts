/**
 * The shards of the node that have no process yet. The primary starts one when the load needs it, or when a
 * new mailbox is placed on it. A sleeping shard has no agents, mailboxes or dead letters.
 *
 * A shard may find no room in shared memory. Shard 0 then gets the requests that were meant for it.
 */
import type { Chores } from '../../base/queues/chores.js';
import { WorkQueue } from '../../base/queues/work-queue.js';
import type { Peer } from './peer.js';

/** How long a callback waits for a shard to start (ms). It then runs anyway, and finds the shard down. */
const START_LIMIT = 8000;
/** This shard never sleeps. */
const STAND_IN = 0;

type OnAwake = (slot: number) => void;

export class Sleepers {
  /** Asks the primary to start a shard. */
  wake: (slot: number) => void = () => {};
  readonly #peers: readonly (Peer | null)[];
  /** The shards that have never greeted this engine. */
  readonly #asleep: Set<number>;
  /** The shards that the primary has not reported as ready. Other engines may not know them yet. */
  readonly #unready: Set<number>;
  /**
   * The shards that once found no room. They stay listed if they start later. Otherwise two engines could
   * create one copy of a mailbox at the same moment, one on each shard.
   */
  readonly #refused = new Set<number>();
  /** By slot. Each callback is a consume request, so the limits on those bound the lists. */
  readonly #waiting = new Map<number, { callbacks: OnAwake[]; timer: NodeJS.Timeout }>();
  readonly #due: WorkQueue;

  constructor(slots: readonly number[], peers: readonly (Peer | null)[], chores: Chores) {
    this.#peers = peers;
    this.#asleep = new Set(slots);
    this.#unready = new Set(slots);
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

  /** The shards that sleep on for want of shared memory. */
  get withoutRoom(): number[] {
    return [...this.#refused.intersection(this.#asleep)].sort((a, b) => a - b);
  }

  /** The shard that gets the requests for `slot`. */
  hostFor(slot: number): number {
    return this.#refused.has(slot) ? STAND_IN : slot;
  }

  /**
   * Runs `callback` once the shard is ready, and wakes the shard if need be. Callbacks keep their order. They get
   * `slot`, or its stand-in if the shard has found no room meanwhile.
   */
  whenAwake(slot: number, callback: OnAwake): void {
    const waiting = this.#waiting.get(slot);
    if (waiting !== undefined) waiting.callbacks.push(callback);
    else if (this.mustWaitFor(slot)) {
      const timer = setTimeout(() => this.#run(slot), START_LIMIT).unref();
      this.#waiting.set(slot, { callbacks: [callback], timer });
      this.wake(slot);
    } else if (this.#due.isEmpty) callback(slot);
    else this.#due.add(() => callback(slot));
  }

  /** The shard has greeted this engine. Returns true if it slept until now. */
  greeted(slot: number): boolean {
    return this.#asleep.delete(slot);
  }

  /** The primary reports that the shard is ready. */
  ready(slot: number): void {
    this.#unready.delete(slot);
    this.runIfReady(slot);
  }

  /** The primary reports the shards that have found no room so far. */
  noRoom(slots: readonly number[]): void {
    for (const slot of slots) {
      this.#refused.add(slot);
      this.#run(slot);
    }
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
    this.#due.addEach(waiting.callbacks, (callback) => callback(this.hostFor(slot)));
  }
}
