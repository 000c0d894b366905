/**
 * One node's replica of the cluster's directory: its own part, which only it writes, and a copy of every
 * other part. This class does no I/O and reads no clock. The caller passes in messages and the time.
 *
 * - Changes to the node's own part are batched briefly and gossiped. A node that misses some sees a gap in
 *   the sequence numbers, and pulls them.
 * - Each heartbeat carries the last sequence number and the hash of the part, so every loss is noticed. Two
 *   nodes also compare digests periodically (anti-entropy, like memberlist's push and pull).
 * - A silent node becomes suspect, then dead. Before that, other nodes are asked about it. A higher beat from
 *   any source proves that it is alive, so one bad link kills neither end (SWIM's indirect probe).
 * - Silence counts only while this process runs. During a stall, signs of life wait unread.
 * - A node sends a heartbeat at once when it learns that others consider it suspect or dead.
 *
 * Each node passes on every heartbeat and change, so total traffic grows with the square of the nodes. That fits
 * about 100 nodes. More would need rarer heartbeats, and random probes as in SWIM.
 */
import { RemoteNode, type RemoteNodeObserver } from './member.js';
import type {
  Digest,
  DirectMessage,
  GossipMessage,
  MeshMessage,
  NodeNews,
  NodeState,
  PartChanges,
  Pull,
} from './message.js';
import { Part } from './part.js';

/** Sends the directory's messages. Any message may be lost. */
export interface DirectoryTransport {
  /** Sends to all nodes. */
  gossip(message: GossipMessage): void;
  /** Sends to one node. Returns false if that is not possible right now. */
  send(node: string, message: DirectMessage): boolean;
  /** Lists the nodes that have a link with this one. */
  neighbours(): readonly string[];
}

export interface ReplicaObserver extends RemoteNodeObserver {
  /** A peer knows a higher incarnation of this node, so the counter was lost. Persist this new value. */
  onIncarnation(incarnation: number): void;
}

/** All values are milliseconds. */
export interface ReplicaTiming {
  heartbeat: number;
  /** How long a change waits to be batched with others. */
  coalesce: number;
  /** A node is suspect after `suspectAfter` of silence, and dead after a further `deadAfter`. */
  suspectAfter: number;
  deadAfter: number;
  /** How long a dead node's part is kept in case it returns, and how long the node itself is remembered. */
  keepPart: number;
  forgetAfter: number;
  /** How long to wait for reordered gossip before pulling. */
  patience: number;
  /** How long to wait for the answer to a pull. `guessTimeout` applies to a node that may lack the part. */
  pullTimeout: number;
  guessTimeout: number;
  antiEntropy: number;
}

export const TIMING: ReplicaTiming = {
  // This fires at every fourth tick, once a second, even if a timer is slightly early.
  heartbeat: 950,
  coalesce: 50,
  suspectAfter: 3500,
  deadAfter: 4500,
  keepPart: 300_000,
  forgetAfter: 3_600_000,
  patience: 200,
  pullTimeout: 2000,
  guessTimeout: 300,
  antiEntropy: 30_000,
};

/** The limit on known nodes, including dead ones. Further nodes are ignored. */
export const MAX_NODES = 4096;
/** The approximate size of the changes in one message. */
const MESSAGE_BYTES = 32 * 1024;
/** Messages that are gossiped for one burst of changes. Other nodes pull the rest. */
const BURST_MESSAGES = 16;
/** Neighbours that are asked about silent nodes. */
const PROBED_NEIGHBOURS = 3;
/** They are asked from this fraction of `suspectAfter` on, with this pause (ms), until the node is heard or suspect. */
const PROBE_FROM = 0.6;
const PROBE_INTERVAL = 450;
/** Any time beyond this (ms) between two ticks was a stall of this process. */
const LONGEST_TICK = 350;
/** Pulls in flight at a time. */
const PULLS = 8;

