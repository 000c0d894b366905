/**
 * The gateway's door for mailboxes: it hands whatever the shards and the other nodes send about them to the right part.
 *
 *   mailbox-lists.ts  where each mailbox lives
 *   own-status.ts     what this node says about itself, with each list
 *   voting/           which nodes keep a mailbox with `replicas: 2`
 *   *-relay.ts        publishes, consumers, tasks, queries and pressure
 *
 * Local shards treat a remote mailbox as a mailbox of the gateway. Other nodes see only this node, not its shards.
 */

import { FlowbusError } from '../../../lib/errors.js';
import type { NodeState, NodeStatus } from '../../../lib/mesh.js';
import type { Logger } from '../../../lib/telemetry/log.js';
import type { BatchReader } from '../../../lib/wire/batch.js';
import { HEADER_SIZE } from '../../../lib/wire/frame.js';
import { HURRY_PROTOCOL } from '../../../lib/wire/protocol.js';
import { RecordKind } from '../../base/links/links.js';
import type { Strides } from '../../base/queues/chores.js';
import { nameOf, nameOfStandby } from '../../live/control/consume-spec.js';
import type { MailboxNotice } from '../../live/control/mailbox-notice.js';
import { type ControlMessage, encodeControlMessage } from '../../live/control/messages.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Interest } from '../../live/routing/interest.js';
import type { Peer } from '../../live/routing/peer.js';
import { MailboxTable } from '../../stored/mailboxes/mailbox-table.js';
import { AssuredRelay } from './assured-relay.js';
import { type AskAgain, ConsumerRelay } from './consumer-relay.js';
import type { ForeignSenders } from './foreign-ids.js';
import { ForeignMailboxes, MAX_KNOWN } from './foreign-mailboxes.js';
import { HomeNodes } from './home-nodes.js';
import { LocalConsumers } from './local-consumers.js';
import { MailboxLists } from './mailbox-lists.js';
import type { Majority } from './majority.js';
import { NewHomes } from './new-homes.js';
import { type NodeMessage, RelayWriter, readNodeMessage, type VoterMessage } from './node-messages.js';
import type { ToldSetup } from './node-setup.js';
import { OwnStatus, type StatusSettings } from './own-status.js';
import { PressureRelay } from './pressure-relay.js';
import { QueryRelay } from './query-relay.js';
import type { RemoteNode } from './remote-node.js';
import { TaskRelay } from './task-relay.js';
import { Founding } from './voting/founding.js';
import type { Membership } from './voting/membership.js';

export class NodeMailboxes {
  /** All mailboxes of the cluster. Remote mailboxes appear under their local handles. */
  readonly table: MailboxTable;
  /** Null with `replicas: 1`. */
  readonly membership: Membership | null;
  readonly own: OwnStatus;
  readonly #lists: MailboxLists;
  readonly #exchange: Exchange;
  readonly #interest: Interest;
  readonly #connectedNodes: ReadonlyMap<string, RemoteNode>;
  readonly #foreign: ForeignMailboxes;
  readonly newHomes: NewHomes;
  readonly #nodes: HomeNodes;
  readonly #out = new RelayWriter();
  readonly #assured: AssuredRelay;
  readonly #consumers: ConsumerRelay;
  readonly localConsumers: LocalConsumers;
  readonly #queries: QueryRelay;
  readonly #tasks: TaskRelay;
  readonly #pressure: PressureRelay;
  readonly #majority: Majority;
  readonly #founding: Founding;

