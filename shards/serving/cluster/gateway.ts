/**
 * The gateway connects this node with the other nodes. It is one more engine, linked to the shards as they
 * are to each other. Its subscribers are nodes instead of agents. It forwards messages from the shards to the
 * nodes that subscribe, and messages from nodes to the shards that subscribe.
 */

import type { BrokerConfig } from '../../../lib/config/index.js';
import { memoryPlanFor } from '../../../lib/config/memory-plan.js';
import { needsTokens } from '../../../lib/config/secrets.js';
import { FlowbusError } from '../../../lib/errors.js';
import type {
  ClusterNode,
  Mesh,
  MeshGateway,
  NodeConnection,
  NodeRights,
  NodeState,
} from '../../../lib/mesh.js';
import type { RightsFile } from '../../../lib/security/rights-file.js';
import type { Logger } from '../../../lib/telemetry/log.js';
import { abilitiesAt } from '../../../lib/wire/abilities.js';
import { BatchReader, Found } from '../../../lib/wire/batch.js';
import { FrameType, HEADER_SIZE, OFFSET_SEQUENCE, OFFSET_TOTAL, readU32 } from '../../../lib/wire/frame.js';
import { OLDEST_PROTOCOL, PROTOCOL } from '../../../lib/wire/protocol.js';
import type { Links, RecordKind } from '../../base/links/links.js';
import type { Strides } from '../../base/queues/chores.js';
import type { TelemetryBlock } from '../../base/telemetry/block.js';
import { C } from '../../base/telemetry/counters.js';
import { Reason } from '../../base/telemetry/ledger.js';
import { SlowWatch } from '../../live/agents/slow-watch.js';
import { type ControlMessage, encodeControlMessage } from '../../live/control/messages.js';
import { siteOf } from '../../live/control/sites.js';
import type { History } from '../../live/history/history.js';
import type { Retained } from '../../live/history/retained.js';
import { Cuts } from '../../live/routing/cuts.js';
import { Exchange, type ExchangeHost } from '../../live/routing/exchange.js';
import type { Publisher } from '../../live/routing/holds.js';
import { type ControlHandler, Inbound, type ValueState } from '../../live/routing/inbound.js';
import { Interest } from '../../live/routing/interest.js';
import { Peer } from '../../live/routing/peer.js';
import type { Run } from '../../live/routing/run.js';
import type { SenderId } from '../../live/routing/sender-ids.js';
import type { Session } from '../../live/routing/session.js';
import { nodesMessages } from '../admin/cluster-view.js';
import { ClusterAgents } from './cluster-agents.js';
import { ForeignSenders } from './foreign-ids.js';
import { Majority } from './majority.js';
import { NodeAddresses } from './node-addresses.js';
import { NodeBarriers } from './node-barriers.js';
import { NodeBreaks } from './node-breaks.js';
import { NodeControl } from './node-control.js';
import { NodeHistory } from './node-history.js';
import { NodeInbound } from './node-inbound.js';
import { NodeMailboxes } from './node-mailboxes.js';
import { NodeRevocations } from './node-revocations.js';
import { digestOf, type SetupSources, secretHider, setupOf } from './node-setup.js';
import { NodeValues } from './node-values.js';
import { RemoteNode } from './remote-node.js';
import { ReplicasWatch, shouldAdoptReplicas } from './replicas-watch.js';
import type { ReplaceFile } from './voting/stamps.js';

export interface GatewayBoot {
  /** The gateway's slot follows the slots of the shards. */
  slot: number;
  workers: number;
  incarnation: number;
  asleep?: readonly number[];
  node: string;
  config: BrokerConfig;
  /** The settings that the user has set. */
  given?: readonly string[];
  /** `config.replicas` is only the default. */
  adoptsReplicas?: boolean;
  /** The package version, which `flowbus cluster` shows. */
  version?: string;
  /** The URL at which agents reach this node. */
  announce?: string | undefined;
  /** See `NodeStatus.machine`. */
  machine?: string | undefined;
  /** See `HealthParts.probe`. */
  probe?: (() => Promise<void>) | undefined;
  /** For the stamps, which a busy node saves all the time. A real node must not wait for its disk there. */
  replaceFile?: ReplaceFile;
}

