/** Puts one shard together: everything between its connections and its links, but not its process. */

import { dirname } from 'node:path';
import type { BrokerConfig } from '../../lib/config/index.js';
import { keptMessagesFor, memoryPlanFor } from '../../lib/config/memory-plan.js';
import { needsTokens } from '../../lib/config/secrets.js';
import { type ErrorCode, FlowbusError } from '../../lib/errors.js';
import type { Retirement, RetirementChange } from '../../lib/mesh.js';
import type { BreakerChange } from '../../lib/wire/control.js';
import type { Recall } from '../../lib/wire/delivery.js';
import { Flag } from '../../lib/wire/frame.js';
import type { Links } from '../base/links/links.js';
import { LONG_STRIDE, type Strides } from '../base/queues/chores.js';
import type { LimitTables } from '../base/runtime/node-limits.js';
import { NumbersInMemory, type SharedNumbers } from '../base/runtime/shared-numbers.js';
import type { TelemetryBlock } from '../base/telemetry/block.js';
import { C } from '../base/telemetry/counters.js';
import { Invitations } from '../live/agents/invitations.js';
import { Sessions } from '../live/agents/sessions.js';
import type { Leaving } from '../live/control/leaving.js';
import type { MailboxNotice } from '../live/control/mailbox-notice.js';
import { encodeControlMessage, type PressureNotice } from '../live/control/messages.js';
import type { History } from '../live/history/history.js';
import { Replays } from '../live/history/replays.js';
import type { Retained } from '../live/history/retained.js';
import { Cuts } from '../live/routing/cuts.js';
import { Exchange, type ExchangeHost } from '../live/routing/exchange.js';
import type { Publisher } from '../live/routing/holds.js';
import { Inbound } from '../live/routing/inbound.js';
import { Interest } from '../live/routing/interest.js';
import { Peer } from '../live/routing/peer.js';
import type { Route } from '../live/routing/route.js';
import type { Run } from '../live/routing/run.js';
import type { SenderId } from '../live/routing/sender-ids.js';
import type { Session } from '../live/routing/session.js';
import { SubscriptionBarrier } from '../live/routing/subscription-barrier.js';
import { Archive } from '../stored/archive/archive.js';
import { DeadLetters } from '../stored/dead-letters/dead-letters.js';
import { DamageLog } from '../stored/journal/damage-log.js';
import type { JournalSettings } from '../stored/journal/journal.js';
import { Assured } from '../stored/mailboxes/assured.js';
import { Backpressure } from '../stored/mailboxes/backpressure.js';
import { Consuming } from '../stored/mailboxes/consuming.js';
import { Delivery } from '../stored/mailboxes/delivery.js';
import type { MailboxRef } from '../stored/mailboxes/mailbox-ref.js';
import { mailboxesOf } from '../stored/mailboxes/mailbox-ref.js';
import { MailboxTable } from '../stored/mailboxes/mailbox-table.js';
import type { MailboxHost } from '../stored/mailboxes/mailboxes.js';
import { Mailboxes } from '../stored/mailboxes/mailboxes.js';
import { type Restored, RestoreProgress } from '../stored/mailboxes/restorer.js';
import { Payloads } from '../stored/payloads/payloads.js';
import { Relocation } from '../stored/replication/relocation.js';
import type { Retiring } from '../stored/replication/retiring.js';
import { Budgets } from '../tasks/budgets/budgets.js';
import { Quotas } from '../tasks/quotas/quotas.js';
import { TaskRouter } from '../tasks/router.js';
import { Schedules } from '../tasks/schedules/schedules.js';
import { Sharing } from '../tasks/sharing/sharing.js';
import { States } from '../tasks/state/states.js';
import { Tasks } from '../tasks/tasks.js';
import { expectAnswer } from './admin/answers.js';
import { ClusterQuery } from './admin/cluster-query.js';
import { ClusterView } from './admin/cluster-view.js';
import { DeadLetterAdmin } from './admin/dead-letter-admin.js';
import { Emergency } from './admin/emergency.js';
import { MailboxAdmin } from './admin/mailbox-admin.js';
import { Pulse } from './admin/pulse.js';
import { RecoveryOrders } from './admin/recovery-orders.js';
import { Publishing } from './connections/publishing.js';
import { Affinity } from './handover/affinity.js';
import { Arrivals } from './handover/arrivals.js';
import { Departures } from './handover/departures.js';
import { LoadMix } from './handover/load-mix.js';
import { Guard } from './security/guard.js';
import { Limiter } from './security/limiter.js';
import { SenderTypes } from './security/sender-types.js';
import { TokenWatch } from './security/token-watch.js';
import { ShardControl, type ShardParts } from './shard-control.js';

