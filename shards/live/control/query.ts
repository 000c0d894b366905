/**
 * The table of all cluster queries and their answers. They travel as JSON, and their names are part of the wire between
 * nodes. The gateway validates those of other nodes, and each type comes from its validator. admin/cluster-query.ts
 * routes a query by its row, and admin/answers.ts merges the answers to one that goes to all shards.
 */
import { USAGE_PROTOCOL } from '../../../lib/wire/protocol.js';
import { MAX_STATE_WAIT } from '../../../lib/wire/state.js';
import * as agents from './queries/agents.js';
import * as budgets from './queries/budgets.js';
import * as figures from './queries/figures.js';
import * as letters from './queries/letters.js';
import * as mailboxes from './queries/mailboxes.js';
import * as payloads from './queries/payloads.js';
import * as promises from './queries/promises.js';
import * as quotas from './queries/quotas.js';
import * as recovery from './queries/recovery.js';
import { scope } from './queries/rights.js';
import * as schedules from './queries/schedules.js';
import * as shares from './queries/shares.js';
import * as standbys from './queries/standbys.js';
import * as state from './queries/state.js';
import * as supervisors from './queries/supervisors.js';
import * as tasks from './queries/tasks.js';
import * as usage from './queries/usage.js';
import * as work from './queries/work.js';
import {
  address,
  byField,
  bytes,
  type Check,
  count,
  flag,
  list,
  long,
  object,
  orNull,
  pattern,
  shape,
  type Tagged,
  text,
  where,
} from './shape.js';

interface Row {
  readonly ask: Check;
  /** The part of a shard that answers. */
  readonly by:
    | 'agents'
    | 'archive'
    | 'barrier'
    | 'budgets'
    | 'letters'
    | 'mailboxes'
    | 'payloads'
    | 'primary'
    | 'quotas'
    | 'schedules'
    | 'shares'
    | 'standbys'
    | 'states'
    | 'tasks'
    | 'work';
  /**
   * Which shards of a node answer. `named` is the one in the field `shard` or `place`, or the home of `mailbox`. Without
   * such a field, it is all of them.
   */
  readonly at: 'anyShard' | 'quotaShard' | 'standbyShard' | 'named' | 'allShards';
  /** How long another shard may take (ms). Another node gets twice as long, because it must ask its own shards. */
  readonly timeout?: number;
  /**
   * Which silent nodes the answer names as missing. By default: all that have not left. `disks`: all. `homes`: the live
   * ones, and those with mailboxes. `live`: the live ones. `data`: like `homes` if mailboxes fail over, or else like
   * `disks`, because a node that has restarted may never have heard of the mailboxes that are gone.
   */
  readonly needs?: 'data' | 'disks' | 'homes' | 'live';
  /** A home that is cut off must not answer. It may still list its jobs and workers for an operator. */
  readonly needsMajority?: true;
  /** A node with a lower protocol number does not know the query, and would end its connection. */
  readonly protocol?: number;
}

export const USUAL_TIMEOUT = 5000;
const SHORT = 1500;
/** How long a hello waits for the input of the agent's earlier connection (ms). */
export const LIMIT_AT_HELLO = 8000;

const none = object({});
const session = { agentId: text, shard: count };