/** The bytes that may queue for one node before publishers are held back. */
const NODE_BACKLOG = 16 * 1024 * 1024;
const TO_NODES = { frames: C.nodeFramesOut, bytes: C.nodeBytesOut, batches: C.nodeBatchesOut };

export class Gateway implements MeshGateway, ExchangeHost, ControlHandler {
  readonly exchange: Exchange;
  readonly interest: Interest;
  readonly agents: ClusterAgents;
  readonly cuts: Cuts;
  readonly mailboxes: NodeMailboxes;
  readonly values: NodeValues;
  readonly breaks: NodeBreaks;
  readonly revocations: NodeRevocations;
  readonly links: Links;
  readonly #node: string;
  readonly #log: Pick<Logger, 'info' | 'warn'>;
  #mesh: Mesh | null = null;
  readonly #history: History;
  readonly #nodeHistory: NodeHistory;
  readonly inbound: Inbound;
  readonly #nodeInbound: NodeInbound;
  readonly #senders: ForeignSenders;
  readonly #barriers = new NodeBarriers();
  readonly #addresses: NodeAddresses;
  readonly #slow: SlowWatch;
  readonly #majority: Majority;
  readonly #replicas: ReplicasWatch;
  /** The nodes that have a connection. The mesh bounds their number. */
  readonly #connected = new Map<string, RemoteNode>();
  /** Whether each node that the mesh knows had retired, or had no data directory, when its connection ended. */
  readonly #wasEmpty = new Map<string, boolean>();
  #toFlush: RemoteNode[] = [];
  #hasJoined = false;
  #rights: NodeRights;
  #setupSources: SetupSources;

