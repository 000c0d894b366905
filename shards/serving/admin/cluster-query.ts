/**
 * Lets any shard query the whole cluster. control/query.ts has the table of the queries.
 *
 * Each shard answers for its own data. Shards of this node are asked over their links. Another node is asked
 * as a whole through the gateway, and one of its shards asks the others. The merged answer names each shard
 * or node that did not reply.
 */

import { describe, FlowbusError } from '../../../lib/errors.js';
import type { ClusterNode } from '../../../lib/mesh.js';
import type { SlowAgent } from '../../../lib/telemetry/slow-agents.js';
import { waitOf } from '../../../lib/wire/service.js';
import { mailboxOfTask } from '../../../lib/wire/task.js';
import { MAX_RECORD } from '../../base/links/links.js';
import { askToMove } from '../../live/agents/moves.js';
import type { Sessions } from '../../live/agents/sessions.js';
import { encodeControlMessage } from '../../live/control/messages.js';
import { freshRef, PendingRequests } from '../../live/control/pending-requests.js';
import { type Member, nodeOf } from '../../live/control/placement.js';
import { letterId } from '../../live/control/queries/letters.js';
import { QUOTA_SHARD } from '../../live/control/queries/quotas.js';
import { extraTimeOf } from '../../live/control/queries/standbys.js';
import {
  type Answer,
  isFor,
  type Query,
  type QueryEnvelope,
  type QueryTo,
  rowOf,
  USUAL_TIMEOUT,
} from '../../live/control/query.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Interest } from '../../live/routing/interest.js';
import type { Peer } from '../../live/routing/peer.js';
import type { SubscriptionBarrier } from '../../live/routing/subscription-barrier.js';
import { notServedHere } from '../../stored/mailboxes/errors.js';
import { HomeSlots } from '../../stored/mailboxes/home-slots.js';
import type { MailboxRef } from '../../stored/mailboxes/mailbox-ref.js';
import type { MailboxTable } from '../../stored/mailboxes/mailbox-table.js';
import type { Mailboxes } from '../../stored/mailboxes/mailboxes.js';
import type { Payloads } from '../../stored/payloads/payloads.js';
import type { Relocation } from '../../stored/replication/relocation.js';
import type { Budgets } from '../../tasks/budgets/budgets.js';
import { confirmHome } from '../../tasks/life/confirming.js';
import { isWorking } from '../../tasks/life/life.js';
import type { Quotas } from '../../tasks/quotas/quotas.js';
import type { Schedules } from '../../tasks/schedules/schedules.js';
import type { Sharing } from '../../tasks/sharing/sharing.js';
import type { States } from '../../tasks/state/states.js';
import type { Tasks } from '../../tasks/tasks.js';
import { ActivityAnswers } from './activity-answers.js';
import { type Answered, expectAnswer, failed, mergeAnswers } from './answers.js';
import type { ClusterView } from './cluster-view.js';
import { LetterAnswers } from './dead-letter-admin.js';
import { notFound } from './dead-letter-view.js';
import { MailboxAnswers } from './mailbox-admin.js';
import { RemoteCalls } from './remote-calls.js';
import { searchRoute } from './route-search.js';
import { grantAnswer } from './session-grants.js';
import { withTimesOfDay } from './tap-sampler.js';
import { Taps } from './taps.js';
import { answerWork, type WorkParts } from './work-answers.js';

const PILING_UP = 'Too many answers wait for another shard. Repeat this call.';
const MAX_PENDING = 1024;
const MAX_REMOTE_CALLS = 131_072;
/** While a link has a larger backlog (bytes), reads of parts fail. Their answers could fill the memory. */
const MAX_BACKLOG_FOR_READS = 16 * 1024 * 1024;
/** The size limit of a query or an answer (bytes). It leaves room for gateways to add a node name. */
const MAX_ENVELOPE = MAX_RECORD - 1024;