// biome-ignore format: a table
const QUERIES = {
  // Dead letters. `put` stores a replayed one in a mailbox of the receiver.
  list: { ask: letters.page, by: 'letters', at: 'allShards', needs: 'data' },
  show: { ask: letters.one, by: 'letters', at: 'named' },
  replay: { ask: letters.oneOrMany, by: 'letters', at: 'named', needs: 'data' },
  purge: { ask: letters.oneOrMany, by: 'letters', at: 'named', needs: 'data' },
  put: { ask: letters.put, by: 'letters', at: 'named', timeout: SHORT },

  // Mailboxes. The answer to `move` does not wait for the move.
  mailboxes: { ask: mailboxes.page, by: 'mailboxes', at: 'allShards', needs: 'data' },
  remove: { ask: object({ mailbox: text, force: flag }), by: 'mailboxes', at: 'named', needsMajority: true },
  release: { ask: object({ mailbox: text, agentId: text }), by: 'mailboxes', at: 'named' },
  move: { ask: object({ mailbox: text, to: text }), by: 'mailboxes', at: 'named' },
  jobs: { ask: mailboxes.jobs, by: 'mailboxes', at: 'named' },
  'remove-job': { ask: object({ mailbox: text, offset: count }), by: 'mailboxes', at: 'named', needsMajority: true },
  workers: { ask: supervisors.workersQuery, by: 'mailboxes', at: 'named' },
  standby: { ask: standbys.comparison, by: 'standbys', at: 'standbyShard' },

  // Agents. Slow ones are in shared memory, so one shard can answer for all. `tasks` lists the jobs that agents hold.
  slow: { ask: none, by: 'agents', at: 'anyShard', timeout: SHORT },
  activity: { ask: agents.activity, by: 'agents', at: 'allShards' },
  tasks: { ask: agents.heldJobs, by: 'agents', at: 'allShards', timeout: SHORT },
  grant: { ask: object(session), by: 'agents', at: 'named' },
  'move-agent': { ask: object({ ...session, url: address }), by: 'agents', at: 'named' },
  tap: { ask: agents.tap, by: 'agents', at: 'allShards', timeout: SHORT },
  // Another node gets twice this time, which is still below the SDK's timeout.
  route: { ask: agents.route, by: 'agents', at: 'allShards', timeout: 4000, needs: 'disks' },
  // Answered once the shard has handled the input of the agent's connection. No other node may ask this.
  input: { ask: where(object(session), () => false), by: 'agents', at: 'named', timeout: LIMIT_AT_HELLO },

  // Tasks. A read of a task waits for `task-waits`, and can do without it.
  'task-list': { ask: tasks.page, by: 'tasks', at: 'allShards', needs: 'homes' },
  'task-delete': { ask: tasks.deletion, by: 'tasks', at: 'named', needsMajority: true },
  resolve: { ask: promises.resolve, by: 'tasks', at: 'named', needsMajority: true },
  // It erases a tenant's states too. Nodes of 0.5.0 know it by this name, and must get it during an upgrade.
  'promise-delete': { ask: promises.deletion, by: 'tasks', at: 'allShards', needs: 'homes' },
  usage: { ask: usage.batch, by: 'tasks', at: 'named', needsMajority: true, protocol: USAGE_PROTOCOL },
  work: { ask: object({ scope }), by: 'work', at: 'allShards', needs: 'homes' },
  'task-waits': { ask: work.waits, by: 'work', at: 'allShards', timeout: 500 },
  'removed-turns': { ask: tasks.removedTurns, by: 'archive', at: 'named' },
  'archive-offer': { ask: tasks.offer, by: 'archive', at: 'anyShard' },
  'archive-piece': { ask: tasks.piece, by: 'archive', at: 'anyShard' },
  'archive-references': { ask: object({ data: bytes }), by: 'archive', at: 'allShards' },
  'archive-recall': { ask: tasks.recall, by: 'archive', at: 'allShards', timeout: SHORT },
  'archive-find': { ask: tasks.find, by: 'archive', at: 'anyShard', timeout: SHORT },
  'archive-partial': { ask: tasks.partial, by: 'archive', at: 'allShards', timeout: SHORT },
  schedule: { ask: schedules.change, by: 'schedules', at: 'named', needsMajority: true },
  schedules: { ask: schedules.page, by: 'schedules', at: 'allShards', needs: 'homes' },
  'schedule-count': { ask: object({ subject: text, except: text }), by: 'schedules', at: 'allShards', timeout: SHORT },
  share: { ask: shares.request, by: 'shares', at: 'named', needsMajority: true },
  budget: { ask: budgets.request, by: 'budgets', at: 'named', needsMajority: true },
  budgets: { ask: budgets.page, by: 'budgets', at: 'named', needsMajority: true, protocol: USAGE_PROTOCOL },
  state: { ask: state.request, by: 'states', at: 'named', timeout: USUAL_TIMEOUT + MAX_STATE_WAIT },
  quota: { ask: quotas.ticket, by: 'quotas', at: 'quotaShard' },
  quotas: { ask: none, by: 'quotas', at: 'quotaShard' },

  // Large payloads. For `keep`, the home first fetches the whole payload, perhaps from another node.
  part: { ask: payloads.part, by: 'payloads', at: 'named' },
  keep: { ask: payloads.keep, by: 'payloads', at: 'named', timeout: 30_000 },
  'has-read': { ask: object({ shard: count, secret: text, reader: text }), by: 'payloads', at: 'named' },
  subscribers: { ask: object({ topic: pattern }), by: 'payloads', at: 'allShards', timeout: SHORT, needs: 'live' },

  // A node as a whole. `barrier` is answered once all other nodes know its mailboxes.
  stats: { ask: figures.latest, by: 'primary', at: 'anyShard', needs: 'disks' },
  history: { ask: figures.minutes, by: 'primary', at: 'anyShard' },
  recovery: { ask: object({ call: recovery.call }), by: 'primary', at: 'anyShard' },
  barrier: { ask: none, by: 'barrier', at: 'anyShard', timeout: SHORT },
} as const satisfies Record<string, Row>;

