/**
 * A simulation of the mesh that `lib/mesh.ts` describes. Each link keeps its order. During a partition,
 * batches wait on their link. They are lost if one node dies or declares the other dead.
 */
import { LINK_TIMING } from '../../discovery/link/links.js';
import {
  type ClusterNode,
  MAX_NODE_UNSENT,
  type Mesh,
  type MeshGateway,
  type NodeConnection,
  type NodeState,
} from '../../lib/mesh.js';
import { Random } from './random.js';
import type { Process, World } from './world.js';

/** As in `discovery/` (ms): the check interval, and the silence after which a node is suspect, or dead. */
const CHECK_INTERVAL = 250;
const SUSPECT = 3500;
const DEAD = 8000;
/** With `replicas: 2`, a node is suspect after the default of `failoverAfter` instead. */
const FAILOVER_AFTER = 2500;
/** With `replicas: 2`, a link with a live node ends after this silence (ms). No simulated cut outlasts the other limit. */
const BROKEN = 8500;
/** Directory changes are batched for this long (ms). */
const GATHER = 50;
/** The range of one-way latency (ms). */
const LATENCY = [0.1, 3] as const;
/** The most batches that arrive together. */
const MAX_TOGETHER = 8;
/** Live messages published up to this long (ms) before a link was lost may have been in flight. */
const IN_FLIGHT = 200;
/** The time until both sides of a new link have each other's subscriptions (ms). */
const SETTLING = 1000;

/** One direction of the link between two gateways. */
class Link implements NodeConnection {
  readonly node: string;
  readonly from: Station;
  readonly to: Station;
  /** When it began. The link in the other direction has the same time. */
  readonly session: number;
  /** Batches that have not arrived yet. */
  readonly batches: Uint8Array[];
  unsent: number;
  isMoving: boolean;
  readonly #move: (link: Link) => void;

  constructor(from: Station, to: Station, session: number, move: (link: Link) => void) {
    this.session = session;
    this.node = to.name;
    this.from = from;
    this.to = to;
    this.batches = [];
    this.unsent = 0;
    this.isMoving = false;
    this.#move = move;
  }

  send(src: Uint8Array, start: number, end: number): void {
    if (this.unsent + end - start > MAX_NODE_UNSENT) throw new RangeError('The link takes no more.');
    this.batches.push(Uint8Array.prototype.slice.call(src, start, end));
    this.unsent += end - start;
    this.#move(this);
  }
}

/** A node as the gateway of another one sees it. */
interface View {
  state: NodeState;
  /** When it entered that state (ms since the epoch). */
  since?: number;
  /** When the node itself was last heard, and when it or its primary was (ms). */
  readAt: number;
  heardAt: number;
  link: Link | null;
  readonly records: Map<string, Uint8Array>;
}

/** A gateway, in the process of shard 0. */
interface Station {
  readonly name: string;
  readonly process: Process;
  readonly gateway: MeshGateway;
  /** Its part of the directory. */
  readonly part: Map<string, Uint8Array>;
  readonly views: Map<string, View>;
}

/** A period (ms) in which something was wrong between two nodes. */
interface Span {
  readonly pair: string;
  from: number;
  /** Infinite until the period ends. */
  to: number;
  /** In a one-way cut, the node that is still heard. */
  readonly heard?: string | undefined;
}

export class SimulatedMesh {
  readonly #world: World;
  readonly #delays: Random;
  /** The newest station of each node, by name. */
  readonly #stations: Map<string, Station>;
  /** The periods in which two nodes were partitioned. */
  readonly #partings: Span[];
  /** Live messages that were published in these times may be lost. */
  readonly #losses: Span[];
  /** By node: until when its primary is paused (ms). */
  readonly #frozenUntil = new Map<string, number>();
  /** The dead nodes whose mailboxes a node that has started since does not know. */
  readonly #unheard = new Set<string>();
  /** When the latest of those came back. */
  #mergedAt = Number.NEGATIVE_INFINITY;

  readonly isReplicated: boolean;