export class DirectoryReplica {
  readonly node: string;
  incarnation: number;
  readonly part = new Part();
  readonly members = new Map<string, RemoteNode>();
  readonly #transport: DirectoryTransport;
  readonly #observer: ReplicaObserver;
  readonly #timing: ReplicaTiming;
  readonly #random: () => number;
  #beat = 0;
  /** The sequence numbers up to which changes were gossiped, and sent to the neighbours. */
  #gossiped = 0;
  #sent = 0;
  #changedAt = Number.POSITIVE_INFINITY;
  #beatAt: number;
  #comparedAt: number;
  #tickedAt: number;
  /** When neighbours were last asked about silent nodes. */
  #probedAt = Number.NEGATIVE_INFINITY;
  #hasLeft = false;
  /**
   * The highest incarnation of this node that peers know, and when this node last raised its own above it.
   */
  #highestKnown = 0;
  #outbidAt = Number.NEGATIVE_INFINITY;

  constructor(
    node: string,
    incarnation: number,
    transport: DirectoryTransport,
    observer: ReplicaObserver,
    now: number,
    timing: ReplicaTiming = TIMING,
    random: () => number = Math.random,
  ) {
    this.node = node;
    this.incarnation = incarnation;
    this.#transport = transport;
    this.#observer = observer;
    this.#timing = timing;
    this.#random = random;
    this.#beatAt = now;
    this.#tickedAt = now;
    // Jitter keeps nodes that started together from comparing at the same moment.
    this.#comparedAt = now - random() * timing.antiEntropy;
  }