export interface QueryParts {
  readonly exchange: Exchange;
  readonly interest: Interest;
  readonly sessions: Sessions;
  readonly table: MailboxTable;
  readonly mailboxes: Mailboxes<Relocation>;
  readonly cluster: ClusterView;
  readonly barrier: SubscriptionBarrier;
  readonly tasks: Tasks;
  readonly payloads: Payloads;
  readonly quotas: Quotas;
  readonly schedules: Schedules;
  readonly sharing: Sharing;
  readonly budgets: Budgets;
  readonly states: States;
  readonly affinity: { isBusy(agentId: string): boolean };
}

type OtherNode = Pick<ClusterNode, 'node' | 'state' | 'waiting' | 'givesUp' | 'leftEmpty'>;

export class ClusterQuery {
  /** The name of this node as it appears in answers. Empty outside a cluster. */
  readonly node: string;
  /**
   * Reads the slow agents of all engines of this node. The engine program sets it, as it has the telemetry.
   */
  slowAgents: () => readonly SlowAgent[];
  /** Asks the primary of this node. The engine program sets it. Null means no answer. */
  primary: (query: QueryTo<'primary'>) => Promise<Answer | null>;
  readonly #exchange: Exchange;
  readonly #sessions: Sessions;
  readonly #table: MailboxTable;
  readonly #mailboxes: Mailboxes<Relocation>;
  readonly #cluster: ClusterView;
  readonly #barrier: SubscriptionBarrier;
  readonly #tasks: Tasks;
  readonly #payloads: Payloads;
  readonly #quotas: Quotas;
  readonly #schedules: Schedules;
  readonly #sharing: Sharing;
  readonly #budgets: Budgets;
  readonly #states: States;
  readonly #affinity: QueryParts['affinity'];
  readonly #workParts: WorkParts;
  readonly #remoteCalls = new RemoteCalls();
  readonly #letterAnswers: LetterAnswers;
  readonly #mailboxAnswers: MailboxAnswers;
  #activityAnswers: ActivityAnswers | undefined;
  readonly #pending: PendingRequests<(answer: Answer | null) => void>;
  #connected: readonly string[] = [];
  #standbySlots: HomeSlots | undefined;
  /** Made at the first poll of a tap. */
  #taps: Taps | undefined;

