/**
 * What this node tells the other nodes about itself: its status, its setup, its stamp and its time of day. The status
 * gathers the counts of the shards, the node's health, its damage and its membership.
 */

import { isDeepStrictEqual } from 'node:util';
import type { ArchiveLoss, NodeRights, NodeStatus, Obstacle } from '../../../lib/mesh.js';
import type { Logger } from '../../../lib/telemetry/log.js';
import { C } from '../../base/telemetry/counters.js';
import {
  type ControlMessage,
  encodeControlMessage,
  isRetiringIn,
  type MailboxCounts,
} from '../../live/control/messages.js';
import type { Site } from '../../live/control/sites.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Peer } from '../../live/routing/peer.js';
import { DamageLog } from '../../stored/journal/damage-log.js';
import { Health } from './health.js';
import type { HomeNodes } from './home-nodes.js';
import type { NodeMessage } from './node-messages.js';
import type { ToldSetup } from './node-setup.js';
import type { RemoteNode } from './remote-node.js';
import { leavesMailboxes } from './replicas-watch.js';
import { MAX_LISTED, Membership, type MembershipParts } from './voting/membership.js';
import type { ReplaceFile } from './voting/stamps.js';

/** The time of day is told this often (ms), so a reading that was held up on its way is soon replaced. */
const CLOCK_INTERVAL = 2000;

export interface StatusSettings {
  readonly version: string;
  readonly announce?: string | undefined;
  readonly site: Site;
  readonly replicas: number;
  /** See `NodeStatus.adopts`. */
  readonly adopts?: boolean;
  /** Undefined if the node keeps no journal. */
  readonly dataDir: string | undefined;
  /** See `HealthParts.probe`. */
  readonly probe?: (() => Promise<void>) | undefined;
  readonly replaceFile?: ReplaceFile | undefined;
  /** The shards that should be running. */
  readonly awake: () => number[];
  /** A function, because the rights file may change. */
  readonly rights: () => NodeRights;
  /** See `NodeStatus.retired`. */
  readonly retired?: () => string[];
}

interface Parts extends Omit<MembershipParts, 'health' | 'damage' | 'site' | 'replaceFile'> {
  readonly log: Pick<Logger, 'info' | 'warn' | 'error'>;
  readonly nodes: HomeNodes;
  /** Sends an empty list of mailboxes, which carries the `report`. */
  announce(node: RemoteNode, setup?: ToldSetup): void;
  /** See `HealthParts.abandon`. */
  abandon(slot: number): void;
}

export class OwnStatus {
  /** Null with `replicas: 1`. */
  readonly membership: Membership | null;
  /** Assign a new object to change it. */
  setup: ToldSetup | undefined;
  /** Why the node's start has not ended, or why the cluster refuses the node. */
  notReady: string | null = null;
  /** See `NodeStatus.obstacles`. The next check tells the other nodes of a change. */
  obstacles: readonly Obstacle[] = [];
  readonly #parts: Parts;
  readonly #settings: StatusSettings;
  readonly #exchange: Exchange;
  readonly #connected: ReadonlyMap<string, RemoteNode>;
  readonly #nodes: HomeNodes;
  readonly #health: Health;
  readonly #damage: DamageLog | null;
  /** The retirement round. See the control message `retire`. */
  #round = 0;
  /** The number of other nodes that can take mailboxes. */
  #otherHosts = 0;
  #couldGiveUp = false;
  /** The last node with a data directory that this one has met has `replicas: 2`. */
  #hasMetCopies = false;
  #quotaHomes: readonly string[] | null = null;
  #archiveLosses: readonly ArchiveLoss[] = [];
  /** The latest counts of each shard, by slot. */
  readonly #counts = new Map<number, MailboxCounts>();
  /** The status that was last sent to all nodes. */
  #told: NodeStatus;
  /** Some node has got another status than `#told`. It needs a new one even if the status changes back. */
  #hasToldOther = false;

