/** The admin queries that shards and nodes send each other, and their answers. They travel as JSON. */

import type {
  Attempt,
  Cause,
  LetterCount,
  LetterFilter,
  LetterKind,
  LetterPage,
  Life,
} from '../../lib/dead-letter.js';
import type { MailboxPage, MailboxRemoval } from '../../lib/mailbox.js';
import type { AdminScope } from '../../lib/security/admin-rights.js';
import type { Identity } from '../../lib/security/identity.js';
import type { Viewer } from '../../lib/security/rights.js';
import type { ActivityPage, HeldJobs, Release } from '../../lib/telemetry/activity.js';
import type { JobPage, JobRemoval, JobState } from '../../lib/telemetry/jobs.js';
import type { SlowPage } from '../../lib/telemetry/slow-agents.js';
import type { TapFilter, TapSample } from '../../lib/telemetry/tap.js';
import type { RouteReport } from '../../lib/topics/route-report.js';
import type { TaskDeletion, TaskPage } from '../../lib/wire/task.js';
import type { NodeMinutes, NodeWindow } from '../telemetry/reading.js';
import type { ArchiveQuery, ArchiveWanted } from './archive-query.js';
import type { PayloadQuery, PayloadReply } from './payload-query.js';
import type { QuotaQuery, QuotaReply } from './quota-query.js';
import type { RecoveryQuery, RecoveryReply } from './recovery-query.js';
import type { ScheduleQuery, ScheduleReply } from './schedule-query.js';
import type { ShareQuery, ShareReply } from './share-query.js';
import type { WorkersAnswer, WorkersQuery } from './supervisor-query.js';
import type { TaskDeleteQuery, TaskListQuery } from './task-query.js';
import type { WorkQuery, WorkReply } from './work-query.js';

/** The shard that stores a dead letter, and its number there. Later letters have higher numbers. */
export interface LetterLocation {
  /** Empty outside a cluster. */
  readonly node: string;
  readonly slot: number;
  readonly number: number;
}

/** Everything known about a dead letter besides its message. The journal stores it as JSON. */
export interface LetterNote {
  kind: LetterKind;
  cause: Cause;
  mailbox: string;
  diedAt: number;
  failures: number;
  attempts: Attempt[];
  lives: Life[];
}

/** A dead letter in the JSON form that workers exchange. */
export interface PackedLetter {
  from: string;
  /** Empty if the frame contains the topic. */
  topic: string;
  lane: number;
  storedAt: number;
  note: LetterNote;
  /** Base64. */
  frame: string;
}

/** With a scope, a shard answers as if it had no dead letters and mailboxes outside it. */
interface Scoped {
  scope?: AdminScope | undefined;
}

export type LetterQuery = Scoped &
  (
    | { op: 'list'; filter: LetterFilter; cursor: string | null; limit: number }
    | { op: 'show'; place: LetterLocation }
    | { op: 'replay' | 'purge'; place: LetterLocation }
    | { op: 'replay' | 'purge'; filter: LetterFilter; cursor: string | null }
    /** Stores a replayed letter in a mailbox of the receiver. */
    | { op: 'put'; mailbox: string; letter: PackedLetter }
  );

export type JobQuery =
  /** Asks for the jobs with offsets above `after`. A `state` of null matches all. */
  | { op: 'jobs'; mailbox: string; state: JobState | null; after: number; limit: number }
  | { op: 'remove-job'; mailbox: string; offset: number };

export function isForJobs(query: Query): query is JobQuery {
  return query.op === 'jobs' || query.op === 'remove-job';
}

export type MailboxQuery =
  | JobQuery
  | (Scoped & { op: 'mailboxes'; kind: string | null; cursor: string | null; limit: number })
  | { op: 'remove'; mailbox: string; force: boolean }
  | WorkersQuery
  | { op: 'release'; mailbox: string; agentId: string }
  /** Asks the mailbox to move to the node `to`. The answer does not wait for the move. */
  | { op: 'move'; mailbox: string; to: string };

export function isForMailboxes(query: Query): query is MailboxQuery {
  return isForJobs(query) || ['mailboxes', 'remove', 'release', 'move', 'workers'].includes(query.op);
}

/** Asks for the slow agents, and the publishers that they hold back. */
export type SlowQuery = { op: 'slow' };

/** `search` is in lower case. With `onlyStuck`, only stuck agents and those in `also` are listed or get a checkup. */
export type AgentChoice = { search: string; limit: number; onlyStuck?: boolean; also?: readonly string[] };

export type ActivityQuery =
  /** `overdue` names the agents that hold a job too long. */
  | (AgentChoice & { op: 'activity'; overdue: readonly string[] })
  /**
   * Asks for the jobs that these agents hold. With null, it asks for all jobs that are held too long. `withIdle` adds
   * the mailboxes of which they hold none.
   */
  | { op: 'tasks'; agents: readonly string[] | null; withIdle?: boolean; withBreakers?: boolean };