  /** Sets a record of this node's own part, or removes it (null). */
  write(key: string, value: Buffer | null, now: number): void {
    if (this.part.write(key, value) !== null && this.#changedAt === Number.POSITIVE_INFINITY)
      this.#changedAt = now;
  }

  /** Sends the latest changes to the neighbours, without waiting for the gossip. */
  sendChanges(): void {
    if (this.#hasLeft) return;
    // Earlier gossip may still be on its way, so these messages must not depend on it.
    for (const message of this.#changesSince(Math.max(this.#sent, this.part.floor)))
      for (const node of this.#transport.neighbours()) this.#transport.send(node, message);
    this.#sent = this.part.sequence;
  }

  /** A new peer has taken this name. The previous node and its records are gone for good. */
  replaced(node: string): void {
    const member = this.members.get(node);
    if (member === undefined) return;
    member.become('dead');
    member.clear();
  }

  /** Exchanges digests with a node that has just been linked. */
  connected(node: string): void {
    if (!this.#hasLeft) this.#transport.send(node, this.#digest(true));
  }

  /** Records a sign of life that came directly from `node`, outside the directory's messages. */
  heard(node: string, at: number): void {
    const member = this.members.get(node);
    if (member === undefined || at <= member.heardAt || member.state === 'left' || member.state === 'dead')
      return;
    member.heardAt = at;
    member.become('alive');
  }

  /** Says farewell, and sends nothing afterwards. Any later message would count as a sign of life. */
  leave(): void {
    this.#transport.gossip({
      type: 'farewell',
      node: this.node,
      incarnation: this.incarnation,
      beat: ++this.#beat,
    });
    this.#hasLeft = true;
  }

  /** Nothing is left to gossip or to pull, so a few ticks a second are enough. */
  get isSettled(): boolean {
    if (this.#changedAt !== Number.POSITIVE_INFINITY) return false;
    for (const { behindSince } of this.members.values())
      if (behindSince !== Number.POSITIVE_INFINITY) return false;
    return true;
  }

  /** Call it several times a second. */
  tick(now: number): void {
    if (this.#hasLeft) return;
    const timing = this.#timing;
    this.#outbid(now);
    if (now - this.#changedAt >= timing.coalesce) this.#gossipChanges();
    if (now - this.#beatAt >= timing.heartbeat) this.#heartbeat(now);
    if (now - this.#comparedAt >= timing.antiEntropy) {
      this.#comparedAt = now;
      this.#ask(1);
    }
    const stall = now - this.#tickedAt - LONGEST_TICK;
    this.#tickedAt = now;
    let pulls = 0;
    for (const member of this.members.values()) {
      if (stall > 0) member.heardAt = Math.min(now, member.heardAt + stall);
      this.#watch(member, now);
      if (member.behindSince === Number.POSITIVE_INFINITY) continue;
      if (now - member.pulledAt < timing.pullTimeout) pulls++;
      else if (pulls < PULLS && now - member.behindSince >= timing.patience) {
        pulls++;
        this.#pull(member, now);
      }
    }
  }

  /** `from` is the sender of a direct message, or null for gossip. */
  receive(from: string | null, message: MeshMessage, now: number): void {
    // Still accept farewells, so two nodes that leave together do not wait for each other.
    if (this.#hasLeft && message.type !== 'farewell') return;
    switch (message.type) {
      case 'heartbeat':
        this.#hear(message, 'alive', message.node, now);
        break;
      case 'farewell':
        this.#farewell(message.node, message.incarnation, message.beat, now);
        break;
      case 'changes':
        this.#changes(from, message, now);
        break;
      case 'pull':
        if (from !== null) this.#serve(from, message);
        break;
      case 'digest':
        if (from !== null) this.#compare(from, message, now);
        break;
    }
  }

  /** Finds or adds a member, and resets it for a newer incarnation. Null means: ignore the message. */
  #member(node: string, incarnation: number, now: number): RemoteNode | null {
    if (node === this.node) return null;
    let member = this.members.get(node);
    if (member === undefined) {
      if (this.members.size >= MAX_NODES) return null;
      member = new RemoteNode(node, incarnation, now, this.#observer);
      this.members.set(node, member);
      this.#observer.onState(node, 'alive');
    } else if (incarnation > member.incarnation) member.restarted(incarnation, now);
    return incarnation === member.incarnation ? member : null;
  }

  #hear(news: NodeNews, state: NodeState, source: string, now: number): void {
    if (news.node === this.node) {
      this.#heardOfMyself(news, state, now);
      return;
    }
    const isKnown = this.members.has(news.node);
    const member = this.#member(news.node, news.incarnation, now);
    if (member === null) return;
    if (news.beat > member.beat) {
      member.beat = news.beat;
      // A report that a node is dead or has left is only adopted for a node that was unknown.
      if (state === 'alive' || state === 'suspect') {
        member.heardAt = now;
        member.become('alive');
      } else if (!isKnown) member.become(state);
    }
    member.hear(news, source, now);
  }

  #heardOfMyself(news: NodeNews, state: NodeState, now: number): void {
    if (news.incarnation > this.incarnation) {
      this.#highestKnown = Math.max(this.#highestKnown, news.incarnation);
      this.#outbid(now);
    } else if (news.incarnation === this.incarnation && state !== 'alive') {
      // After a partition heals, many nodes report this at once.
      const hasAnswered = news.beat < this.#beat && now - this.#beatAt < this.#timing.coalesce;
      this.#beat = Math.max(this.#beat, news.beat);
      if (!hasAnswered) this.#heartbeat(now);
    }
  }

  /**
   * Raises the incarnation above the highest that peers know. Two nodes with one name would do this to each
   * other forever, so it happens at most once per heartbeat.
   */
  #outbid(now: number): void {
    if (this.#highestKnown <= this.incarnation || now - this.#outbidAt < this.#timing.heartbeat) return;
    this.#outbidAt = now;
    this.incarnation = this.#highestKnown + 1;
    this.#observer.onIncarnation(this.incarnation);
    this.#heartbeat(now);
  }

  #farewell(node: string, incarnation: number, beat: number, now: number): void {
    const member = this.members.get(node);
    if (member === undefined || !member.isNews(incarnation, beat)) return;
    member.incarnation = incarnation;
    member.beat = beat;
    member.heardAt = now;
    member.become('left');
    member.clear();
  }

  #changes(from: string | null, message: PartChanges, now: number): void {
    const member = this.#member(message.node, message.incarnation, now);
    if (member === null || member.state === 'left') return;
    member.take(message, from ?? message.node, now);
    const pulled = member.pulledAt !== Number.NEGATIVE_INFINITY && from === member.source;
    if (pulled) member.pulledAt = Number.NEGATIVE_INFINITY;
    if (pulled && !message.last) this.#pull(member, now);
  }

  #pull(member: RemoteNode, now: number): void {
    const pull = member.missing();
    member.pulledAt = now;
    // Try the owner first, then the node that reported a newer version.
    if (member.state === 'alive' && this.#transport.send(member.node, pull)) {
      member.source = member.node;
      return;
    }
    if (this.#transport.send(member.source, pull)) return;
    for (const other of this.#randomNeighbours(1)) {
      member.source = other;
      // This is a guess. A node without the part does not answer, so ask the next one soon.
      member.pulledAt = now - this.#timing.pullTimeout + this.#timing.guessTimeout;
      this.#transport.send(other, pull);
    }
  }

  #serve(from: string, { node, incarnation, since, floor }: Pull): void {
    const member = this.members.get(node);
    const part = node === this.node ? this.part : member?.part;
    if (part === undefined || incarnation !== (node === this.node ? this.incarnation : member!.incarnation))
      return;
    const goesOn = since > 0 && (since >= part.floor || floor === part.floor);
    const begin = goesOn ? since : 0;
    const { changes, to, last } = part.since(begin, MESSAGE_BYTES);
    const reset = !goesOn || floor > 0;
    this.#transport.send(from, {
      type: 'changes',
      node,
      incarnation,
      from: begin,
      to,
      reset,
      floor: part.floor,
      last,
      changes,
    });
  }

  #compare(from: string, { answer, nodes }: Digest, now: number): void {
    for (const news of nodes) this.#hear(news, news.state, from, now);
    const member = this.members.get(from);
    if (member !== undefined) member.hasTold = true;
    if (answer) this.#transport.send(from, this.#digest(false));
  }

