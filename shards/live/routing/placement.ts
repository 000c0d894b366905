/**
 * Picks the shard for a connection. Correctness never depends on it: the directory says where each agent is.
 */
import { hash } from 'node:crypto';
import HashRing from 'hashring';

/** The state of the shards that placement depends on. */
export interface ShardLoads {
  /** Whether the shard can take one more connection. */
  isLive(slot: number): boolean;
  /** The connections of a live shard, including those still being handed to it. */
  connections(slot: number): number;
}

/** Replaces hashring's own hashing, whose object and buffer per key cost four times as much as the hash. */
function sha256(key: string): Buffer {
  return Buffer.from(hash('sha256', key, 'hex'), 'hex');
}

export class Placement {
  readonly #slots: number;
  readonly #ring: HashRing;
  readonly #loads: ShardLoads;
  #next = 0;

  /** Uses the first `slots` shards. Dead ones count too, so an agent returns to its shard after a restart. */
  constructor(slots: number, loads: ShardLoads) {
    this.#slots = slots;
    this.#loads = loads;
    const names: string[] = [];
    for (let slot = 0; slot < slots; slot++) names.push(String(slot));
    this.#ring = new HashRing(names, sha256);
  }

  /** Places by the hash alone, whichever shards are live. */
  static over(slots: number, sparesFirst = false): Placement {
    return new Placement(slots, { isLive: (slot) => slot > 0 || !sparesFirst, connections: () => 0 });
  }

  /**
   * Returns the slot of a live shard, or -1 if there is none. An agentId keeps its slot while that is live.
   */
  place(agentId: string | null): number {
    return agentId === null ? this.#leastLoaded() : this.#byAgent(agentId);
  }

  /**
   * Uses `range`, because `get` caches keys in a plain object and trips over agentIds such as `__proto__`.
   * The whole ring is walked only when the first choice is down. Its agents then spread over all other
   * shards.
   */
  #byAgent(agentId: string): number {
    const first = Number(this.#ring.range(agentId, 1)[0]);
    if (this.#loads.isLive(first)) return first;
    for (const name of this.#ring.range(agentId, this.#slots)) {
      if (this.#loads.isLive(Number(name))) return Number(name);
    }
    return -1;
  }

  /** Takes equally loaded shards in turn, so that a burst between two load reports is spread too. */
  #leastLoaded(): number {
    let best = -1;
    let least = Number.POSITIVE_INFINITY;
    for (let i = 0; i < this.#slots; i++) {
      const slot = (this.#next + i) % this.#slots;
      if (!this.#loads.isLive(slot)) continue;
      const connections = this.#loads.connections(slot);
      if (connections < least) {
        least = connections;
        best = slot;
      }
    }
    if (best >= 0) this.#next = (best + 1) % this.#slots;
    return best;
  }
}