  constructor(
    exchange: Exchange,
    interest: Interest,
    senders: ForeignSenders,
    connected: ReadonlyMap<string, RemoteNode>,
    settings: StatusSettings,
    knowsCluster: () => boolean,
    majority: Majority,
    log: Pick<Logger, 'info' | 'warn' | 'error'>,
  ) {
    const { node, slot, incarnation, shards } = exchange.settings;
    const { dataDir, site } = settings;
    const tell = (node: RemoteNode, message: NodeMessage): void => this.tell(node, message);
    this.#exchange = exchange;
    this.#interest = interest;
    this.#connectedNodes = connected;
    this.#majority = majority;
    this.table = new MailboxTable(exchange);
    this.#foreign = new ForeignMailboxes(slot, incarnation);
    this.newHomes = new NewHomes(shards, exchange.sleepers, this.table);
    this.#nodes = new HomeNodes(node, site, connected, this.#foreign, dataDir !== undefined);
    const parts = { exchange, table: this.table, foreign: this.#foreign, connected };
    this.own = new OwnStatus(
      {
        ...parts,
        log,
        tell,
        majority,
        nodes: this.#nodes,
        remove: (handles) => this.#lists.remove(handles),
        announce: (node, setup) => this.tellOf(node, [], false, false, setup),
        abandon: (slot) => this.#dropConsumersOf(slot),
      },
      settings,
    );
    this.membership = this.own.membership;
    this.#assured = new AssuredRelay(exchange, this.#foreign, (node) => this.connected(node), this.#out);
    this.#consumers = new ConsumerRelay(exchange, this.#foreign, this, senders, this.#out);
    this.localConsumers = new LocalConsumers(exchange, this.table, (leave) => this.#consumers.leave(leave));
    this.#queries = new QueryRelay(exchange, connected, this.#foreign, this.table, this.#out, tell);
    this.#tasks = new TaskRelay(exchange, connected, this.table, this.#out);
    this.#pressure = new PressureRelay(exchange, connected, tell);
    this.#lists = new MailboxLists({ ...parts, membership: this.membership, knowsCluster }, dataDir);
    this.#founding = new Founding({
      ...parts,
      majority,
      lists: this.#lists,
      isDeclaredLost: (other) => this.membership!.isDeclaredLost(other),
      tell,
      settled: () => this.settled(),
    });
  }

  get knowsAll(): boolean {
    return this.#lists.knowsAll;
  }

  /** Whether all mailboxes of that node are known here. */
  knowsThoseOf(node: string): boolean {
    return this.#foreign.knowsAll(node) || this.membership?.isDeclaredLost(node) === true;
  }