export interface HeldJobsPage {
  readonly tasks: readonly HeldJobs[];
  readonly missing: readonly string[];
}

/** Asks a shard about the session of a connected agent. */
export type GrantQuery = { op: 'grant'; agentId: string; shard: number };

/** The fields that decide the agent's rights, and the milliseconds since `AgentRecord.startedAt`. Older nodes send less. */
export type GrantAnswer = { op: 'grant'; age?: number | undefined } & Pick<
  Identity,
  'grant' | 'subject' | 'claims' | 'needsGrant'
>;

/** Asks the shard of a connected agent to send it to the node at `url`. The answer waits for the agent's. */
export type MoveAgentQuery = { op: 'move-agent'; agentId: string; shard: number; url: string };

/** Takes the sample of a tap from every shard, and opens the tap where it is new. */
export type TapQuery = Scoped & {
  op: 'tap';
  id: string;
  /** The name in the reader's token. It is missing without tokens, and from an older node. */
  reader?: string;
  /** Null closes the tap. */
  wanted: TapFilter | null;
  /** From the previous answer. */
  replyPrefix: string | null;
};

/** `replyPrefix` says how the reply addresses of the filter's agent begin. It is null without such a session. */
export type TapAnswer = { op: 'tap'; sample: TapSample; replyPrefix: string | null };

/** Asks a node for its last `window` ms, or for `count` minutes. `first` counts minutes from the Unix epoch. */
export type FiguresQuery = { op: 'stats'; window: number } | { op: 'history'; first: number; count: number };

export function isForFigures(query: Query): query is FiguresQuery {
  return query.op === 'stats' || query.op === 'history';
}

/** The primary of a node answers these. */
export type PrimaryQuery = FiguresQuery | RecoveryQuery;

export function isForPrimary(query: Query): query is PrimaryQuery {
  return isForFigures(query) || query.op === 'recovery';
}

/** Asks who would get a message. With a viewer, a shard answers as if the receivers hidden from it did not exist. */
export type RouteQuery = { op: 'route'; topic: string; viewer?: Viewer | undefined };

/** Asks a node to answer once all other nodes know its mailboxes. */
export type BarrierQuery = { op: 'barrier' };

/** Asks a shard of this node to answer once it has handled the input of an agent's connection. */
export type InputQuery = { op: 'input'; agentId: string; shard: number };

export type Query =
  | InputQuery
  | BarrierQuery
  | PrimaryQuery
  | LetterQuery
  | MailboxQuery
  | SlowQuery
  | ActivityQuery
  | GrantQuery
  | MoveAgentQuery
  | TapQuery
  | WorkQuery
  | TaskListQuery
  | TaskDeleteQuery
  | ArchiveQuery
  | PayloadQuery
  | QuotaQuery
  | ScheduleQuery
  | ShareQuery
  | RouteQuery;

export type Answer =
  | { op: 'list'; page: LetterPage }
  /** `address`: where the parts of a large letter can be read for a while. */
  | { op: 'show'; letter: PackedLetter; address?: string | undefined }
  | { op: 'done'; count: LetterCount }
  | { op: 'mailboxes'; page: MailboxPage }
  | { op: 'removed'; removal: MailboxRemoval }
  | { op: 'released'; release: Release }
  | { op: 'jobs'; page: JobPage }
  | { op: 'job-removed'; removal: JobRemoval }
  | { op: 'activity'; page: ActivityPage }
  | { op: 'tasks'; page: HeldJobsPage }
  | WorkReply
  | { op: 'slow'; page: SlowPage }
  | WorkersAnswer
  | GrantAnswer
  | { op: 'agent-moved'; hasLeft: boolean }
  | TapAnswer
  | { op: 'stats'; nodes: NodeWindow[]; missing: string[] }
  | { op: 'history'; nodes: NodeMinutes[]; missing: string[] }
  | { op: 'route'; report: RouteReport }
  | { op: 'task-list'; page: TaskPage }
  | { op: 'task-delete'; deletion: TaskDeletion }
  | ArchiveWanted
  | PayloadReply
  | QuotaReply
  | ScheduleReply
  | ShareReply
  | RecoveryReply
  | { op: 'passed' }
  | { op: 'failed'; code: string; message: string };

/** Carries a query, or its answer, between two shards. In an answer, `ask` is null. */
export interface QueryEnvelope {
  /**
   * The other node: the destination on the way to the gateway, and the origin on the way from it. Null if the
   * query stays on this node.
   */
  readonly node: string | null;
  /** The slot of the asking shard, and its reference for the query. */
  readonly slot: number;
  readonly ref: number;
  readonly ask: Query | null;
  /** Null in a query, and if the target could not be asked. */
  readonly answer: Answer | null;
}
