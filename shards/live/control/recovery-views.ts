/** What the primary's recovery learns about the cluster from one of its shards. queries/recovery.ts has the calls between nodes. */
import type { NodeState } from '../../../lib/mesh.js';
import type { Trouble } from '../../../lib/telemetry/activity.js';
import type { RecoveryEvent, Subject } from '../../../lib/telemetry/recovery.js';

/** The primary sums the `copies` that have taken over on its shards, and notes one event. */
export type EngineEvent =
  RecoveryEvent | { readonly kind: 'copies'; readonly lost: string; readonly count: number };

/** The nodes of the cluster, as far as recovery cares. */
export interface Members {
  /** The live node with the lowest name. */
  readonly acting: string;
  /** The other live nodes that keep a record. */
  readonly others: readonly string[];
  readonly states: readonly (readonly [node: string, state: NodeState])[];
}

/** The present state of a subject. */
export interface Sighting {
  /** An `absent` agent has a record, and no session. A `silent` subject lives on a node that has not answered. */
  readonly state: 'present' | 'absent' | 'silent' | 'unknown';
  /** The epoch of an agent's latest session. */
  readonly epoch: number;
  /** The workers of a capability, the active shards of a node, or an agent's `finished` of `AgentActivity`. */
  readonly count: number;
  /** The most shards of a node. */
  readonly most: number;
}

export interface StuckAgent {
  readonly agentId: string;
  readonly epoch: number;
  readonly trouble: Trouble;
  /** See `describeTrouble`. */
  readonly description: string;
  /** How long it has shown no progress (ms). */
  readonly stalledFor: number;
  /** See `AgentActivity`. */
  readonly finished: number;
  /** It may be at a job whose lease has not run out. A plan would abort that. */
  readonly mayBeWorking: boolean;
  /** The groups of agents that do the same work as this one, with their sizes. */
  readonly crews: readonly { readonly subject: Subject; readonly size: number }[];
}

export interface Survey {
  /** One for each subject that was asked about. */
  readonly sightings: readonly Sighting[];
  readonly stuck: readonly StuckAgent[];
  /** Further stuck agents, for which the list had no room. */
  readonly unlisted: number;
}