  constructor(
    boot: GatewayBoot,
    links: Links,
    block: TelemetryBlock,
    log: Pick<Logger, 'info' | 'warn' | 'error'>,
    history: History,
    retained: Retained,
  ) {
    const { slot, workers: engines, incarnation, node, config, version = '', announce } = boot;
    this.links = links;
    this.#node = node;
    this.#log = log;
    this.#history = history;
    const tokens = needsTokens(config);
    this.#rights = { tokens, file: null, adminNeedsClaim: tokens };
    this.exchange = new Exchange(
      {
        node,
        slot,
        incarnation,
        engines,
        shards: config.shards,
        asleep: boot.asleep,
        backlog: NODE_BACKLOG,
        totalBacklog: memoryPlanFor(config.memory).nodeBacklogs,
        stallLimit: config.stallLimit,
        stuckAfter: config.stuckAfter,
        failoverAfter: config.failoverAfter,
        window: config.window,
        maxPayload: config.maxPayload,
        maxTopics: config.maxTopics,
        out: TO_NODES,
      },
      this,
      block,
    );
    this.#slow = new SlowWatch(this.exchange, block, log);
    this.interest = new Interest(this.exchange, (patterns) => {
      for (const connected of this.#connected.values()) connected.changed(patterns);
    });
    this.agents = new ClusterAgents(this.exchange);
    this.cuts = new Cuts(this.exchange, this.agents);
    this.#senders = new ForeignSenders(this.exchange);
    this.#majority = new Majority(
      this.exchange,
      config,
      log,
      (node) => this.mailboxes.knowsThoseOf(node) && this.#connected.has(node),
      () => this.mailboxes.own.tellStatus(),
    );
    this.mailboxes = new NodeMailboxes(
      this.exchange,
      this.interest,
      this.#senders,
      this.#connected,
      {
        version,
        announce,
        site: siteOf({ zone: config.zone, machine: boot.machine }),
        replicas: config.replicas,
        adopts: boot.adoptsReplicas === true && config.replicas === 1,
        dataDir: config.dataDir,
        probe: boot.probe,
        replaceFile: boot.replaceFile,
        awake: () => this.#awakeShards(),
        rights: () => this.#rights,
        retired: () =>
          [...this.#wasEmpty].flatMap(([node, wasEmpty]) =>
            wasEmpty && !this.#connected.has(node) ? node : [],
          ),
      },
      () => this.knowsCluster,
      this.#majority,
      log,
    );
    this.#setupSources = { config, announce, given: boot.given };
    this.updateSetup({});
    this.values = new NodeValues(this.exchange, retained, this.#connected, log);
    this.breaks = new NodeBreaks(this.exchange);
    this.#replicas = new ReplicasWatch(node, log);
    this.#addresses = new NodeAddresses(this.exchange, this.#connected, announce);
    this.#nodeHistory = new NodeHistory(this.exchange, history);
    this.revocations = new NodeRevocations(this.exchange, this.#connected);
    const control = new NodeControl(this, this.#barriers, this.#nodeHistory);
    this.#nodeInbound = new NodeInbound(this.exchange, this.#senders, history, this.values, (from, frame) =>
      control.handle(from, frame),
    );
    this.inbound = new Inbound(this.exchange, this.interest, this, incarnation);
    for (let peer = 0; peer < engines; peer++)
      this.exchange.peers.push(peer === slot ? null : new Peer(this.exchange, peer, links.to(peer)));
  }

  /** Call this once, before the mesh reports any event. */
  attach(mesh: Mesh): void {
    this.#mesh = mesh;
    this.agents.attach(mesh);
  }

  /** Starts reading the links to the shards. */
  async start(): Promise<void> {
    await this.links.start(this.inbound);
    this.inbound.greet();
    this.exchange.tick();
  }

  /** The primary reports that an engine process has ended. */
  peerDown(slot: number, incarnation: number): void {
    const peer = this.exchange.peers[slot];
    if (peer != null) this.inbound.peerDown(this.links, peer, incarnation);
  }

  /** Called several times a second. */
  check(): void {
    const { exchange } = this;
    exchange.tick();
    // This comes first, because the pressure check may release publishers for a moment.
    this.#slow.check(this.#nodeSessions());
    exchange.checkPressure();
    exchange.backlogs.check(exchange.chores);
    exchange.releaseNumbers(this.#nodeSessions());
    this.interest.check();
    this.#barriers.check();
    this.agents.check();
    this.mailboxes.check(this.#hasJoined);
    this.values.check(this.agents.nodes());
    this.#replicas.check(this.mailboxes.statusOf(this.#node)!, this.#connected);
    this.#checkAddresses();
    const { counters } = exchange;
    counters[C.nodes] = this.#connected.size;
    counters[C.topics] = exchange.topicIds.size;
    counters[C.subscriptions] = this.interest.patterns;
  }

  /** A shard that was woken in vain still counts as a sleeper. */
  #awakeShards(): number[] {
    const { settings, sleepers } = this.exchange;
    const missing = this.inbound.missingShards();
    return [...Array(settings.shards).keys()].filter((slot) => !sleepers.has(slot) || missing.includes(slot));
  }

  #checkAddresses(): void {
    this.#addresses.check(this.mailboxes.membership?.reach.trouble != null, this.mailboxes.own);
  }

  *#nodeSessions(): Generator<Session> {
    for (const { session } of this.#connected.values()) yield session;
  }

  /**
   * Whether this node knows all agents and mailboxes of the cluster. It accepts no agents before that. An earlier
   * publish could get its ack although a remote mailbox missed the message.
   */
  get knowsCluster(): boolean {
    if (!this.#mesh?.hasJoined || !this.mailboxes.knowsAll || !this.agents.isUpToDate) return false;
    for (const { node, state } of this.#mesh.nodes())
      if (
        node !== this.#node &&
        (state === 'alive' || state === 'suspect') &&
        !this.mailboxes.knowsThoseOf(node)
      )
        return false;
    return true;
  }

  /**
   * Whether all connected nodes have sent their revocations, and have said which messages this node's history lacks.
   * An earlier agent could have a revoked token, or miss messages in a replay without a gap.
   */
  get isBriefed(): boolean {
    return this.#connected.values().every(({ hasAnswered }) => hasAnswered);
  }

  /** Whether this node should change to `replicas: 2` now. */
  shouldAdoptReplicas(isStarting: boolean): boolean {
    // A restarted gateway does not know at once whether the node has mailboxes, and whether all others agree.
    if (!isStarting && !this.knowsCluster) return false;
    return shouldAdoptReplicas(this.mailboxes.statusOf(this.#node)!, this.#connected, isStarting);
  }

  /**
   * The cluster is known, or the wait for it has ended. Restarted shards may now trust their mailbox list.
   */
  joined(): void {
    this.#hasJoined = true;
    // This ends the break that began with the death of the previous gateway.
    if (this.exchange.settings.incarnation > 1) this.breaks.report();
    this.mailboxes.membership?.joined();
    this.#checkAddresses();
    for (const peer of this.exchange.peers) peer?.tell(encodeControlMessage({ t: 'joined' }));
    this.exchange.tick();
  }

  /** Records why `/readyz` must say no, or null. */
  setNotReady(reason: string | null): void {
    if (reason === this.mailboxes.own.notReady) return;
    this.mailboxes.own.notReady = reason;
    for (const peer of this.exchange.peers) peer?.tell(encodeControlMessage({ t: 'not-ready', reason }));
    this.exchange.tick();
  }

  /** The next check tells the other nodes which rights file this node has. */
  setRightsFile(file: RightsFile): void {
    this.#rights = { ...this.#rights, file: digestOf(file) };
  }

  /** A secret, the keys or the certificate have changed. The next check tells the other nodes. */
  updateSetup(change: Partial<SetupSources>): void {
    this.#setupSources = { ...this.#setupSources, ...change };
    this.mailboxes.own.setup = setupOf(this.#setupSources);
  }

  /** Resolves when the shards have applied everything sent to them so far. */
  settled(): Promise<void> {
    return this.interest.settled();
  }

  /** Sends queued messages, as far as the connections accept them. */
  close(): Promise<void> {
    this.exchange.endCycle();
    return this.mailboxes.close();
  }

  // Events from the mesh.

  onConnection(connection: NodeConnection): void {
    this.exchange.tick('a new connection to a node');
    const before = this.#connected.get(connection.node);
    if (before !== undefined) this.#disconnect(before);
    const node = new RemoteNode(this.exchange, connection, this.#senders, this);
    this.#connected.set(connection.node, node);
    // The addresses of that node's agents now have a route.
    this.exchange.topics.invalidateAll();
    this.#nodeHistory.ask(node);
    node.tellAllPatterns(this.#wanted());
    this.mailboxes.onConnection(node);
    this.values.onConnection(node);
    // The first barrier follows all subscriptions of this node.
    node.raise();
    this.#log.info({ peer: connection.node }, `connected to node ${connection.node}`);
  }

  onConnectionLost(connection: NodeConnection, unacknowledged: readonly Uint8Array[]): void {
    const node = this.#nodeOf(connection);
    if (node === null) return;
    this.exchange.tick('the loss of a connection to a node');
    this.exchange.chores.start('counting the messages of a lost connection', this.#lose(unacknowledged));
    this.#disconnect(node);
    this.#log.info({ peer: connection.node }, `the connection to node ${connection.node} has ended`);
  }

  onRoom(connection: NodeConnection): void {
    const node = this.#nodeOf(connection);
    if (node === null) return;
    this.exchange.tick();
    node.onRoom();
  }

  onBatch(connection: NodeConnection, bytes: Uint8Array): void {
    const node = this.#nodeOf(connection);
    if (node === null) return;
    // The first batch of a link begins with the node's abilities.
    const abilities = node.protocol === 0 ? abilitiesAt(bytes, 0) : null;
    if (abilities !== null && abilities.protocol < OLDEST_PROTOCOL) throw new FlowbusError('NODE_TOO_OLD');
    this.exchange.tick('reading from other nodes');
    this.#nodeInbound.take(node, bytes);
    // Forward now. The mesh's remaining work on the stream would cost a third of the time from connection to agent.
    this.exchange.endCycle();
  }

  onRecord(node: string, key: string, value: Uint8Array | null): void {
    // Skip the clock while records are only queued. Thousands may come in one cycle.
    if (this.agents.isUpToDate) this.exchange.tick('agents of other nodes');
    this.agents.onRecord(node, key, value);
  }

  onNode(node: string, state: NodeState): void {
    this.exchange.tick('the state of another node');
    // The shards must learn that the majority is lost before they learn that the node is.
    this.#majority.onNode(node, state);
    this.breaks.onNode(node, state);
    this.agents.onNode(node, state);
    this.mailboxes.onNode(node, state);
    if (state === 'joining') return;
    const level = state === 'dead' ? 'warn' : 'info';
    this.#log[level]({ peer: node, state }, `node ${node} ${state === 'left' ? 'has' : 'is'} ${state}`);
  }

  /** The nodes that the mesh knows, each with its status. */
  #nodes(): ClusterNode[] {
    const hideSecrets = secretHider();
    const nodes = this.agents.nodes().map((one): ClusterNode => {
      const status = this.mailboxes.statusOf(one.node);
      const leftEmpty = this.#hasLeftEmpty(one.node);
      if (one.state === 'left' && leftEmpty !== undefined) return { ...one, leftEmpty };
      if (status === null) return one;
      const connected = this.#connected.get(one.node);
      const setup = one.node === this.#node ? this.mailboxes.own.setup : connected?.setup;
      // A later release may send more fields.
      const { version, replicas, retiring, mailboxes, copies, uncopied, journal, rights, announce } = status;
      const clockAhead = connected?.clockAhead;
      const known = {
        ...one,
        version,
        protocol: connected?.protocol ?? PROTOCOL,
        replicas,
        retiring,
        mailboxes,
        copies,
        uncopied,
        archiveUncopied: status.archiveUncopied,
        ...(status.cold && { cold: status.cold }),
        journal,
        rights,
        ...(announce !== undefined && { announce }),
        ...siteOf(status),
        ...(status.unreachable && { unreachable: status.unreachable }),
        ...(status.trouble !== undefined && { trouble: status.trouble }),
        ...(status.sick !== undefined && { sick: status.sick }),
        ...(status.givesUp && { givesUp: true }),
        ...(status.obstacles && { obstacles: status.obstacles }),
        ...(status.unheard && { unheard: status.unheard }),
        ...(status.slowFlush && { slowFlush: status.slowFlush }),
        ...(clockAhead !== undefined && { clockAhead }),
        ...(status.archiveLosses && { archiveLosses: status.archiveLosses }),
        ...(status.damage && { damage: status.damage }),
        ...(setup && { setup: hideSecrets(setup) }),
      };
      return connected?.answers ? { ...known, hasRevocations: true } : known;
    });
    return this.mailboxes.membership?.listed(nodes) ?? nodes;
  }

  #nodeOf(connection: NodeConnection): RemoteNode | null {
    const node = this.#connected.get(connection.node);
    return node?.connection === connection ? node : null;
  }

  /** If this node started after `node` had left, only the other nodes know. */
  #hasLeftEmpty(node: string): boolean | undefined {
    const isToldSo = this.#connected.values().some(({ status }) => status?.retired?.includes(node));
    return this.#wasEmpty.get(node) ?? (isToldSo || undefined);
  }

  #noteIfEmpty({ name, status }: RemoteNode): void {
    const known = new Set(this.agents.nodes().map(({ node }) => node));
    for (const node of this.#wasEmpty.keys())
      if (node === name || !known.has(node)) this.#wasEmpty.delete(node);
    if (status === null) return;
    const { journal, retiring, mailboxes, copies } = status;
    this.#wasEmpty.set(name, journal === false || (retiring && mailboxes + copies === 0));
  }

  #disconnect(node: RemoteNode): void {
    this.#noteIfEmpty(node);
    this.#connected.delete(node.name);
    this.exchange.topics.invalidateAll();
    this.mailboxes.onConnectionLost(node);
    this.agents.extras.disconnected(node);
    this.breaks.disconnected(node.name);
    node.end();
    this.#barriers.passed(node, Number.POSITIVE_INFINITY);
    this.interest.leave(node.session);
  }

  /** Counts the messages of unacknowledged batches as dropped. They may or may not have arrived. */
  *#lose(batches: readonly Uint8Array[]): Strides {
    const reader = new BatchReader();
    for (const batch of batches) {
      reader.open(batch, 0, batch.length, batch.length);
      while (reader.next() === Found.frame) {
        if (reader.type === FrameType.publish)
          this.exchange.traffic.dropped(batch, reader.start, Reason.nodeDown, 1);
        yield;
      }
    }
  }

  /** A pattern comes once for each shard that wants it. */
  *#wanted(): Generator<string> {
    // The history needs its patterns even if no agent subscribes to them.
    yield* this.#history.patterns;
    for (const peer of this.exchange.peers) yield* peer?.interest ?? [];
  }

  // Messages from the shards.

  heard(peer: Peer, message: ControlMessage): void {
    if (message.t === 'agent') {
      if (message.record.state === 'offline') this.mailboxes.localConsumers.ended(message.record.sender);
      this.agents.heard(message.record);
    } else if (message.t === 'cluster-barrier') {
      this.#mesh?.sendWrites();
      this.#barriers.asked(peer, message.n, this.#connected.values());
    } else if (message.t === 'cluster')
      for (const piece of nodesMessages(message.ref, this.#nodes())) peer.tell(encodeControlMessage(piece));
    else this.mailboxes.heard(peer, message);
  }

  record(peer: Peer, kind: RecordKind, src: Uint8Array, start: number, end: number): void {
    this.mailboxes.record(peer, kind, src, start, end);
  }

  arrives(topic: string, from: SenderId, src: Uint8Array, start: number): ValueState {
    return this.values.arrives(topic, from, src, start);
  }

  retained(run: Run): boolean {
    return this.values.pass(run);
  }

  *sync(peer: Peer): Strides {
    peer.tell(encodeControlMessage({ t: 'not-ready', reason: this.mailboxes.own.notReady }));
    this.#addresses.sync(peer);
    yield* this.mailboxes.sync(peer);
    if (this.#hasJoined) peer.tell(encodeControlMessage({ t: 'joined' }));
    yield* this.agents.sync((bytes) => peer.tell(bytes));
  }

  up(peer: Peer): void {
    peer.up = true;
  }

  lost(slot: number): void {
    const peer = this.exchange.peers[slot]!;
    this.#barriers.peerLost(peer);
    this.mailboxes.shardLost(peer);
    this.agents.shardLost(slot);
  }

  // Calls from the exchange.

  locate(agentId: string): Session | Peer | null {
    const record = this.agents.directory.get(agentId);
    if (record === null || record.state === 'offline') {
      const node = this.agents.newcomers.nodeOf(agentId);
      return node === undefined ? null : this.nextHopTo(node);
    }
    return record.node === this.#node ? this.exchange.peers[record.shard] : this.nextHopTo(record.node);
  }

  nextHopTo(node: string): Session | null {
    return this.#connected.get(node)?.session ?? null;
  }

  keeps(topic: string): boolean {
    return this.#history.keeps(topic);
  }

  mailboxOf(): null {
    return null;
  }

  /** The gateway has no agent sessions that a reply could go to. */
  sessionByNumber(): null {
    return null;
  }

  /** Finds the remote publisher behind a local sender id. Holds on it are passed to its node. */
  publisherOf(from: SenderId): Publisher | null {
    const sender = this.#senders.find(from.number);
    return sender?.id === from ? sender : null;
  }

  storeLive(): void {}

  settle(): void {
    const nodes = this.#toFlush;
    this.#toFlush = [];
    for (const node of nodes) node.flush();
    this.mailboxes.flush();
  }

  /** A relay frame was shed on its way to a node. */
  giveBack(session: number, src: Uint8Array, start: number): void {
    const end = start + readU32(src, start + OFFSET_TOTAL);
    for (const node of this.#connected.values())
      if (node.session.sender.number === session)
        this.mailboxes.shed(node, readU32(src, start + OFFSET_SEQUENCE), src, start + HEADER_SIZE, end);
  }

  leave(): void {}

  /** A node gets no answers that it could leave unread, so it is never cut off. */
  cutOff(): void {}

  forgetSenders(): void {
    for (const { session } of this.#connected.values()) session.ids.knownSenders.clear();
    for (const peer of this.exchange.peers) peer?.forgetSenders();
  }

  // Calls from connected nodes.

  wants(pattern: string): boolean {
    for (const peer of this.exchange.peers) if (peer?.interest.has(pattern)) return true;
    return this.#history.patterns.includes(pattern);
  }

  /** Flushes the node when this cycle ends. */
  scheduleFlush(node: RemoteNode): void {
    this.#toFlush.push(node);
    this.exchange.cycle.unsettle();
  }
}
