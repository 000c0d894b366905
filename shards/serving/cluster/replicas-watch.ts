/**
 * Compares this node's `replicas` with that of the other nodes. A difference is never refused, because an operator
 * changes the setting node by node. Nodes without a data directory keep no mailboxes, so they do not count.
 */
import type { NodeStatus } from '../../../lib/mesh.js';
import { differenceOfReplicas, NODES_FOR_FAILOVER } from '../../../lib/telemetry/findings-of-setup.js';
import type { Logger } from '../../../lib/telemetry/log.js';

type Connected = ReadonlyMap<string, { readonly status: NodeStatus | null }>;

/** A difference is logged after this many checks, so that a new node can take the cluster's setting first. */
const WARN_AFTER = 8;

function othersIn(connected: Connected): (NodeStatus & { node: string })[] {
  return [...connected].flatMap(([node, { status }]) => (status?.journal ? { ...status, node } : []));
}

/**
 * Whether this node changes to `replicas: 2` now, which restarts its engines. All nodes do so once they can form a
 * majority, unless one of them is told to keep 1. Otherwise a node follows the others only while a restart costs little.
 */
export function shouldAdoptReplicas(own: NodeStatus, connected: Connected, isStarting: boolean): boolean {
  if (!own.journal || !own.adopts) return false;
  const others = othersIn(connected);
  if (isStarting && others.some(({ replicas }) => replicas > 1)) return true;
  if (own.retiring || !others.every(({ replicas, adopts }) => replicas > 1 || adopts)) return false;
  const staying = others.filter(({ retiring }) => !retiring).length + 1;
  if (staying >= NODES_FOR_FAILOVER) return true;
  return own.mailboxes === 0 && others.length > 0 && others.every(({ replicas }) => replicas > 1);
}

/**
 * Whether a node leaves new mailboxes to the nodes that would copy them. That takes two such nodes, because a single
 * one needs this node for its copies.
 */
export function leavesMailboxes(own: NodeStatus, connected: Connected): boolean {
  if (own.replicas > 1) return false;
  return othersIn(connected).filter(({ replicas, retiring }) => replicas > 1 && !retiring).length >= 2;
}

/** Logs each lasting difference once. */
export class ReplicasWatch {
  readonly #node: string;
  readonly #log: Pick<Logger, 'warn'>;
  #message: string | undefined;
  #checks = 0;

  constructor(node: string, log: Pick<Logger, 'warn'>) {
    this.#node = node;
    this.#log = log;
  }

  check(own: NodeStatus, connected: Connected): void {
    const problem = differenceOfReplicas([{ ...own, node: this.#node }, ...othersIn(connected)]);
    this.#checks = problem?.message === this.#message ? this.#checks + 1 : 1;
    this.#message = problem?.message;
    if (problem !== null && this.#checks === WARN_AFTER)
      this.#log.warn({ setting: 'replicas', nodes: problem.nodes }, problem.message);
  }
}
