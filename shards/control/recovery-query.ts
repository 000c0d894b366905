/** The calls to a node's recovery, and those that its primary makes to the cluster through a shard. */
import type { NodeState } from '../../lib/mesh.js';
import type { Trouble } from '../../lib/telemetry/activity.js';
import type {
  Action,
  RecoveryEntry,
  RecoveryEvent,
  RecoveryPage,
  ShownEntry,
  Subject,
} from '../../lib/telemetry/recovery.js';
import type { Assignment } from '../../lib/telemetry/supervision.js';
import type { SeenReport } from './supervisor-query.js';

/** An entry as the nodes keep and exchange it. */
export interface KeptEntry extends RecoveryEntry {
  /** Each change raises it, and the highest one wins. */
  readonly revision: number;
  /** When its latest step began or ended. */
  readonly stepAt: number;
  /** The epoch of the agent's session at that time. 0 for other subjects. */
  readonly epoch: number;
  /** For an overload: emergency mode would shed a real part of the load. */
  readonly isSheddable?: boolean | undefined;
}

/** The entries that have changed on one node, in the order of their changes. */
export interface Changes {
  /** Names the run of that node. Its serials begin anew with each. */
  readonly run: string;
  /** The clock of that node. */
  readonly now: number;
  readonly entries: readonly KeptEntry[];
  /** The serial of the last change in `entries`, and of the node's latest change. */
  readonly upTo: number;
  readonly latest: number;
}

/** An action that a person asks for. */
export interface Command {
  readonly subject: Subject;
  readonly action: Action;
  /** How long it stays in force (ms). Null: until it is undone. */
  readonly duration: number | null;
  readonly why: string;
  readonly by: string;
}

export interface EntryFilter {
  readonly onlyOpen: boolean;
  readonly agent: string | null;
  readonly cursor: string | null;
  readonly limit: number;
}

export type RecoveryCall =
  | { call: 'list'; filter: EntryFilter }
  | { call: 'show'; id: string }
  | { call: 'supervise'; report: SeenReport }
  | { call: 'act'; command: Command }
  | { call: 'approve' | 'undo'; id: string; by: string }
  /** Gives changes, and asks for those that follow the serial `after` of the run `run`. */
  | { call: 'exchange'; changes: Changes; run: string; after: number };

export type RecoveryQuery = { op: 'recovery'; call: RecoveryCall };

export type RecoveryReply =
  | { op: 'record'; page: RecoveryPage }
  | { op: 'entry'; entry: ShownEntry }
  | { op: 'assignment'; assignment: Assignment }
  | { op: 'changes'; changes: Changes };

/** The primary sums the `copies` that have taken over on its shards, and notes one event. */
export type WorkerEvent =
  | RecoveryEvent
  | { readonly kind: 'copies'; readonly lost: string; readonly count: number };

/** The nodes of the cluster, as far as recovery cares. */
export interface Members {
  /** The live node with the lowest name. */
  readonly acting: string;
  /** The other live nodes that keep a record. */
  readonly others: readonly string[];
  /** The live nodes that are too old to obey orders. */
  readonly older: readonly string[];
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