const ANSWERS = {
  list: letters.pageAnswer,
  show: letters.letterAnswer,
  done: letters.countAnswer,
  mailboxes: mailboxes.pageAnswer,
  removed: mailboxes.removalAnswer,
  released: mailboxes.releaseAnswer,
  jobs: mailboxes.jobsAnswer,
  'job-removed': mailboxes.jobRemovalAnswer,
  workers: supervisors.workersAnswer,
  standby: standbys.answer,
  slow: agents.slowAnswer,
  activity: agents.activityAnswer,
  tasks: agents.heldJobsAnswer,
  grant: agents.grantAnswer,
  'agent-moved': object({ hasLeft: flag }),
  tap: agents.tapAnswer,
  route: agents.routeAnswer,
  'task-list': tasks.pageAnswer,
  'task-delete': tasks.deletionAnswer,
  'removed-turns': tasks.removedTurnsAnswer,
  resolve: promises.resolveAnswer,
  'promise-delete': promises.deletionAnswer,
  usage: usage.batchAnswer,
  work: work.summaryAnswer,
  'task-waits': work.waitsAnswer,
  'archive-wanted': tasks.wantedAnswer,
  'archive-references': object({ stored: list(count) }),
  'archive-recall': tasks.recallAnswer,
  'archive-find': tasks.findAnswer,
  'archive-partial': tasks.partialAnswer,
  schedule: schedules.changeAnswer,
  schedules: schedules.pageAnswer,
  'schedule-count': object({ count }),
  share: shares.answer,
  budget: budgets.answer,
  budgets: budgets.pageAnswer,
  state: state.answer,
  quota: quotas.ticketAnswer,
  quotas: quotas.pageAnswer,
  part: payloads.partAnswer,
  subscribers: object({ names: list(text) }),
  stats: figures.latestAnswer,
  history: figures.minutesAnswer,
  record: recovery.recordAnswer,
  entry: recovery.entryAnswer,
  assignment: object({ assignment: supervisors.assignment }),
  changes: recovery.changesAnswer,
  passed: none,
  failed: object({ code: text, message: long }),
};

type Table = typeof QUERIES;
type OpsWith<Cells> = { [Op in keyof Table]: Table[Op] extends Cells ? Op : never }[keyof Table];

/** The queries with one of these names, or all. */
export type Query<Op extends keyof Table = keyof Table> = Tagged<'op', { [Name in Op]: Table[Name]['ask'] }>;
export type Answer<Op extends keyof typeof ANSWERS = keyof typeof ANSWERS> = Tagged<
  'op',
  Pick<typeof ANSWERS, Op>
>;
/** The queries that one part of a shard answers. */
export type QueryTo<Part extends Row['by']> = Query<OpsWith<{ by: Part }>>;
/** The names of the queries that always go to all shards, so that their answers must be merged. */
export type MergedOp = OpsWith<{ at: 'allShards' }>;

export function rowOf({ op }: Query): Row {
  return QUERIES[op];
}

export function isFor<Part extends Row['by']>(part: Part, query: Query): query is Query & QueryTo<Part> {
  return QUERIES[query.op].by === part;
}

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

export type QueryBody = Pick<QueryEnvelope, 'ask' | 'answer'>;
/** An envelope between nodes. It needs no `node`, because the connection identifies the sender. */
export type NodeQuery = Omit<QueryEnvelope, 'node'>;

export const isNodeQuery = shape<NodeQuery>({
  slot: count,
  ref: count,
  ask: orNull(byField('op', Object.fromEntries(Object.entries(QUERIES).map(([op, { ask }]) => [op, ask])))),
  answer: orNull(byField('op', ANSWERS)),
});