  /** Returns null if the node has no connection, or has sent no status yet. */
  statusOf(node: string): NodeStatus | null {
    if (node === this.#exchange.settings.node) return this.own.status;
    return this.#connectedNodes.get(node)?.status ?? null;
  }

  /** Called at the end of a cycle. */
  flush(): void {
    this.#assured.flush();
    if (!this.own.mayUseDisk) return;
    this.membership?.voter.flush();
    this.#lists.flush();
  }

  /** Called periodically. `hasJoined` means that this node knows the cluster. */
  check(hasJoined: boolean): void {
    const { clock, chores } = this.#exchange;
    this.#queries.parts.check(clock);
    this.#lists.check();
    this.#founding.check();
    this.own.check(this.#lists.isSettled);
    if (this.#connectedNodes.values().some(({ isFailing }) => isFailing))
      chores.background('requests to a failing node', this.#releaseStranded());
    this.own.tellChanges();
    if (this.own.mayUseDisk) this.#lists.save();
    if (hasJoined) this.#lists.settleIfDue();
  }

  /**
   * A request to a suspect or sick node waits until its mailbox has failed over, or until the node answers after all.
   * tasks/router.ts does the same for the calls of tasks.
   */
  *#releaseStranded(): Strides {
    yield* this.#assured.refuseStranded((location) => this.#lists.hasMoved(location));
    yield* this.#consumers.redirectStranded();
  }

  *#declareLost(
    peer: Peer,
    { ref, nodes, isDryRun, awaited }: ControlMessage & { t: 'declare-lost' },
  ): Strides {
    const answer =
      this.membership === null
        ? 'This node runs with replicas 1. It forgets the mailboxes of a lost node after an hour.'
        : yield* this.membership.declareLost(nodes, isDryRun, awaited);
    void Promise.resolve(this.membership?.saving).then(() => {
      peer.tell(encodeControlMessage({ t: 'declared-lost', ref, answer }));
      this.#exchange.tick();
    });
  }

  /** Called when the node shuts down. */
  close(): Promise<void> {
    if (this.membership !== null) this.membership.isLeaving = true;
    this.#exchange.chores.stop();
    return this.#lists.close();
  }

  // Messages from the local shards.

  heard(peer: Peer, message: ControlMessage): void {
    switch (message.t) {
      case 'mailboxes':
        this.#lists.fromShard(peer, message);
        break;
      case 'consume':
        this.#consume(peer, message);
        break;
      case 'consuming':
        this.#consumers.answered(peer, message);
        break;
      case 'consume-there':
        this.#consumers.askElsewhere(peer, message);
        break;
      case 'leave':
        this.localConsumers.left(message.session, message.handle);
        this.#consumers.leave(message);
        break;
      case 'propose':
      case 'confirm':
        this.membership?.voter.fromShard(peer, message, this.membership.reach.lost);
        break;
      case 'first-placement':
        this.#founding.ask(peer, message);
        break;
      case 'hurry':
        this.#hurry(message.node, message.mailboxes);
        break;
      case 'declare-lost':
        this.#exchange.chores.start('declaring nodes lost', this.#declareLost(peer, message));
        break;
      case 'breaker':
        this.#consumers.breaker(message);
        break;
      case 'recall':
        this.#consumers.recall(message);
        break;
      case 'query':
        this.#queries.send(peer, message.envelope);
        break;
      case 'no-letters':
        this.#queries.shardHasNoLetters(peer.slot);
        break;
      case 'pressure':
        this.#pressure.heard(message.notice);
        break;
      default:
        this.own.fromShard(peer, message);
    }
  }

  #hurry(node: string, mailboxes: readonly string[]): void {
    const other = this.connected(node);
    if (node === this.#exchange.settings.node) {
      const bytes = encodeControlMessage({ t: 'hurry', node, mailboxes });
      for (const peer of this.#exchange.peers) peer?.tell(bytes);
    } else if (other !== undefined && other.protocol >= HURRY_PROTOCOL)
      this.tell(other, { t: 'hurry', mailboxes });
  }

  record(peer: Peer, kind: RecordKind, src: Uint8Array, start: number, end: number): void {
    // Whatever a home or a copy here stores leads to such a record, so a record stands for a write.
    if (this.membership !== null) this.membership.stamps.isDue = true;
    if (kind === RecordKind.assured) this.#assured.publish(peer.slot, src, start, end);
    else if (kind === RecordKind.stored) this.#assured.stored(src, start, end);
    else if (kind === RecordKind.deliver) this.#consumers.deliver(peer, src, start, end);
    else if (kind === RecordKind.task) this.#tasks.send(peer, src, start, end);
    else this.#consumers.settle(kind, src, start, end);
  }

  /** Sends the current state to a shard that has just started. */
  *sync(peer: Peer): Strides {
    this.own.sync(peer);
    this.#queries.sync(peer.slot);
    yield* this.#lists.sync(peer);
  }

  shardLost(peer: Peer): void {
    this.#lists.shardLost(peer);
    this.#founding.shardLost(peer.slot);
    this.#assured.shardLost(peer.slot);
    this.#consumers.shardLost(peer);
    this.#dropConsumersOf(peer.slot);
    this.#pressure.shardLost(peer.slot);
  }

  /** The mailboxes of other nodes take back the jobs that the agents of this shard have. */
  #dropConsumersOf(slot: number): void {
    for (const node of this.#connectedNodes.values()) this.tell(node, { t: 'shard-lost', slot });
    this.localConsumers.shardLost(slot);
  }

  // Events from the connections to other nodes.

  onConnection(node: RemoteNode): void {
    this.#foreign.setNoLetters(node.name, false);
    node.tellManyMailboxes(this.#lists.toTell());
  }

  /** The mesh reports the state of a node. */
  onNode(name: string, state: NodeState): void {
    this.#foreign.setSilent(name, state === 'suspect');
    if (state === 'dead' || state === 'left') this.#foreign.giveUp(name);
    const connected = this.#connectedNodes.get(name);
    if (connected !== undefined) connected.isSuspect = state === 'suspect';
    this.own.countHosts();
    this.membership?.watch.onNode(name, state);
    this.membership?.update();
    this.own.tellQuotaHomes();
    if (state === 'suspect') this.#lists.tellAbsent();
  }

  /** Sends a node a list of these mailboxes. */
  tellOf(
    node: RemoteNode,
    handles: readonly number[],
    first: boolean,
    last: boolean,
    setup?: ToldSetup,
  ): void {
    const list = this.#lists.listOf(handles);
    this.tell(node, {
      t: 'mailboxes',
      ...list,
      first,
      last,
      ...this.own.report(first),
      ...(setup && { setup }),
    });
    if (last) this.#pressure.sync(node);
  }

  onConnectionLost(node: RemoteNode): void {
    this.#foreign.away(node.name, this.#exchange.clock);
    this.#assured.nodeLost(node);
    this.#consumers.nodeLost(node);
    this.#pressure.nodeLost(node);
    this.own.tellConnectedNodes();
    this.own.countHosts();
    this.membership?.update();
    this.own.tellQuotaHomes();
  }

  /** Handles a relay frame from another node. This may modify the frame. */
  relayed(node: RemoteNode, frame: BatchReader): void {
    const { bytes, payloadStart, end, sequence: kind } = frame;
    // The first status of a connection says whether the node has been erased meanwhile.
    if (node.status !== null && this.membership?.isDeclaredLost(node.name)) return;
    if (kind === RecordKind.assured) this.#assured.arrived(node, bytes, payloadStart, end);
    else if (kind === RecordKind.stored) this.#assured.settled(node, bytes, payloadStart, end);
    else if (kind === RecordKind.deliver) this.#consumers.delivered(node, bytes, payloadStart, end);
    else if (kind === RecordKind.acks || kind === RecordKind.nack || kind === RecordKind.giveBack)
      this.#consumers.settled(node, kind, bytes, payloadStart, end);
    else if (kind === RecordKind.task) this.#tasks.arrived(node, bytes, payloadStart, end);
    else if (kind === RecordKind.query) this.#queries.arrived(node, bytes, payloadStart, end);
    else if (kind === RecordKind.control) this.#onMessage(node, readNodeMessage(bytes, payloadStart, end));
    else throw new FlowbusError('BAD_CONTROL');
  }

  /** The record `src[start, end)` of a relay frame was shed on its way to `node`. */
  shed(node: RemoteNode, kind: number, src: Uint8Array, start: number, end: number): void {
    if (kind === RecordKind.assured) this.#assured.shed(src, start);
    else if (kind === RecordKind.deliver) this.#consumers.shed(node, src, start, end);
  }

  // Calls from the relays.

  connected(node: string): RemoteNode | undefined {
    return this.#connectedNodes.get(node);
  }

  /** Sends a message to a node, in order with all other control frames. */
  tell(node: RemoteNode, message: NodeMessage): void {
    const text = Buffer.from(JSON.stringify(message));
    this.#out.bytes.set(text, HEADER_SIZE);
    const end = HEADER_SIZE + text.length;
    this.#out.seal(RecordKind.control, 0, end);
    node.relay(this.#out.bytes, end, null);
    this.#exchange.tick();
  }

  learn(node: RemoteNode, notice: MailboxNotice): number | null {
    return this.#lists.learn(node, notice);
  }

  noticeOf(handle: number): MailboxNotice | null {
    return this.#lists.noticeOf(handle);
  }

  /** Resolves when all local shards have applied everything sent to them so far. */
  settled(): Promise<void> {
    return this.#interest.settled();
  }

  /** Routes a consume request for which the shard knows no local mailbox. */
  #consume(peer: Peer, { ref, session, tag, spec }: ControlMessage & { t: 'consume' }): void {
    if (spec.of?.keeps === null) {
      // Any node may have a half-filled copy, and a retiring node hides its copies.
      for (const other of this.#connectedNodes.keys())
        this.#consumers.consume(peer, 0, session, 0, spec, other);
      return;
    }
    const name = nameOf(spec);
    const known = this.table.named(name);
    const node =
      spec.of === undefined
        ? (known?.notice.node ?? this.#nodes.place(name))
        : this.#nodes.placeCopy(name, known?.notice.node, spec.of);
    if (node === null) {
      this.#consumers.refuse(
        peer,
        ref,
        'MAILBOX_UNAVAILABLE',
        'No other node can keep a copy of the mailbox.',
      );
      return;
    }
    if (node === this.#exchange.settings.node) {
      const { incarnation } = peer;
      this.#askShard(this.newHomes.slotFor(spec, known?.slot), (home, askAgain) => {
        if (peer.listening && peer.incarnation === incarnation)
          this.#consumers.consumeHere(peer, ref, session, tag, spec, home!, askAgain);
      });
      return;
    }
    if (known === undefined && this.table.size >= MAX_KNOWN) {
      this.#consumers.refuse(peer, ref, 'LIMIT_REACHED', new FlowbusError('LIMIT_REACHED').message);
      return;
    }
    if (spec.of === undefined) this.localConsumers.asked(session, name);
    const ownTag = tag || known?.notice.handle || this.#foreign.allot();
    this.#consumers.consume(peer, ref, session, ownTag, spec, node);
  }

  /** Calls `ask` once the shard is ready, and again for each shard that an answer names instead. */
  #askShard(slot: number, ask: (home: Peer | null, askAgain: AskAgain) => void): void {
    const { peers, sleepers } = this.#exchange;
    sleepers.whenAwake(slot, (host) => {
      this.#exchange.tick();
      ask(peers[host] ?? null, (there) => this.#askShard(there, ask));
    });
  }

  #onMessage(node: RemoteNode, message: NodeMessage): void {
    switch (message.t) {
      case 'mailboxes':
        this.#toldOf(node, message);
        break;
      case 'consume': {
        const name = nameOf(message.spec);
        const known = this.table.named(name);
        const here = this.#exchange.settings.node;
        const { of } = message.spec;
        const own = known?.notice.node === here ? known : undefined;
        // A standby stays on its shard when it becomes a copy.
        const kept =
          of && (this.table.namedOn(here, name) ?? this.table.named(nameOfStandby(of.record.name, here)));
        // A second copy may exist on another node, but a second mailbox must not.
        const mayBeMade = known === undefined || of !== undefined;
        const listed = (own ?? kept)?.slot;
        const slot = listed !== undefined || mayBeMade ? this.newHomes.slotFor(message.spec, listed) : -1;
        this.#askShard(slot, (home, askAgain) => {
          if (this.connected(node.name) === node)
            this.#consumers.welcome(node, message, home, own?.notice.handle ?? 0, askAgain);
        });
        break;
      }
      case 'consuming':
        this.#consumers.answeredThere(node, message);
        break;
      case 'leave':
        this.#consumers.left(node, message);
        break;
      case 'breaker':
      case 'recall':
        this.#consumers.told(message);
        break;
      case 'ballot':
      case 'confirm':
      case 'confirmed':
        this.#onVote(node, message);
        break;
      case 'hurry':
        this.#hurry(this.#exchange.settings.node, message.mailboxes);
        break;
      case 'no-letters':
        this.#foreign.setNoLetters(node.name, true);
        break;
      case 'clock':
        node.clockAhead = message.time - Date.now();
        break;
      case 'shard-lost':
        this.#consumers.engineLost(node, message.slot);
        break;
      case 'pressure': {
        const handle = this.#foreign.known(node.name, message.notice.handle);
        if (handle !== undefined) this.#pressure.arrived(node, { ...message.notice, handle });
        break;
      }
    }
  }

  #onVote(node: RemoteNode, message: VoterMessage): void {
    if (node.status?.member === undefined || this.membership === null) return;
    this.membership.stamps.isDue ||= message.t === 'ballot';
    if (message.t === 'confirm' && message.notice !== undefined)
      void this.#founding.asked(node, message.slot, message.ref, message.notice);
    else if (message.t === 'confirmed' && message.slot === this.#exchange.settings.slot)
      this.#founding.answered(node.name, message);
    else this.membership.voter.fromNode(node.status.member, message);
  }

  /** Applies a node's list of mailboxes, and the status that comes with it. */
  #toldOf(node: RemoteNode, message: NodeMessage & { t: 'mailboxes' }): void {
    const { first, last, hosts } = message;
    const hasChanged =
      first ||
      last ||
      hosts !== this.#foreign.hosts(node.name) ||
      message.status?.lost !== undefined ||
      message.status?.damage?.at !== node.status?.damage?.at;
    node.status = message.status ?? null;
    node.setup = message.setup ?? node.setup;
    if (first) this.own.tellConnectedNodes();
    this.membership?.onStatus(node.name, node.status);
    if (this.membership?.isDeclaredLost(node.name)) {
      this.#foreign.setHosts(node.name, false);
      return;
    }
    this.own.heardStamps(node, message);
    if (first) this.#lists.begin(node);
    this.#foreign.setHosts(node.name, hosts);
    this.#majority.onStatus(node.name, node.status, node.protocol);
    this.own.countHosts();
    this.#lists.fromNode(node, message);
    if (hasChanged) this.membership?.update();
    if (last) this.#lists.learnLost();
    if (!first) return;
    this.own.met(node);
    this.own.tellQuotaHomes();
  }
}
