/** Answers the primary's calls to the cluster. Its recovery learns this way who is there, and who is stuck. */

import { FlowbusError } from '../../../lib/errors.js';
import { mailboxName } from '../../../lib/mailbox.js';
import {
  type ActivityPage,
  type AgentActivity,
  describeTrouble,
  type HeldJobs,
} from '../../../lib/telemetry/activity.js';
import { MIN_WINDOW } from '../../../lib/telemetry/figures.js';
import type { Subject } from '../../../lib/telemetry/recovery.js';
import type { ClusterCall, ClusterReply } from '../../live/control/cluster-call.js';
import type { Answer, Query } from '../../live/control/query.js';
import type { Members, Sighting, StuckAgent, Survey } from '../../live/control/recovery-views.js';
import { type AgentQuery, type Directory, MAX_PAGE } from '../../live/directory.js';
import { activityPage } from './activity-page.js';
import { expectAnswer, failed } from './answers.js';
import type { ClusterQuery } from './cluster-query.js';
import type { ClusterView } from './cluster-view.js';

const MAX_STUCK = 100;
/** A stuck agent's report of its handlers is from the last survey, and so younger than this (ms). */
const REPORT_AGE = 5000;
const UNKNOWN: Sighting = { state: 'unknown', epoch: 0, count: 0, most: 0 };
const PRESENT: Sighting = { ...UNKNOWN, state: 'present' };

interface SurveyParts {
  readonly queries: ClusterQuery;
  readonly cluster: ClusterView;
  readonly sessions: { readonly directory: Directory };
}

export class Surveyor {
  readonly #node: string;
  readonly #queries: ClusterQuery;
  readonly #cluster: ClusterView;
  readonly #directory: Directory;

  constructor(node: string, { queries, cluster, sessions }: SurveyParts) {
    this.#node = node;
    this.#queries = queries;
    this.#cluster = cluster;
    this.#directory = sessions.directory;
  }