/**
 * How long a new shard waits for the state of the other engines (ms). After that it takes connections anyway.
 */
const SYNC_TIMEOUT = 5000;

const TO_AGENTS = { frames: C.deliveriesOut, bytes: C.deliveryBytesOut, batches: C.batchesOut };

export interface ShardBoot {
  slot: number;
  /** The number of engines on the node. The slot behind the shards' slots is the gateway's. */
  workers: number;
  incarnation: number;
  /** The shards that have never been started. Default: none. */
  asleep?: readonly number[];
  /** This shard starts for the first time, in a node that runs already. */
  isWoken?: boolean;
  /** Unix time minus the machine's monotonic clock (ms). All engines of the node use the same value. */
  clockOffset: number;
  node: string;
  config: BrokerConfig;
  /** Shares the node's limits among its shards. Without it, this shard has them to itself. */
  limitTables?: LimitTables;
  /** Shares the limits of agents and types among the shards. */
  numbers?: SharedNumbers;
}

export class Shard implements ExchangeHost, MailboxHost, ShardParts {
  readonly exchange: Exchange;
  readonly interest: Interest;
  readonly sessions: Sessions;
  readonly publishing: Publishing;
  readonly emergency: Emergency;
  readonly recoveryOrders: RecoveryOrders;
  readonly table: MailboxTable;
  readonly mailboxes: Mailboxes<Relocation>;
  readonly payloads: Payloads;
  readonly archive = new Archive();
  readonly tasks: Tasks;
  readonly taskRouter: TaskRouter;
  readonly quotas: Quotas;
  readonly schedules: Schedules;
  readonly sharing: Sharing;
  readonly budgets: Budgets;
  readonly states: States;
  readonly assured: Assured;
  readonly consuming: Consuming;
  readonly delivery: Delivery;
  readonly backpressure: Backpressure;
  readonly queries: ClusterQuery;
  readonly deadLetterAdmin: DeadLetterAdmin;
  readonly mailboxAdmin: MailboxAdmin;
  readonly cluster: ClusterView;
  readonly pulse: Pulse;
  readonly replays: Replays;
  readonly barrier: SubscriptionBarrier;
  readonly retained: Retained;
  readonly senderTypes: SenderTypes | null;
  readonly limiter: Limiter;
  readonly guard: Guard;
  readonly tokens: TokenWatch;
  readonly cuts: Cuts;
  readonly affinity: Affinity;
  readonly invitations: Invitations;
  readonly loadMix: LoadMix;
  readonly departures: Departures;
  readonly arrivals: Arrivals;
  readonly #history: History;
  readonly links: Links;
  readonly inbound: Inbound;
  readonly #node: string;
  readonly #counters: Float64Array;
  readonly #onBreaker: (agentId: string, change: BreakerChange) => void;
  readonly #waitingFor: Set<number>;
  #synced: () => void = () => {};
  /** The shard drains, and still has input of its own agents to publish. */
  #isFinishing = false;