  /** Exchanges digests with `count` random neighbours. */
  #ask(count: number): void {
    const digest = this.#digest(true);
    for (const node of this.#randomNeighbours(count)) this.#transport.send(node, digest);
  }

  #digest(answer: boolean): Digest {
    const { node, incarnation, part } = this;
    const nodes: Digest['nodes'] = [
      { node, incarnation, beat: ++this.#beat, sequence: part.sequence, hash: part.hash, state: 'alive' },
    ];
    for (const member of this.members.values()) nodes.push({ ...member.news(), state: member.state });
    return { type: 'digest', answer, nodes };
  }

  #heartbeat(now: number): void {
    this.#beatAt = now;
    // The heartbeat must not overtake the changes that its sequence number covers.
    this.#gossipChanges();
    const { node, incarnation, part } = this;
    const { sequence, hash } = part;
    this.#transport.gossip({ type: 'heartbeat', node, incarnation, beat: ++this.#beat, sequence, hash });
  }

  #gossipChanges(): void {
    this.#changedAt = Number.POSITIVE_INFINITY;
    for (const message of this.#changesSince(this.#gossiped)) this.#transport.gossip(message);
    this.#gossiped = this.part.sequence;
  }

  *#changesSince(sequence: number): Generator<PartChanges> {
    const { node, incarnation, part } = this;
    for (let from = sequence, sent = 0; from < part.sequence && sent < BURST_MESSAGES; sent++) {
      const { changes, to, last } = part.since(from, MESSAGE_BYTES);
      yield { type: 'changes', node, incarnation, from, to, reset: false, floor: 0, last, changes };
      from = to;
    }
  }

  #watch(member: RemoteNode, now: number): void {
    const { suspectAfter, deadAfter, keepPart, forgetAfter } = this.#timing;
    const silent = now - member.heardAt;
    if (member.state === 'alive' && silent >= suspectAfter) member.become('suspect');
    else if (member.state === 'alive' && silent >= PROBE_FROM * suspectAfter) this.#probe(now);
    else if (member.state === 'suspect' && silent >= suspectAfter + deadAfter) member.become('dead');
    else if (member.state === 'dead' && silent >= keepPart && member.part.sequence > 0) member.clear();
    if ((member.state === 'dead' || member.state === 'left') && silent >= forgetAfter)
      this.members.delete(member.node);
  }

  /** One digest asks about all silent nodes. */
  #probe(now: number): void {
    if (now - this.#probedAt < PROBE_INTERVAL) return;
    this.#probedAt = now;
    this.#ask(PROBED_NEIGHBOURS);
  }

  #randomNeighbours(count: number): string[] {
    const neighbours = [...this.#transport.neighbours()];
    for (let i = 0; i < count && i < neighbours.length; i++) {
      const at = i + Math.floor(this.#random() * (neighbours.length - i));
      [neighbours[i], neighbours[at]] = [neighbours[at], neighbours[i]];
    }
    return neighbours.slice(0, count);
  }
}