  constructor(parts: Parts, settings: StatusSettings) {
    const { exchange, connected, nodes, log, abandon } = parts;
    const { dataDir, replicas, probe, awake, site, replaceFile } = settings;
    this.#parts = parts;
    this.#settings = settings;
    this.#exchange = exchange;
    this.#connected = connected;
    this.#nodes = nodes;
    // Votes have waited for the probe, see `mayUseDisk`.
    const wake = (): void => {
      exchange.tick();
      exchange.cycle.unsettle();
    };
    this.#health = new Health({
      failoverAfter: exchange.settings.failoverAfter,
      log,
      probe: probe && (() => probe().finally(wake)),
      awake: () => (dataDir === undefined ? [] : awake()),
      hosts: () => (this.membership === null ? [] : nodes.heirs()),
      abandon,
    });
    this.#damage = dataDir === undefined ? null : new DamageLog(dataDir, log);
    this.membership =
      replicas > 1 && dataDir !== undefined
        ? new Membership({ ...parts, health: this.#health, damage: this.#damage, site, replaceFile }, dataDir)
        : null;
    this.#told = this.status;
  }

  get status(): NodeStatus {
    const { version, replicas, dataDir, rights, announce } = this.#settings;
    const sum = { mailboxes: 0, copies: 0, uncopied: 0, archiveUncopied: 0, cold: 0 };
    for (const { mailboxes, copies, uncopied, archiveUncopied, cold } of this.#counts.values()) {
      sum.mailboxes += mailboxes;
      sum.copies += copies;
      sum.uncopied += uncopied;
      sum.archiveUncopied += archiveUncopied;
      sum.cold += cold;
    }
    const journal = dataDir !== undefined;
    const damage = this.#damage?.report;
    const { roll, oldNodes } = this.#parts.majority;
    const unheard = this.#lacksMajority ? this.#parts.majority.unheard : [];
    const retired = this.#settings.retired?.().slice(-MAX_LISTED) ?? [];
    return {
      version,
      replicas,
      ...(this.#settings.adopts && { adopts: true }),
      journal,
      retiring: isRetiringIn(this.#round),
      ...sum,
      rights: rights(),
      ...this.#settings.site,
      ...(announce !== undefined && { announce }),
      ...(roll && { roll }),
      ...(oldNodes.length > 0 && { oldNodes: oldNodes.slice(0, MAX_LISTED) }),
      ...(retired.length > 0 && { retired }),
      ...(this.notReady !== null && { trouble: this.notReady }),
      ...this.membership?.status,
      ...this.#health.status,
      ...(this.obstacles.length > 0 && { obstacles: this.obstacles }),
      ...(unheard.length > 0 && { unheard }),
      ...(damage && { damage }),
      ...(this.#archiveLosses.length > 0 && { archiveLosses: this.#archiveLosses }),
    };
  }

  /**
   * A node whose retirement is paused takes mailboxes and copies again, since they may have no other place.
   */
  get #takesMailboxes(): boolean {
    const { replicas, dataDir } = this.#settings;
    if (dataDir === undefined || this.membership?.reach.stepsDown || this.#health.givesUp) return false;
    if (!isRetiringIn(this.#round)) return true;
    const { mailboxes, copies } = this.status;
    return this.#otherHosts < replicas && mailboxes + copies > 0;
  }

  /** With `replicas: 1` no operator can declare nodes lost, so nothing waits for a majority. */
  get #lacksMajority(): boolean {
    const needsOne = this.#settings.dataDir === undefined ? this.#hasMetCopies : this.membership !== null;
    return needsOne && !this.#parts.majority.hasMajority;
  }

  /** False during a probe: a write to a hung disk would stop the gateway. */
  get mayUseDisk(): boolean {
    return !this.#health.isProbing;
  }

  /** Call this for each list of mailboxes that is sent. `first` says that the list begins a connection. */
  report(first: boolean) {
    const { status } = this;
    const stamps = this.membership?.stamps;
    this.#hasToldOther ||= !isDeepStrictEqual(status, this.#told);
    return {
      hosts: this.#nodes.hostsHere,
      status,
      ...(stamps && { stamp: stamps.own }),
      ...(stamps && first && { stamps: stamps.all }),
    };
  }

  /** Called periodically, before `tellChanges`. */
  check(knowsAllMailboxes: boolean): void {
    const { clock, counters } = this.#exchange;
    this.#tellTime(clock);
    this.#health.check(clock);
    const { canGiveUp } = this.#health;
    // The next answer to a pulse may be a second away, and a full disk would refuse calls until then.
    if (canGiveUp !== this.#couldGiveUp)
      for (const peer of this.#exchange.peers)
        peer?.tell(encodeControlMessage({ t: 'pulse-heard', canGiveUp }));
    this.#couldGiveUp = canGiveUp;
    counters[C.nodeSick] = Number(this.#health.sickness !== null);
    this.membership?.check(knowsAllMailboxes);
  }

  tellChanges(): void {
    this.tellStatus();
    this.#tellSetup();
    void this.#tellStamp();
    this.#parts.majority.check(this.#told.unheard !== undefined);
    this.tellQuotaHomes();
  }

  // The shards.

  sync(peer: Peer): void {
    peer.tell(encodeControlMessage({ t: 'hosts', count: this.#otherHosts }));
    peer.tell(encodeControlMessage({ t: 'retire', round: this.#round }));
    this.tellConnectedNodes([peer]);
    this.#parts.majority.sync(peer);
    peer.tell(encodeControlMessage({ t: 'quota-homes', nodes: this.#quotaHomes ?? this.#findQuotaHomes() }));
    this.membership?.sync(peer);
  }

  fromShard(peer: Peer, message: ControlMessage): void {
    switch (message.t) {
      case 'retire':
        this.#round = Math.max(this.#round, message.round);
        this.tellStatus();
        break;
      case 'pulse':
        // Only the first shard knows the losses.
        if (peer.slot === 0) this.#archiveLosses = message.archiveLosses;
        this.#health.heard(peer.slot, message.disk);
        peer.tell(encodeControlMessage({ t: 'pulse-heard', canGiveUp: this.#health.canGiveUp }));
        break;
      case 'counts':
        this.#counts.set(peer.slot, message.counts);
        break;
      case 'damage':
        this.#damage?.learn([message.entry]);
        this.#damageChanged();
        break;
    }
  }

  /** Tells the shards when the number of nodes that can take mailboxes has changed. */
  countHosts(): void {
    const count = this.#nodes.countHosts();
    if (count === this.#otherHosts) return;
    this.#otherHosts = count;
    for (const peer of this.#exchange.peers) peer?.tell(encodeControlMessage({ t: 'hosts', count }));
    this.#exchange.tick();
    if (this.#told.retiring) this.tellStatus();
  }

  tellConnectedNodes(peers = this.#exchange.peers): void {
    const introduced = [...this.#connected.values()].filter(({ protocol }) => protocol !== 0);
    const bytes = encodeControlMessage({
      t: 'connected-nodes',
      nodes: introduced.map(({ name }) => name),
      replicas: Math.max(
        this.#told.replicas,
        ...[...this.#connected.values()].map(({ status }) => status?.replicas ?? 1),
      ),
    });
    for (const peer of peers) peer?.tell(bytes);
    this.#exchange.tick();
  }

  tellQuotaHomes(): void {
    const nodes = this.#findQuotaHomes();
    if (isDeepStrictEqual(nodes, this.#quotaHomes)) return;
    this.#quotaHomes = nodes;
    for (const peer of this.#exchange.peers) peer?.tell(encodeControlMessage({ t: 'quota-homes', nodes }));
    this.#exchange.tick();
  }

  /**
   * All nodes that grant must agree on the homes. So a live node stays on the list while its connection is broken, until
   * one of the two nodes steps down.
   */
  #findQuotaHomes(): string[] {
    const reach = this.membership?.reach;
    if (this.#lacksMajority || reach?.stepsDown) return [];
    const stepsDown = ({ status }: RemoteNode): boolean => Boolean(status?.trouble && status.unreachable);
    const others = this.#connected
      .values()
      .filter((node) => node.protocol !== 0 && !stepsDown(node))
      .map(({ name }) => name);
    return [...new Set([this.#exchange.settings.node, ...others, ...(reach?.awaited ?? [])])].sort();
  }

  // The other nodes.

  /** Remembers a node's stamp, and finds out from the stamps that it repeats whether this data directory is older. */
  heardStamps({ status }: RemoteNode, { stamp, stamps }: NodeMessage & { t: 'mailboxes' }): void {
    if (this.membership === null) return;
    if (stamp !== undefined && status?.member !== undefined)
      this.membership.stamps.heard(status.member, stamp);
    const behind = stamps === undefined ? 0 : this.membership.lagBehind(stamps);
    if (behind <= 0) return;
    this.#damage!.found({ kind: 'older', behind });
    const bytes = encodeControlMessage({ t: 'damage', entry: this.#damage!.entries.at(-1)! });
    for (const peer of this.#exchange.peers) peer?.tell(bytes);
    this.#damageChanged();
  }

  /** A node with another `replicas` may change whether this one takes mailboxes. */
  met({ status }: RemoteNode): void {
    if (status?.journal) this.#hasMetCopies = status.replicas > 1;
    if (status?.replicas !== this.#told.replicas) this.tellStatus();
  }

  /** The other nodes must know of damage before they get any request that relies on the damaged data. */
  #damageChanged(): void {
    this.tellStatus();
    this.membership?.update();
  }

  /** Tells the other nodes when the status has changed, or whether this node takes new mailboxes. */
  tellStatus(): void {
    const { status } = this;
    const hosts = this.#takesMailboxes && !leavesMailboxes(status, this.#connected);
    const isKnown = !this.#hasToldOther && isDeepStrictEqual(status, this.#told);
    if (isKnown && hosts === this.#nodes.hostsHere) return;
    this.#nodes.hostsHere = hosts;
    this.#told = status;
    this.#hasToldOther = false;
    for (const node of this.#connected.values()) this.#parts.announce(node);
  }

  /** The setup is large and rarely changes. So it is no part of the status, which goes with every list of mailboxes. */
  #tellSetup(): void {
    for (const node of this.#connected.values()) {
      if (node.toldSetup === this.setup || !node.knowsOurMailboxes) continue;
      node.toldSetup = this.setup;
      this.#parts.announce(node, this.setup);
    }
  }

  async #tellStamp(): Promise<void> {
    if (!(await this.membership?.stamps.save())) return;
    for (const node of this.#connected.values()) if (node.knowsOurMailboxes) this.#parts.announce(node);
  }

  /** `flowbus cluster check` compares the clocks. A suspect node gets no readings, because they would pile up. */
  #tellTime(clock: number): void {
    for (const node of this.#connected.values()) {
      if (clock - node.toldTimeAt < CLOCK_INTERVAL || node.protocol === 0 || node.isSuspect) continue;
      node.toldTimeAt = clock;
      this.#parts.tell(node, { t: 'clock', time: Date.now() });
    }
  }
}