  constructor(
    boot: ShardBoot,
    links: Links,
    block: TelemetryBlock,
    onUp: (peer: Peer) => void,
    onBreaker: (agentId: string, change: BreakerChange) => void,
    history: History,
    retained: Retained,
  ) {
    const { config, slot, workers: engines, incarnation, clockOffset, node } = boot;
    this.#node = node;
    this.links = links;
    this.#counters = block.counters;
    this.#onBreaker = onBreaker;
    // A woken shard gets agents at once. Without the gateway's state, it would forward nothing to other nodes.
    this.#waitingFor = new Set(boot.isWoken && engines > config.shards ? [config.shards] : []);
    const { agentBacklogs, knownIds, taskMessages } = memoryPlanFor(config.memory);
    this.exchange = new Exchange(
      {
        node,
        slot,
        incarnation,
        engines,
        shards: config.shards,
        asleep: boot.asleep,
        backlog: config.backlog,
        totalBacklog: agentBacklogs,
        knownIds,
        taskMessages,
        keptMessages: keptMessagesFor(config.memory, config.shards),
        limitTables: boot.limitTables,
        stallLimit: config.stallLimit,
        stuckAfter: config.stuckAfter,
        failoverAfter: config.failoverAfter,
        window: config.window,
        maxPayload: config.maxPayload,
        maxTopics: config.maxTopics,
        out: TO_AGENTS,
      },
      this,
      block,
    );
    this.interest = new Interest(this.exchange);
    this.sessions = new Sessions(this.exchange, this.interest, {
      node,
      slot,
      clockOffset,
      heartbeatInterval: config.heartbeatInterval,
      resumeWindow: config.resumeWindow,
      maxSubscriptions: config.maxSubscriptions,
    });
    this.table = new MailboxTable(this.exchange, (ref) => this.#toldOf(ref));
    const letters = new DeadLetters(block.counters, {
      unconfirmedBytes: config.deadLetterSize / config.shards,
      maxAge: config.deadLetterAge,
    });
    this.mailboxes = new Mailboxes<Relocation>(
      this.exchange,
      this.table,
      this,
      {
        maxMessages: config.mailboxMessages,
        maxBytes: config.mailboxSize,
        maxAge: config.mailboxAge,
        lease: config.lease,
        retryBase: config.retryBase ?? 0,
        retryCap: config.retryCap,
        maxAttempts: config.maxAttempts,
        poisonAfter: config.poisonAfter,
        balance: 'least-in-flight',
        breaker: {
          failures: config.breakerFailures,
          window: config.breakerWindow,
          coolDown: config.breakerCoolDown,
          slowAck: 0,
        },
      },
      { weights: config.laneWeights, boost: config.laneBoost },
      letters,
      config.resumeWindow,
      (...parts) => new Relocation(this.exchange, this.table, ...parts),
    );
    const numbers = boot.numbers ?? new NumbersInMemory();
    this.payloads = new Payloads(this, numbers, config);
    this.cluster = new ClusterView(
      this.exchange,
      engines > config.shards ? config.shards : null,
      config.replicas,
    );
    this.pulse = new Pulse(this.exchange, this.mailboxes.writer, () => this.tasks.archive.repair.losses);
    this.tasks = new Tasks(
      {
        exchange: this.exchange,
        table: this.table,
        writer: this.mailboxes.writer,
        keeper: this.payloads.keeper,
        archive: this.archive,
        cluster: this.cluster,
        forward: (query, reply) => this.taskRouter.call(query, reply),
        askToOffer: async (other, query) => expectAnswer(await this.queries.one(other, query), query.op),
        askAboutTasks: async (other, query) => expectAnswer(await this.queries.one(other, query), query.op),
        listTasks: async (query) => expectAnswer(await this.queries.all(query), query.op).page,
        askToArchive: async (other, query) => expectAnswer(await this.queries.one(other, query), query.op),
        copiedFrame: (mailbox, offset) => this.mailboxes.relocation.copies.intactMessage(mailbox, offset),
        partialCopies: () => this.mailboxes.relocation.copies.partial,
        unplacedCopies: () => this.mailboxes.relocation.copies.unplaced.records,
        members: () => this.mailboxes.relocation.placements.reach,
        askNode: async (other, query) =>
          expectAnswer(
            await this.queries.one(other, query),
            query.op === 'archive-offer' ? 'archive-wanted' : 'passed',
          ),
      },
      config,
    );
    const sessionOf = (number: number) => this.sessions.byNumber(number);
    this.backpressure = new Backpressure(slot, this.exchange, this.table, sessionOf);
    this.#history = history;
    this.retained = retained;
    this.replays = new Replays(this.exchange, this.interest, this.sessions, history, retained);
    this.assured = new Assured(this.exchange, this.mailboxes.writer, this.backpressure, history, this.table);
    const { relocation } = this.mailboxes;
    relocation.begin(this.assured);
    if (engines > config.shards)
      relocation.beginCluster(this.assured, config.replicas > 1, {
        ask: async (other, query) => expectAnswer(await this.queries.one(other, query), 'standby'),
      });
    this.consuming = new Consuming(this.exchange, this.interest, this.table, this.mailboxes, sessionOf);
    this.delivery = new Delivery(this.exchange, this.mailboxes, sessionOf);
    this.sessions.onUnread = (session) => this.delivery.renewAll(session);
    this.barrier = new SubscriptionBarrier(this.exchange, this.interest, (home) =>
      this.queries.one(home, { op: 'barrier' }),
    );
    const { maxConnections, resumeWindow } = config;
    this.invitations = new Invitations({ node, maxConnections, resumeWindow }, this.sessions.directory);
    this.affinity = new Affinity(slot, config.shards, this.sessions, this.invitations);
    this.loadMix = new LoadMix(block.counters);
    this.taskRouter = new TaskRouter(this);
    this.quotas = new Quotas({
      node,
      resumeWindow: config.resumeWindow,
      directory: this.sessions.directory,
      now: () => performance.now(),
    });
    this.schedules = new Schedules(this.tasks);
    this.sharing = new Sharing(this.tasks);
    this.budgets = new Budgets(this.tasks);
    this.states = new States(this.tasks, (query, reply) => this.taskRouter.call(query, reply));
    this.queries = new ClusterQuery(this);
    this.deadLetterAdmin = new DeadLetterAdmin(this.queries, node);
    this.mailboxAdmin = new MailboxAdmin(this.queries, this.table);
    this.emergency = new Emergency(this.exchange, this.payloads.pool);
    this.recoveryOrders = new RecoveryOrders(this);
    this.publishing = new Publishing(
      this.exchange,
      this.assured,
      history,
      retained,
      this.emergency,
      config.verifyChecksums,
    );
    const hasFile = config.rightsFile !== undefined;
    this.senderTypes = hasFile ? new SenderTypes(this.sessions.directory, node, config.dataDir) : null;
    this.limiter = new Limiter(this, numbers);
    this.sessions.onSubscribing = (session, patterns) => this.limiter.subscribing(session, patterns);
    this.guard = new Guard(this, hasFile, needsTokens(config));
    this.tokens = new TokenWatch(this.exchange, this.sessions, config);
    this.cuts = new Cuts(this.exchange, this.sessions.presence);
    this.departures = new Departures(this);
    this.arrivals = new Arrivals(this);
    const control = new ShardControl(this.sessions, this, this.barrier, (peer) => {
      onUp(peer);
      this.#told(peer.slot);
    });
    this.inbound = new Inbound(this.exchange, this.interest, control, incarnation);
    for (let peer = 0; peer < engines; peer++)
      this.exchange.peers.push(peer === slot ? null : new Peer(this.exchange, peer, links.to(peer)));
  }

  /**
   * Restores the mailboxes from this slot's journal, and returns the number of messages. Call it before
   * `start`. It reports its progress in the gauges, and to `onProgress` about once a second.
   */
  restore(
    settings: JournalSettings,
    damage = new DamageLog(dirname(settings.dir), { error() {} }),
    onProgress: (restored: Restored) => void = () => {},
  ): number {
    const counters = this.#counters;
    const progress = new RestoreProgress((restored) => {
      counters[C.mailboxMessages] = restored.messages;
      counters[C.journalUnread] = 1 - restored.share;
      onProgress(restored);
    });
    const messages = this.mailboxes.open(
      { limitTables: this.exchange.settings.limitTables, ...settings },
      progress,
      damage,
    );
    this.tasks.isRestored = true;
    counters[C.journalUnread] = 0;
    return messages;
  }

  /**
   * Starts reading the links. Resolves when the engines in `living` have sent their state, or after a
   * timeout.
   */
  async start(living: readonly number[]): Promise<void> {
    for (const slot of living) this.#waitingFor.add(slot);
    const synced = new Promise<void>((resolve) => {
      this.#synced = resolve;
    });
    this.exchange.cycle.meter.forget();
    await this.links.start(this.inbound);
    this.inbound.greet();
    this.exchange.tick();
    if (this.#waitingFor.size === 0) return;
    const timer = setTimeout(this.#synced, SYNC_TIMEOUT);
    await synced;
    clearTimeout(timer);
  }

  /** The primary reports that another engine's process has ended. */
  peerDown(slot: number, incarnation: number): void {
    const peer = this.exchange.peers[slot];
    if (peer != null) this.inbound.peerDown(this.links, peer, incarnation, () => this.#told(slot));
  }

  /** Called periodically. `greetings` is the number of WebSockets that have not said hello. */
  check(greetings: number): void {
    const { exchange } = this;
    exchange.tick('the periodic check');
    exchange.sampler.beginPeriod();
    exchange.checkPressure();
    exchange.backlogs.check(exchange.chores, () => this.sessions.all());
    this.sessions.check();
    this.recoveryOrders.check();
    this.limiter.check();
    this.tokens.check();
    this.interest.check();
    this.barrier.check();
    this.arrivals.check();
    exchange.chores.background('judging callers', this.affinity.judge(exchange.clock));
    this.consuming.check(exchange.clock);
    this.mailboxes.check();
    this.pulse.check();
    this.cluster.checkGateway(this.pulse, this.sessions);
    this.taskRouter.check(exchange.clock);
    this.quotas.check();
    this.schedules.check();
    this.payloads.pool.check();
    this.assured.check(exchange.now);
    const counters = this.#counters;
    counters[C.connections] = this.sessions.attached + greetings;
    counters[C.agents] = this.sessions.agents;
    counters[C.agentsStuck] = this.sessions.stuck;
    counters[C.holdsActive] = this.sessions.held;
    counters[C.sessionsHeld] = this.sessions.size - this.sessions.attached;
    counters[C.topics] = exchange.topicIds.size;
    counters[C.subscriptions] = this.interest.patterns;
    this.retained.check(exchange);
    const { used, kept, oldest } = this.#history;
    counters[C.historyMessages] = kept;
    counters[C.historyBytes] = used;
    counters[C.historyAge] = oldest === 0 ? 0 : (exchange.clock - oldest) / 1000;
  }

  /**
   * Starts or continues moving this node's mailboxes to other nodes. Returns how many mailboxes and copies
   * are left. Throws MESH_OFF, NO_JOURNAL or CANNOT_RETIRE.
   */
  retire(): number {
    const retiring = this.#retiring;
    if (!this.mailboxes.isOpen) throw new FlowbusError('NO_JOURNAL');
    retiring.begin();
    return retiring.left;
  }

  /** Resolves when all engines of the node know of the change. Rejects with the errors of `retire`. */
  async retirement(change: RetirementChange): Promise<Retirement> {
    const retiring = this.#retiring;
    if (change === 'begin') this.retire();
    if (change === 'cancel') retiring.cancel();
    if (change !== null) await this.interest.settled();
    return { node: this.#node, left: retiring.left, retiring: retiring.isOn, paused: retiring.isPaused };
  }

  get #retiring(): Retiring {
    const { retiring } = this.mailboxes.relocation;
    if (retiring === null) throw new FlowbusError('MESH_OFF');
    return retiring;
  }

  notReady(): string[] {
    if (this.cluster.notReady !== null) return [this.cluster.notReady];
    if (this.cluster.trouble !== null) return [this.cluster.trouble];
    const unstarted = this.mailboxes.isOpen ? this.inbound.missingShards() : [];
    if (unstarted.length > 0)
      return unstarted.map(
        (slot) => `shard ${slot} has not started, so assured messages are refused: see the log`,
      );
    return [...this.#waitingFor].map((slot) => `worker ${slot} has not sent its list of agents yet`);
  }

  /** Stops reading from agents within `grace` ms. Messages that they have sent are still delivered. */
  drain(grace = 0): void {
    this.sessions.pause(grace);
    this.limiter.pacer.lift();
    this.mailboxes.stopTimers();
    this.exchange.chores.start('the last publishes', this.#sayFinished());
    this.exchange.endCycle();
  }

  /** The other shards dismiss their subscribers after `finished`, so the publishes that wait go first. */
  *#sayFinished(): Strides {
    this.#isFinishing = true;
    while (this.sessions.isStillReading) yield LONG_STRIDE;
    for (const session of this.sessions.all()) while (session.sink?.hasWaitingInput) yield LONG_STRIDE;
    while (this.retained.order.hasWaiting) yield LONG_STRIDE;
    this.#isFinishing = false;
    const finished = encodeControlMessage({ t: 'finished' });
    for (const peer of this.exchange.peers) peer?.tellBothPaths(finished);
  }

  /**
   * Whether a draining shard has all messages of this node: the other shards have finished, and have sent no
   * message for `quiet` ms.
   */
  quiet(quiet: number): boolean {
    const { exchange } = this;
    if (this.#isFinishing) return false;
    if ((exchange.now - this.inbound.lastFrames) >>> 0 < quiet || !this.assured.isAnswered) return false;
    if (!this.departures.isEmpty || !this.arrivals.isEmpty || !this.mailboxes.writer.fanOut.isEmpty)
      return false;
    for (const peer of exchange.peers) {
      if (peer === null) continue;
      if (peer.backlog !== 0 || (peer.listening && peer.unfinished > 0 && peer !== exchange.gateway))
        return false;
    }
    return true;
  }

  /**
   * Says goodbye to the agents that have all their messages. They must not wait for a slow agent, because this
   * shard no longer reads their publishes. Returns true if no agent is left.
   *
   * All goodbyes go out in one cycle. Otherwise the remaining agents would get a presence event for each goodbye.
   */
  dismissServed(): boolean {
    const connected = [...this.sessions.all()].filter(({ sink }) => sink !== null);
    const served = connected.filter(({ lanes, sink }) => lanes.empty && sink!.unsent === 0);
    for (const session of served) this.#dismiss(session);
    return served.length === connected.length;
  }

  #dismiss(session: Session): void {
    this.sessions.end(session, 'SHUTTING_DOWN', 'This node is shutting down: connect to another, or wait.');
  }

  /** Says goodbye to all agents. */
  close(): void {
    this.tasks.storeLiveText();
    for (const session of [...this.sessions.all()]) this.#dismiss(session);
    this.mailboxes.relocation.replication?.passLeases();
    this.exchange.endCycle();
    this.mailboxes.close();
    this.archive.close();
    if (this.mailboxes.letters.size > 0) return;
    this.exchange.gateway?.tell(encodeControlMessage({ t: 'no-letters' }));
    this.exchange.endCycle();
  }

  // The shard as the host of its exchange.

  locate(agentId: string): Session | Peer | null {
    return this.sessions.locate(agentId);
  }

  nextHopTo(): Peer | null {
    const { gateway } = this.exchange;
    return gateway?.up ? gateway : null;
  }

  sessionByNumber(number: number): Session | null {
    return this.sessions.byNumber(number);
  }

  publisherOf(from: SenderId): Publisher | null {
    const session = this.sessions.byNumber(from.number);
    if (session?.sender !== from) return null;
    // A hold on an agent that is leaving would never end. The subscriber holds it again on its new shard.
    return session.agent.shard === this.exchange.settings.slot ? session.credit : null;
  }

  keeps(topic: string): boolean {
    return this.#history.keeps(topic);
  }

  mailboxOf(kind: 'agent' | 'capability', name: string): MailboxRef | null {
    return this.table.of(kind, name);
  }

  storeLive(route: Route, run: Run): void {
    const { from, bytes, start, flags } = run;
    // An assured message reaches its mailboxes separately. This is only the copy for live subscribers.
    if ((flags & Flag.assured) !== 0) return;
    this.mailboxes.writer.storeLive(route, run);
    for (const { pressure, isGroup } of mailboxesOf(route))
      if (pressure !== null && isGroup)
        this.backpressure.live(pressure, from, this.exchange.topicIds.textAt(bytes, start));
  }

  settle(): void {
    this.mailboxes.endCycle(() => this.assured.flush());
  }

  leave(session: Session, leaving: Leaving): void {
    this.consuming.left(session, leaving);
    this.backpressure.left(session);
    this.replays.cancel(session, null);
    this.limiter.left(session);
  }

  giveBack(session: number, src: Uint8Array, start: number): void {
    this.delivery.giveBack(session, src, start);
  }

  // Calls from the mailboxes.

  onPressure(notice: PressureNotice): void {
    this.backpressure.heard(notice);
    const bytes = encodeControlMessage({ t: 'pressure', notice });
    for (const peer of this.exchange.peers) peer?.tell(bytes);
    this.exchange.tick();
  }

  deliver(
    session: number,
    lane: number,
    src: Uint8Array,
    start: number,
    end: number,
    round: number,
  ): boolean {
    return this.delivery.deliver(session, lane, src, start, end, round);
  }

  stored(slot: number, token: number, index: number, stored: number, code: ErrorCode | null): void {
    this.assured.stored(slot, token, index, stored, code);
  }

  onBreaker(session: number, agentId: string, change: BreakerChange): void {
    this.#onBreaker(agentId, change);
    this.consuming.breaker(session, change);
  }

  recall(session: number, recall: Recall): void {
    this.consuming.recall(session, recall);
  }

  announce(add: MailboxNotice[], remove: number[]): void {
    const bytes = encodeControlMessage({ t: 'mailboxes', add, remove, renew: false, last: false });
    for (const peer of this.exchange.peers) peer?.tell(bytes);
    this.exchange.tick();
  }

  cutOff(session: Session): void {
    setImmediate(() => this.sessions.end(session, 'SLOW_READER', 'The client does not read its answers.'));
  }

  forgetSenders(): void {
    for (const session of this.sessions.all()) session.ids.knownSenders.clear();
    for (const peer of this.exchange.peers) peer?.forgetSenders();
  }

  /** The table has learned which home of a mailbox is the valid one. */
  #toldOf(first: MailboxRef): void {
    this.mailboxes.relocation.announced(first);
    this.consuming.announced(first);
    this.queries.announced(first.notice.name);
    this.taskRouter.announced(first.notice.name);
  }

  #told(slot: number): void {
    this.#waitingFor.delete(slot);
    if (this.#waitingFor.size === 0) this.#synced();
  }
}
