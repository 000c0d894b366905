/** What an engine's live path must know of the node and of its configuration. */
import type { LimitTables } from '../../base/runtime/node-limits.js';

export interface ExchangeSettings {
  node: string;
  slot: number;
  incarnation: number;
  /** The node's engine slots: one per shard, then one for the gateway if the node has one. */
  engines: number;
  shards: number;
  /** The shards that had never been started when this engine was. Default: none. */
  asleep?: readonly number[];
  /** The backlog limit of one connection (bytes). */
  backlog: number;
  /** The memory for all backlogs of all engines that share `limitTables` (bytes). */
  totalBacklog: number;
  limitTables?: LimitTables;
  /** The memory for the message ids that this engine's mailboxes remember (bytes). */
  knownIds?: number;
  /** The messages of open tasks that one mailbox may have, for the memory of their index. */
  taskMessages?: number;
  /** The promise values, budgets, schedules and links that one shard may have. */
  keptMessages?: number;
  /** How long a backlog that makes no progress may hold its publishers (ms). */
  stallLimit: number;
  /** How long an agent that reports no `warnAfter` may show no progress (ms). */
  stuckAfter: number;
  /** How long another node may be silent before it loses its mailboxes and copies (ms). */
  failoverAfter: number;
  /** The largest publish credit of a connection (bytes). */
  window: number;
  maxPayload: number;
  maxTopics: number;
  /** The counters for outgoing traffic. A shard counts traffic to agents, the gateway to other nodes. */
  out: OutCells;
}

/** Indexes into the counters. */
export interface OutCells {
  readonly frames: number;
  readonly bytes: number;
  readonly batches: number;
}
