/**
 * A simulated cluster whose nodes, shards, gateways and links fail and return. Its mesh has the timing of the
 * real one with `replicas: 2`: a silent node is suspect after 2.5 s, and is given up after 8 s. Until then, its links keep the
 * data sent on them.
 */

import { rmSync } from 'node:fs';
import { mock } from 'node:test';
import type { BrokerConfig } from '../../../../../lib/config/index.js';
import type { NodeState } from '../../../../../lib/mesh.js';
import { Gateway } from '../../../../../shards/serving/cluster/gateway.js';
import { Cluster, type Node } from '../../cluster.js';
import { noticesOf } from '../../notices.js';
import { CLOCK_OFFSET, type OwnTime } from './own-time.js';

/** These times (ms) match the ones in ops/ and discovery/. */
const CHECK = 250;
const JOIN_PATIENCE = 10_000;
const SUSPECT = 2500;
const DEAD = 8000;
const JOURNAL_BYTES = 8_000_000;
const SHARDS = 2;

export interface Living {
  readonly node: Node;
  /** When the node's gateway started, and whether it has joined. */
  since: number;
  hasJoined: boolean;
  /** The node accepts agents. */
  isOpen: boolean;
  retires: boolean;
  readonly deadShards: Set<number>;
  /** The node's view of each other node, including the disk with which it met that node. */
  readonly views: Map<string, { state: NodeState; heardAt: number; disk: number }>;
}

/** Begins the retirement as soon as the node allows it. */
function hasRetired({ shards }: Node): boolean {
  try {
    return shards[0].retire() === 0;
  } catch (error) {
    if ((error as { code?: string }).code === 'CANNOT_RETIRE') return false;
    throw error;
  }
}

export class LivingCluster {
  readonly nodes = new Map<string, Living>();
  /** The pairs of nodes that cannot reach each other. */
  readonly parted = new Set<string>();
  /** How many disks each node has lost. */
  readonly #disks = new Map<string, number>();
  readonly #cluster = new Cluster();
  readonly #names: readonly string[];
  readonly #time: OwnTime;
  readonly #settings: (name: string) => Partial<BrokerConfig>;
  /** Called when the agents on these shards lose their connections. */
  readonly #onGone: (node: Node, slots: readonly number[]) => void;
  #checkedAt = 0;

  constructor(
    names: readonly string[],
    time: OwnTime,
    settings: (name: string) => Partial<BrokerConfig>,
    onGone: (node: Node, slots: readonly number[]) => void,
  ) {
    this.#names = names;
    this.#time = time;
    this.#settings = settings;
    this.#onGone = onGone;
  }

  /** All nodes run with all their processes, and reach each other. */
  get isWhole(): boolean {
    const all = [...this.nodes.values()];
    return (
      all.length === this.#names.length &&
      this.parted.size === 0 &&
      all.every(({ node, hasJoined, deadShards }) => node.living && hasJoined && deadShards.size === 0)
    );
  }

  /** Each message is on two nodes. */
  get isCopied(): boolean {
    return [...this.nodes.values()].every(({ node }) =>
      node.shards.every((shard) =>
        noticesOf(shard).every(({ handle }) => shard.table.find(handle)?.home?.replica?.isWhole ?? true),
      ),
    );
  }