  constructor(world: World, replicas = 1) {
    this.isReplicated = replicas > 1;
    this.#world = world;
    this.#delays = new Random(world.seed, 'mesh');
    this.#stations = new Map();
    this.#partings = [];
    this.#losses = [];
    world.after(CHECK_INTERVAL, () => this.#look(), world.test, CHECK_INTERVAL);
  }

  /** Adds a node's gateway when it starts. */
  join(name: string, process: Process, gateway: MeshGateway): Mesh {
    const station: Station = { name, process, gateway, part: new Map(), views: new Map() };
    this.#stations.set(name, station);
    if (this.#unheard.delete(name)) this.#mergedAt = this.#world.now;
    for (const other of this.#stations.values()) if (other.process.isDead) this.#unheard.add(other.name);
    const isLinked = (other: Station): boolean => station.views.get(other.name)?.link?.to === other;
    const others = (): Station[] => this.#living().filter((other) => this.#isHeard(station, other));
    return {
      write: (key, value) => {
        if (value === null) station.part.delete(key);
        else station.part.set(key, value.slice());
        for (const other of others())
          this.#world.after(GATHER, () => this.#tell(station, other), other.process);
      },
      sendWrites: () => {
        for (const other of others()) this.#world.after(0, () => this.#tell(station, other), other.process);
      },
      nodes: () => [
        clusterNode(name, 'alive'),
        ...Array.from(station.views, ([other, { state, since }]) => clusterNode(other, state, since)),
      ],
      get hasJoined() {
        return others().every(isLinked);
      },
    };
  }

  /** Records that a node's gateway was killed. */
  left(name: string): void {
    for (const other of this.#stations.keys()) if (other !== name) this.#lose(pairOf(name, other));
  }

  /** A whole node is paused for `time` ms. To the model, it is partitioned from all others. */
  freeze(name: string, time: number): void {
    const { now } = this.#world;
    this.#frozenUntil.set(name, Math.max(now + time, this.#frozenUntil.get(name) ?? 0));
    for (const other of this.#stations.keys())
      if (other !== name) this.#partings.push({ pair: pairOf(name, other), from: now, to: now + time });
  }

  /** Partitions two nodes for `time` ms. What the node `heard` sends still arrives, until the link ends. */
  async part(a: string, b: string, time: number, heard?: string): Promise<void> {
    if (this.#isParted(a, b)) return;
    const { now } = this.#world;
    const parting = { pair: pairOf(a, b), from: now, to: Number.POSITIVE_INFINITY, heard };
    this.#partings.push(parting);
    // A new link cannot settle before the partition heals.
    const unsettled = this.#losses.filter(({ pair, to }) => pair === parting.pair && to >= now);
    for (const loss of unsettled) loss.to = Number.POSITIVE_INFINITY;
    await this.#world.sleep(time);
    parting.to = this.#world.now;
    // If the link was lost meanwhile, the next one settles.
    if (this.#isLinked(a, b))
      for (const loss of unsettled) loss.to = Math.min(loss.to, parting.to + SETTLING);
    for (const { views } of this.#stations.values())
      for (const { link } of views.values()) if (link !== null) this.#move(link);
  }

  /** Whether a live message published at time `at` may be lost between the two nodes. */
  mayLose(a: string, b: string, at: number): boolean {
    const pair = pairOf(a, b);
    return this.#losses.some((loss) => loss.pair === pair && loss.from <= at && at <= loss.to);
  }

  /** Whether any link was ever lost. */
  get hasLost(): boolean {
    return this.#losses.length > 0;
  }

  /** Whether any link was down or still settling after time `at`. */
  hasLostSince(at: number): boolean {
    return this.#losses.some(({ to }) => to > at);
  }

  /**
   * Whether one partition covers both times, give or take `tolerance` ms. Traffic waits during a partition.
   */
  wasPartedAt(one: number, other: number, tolerance: number): boolean {
    const [first, last] = [Math.min(one, other), Math.max(one, other)];
    return this.#partings.some(({ from, to }) => from < first + tolerance && to > last - tolerance);
  }

  /** Whether any two nodes were partitioned after time `at`. */
  wasPartedSince(at: number): boolean {
    return this.#partings.some(({ to }) => to > at);
  }

  /** Whether two homes of a mailbox may have merged after time `at`, although no partition had separated them. */
  mayHaveMergedSince(at: number): boolean {
    return this.#mergedAt > at;
  }

  /** The time at which one node learns of a subscription made on the other at time `at`. */
  knows(a: string, b: string, at: number): number {
    const parting = this.#partings.find(
      (span) => span.pair === pairOf(a, b) && span.from <= at && at <= span.to + SETTLING,
    );
    return parting === undefined ? at : parting.to + SETTLING;
  }

  #isLinked(a: string, b: string): boolean {
    const [here, there] = [this.#stations.get(a)!, this.#stations.get(b)!];
    if (here.process.isDead || there.process.isDead) return false;
    const [forth, back] = [here.views.get(b)?.link, there.views.get(a)?.link];
    return forth?.to === there && back?.to === here && forth.session === back.session;
  }

  #isParted(a: string, b: string): boolean {
    return goingOn(this.#partings, pairOf(a, b)) !== undefined;
  }

  #isBlocked(from: string, to: string): boolean {
    const parting = goingOn(this.#partings, pairOf(from, to));
    return parting !== undefined && parting.heard !== from;
  }

  #runs({ process }: Station): boolean {
    return !process.isDead && process.stillUntil <= this.#world.now;
  }

  /** Whether the primary of `other` speaks for its stalled gateway. That needs their link, and a new connection. */
  #isExcused(station: Station, other: Station, { readAt }: View): boolean {
    const { now } = this.#world;
    return (
      now - readAt < LINK_TIMING.excused &&
      now >= (this.#frozenUntil.get(other.name) ?? 0) &&
      this.#isLinked(station.name, other.name) &&
      !this.#isParted(station.name, other.name)
    );
  }

  /** Starts a period of loss. It covers messages in flight, and messages held back by a current partition. */
  #lose(pair: string): void {
    const from = (goingOn(this.#partings, pair)?.from ?? this.#world.now) - IN_FLIGHT;
    const open = goingOn(this.#losses, pair);
    if (open === undefined) this.#losses.push({ pair, from, to: Number.POSITIVE_INFINITY });
    else open.from = Math.min(open.from, from);
  }

  #living(): Station[] {
    return [...this.#stations.values()].filter((station) => this.#runs(station));
  }

  /** Whether one node hears the other, by itself or through a third node. */
  #isHeard(by: Station, other: Station): boolean {
    if (by === other || !this.#runs(other)) return false;
    return this.#living().some(
      ({ name }) => !this.#isBlocked(other.name, name) && !this.#isBlocked(name, by.name),
    );
  }

  /** Lets each node check the others, and opens missing links. */
  #look(): void {
    const living = this.#living();
    for (const station of living) {
      for (const other of this.#stations.values())
        if (other !== station) this.#world.after(0, () => this.#see(station, other), station.process);
      for (const other of living) {
        if (station.name >= other.name || this.#isParted(station.name, other.name)) continue;
        if (this.#isLinked(station.name, other.name)) continue;
        this.#begin(station, other);
        this.#begin(other, station);
      }
    }
  }

  #see(station: Station, other: Station): void {
    const { now } = this.#world;
    const isHeard = this.#isHeard(station, other);
    let view = station.views.get(other.name);
    if (view === undefined) {
      const rumour = isHeard ? 'alive' : this.#rumourOf(other, station);
      if (rumour === undefined) return;
      const heardAt = rumour === 'dead' ? now - DEAD : now;
      view = { state: 'joining', readAt: heardAt, heardAt, link: null, records: new Map() };
      station.views.set(other.name, view);
    }
    if (isHeard) view.readAt = now;
    if (isHeard || this.#isExcused(station, other, view)) view.heardAt = now;
    const silence = now - view.heardAt;
    const suspectAfter = this.isReplicated ? FAILOVER_AFTER : SUSPECT;
    const state = silence < suspectAfter ? 'alive' : silence < DEAD ? 'suspect' : 'dead';
    if (state !== view.state) {
      view.state = state;
      view.since = Date.now();
      station.gateway.onNode(other.name, state);
      if (state === 'dead') this.#giveUp(station, view);
    }
    const partedAt = goingOn(this.#partings, pairOf(station.name, other.name))?.from ?? now;
    if (this.isReplicated && now - partedAt >= BROKEN) this.#giveUp(station, view);
    if (isHeard) this.#tell(other, station);
  }

  /**
   * The state of `other` as the nodes that `station` hears see it. As in `discovery/`, a node that starts learns of
   * all nodes that its peers know, also of those that are down.
   */
  #rumourOf(other: Station, station: Station): NodeState | undefined {
    const peers = this.#living().filter((peer) => this.#isHeard(station, peer));
    return peers.find(({ views }) => views.has(other.name))?.views.get(other.name)?.state;
  }

  /** Tells `station` of changes in the other's part of the directory. */
  #tell(other: Station, station: Station): void {
    const records = station.views.get(other.name)?.records;
    if (records === undefined || !this.#isHeard(station, other)) return;
    for (const key of records.keys()) {
      if (other.part.has(key)) continue;
      records.delete(key);
      station.gateway.onRecord(other.name, key, null);
    }
    for (const [key, value] of other.part) {
      if (records.get(key) === value) continue;
      records.set(key, value);
      station.gateway.onRecord(other.name, key, value);
    }
  }

  #begin(station: Station, other: Station): void {
    const session = this.#world.now;
    const begin = (): void => {
      const view = station.views.get(other.name);
      if (view === undefined) return;
      this.#giveUp(station, view);
      view.link = new Link(station, other, session, (link) => this.#move(link));
      station.gateway.onConnection(view.link);
      const back = other.views.get(station.name)?.link;
      if (back?.to !== station) return;
      this.#move(back);
      const pair = pairOf(station.name, other.name);
      for (const loss of this.#losses)
        if (loss.pair === pair) loss.to = Math.min(loss.to, this.#world.now + SETTLING);
    };
    this.#world.after(this.#delays.between(...LATENCY), begin, station.process);
  }

  #giveUp({ name, gateway }: Station, view: View): void {
    const { link } = view;
    if (link === null) return;
    this.#lose(pairOf(name, link.node));
    view.link = null;
    gateway.onConnectionLost(link, link.batches);
  }

  /** Delivers a link's waiting batches to the other side. */
  #move(link: Link): void {
    const { from, to, batches } = link;
    const back = to.views.get(from.name)?.link;
    const isOver = (): boolean =>
      this.#isBlocked(from.name, to.name) || from.views.get(to.name)?.link !== link;
    if (
      link.isMoving ||
      batches.length === 0 ||
      back?.to !== from ||
      back.session !== link.session ||
      isOver()
    )
      return;
    link.isMoving = true;
    const arrive = (): void => {
      link.isMoving = false;
      if (isOver() || to.views.get(from.name)?.link !== back) return;
      let bytes = 0;
      for (const batch of batches.splice(0, 1 + this.#delays.below(MAX_TOGETHER))) {
        bytes += batch.length;
        to.gateway.onBatch(back, batch);
      }
      const onRoom = (): void => {
        link.unsent -= bytes;
        from.gateway.onRoom(link);
      };
      this.#world.after(0, onRoom, from.process);
      this.#move(link);
    };
    this.#world.after(this.#delays.between(...LATENCY), arrive, to.process);
  }
}

function clusterNode(node: string, state: NodeState, since = 0): ClusterNode {
  const unknown = {
    since,
    incarnation: 1,
    addresses: [],
    roundTrip: null,
    agents: 0,
    bytesIn: 0,
    bytesOut: 0,
  };
  return { node, state, ...unknown };
}

function goingOn(spans: readonly Span[], pair: string): Span | undefined {
  return spans.find((span) => span.pair === pair && span.to === Number.POSITIVE_INFINITY);
}

function pairOf(a: string, b: string): string {
  return a < b ? `${a} ${b}` : `${b} ${a}`;
}