  constructor(parts: QueryParts) {
    const { exchange, sessions, table, mailboxes, cluster, barrier, tasks, payloads } = parts;
    const { node, engines, shards } = exchange.settings;
    this.node = engines > shards ? node : '';
    this.slowAgents = () => [];
    this.primary = async () => null;
    this.#exchange = exchange;
    this.#sessions = sessions;
    this.#table = table;
    this.#mailboxes = mailboxes;
    this.#cluster = cluster;
    this.#barrier = barrier;
    this.#tasks = tasks;
    this.#payloads = payloads;
    this.#affinity = parts.affinity;
    this.#workParts = parts;
    this.#quotas = parts.quotas;
    this.#schedules = parts.schedules;
    this.#sharing = parts.sharing;
    this.#budgets = parts.budgets;
    this.#states = parts.states;
    this.#letterAnswers = new LetterAnswers(
      exchange,
      table,
      mailboxes,
      payloads,
      this.node,
      (mailbox, letter) =>
        this.#askHome(mailbox, { op: 'put', mailbox: mailbox.notice.name, letter: letter.read() }),
    );
    this.#mailboxAnswers = new MailboxAnswers(parts);
    this.#pending = new PendingRequests((resolve) => resolve(null), freshRef());
  }

  /** Asks all nodes and merges their answers. */
  async all(query: Query): Promise<Answer> {
    if (this.node === '') return this.#ofNode(query);
    const others = (await this.#others(query)).filter((node) => this.#mayKnow(node, query));
    const answers = await Promise.all([
      this.#ofNode(query),
      // A node that seems dead may only be cut off, so nothing is known about it. The gateway answers for a node
      // that has left with an empty disk.
      ...others.map(({ node, state }) =>
        state === 'suspect' || state === 'dead' ? null : this.#ask(node, query),
      ),
    ]);
    return mergeAnswers(
      query,
      answers.map((answer, i): Answered => [i === 0 ? this.node : others[i - 1].node, answer]),
    );
  }

  /** Asks one node. For this node, pass `this.node`. */
  async one(node: string, query: Query): Promise<Answer> {
    return node === this.node
      ? this.#ofNode(query)
      : ((await this.#ask(node, query)) ?? silent(`Node ${node}`));
  }

  /** Asks the shard where a mailbox lives. */
  async home(mailbox: MailboxRef, query: Query): Promise<Answer> {
    return (await this.#askHome(mailbox, query)) ?? silent(`The home of ${mailbox.notice.name}`);
  }

  /** Asks the home of a quota. */
  quota(query: QueryTo<'quotas'> & { op: 'quota' }): Promise<Answer> {
    const home = this.#quotas.homeOf(query.call.quota.name);
    return this.one(home === null || home === this.#exchange.settings.node ? this.node : home, query);
  }

  /** The connected nodes have changed. Calls to a lost one fail now. */
  connected(nodes: readonly string[]): void {
    for (const node of this.#connected) if (!nodes.includes(node)) this.announced(mailboxesAt(node));
    this.#connected = nodes;
  }

  /** Calls to a former home fail now, so that their repeats reach the quota's next one. */
  setQuotaHomes(nodes: readonly string[]): void {
    for (const lost of this.#quotas.setHomes(nodes)) this.announced(quotasAt(lost));
  }

  /** The mailboxes of a suspect or sick node fail over, so a list or a claim of a standby must not wait for its answer. */
  suspected(members: readonly Member[]): void {
    for (const member of members) this.announced(mailboxesAt(nodeOf(member)));
  }

  knows(mailbox: string): boolean {
    return this.#table.named(mailbox) !== undefined;
  }

  /** Asks the home of the query's mailbox, else `node`, else all nodes. Rejects with the error of the answer. */
  async payload(
    query: QueryTo<'payloads'>,
    node?: string,
  ): Promise<Answer<'part' | 'subscribers' | 'passed'>> {
    const answer = await this.#askAboutPayload(query, node);
    return answer.op === 'part' || answer.op === 'subscribers' ? answer : expectAnswer(answer, 'passed');
  }

  async #askAboutPayload(query: QueryTo<'payloads'>, node: string | undefined): Promise<Answer> {
    if (node !== undefined) return this.one(node === this.#exchange.settings.node ? this.node : node, query);
    if (!('mailbox' in query)) return this.all(query);
    const mailbox = this.#table.named(query.mailbox);
    if (mailbox !== undefined) return this.home(mailbox, query);
    const isGone = query.op === 'part' && this.#table.isComplete;
    throw isGone ? new FlowbusError('PAYLOAD_GONE') : notServedHere(query.mailbox);
  }

  /** A mailbox has a new home. Its former one may never answer, and the callers need not wait for their time limit. */
  announced(mailbox: string): void {
    for (const ref of this.#remoteCalls.to(mailbox)) this.#pending.take(ref)?.(null);
  }

  /** Handles a query or an answer from another shard, or from another node by way of the gateway. */
  heard(peer: Peer, envelope: QueryEnvelope): void {
    if (envelope.ask === null) {
      this.#pending.take(envelope.ref)?.(envelope.answer);
      return;
    }
    const answering = envelope.node === null ? this.#own(envelope.ask) : this.#ofNode(envelope.ask);
    const isRead = envelope.ask.op === 'part';
    const encode = (answer: Answer): Uint8Array =>
      encodeControlMessage({ t: 'query', envelope: { ...envelope, ask: null, answer } });
    // An answer that fails unexpectedly must not end the shard.
    answering.catch(unexpected).then((answer) => {
      const isPilingUp = isRead && peer.backlog > MAX_BACKLOG_FOR_READS;
      const bytes = encode(isPilingUp ? failed(new FlowbusError('OVERLOADED', PILING_UP)) : answer);
      peer.tell(bytes.length <= MAX_ENVELOPE ? bytes : encode(failed(new FlowbusError('PAYLOAD_TOO_LARGE'))));
      this.#exchange.tick();
    });
  }

  peerLost(slot: number): void {
    this.#pending.lost(slot);
  }

  async #others(query: Query): Promise<OtherNode[]> {
    try {
      const nodes = await this.#cluster.nodes();
      const others: OtherNode[] = nodes.slice(1).filter(({ state }) => state !== 'joining');
      // A live node cannot list the tasks of its former disk.
      for (const one of nodes)
        if (one.waiting && one.state === 'alive' && (query.op === 'task-list' || query.op === 'work'))
          others.push({ ...one, state: 'dead' });
      return others;
    } catch (error) {
      if (!(error instanceof FlowbusError)) throw error;
      return [{ node: '*', state: 'dead' }];
    }
  }

  /** Whether a node counts for a query, so that its silence leaves a gap. */
  #mayKnow({ node, state, waiting, givesUp, leftEmpty }: OtherNode, query: Query): boolean {
    if (leftEmpty) return false;
    let { needs } = rowOf(query);
    if (needs === 'data') needs = this.#cluster.replicas > 1 ? 'homes' : 'disks';
    if (needs === 'live') return state === 'alive';
    if (needs !== 'homes' || node === '*') return state !== 'left' || needs === 'disks';
    if (state === 'alive' && !givesUp) return true;
    // It may have taken over a mailbox that still seems to live here.
    if (waiting) return true;
    // Copies on other nodes may have taken over all its mailboxes.
    for (const ref of this.#table.inSlot(this.#exchange.settings.shards))
      if (ref.node === node && ref.notice.kind !== 'copy' && this.#table.named(ref.notice.name) === ref)
        return true;
    return false;
  }

  /** Answers from the data of this shard. An expected error becomes a `failed` answer. */
  async #own(query: Query): Promise<Answer> {
    if (isFor('primary', query)) return (await this.primary(query)) ?? silent('The primary');
    if (isFor('barrier', query)) return this.#barrier.everywhere().then(() => ({ op: 'passed' }));
    if (isFor('agents', query)) return this.#aboutAgents(query);
    try {
      if (isFor('quotas', query)) return await this.#quotas.answer(query);
      if (isFor('work', query)) return await answerWork(this.#workParts, query);
      if (isFor('payloads', query)) return await this.#payloads.answer(query);
      const home = 'mailbox' in query ? this.#table.named(query.mailbox)?.home : null;
      // The journal of a home is closed only while its shard stops.
      if (!this.#mailboxes.isOpen) {
        // After NO_JOURNAL, a list would seem whole without this shard.
        if (rowOf(query).needs === 'homes' && this.#table.countIn(this.#exchange.settings.slot) > 0)
          throw new FlowbusError('MAILBOX_UNAVAILABLE', 'A shard with mailboxes is stopping. Ask again.');
        throw home ? notServedHere(home.notice.name) : new FlowbusError('NO_JOURNAL');
      }
      if (home?.notice.placement && rowOf(query).needsMajority) await confirmHome(home);
      if (isFor('states', query)) return { op: query.op, answer: await this.#states.answer(query) };
      if (isFor('tasks', query)) return await this.#tasks.answerQuery(query);
      if (isFor('archive', query)) return await this.#tasks.archive.answer(query);
      if (isFor('schedules', query)) return await this.#schedules.answer(query);
      if (isFor('shares', query)) return await this.#sharing.answer(query);
      if (query.op === 'budgets') return await this.#budgets.list(query);
      if (isFor('budgets', query)) return await this.#budgets.answer(query);
      if (isFor('standbys', query)) return await this.#mailboxes.relocation.standbys.answer(query);
      if (isFor('mailboxes', query)) return await this.#mailboxAnswers.answer(query);
      return await this.#letterAnswers.answer(query);
    } catch (error) {
      if (!(error instanceof FlowbusError)) throw error;
      return failed(error);
    }
  }

  async #aboutAgents(query: QueryTo<'agents'>): Promise<Answer> {
    if (query.op === 'input')
      return this.#sessions.awaitInputOf(query.agentId).then(() => ({ op: 'passed' }));
    if (query.op === 'slow') return { op: 'slow', page: { slow: this.slowAgents(), missing: [] } };
    if (query.op === 'activity' || query.op === 'tasks') {
      this.#activityAnswers ??= new ActivityAnswers(this.#exchange, this.#sessions, this.#table);
      return this.#activityAnswers.answer(query);
    }
    if (query.op === 'grant') return grantAnswer(this.#sessions, query.agentId);
    if (query.op === 'move-agent') {
      // It may be idle between two tasks, but its mailbox would draw it back.
      const isBusy = this.#affinity.isBusy(query.agentId);
      return {
        op: 'agent-moved',
        hasLeft: !isBusy && (await askToMove(this.#sessions, query.agentId, query.url)),
      };
    }
    if (query.op === 'tap') {
      this.#taps ??= new Taps(this.#exchange, this.#sessions);
      return this.#taps.answer(query);
    }
    const { chores, settings } = this.#exchange;
    const strides = searchRoute(query, this.#sessions, this.#table, settings);
    return { op: 'route', report: await chores.run('finding receivers', strides) };
  }

  /** Answers from the data of this whole node. */
  async #ofNode(query: Query): Promise<Answer> {
    const { at } = rowOf(query);
    if (at === 'anyShard') return this.#own(query);
    // A list names a node whose quota shard is silent as missing.
    if (query.op === 'quotas')
      return mergeAnswers(query, [[this.#exchange.settings.node, await this.#ask(QUOTA_SHARD, query)]]);
    if (at === 'quotaShard') return this.#askShard(QUOTA_SHARD, query);
    const { settings, sleepers } = this.#exchange;
    const { shards, node } = settings;
    if (isFor('standbys', query)) {
      // A standby may become a copy and then a home, so standbys spread over all shards.
      this.#standbySlots ??= new HomeSlots(shards);
      const slot = sleepers.hostFor(this.#standbySlots.ofName(query.record.name));
      return this.#askShard(await new Promise((resolve) => sleepers.whenAwake(slot, resolve)), query);
    }
    const slots = Array.from({ length: shards }, (_, slot) => slot).filter(
      (slot) => !sleepers.has(slot) && this.#concerns(slot, query),
    );
    if ('shard' in query)
      return slots.includes(query.shard)
        ? this.#askShard(query.shard, query)
        : silent(`Shard ${query.shard}`);
    if ('place' in query)
      return slots.includes(query.place.slot)
        ? this.#askShard(query.place.slot, query)
        : failed(notFound(letterId(query.place)));
    if ('mailbox' in query) {
      const mailbox = this.#table.named(query.mailbox);
      return mailbox?.notice.node === node
        ? this.#askShard(mailbox.slot, query)
        : failed(notServedHere(query.mailbox));
    }
    const answers = await Promise.all(slots.map((slot) => this.#ask(slot, query)));
    const suffix = this.node === '' ? '' : `@${this.node}`;
    const merged = mergeAnswers(
      query,
      slots.map((slot, i): Answered => [`${slot}${suffix}`, answers[i]]),
    );
    return merged.op === 'tap' ? withTimesOfDay(merged) : merged;
  }

  /** Clients poll tasks, and that must not keep every shard busy. */
  #concerns(slot: number, query: Query): boolean {
    if (query.op !== 'task-waits') return true;
    return query.tasks.some(({ address, state, mayWaitAtHome }) => {
      if (isWorking({ state }) && (slot === QUOTA_SHARD || !mayWaitAtHome)) return slot === QUOTA_SHARD;
      return slot === this.#table.named(mailboxOfTask(address) ?? '')?.slot;
    });
  }

  async #askShard(slot: number, query: Query): Promise<Answer> {
    return (await this.#ask(slot, query)) ?? silent(`Shard ${slot}`);
  }

  /** Asks the shard or node where a mailbox lives. Resolves to null if no answer comes. */
  #askHome({ slot, notice: { node } }: MailboxRef, query: Query): Promise<Answer | null> {
    return this.#ask(node === this.#exchange.settings.node ? slot : node, query);
  }

  /**
   * `target` is the slot of a local shard, or the name of another node. Resolves to null if no answer comes.
   */
  #ask(target: number | string, query: Query): Promise<Answer | null> {
    const { slot, shards } = this.#exchange.settings;
    if (target === slot) return this.#own(query);
    const [node, via] = typeof target === 'string' ? [target, shards] : [null, target];
    const peer = this.#exchange.peers[via];
    const calls = this.#remoteCalls;
    const callee = calleeOf(query, target);
    const wait = query.op === 'quota' ? waitOf(query.call) : 0;
    // Waiting takes leave room for the calls that end their wait.
    const room = wait > 0 ? MAX_REMOTE_CALLS / 2 : MAX_REMOTE_CALLS;
    const isFull = callee !== null ? calls.size >= room : this.#pending.size - calls.size >= MAX_PENDING;
    if (!peer?.listening || isFull) return Promise.resolve(null);
    const extra = query.op === 'standby' ? extraTimeOf(query) : wait;
    const ms = extra + (rowOf(query).timeout ?? USUAL_TIMEOUT) * (node === null ? 1 : 2);
    return new Promise((resolve) => {
      const end = (answer: Answer | null): void => {
        if (callee !== null) calls.delete(callee, ref);
        resolve(answer);
      };
      const ref = this.#pending.add(via, end, { ms });
      if (callee !== null) calls.add(callee, ref);
      const bytes = encodeControlMessage({
        t: 'query',
        envelope: { node, slot, ref, ask: query, answer: null },
      });
      if (bytes.length > MAX_ENVELOPE) {
        this.#pending.take(ref)?.(null);
        return;
      }
      peer.tell(bytes);
      this.#exchange.tick();
    });
  }
}

/** These queries are many, or must end when their callee fails over. Returns who answers: '' for a pool. Null for all other queries. */
function calleeOf(query: Query, target: number | string): string | null {
  if (query.op === 'quota') return quotasAt(target);
  if (isFor('budgets', query) || query.op === 'usage' || query.op === 'state') return query.mailbox;
  if (typeof target === 'string' && (rowOf(query).needs === 'homes' || isFor('standbys', query)))
    return mailboxesAt(target);
  if (query.op === 'resolve') return query.mailbox;
  if (!isFor('payloads', query) && !isFor('schedules', query) && !isFor('shares', query)) return null;
  return 'mailbox' in query ? query.mailbox : '';
}

/** No mailbox has such a name. */
function quotasAt(target: number | string): string {
  return `quotas at ${target}`;
}

function mailboxesAt(node: string): string {
  return `mailboxes at ${node}`;
}

function silent(source: string): Answer {
  return failed(
    new FlowbusError('MAILBOX_UNAVAILABLE', `${source} has the data, but is down or does not answer.`),
  );
}

function unexpected(error: unknown): Answer {
  const text = `A shard failed to answer: ${describe(error)}. If flowbus was updated or built, restart the node.`;
  return failed(new FlowbusError('INTERNAL', text));
}
