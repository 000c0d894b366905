/**
 * Decides when shard 0 leaves its core to the mesh engine. Agents and new mailboxes then go to the other shards. That
 * costs a message between nodes one more wake-up on each node, so it pays only under load.
 */

/** A mesh engine that needs less than this fraction of a core never gets one of its own. */
const LEAST_MESH = 0.15;
/** It keeps the core until it has needed less than half of what won it, for this many checks in a row. */
const PATIENCE = 10;

/**
 * Whether the busiest of `shards` processes would work less if the first had only the mesh engine. `mesh` and `agents`
 * are the work of the mesh engine and of all shards, in cores.
 */
export function gainsFromOwnCore(mesh: number, agents: number, shards: number): boolean {
  return shards > 1 && mesh >= LEAST_MESH && agents / (shards - 1) < mesh + agents / shards;
}

export class MeshCore {
  isOwn = false;
  #needlessChecks = 0;

  /** Call this when the number of active shards changes, or shard 0 needs help. */
  decide(mesh: number, agents: number, shards: number): void {
    this.isOwn = gainsFromOwnCore(this.isOwn ? 2 * mesh : mesh, agents, shards);
    this.#needlessChecks = 0;
  }

  /** Call this periodically. Returns true if agents should return to shard 0. */
  isNeedless(mesh: number, agents: number, shards: number): boolean {
    const isNeeded = !this.isOwn || gainsFromOwnCore(2 * mesh, agents, shards);
    this.#needlessChecks = isNeeded ? 0 : this.#needlessChecks + 1;
    return this.#needlessChecks >= PATIENCE;
  }
}