  /** An expected error becomes a `failed` answer. */
  async answer(call: Exclude<ClusterCall, { call: 'publish' }>): Promise<ClusterReply> {
    try {
      if (call.call === 'members') return { op: 'members', members: await this.members() };
      if (call.call === 'survey') return { op: 'survey', survey: await this.#survey(call) };
      return await this.ask(call.node, call.query);
    } catch (error) {
      if (!(error instanceof FlowbusError)) throw error;
      return failed(error);
    }
  }

  /** Rejects with MESH_DOWN. */
  async members(): Promise<Members> {
    const nodes = this.#cluster.exists ? (await this.#cluster.nodes()).slice(1) : [];
    const live = nodes.filter(({ state }) => state === 'alive');
    // A node without a `version` has no connection to this one.
    const others = live.flatMap(({ node, version }) => (version === undefined ? [] : node));
    const states = nodes.map(({ node, state }) => [node, state] as const);
    return { acting: [this.#node, ...others].sort()[0], others, states };
  }

  /** Asks a node by its name, which may be this node's. */
  ask(node: string, query: Query): Promise<Answer> {
    return this.#queries.one(node === this.#node ? this.#queries.node : node, query);
  }

  async #survey({ subjects, findsStuck }: ClusterCall & { call: 'survey' }): Promise<Survey> {
    const also = subjects.flatMap(({ kind, name }) => (kind === 'agent' ? name : []));
    const page = findsStuck
      ? await activityPage(this.#queries, { search: '', limit: MAX_STUCK, onlyStuck: true, also })
      : null;
    const rows = page?.agents.filter(({ state }) => state === 'stuck') ?? [];
    const mailboxes = await this.#mailboxesOf(rows.map(({ agentId }) => agentId));
    const sizes = new Map<string, number>();
    return {
      sightings: await Promise.all(subjects.map((subject) => this.#look(subject, page))),
      stuck: rows.flatMap((row) => this.#stuckAgent(row, mailboxes, sizes) ?? []),
      // Stuck agents come first. So the list has them all if it has any other agent.
      unlisted: page?.agents.length === rows.length ? Math.max(0, page.matched - rows.length) : 0,
    };
  }

  /** A mailbox knows its consumers on all shards and nodes. */
  async #mailboxesOf(agents: readonly string[]): Promise<readonly HeldJobs[]> {
    if (agents.length === 0) return [];
    return expectAnswer(await this.#queries.all({ op: 'tasks', agents, withIdle: true }), 'tasks').page.tasks;
  }

  async #look({ kind, name }: Subject, page: ActivityPage | null): Promise<Sighting> {
    switch (kind) {
      case 'agent': {
        const record = this.#directory.get(name);
        if (record === null) return UNKNOWN;
        const { state, node, shard, epoch } = record;
        if (state === 'offline') return { ...UNKNOWN, state: 'absent', epoch };
        const isSilent = [node, `${shard}@${node}`, `${shard}`].some((source) =>
          page?.missing.includes(source),
        );
        const count = page?.agents.find(({ agentId }) => agentId === name)?.finished ?? 0;
        return { ...UNKNOWN, state: isSilent ? 'silent' : 'present', epoch, count };
      }
      case 'mailbox':
        return this.#queries.knows(name) ? PRESENT : UNKNOWN;
      case 'capability': {
        const count = this.#count({ capability: name });
        return count > 0 || this.#queries.knows(mailboxName(kind, name, ''))
          ? { ...PRESENT, count }
          : UNKNOWN;
      }
      case 'node':
        return this.#lookAtNode(name);
      default:
        return PRESENT;
    }
  }

  async #lookAtNode(name: string): Promise<Sighting> {
    const { others, states } = await this.members();
    if (name !== this.#node && !others.includes(name))
      return states.some(([node]) => node === name) ? { ...UNKNOWN, state: 'absent' } : UNKNOWN;
    const answer = await this.ask(name, { op: 'stats', window: MIN_WINDOW });
    if (answer.op !== 'stats') return { ...UNKNOWN, state: 'silent' };
    const [{ shards }] = answer.nodes;
    return {
      ...PRESENT,
      count: shards.filter(({ state }) => state === 'active').length,
      most: shards.length,
    };
  }

  /** Null for an event stream, which has no record. `sizes` remembers the crews that were counted. */
  #stuckAgent(
    row: AgentActivity,
    mailboxes: readonly HeldJobs[],
    sizes: Map<string, number>,
  ): StuckAgent | null {
    const { agentId, agentType, trouble, tasks, handlers, silentFor, finished } = row;
    const record = this.#directory.get(agentId);
    if (record === null || trouble === null) return null;
    const crewOf = (subject: Subject, query: AgentQuery): StuckAgent['crews'][number] => {
      const key = `${subject.kind}:${subject.name}`;
      if (!sizes.has(key)) sizes.set(key, this.#count(query));
      return { subject, size: sizes.get(key)! };
    };
    const consumed = mailboxes.filter((one) => one.agentId === agentId);
    const crews = [
      ...record.capabilities.map((name) => crewOf({ kind: 'capability', name }, { capability: name })),
      ...consumed.map(({ mailbox: name, others }) => ({
        subject: { kind: 'mailbox', name } as const,
        size: others + 1,
      })),
    ];
    if (crews.every(({ subject }) => subject.name === mailboxName('agent', agentId, '')))
      crews.push(crewOf({ kind: 'type', name: agentType }, { type: agentType }));
    const stalledFor = Math.max(silentFor, handlers?.longest ?? tasks[0]?.heldFor ?? 0);
    const description = describeTrouble(row);
    const { epoch } = record;
    return {
      agentId,
      epoch,
      trouble,
      description,
      stalledFor,
      finished,
      mayBeWorking: mayBeWorking(row),
      crews,
    };
  }

  /** Counts the agents that have a session, up to one page of the directory. */
  #count(query: AgentQuery): number {
    return this.#directory.query(query, null, MAX_PAGE).records.filter(({ state }) => state !== 'offline')
      .length;
  }
}

/** A long job looks like one that hangs. So a job counts as work until the agent has let a lease run out. */
export function mayBeWorking({ trouble, handlers, silentFor, tasks }: AgentActivity): boolean {
  // The job's mailbox may not have answered.
  if (trouble === 'task' && tasks.length === 0) return true;
  // Its only handler hangs on something else, so its jobs had not begun at its last report.
  if (trouble === 'handler' && handlers?.running === 1)
    return tasks.some(({ heldFor }) => heldFor < REPORT_AGE);
  // A handler that obeys its signal has ended with its lease. Then the oldest one is at a later job.
  // That excuse holds once. An agent that lets lease after lease run out gets nothing done.
  const stalledFor = Math.max(silentFor, handlers?.longest ?? Number.POSITIVE_INFINITY);
  return tasks.some(
    ({ timeouts = 0, heldFor }) => timeouts === 0 || (timeouts === 1 && heldFor >= stalledFor),
  );
}