  async start(name: string): Promise<void> {
    const joined = mock.method(Gateway.prototype, 'joined', () => {});
    const node = await this.#cluster.add(name, SHARDS, this.#settings(name), CLOCK_OFFSET, JOURNAL_BYTES);
    joined.mock.restore();
    const flags = { hasJoined: false, isOpen: false, retires: false };
    this.nodes.set(name, { node, since: this.#time.now, ...flags, deadShards: new Set(), views: new Map() });
  }

  /** Kills all processes of a node. Unwritten data is lost. */
  kill(name: string): void {
    const { node } = this.nodes.get(name)!;
    this.nodes.delete(name);
    this.#onGone(node, [0, 1]);
    node.isFull = true;
    node.living = false;
    node.wires.kill(SHARDS);
    for (const [slot, { mailboxes }] of node.shards.entries()) {
      node.wires.kill(slot);
      mailboxes.close();
    }
    this.#cluster.nodes.splice(this.#cluster.nodes.indexOf(node), 1);
    for (const other of this.#names) this.#cluster.links.delete(`${name} ${other}`);
    for (const other of this.nodes.keys()) this.#stick(other, name, true);
  }

  /** Kills a node and deletes its disk. */
  lose(name: string): void {
    this.kill(name);
    rmSync(this.#settings(name).dataDir!, { recursive: true });
    this.#disks.set(name, this.#diskOf(name) + 1);
  }

  killShard(name: string, slot: number): void {
    const { node, deadShards } = this.nodes.get(name)!;
    deadShards.add(slot);
    this.#onGone(node, [slot]);
    node.killShard(slot);
  }

  killGateway(name: string): void {
    const living = this.nodes.get(name)!;
    living.hasJoined = false;
    living.views.clear();
    living.node.killGateway();
  }

  /** Ends at most this many faults. */
  async repair(most = Number.POSITIVE_INFINITY): Promise<void> {
    for (const repair of this.#repairs().slice(0, most)) await repair();
  }

  #repairs(): (() => Promise<void>)[] {
    const repairs = [async () => this.parted.clear()].slice(this.parted.size === 0 ? 1 : 0);
    for (const living of this.nodes.values()) {
      for (const slot of living.deadShards) repairs.push(() => this.#restartShard(living, slot));
      if (!living.node.living) repairs.push(() => this.#restartGateway(living));
    }
    for (const name of this.#names) if (!this.nodes.has(name)) repairs.push(() => this.start(name));
    return repairs;
  }

  async #restartShard({ node, deadShards }: Living, slot: number): Promise<void> {
    await node.restartShard(slot);
    deadShards.delete(slot);
  }

  async #restartGateway(living: Living): Promise<void> {
    const joined = mock.method(Gateway.prototype, 'joined', () => {});
    living.node.states.clear();
    await living.node.restartGateway();
    joined.mock.restore();
    living.since = this.#time.now;
  }

  part(alone: string): void {
    for (const other of this.#names) if (other !== alone) this.parted.add(pairOf(alone, other));
  }

  /** Lets `ms` milliseconds pass. */
  async live(ms: number, work: () => void): Promise<void> {
    const end = this.#time.now + ms;
    for (let isBusy = true; this.#time.now < end; isBusy = await this.#cluster.step()) {
      this.#time.pass(isBusy ? 5 : 25);
      if (this.#time.now - this.#checkedAt >= CHECK) this.#check();
      work();
    }
  }

  close(): void {
    for (const { shards } of this.#cluster.nodes) for (const { mailboxes } of shards) mailboxes.close();
  }

  #check(): void {
    this.#checkedAt = this.#time.now;
    this.#link();
    for (const [name, living] of this.nodes) {
      const { node, deadShards, since } = living;
      for (const [slot, shard] of node.shards.entries()) if (!deadShards.has(slot)) shard.check(0);
      if (node.living) {
        this.#look(name, living);
        node.gateway.check();
      }
      const isLate = this.#time.now - since > JOIN_PATIENCE;
      if (node.living && !living.hasJoined && (node.gateway.knowsCluster || isLate)) {
        living.hasJoined = living.isOpen = true;
        node.gateway.joined();
      }
      if (living.retires && deadShards.size === 0 && hasRetired(node)) this.#leave(name);
    }
  }

  /** The node has no mailboxes left, and leaves in good order. */
  #leave(name: string): void {
    this.kill(name);
    for (const [other, { node, views }] of this.nodes) {
      if (!node.living || this.parted.has(pairOf(name, other))) continue;
      views.set(name, { state: 'left', heardAt: this.#time.now, disk: this.#diskOf(name) });
      node.gateway.onNode(name, 'left');
      this.#giveUp(other, name);
    }
  }

  /** Links the nodes that reach each other, one by one as if dialled. Stalls the links of parted nodes. */
  #link(): void {
    const { links } = this.#cluster;
    for (const [a, { node }] of this.nodes)
      for (const [b, other] of this.nodes) {
        if (a >= b || !node.living || !other.node.living) continue;
        const isParted = this.parted.has(pairOf(a, b));
        const isLinked = links.has(`${a} ${b}`) && links.has(`${b} ${a}`);
        this.#stick(a, b, isParted || !isLinked);
        this.#stick(b, a, isParted || !isLinked);
        if (isParted || isLinked || this.#time.random() < 0.5) continue;
        this.#giveUp(a, b);
        this.#giveUp(b, a);
        this.#meet(a, b);
        this.#meet(b, a);
        this.#cluster.link(a, b);
      }
  }

  /** A node that lost its disk counts as a new node with the same name. The old one is gone. */
  #meet(name: string, other: string): void {
    const { node, views } = this.nodes.get(name)!;
    const view = views.get(other);
    if (view === undefined || view.disk === this.#diskOf(other)) return;
    if (view.state !== 'dead') node.gateway.onNode(other, 'dead');
    views.delete(other);
  }

  #diskOf(name: string): number {
    return this.#disks.get(name) ?? 0;
  }

  #stick(from: string, to: string, is: boolean): void {
    const link = this.#cluster.links.get(`${from} ${to}`);
    if (link !== undefined) link.stuck = is;
  }

  #giveUp(from: string, to: string): void {
    const link = this.#cluster.links.get(`${from} ${to}`);
    if (link === undefined) return;
    this.#cluster.links.delete(`${from} ${to}`);
    this.#stick(to, from, true);
    this.nodes.get(from)!.node.gateway.onConnectionLost(link, link.sent);
  }

  /** Updates a node's view of the others, from its own links and from the nodes that it reaches. */
  #look(name: string, { node, views }: Living): void {
    const { now } = this.#time;
    const reached = [...this.nodes].filter(
      ([other, { node }]) => node.living && !this.parted.has(pairOf(name, other)),
    );
    for (const other of this.#names) {
      if (other === name) continue;
      const view = views.get(other);
      const isHeard = reached.some(([one]) => one === other);
      const isKnown = isHeard || reached.some(([, { views }]) => views.get(other)?.state === 'alive');
      if (view === undefined && !isKnown) continue;
      const heardAt = isHeard || view === undefined ? now : view.heardAt;
      const before = view?.state ?? null;
      let state = before ?? 'alive';
      if (isHeard) state = 'alive';
      else if (state !== 'left' && now - heardAt >= DEAD) state = 'dead';
      else if (state === 'alive' && now - heardAt >= SUSPECT) state = 'suspect';
      views.set(other, { state, heardAt, disk: view?.disk ?? this.#diskOf(other) });
      if (state === before) continue;
      node.states.set(other, state);
      node.knownOf(other);
      node.gateway.onNode(other, state);
      if (state === 'dead') this.#giveUp(name, other);
    }
  }
}

function pairOf(a: string, b: string): string {
  return a < b ? `${a} ${b}` : `${b} ${a}`;
}
