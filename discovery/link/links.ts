/**
 * A node's links with all other nodes, and the conversations that carry them, at most one per peer. A peer is
 * a libp2p identity, and a node is the name that it gives. A name belongs to one peer at a time.
 *
 *   stream ─ Conversation ─ Link ─ gateway          a link outlives its conversations
 */
import type { MeshGateway } from '../../lib/mesh.js';
import { Conversation, type PeerStream } from './conversation.js';
import { isSameLink, type LinkGreeting } from './greeting.js';
import { Link } from './link.js';
import type { Outgoing } from './outgoing.js';

export interface LinkTiming {
  /** The peer must greet within this time. All values are milliseconds. */
  greeting: number;
  /** A peer is pinged after `ping` of silence, and every `measure` to measure the round trip. */
  ping: number;
  measure: number;
  /** A stream that is silent for this long counts as broken, even if TCP reports no error. */
  silence: number;
  /** A link is given up after this long without a stream. */
  patience: number;
  /** A silent peer can be excused for this long. Then it hangs, and is not merely slow. */
  excused: number;
}

export const LINK_TIMING: LinkTiming = {
  greeting: 5000,
  ping: 1500,
  measure: 10_000,
  silence: 3500,
  patience: 30_000,
  excused: 7000,
};

export interface LinksObserver {
  /** The link with this node has gained or lost its stream. */
  onAttached(node: string, peer: string): void;
  onDetached(node: string, peer: string, reason: Error | null): void;
  onDirectory(node: string, message: Uint8Array): void;
  /** A link owes an acknowledgement. Call `settle` soon, because the peer keeps its batches until then. */
  onOwing(): void;
  /** Another peer has taken the name of an unreachable node. A link with the new peer follows. */
  onReplaced(node: string): void;
  /**
   * A name or key is already in use. With `byUs` this node refused the peer, otherwise the peer refused it.
   */
  onRefused(peer: string, node: string, code: string, byUs: boolean): void;
}

/** Totals since this process started. */
export interface Traffic {
  bytesIn: number;
  bytesOut: number;
}

/** Sessions are below 2^48. */
const SESSIONS = 2 ** 48 - 1;

export class MeshLinks {
  readonly #node: string;
  readonly #gateway: MeshGateway;
  readonly #observer: LinksObserver;
  readonly #timing: LinkTiming;
  readonly #clock: () => number;
  readonly #random: (limit: number) => number;
  /** By peer. */
  readonly #conversations = new Map<string, Conversation>();
  readonly #links = new Map<string, Link>();
  /** By node. */
  readonly #byNode = new Map<string, Link>();
  readonly #traffic = new Map<string, Traffic>();
  readonly #owing = new Set<Link>();
  #tickedAt: number;

  constructor(
    node: string,
    gateway: MeshGateway,
    observer: LinksObserver,
    timing: LinkTiming,
    clock: () => number,
    random: (limit: number) => number,
  ) {
    this.#node = node;
    this.#gateway = gateway;
    this.#observer = observer;
    this.#timing = timing;
    this.#clock = clock;
    this.#random = random;
    this.#tickedAt = clock();
  }

  /** Starts a conversation on a new stream, which replaces any earlier stream with that peer. */
  converse(stream: PeerStream): Conversation {
    this.#conversations.get(stream.peer)?.fail(new Error('A new stream has replaced this one.'));
    const link = this.#links.get(stream.peer);
    const greeting: LinkGreeting = {
      node: this.#node,
      session: link?.session ?? 1 + this.#random(SESSIONS),
      peerSession: link?.peerSession ?? 0,
      received: link?.received ?? 0,
    };
    const conversation = new Conversation(stream, greeting, this, this.#clock);
    this.#conversations.set(stream.peer, conversation);
    return conversation;
  }

  /** Whether both sides have greeted. */
  isAttached(peer: string): boolean {
    return this.#attached(peer) !== null;
  }

  nodeOf(peer: string): string | undefined {
    return this.#links.get(peer)?.node;
  }

  /** Yields the nodes whose link has a stream, with the time when each was last heard. */
  *attached(): Generator<{ node: string; heardAt: number }> {
    for (const { link, heardAt } of this.#conversations.values())
      if (link !== null) yield { node: link.node, heardAt };
  }

  /** The links that have a stream. */
  all(): Link[] {
    return [...this.#conversations.values()].flatMap(({ link }) => link ?? []);
  }

  /** The node lives, but cannot speak right now. */
  excuse(node: string): void {
    const conversation = this.#attached(this.#byNode.get(node)!.peer)!;
    const now = this.#clock();
    if (now - conversation.readAt < this.#timing.excused) conversation.heardAt = now;
  }

  /** Sends a directory message. Returns false if the node has no stream, or its stream is full. */
  sendDirectory(node: string, message: Uint8Array): boolean {
    const link = this.#byNode.get(node);
    if (link === undefined) return false;
    return this.#attached(link.peer)?.sendDirectory(message) ?? false;
  }

  roundTrip(node: string): number | null {
    const link = this.#byNode.get(node);
    return link === undefined ? null : (this.#attached(link.peer)?.roundTrip ?? null);
  }

  traffic(node: string): Traffic {
    const { bytesIn, bytesOut } = this.#traffic.get(node) ?? { bytesIn: 0, bytesOut: 0 };
    const link = this.#byNode.get(node);
    const conversation = link === undefined ? null : this.#attached(link.peer);
    return {
      bytesIn: bytesIn + (conversation?.bytesIn ?? 0),
      bytesOut: bytesOut + (conversation?.bytesOut ?? 0),
    };
  }

  /** Call it several times a second. */
  tick(): void {
    const { greeting, ping, measure, silence, patience } = this.#timing;
    const now = this.#clock();
    // A stalled process has not read its streams yet, so the stall does not count as silence.
    const heldUp = now - this.#tickedAt > silence / 2;
    this.#tickedAt = now;
    for (const conversation of [...this.#conversations.values()]) {
      if (heldUp) conversation.heardAt = now;
      if (conversation.link === null) {
        if (!heldUp && now - conversation.begunAt >= greeting)
          conversation.fail(new Error('The peer did not greet in time.'));
      } else if (now - conversation.heardAt >= silence) conversation.fail(new Error('The peer is silent.'));
      else if (
        now - Math.max(conversation.heardAt, conversation.pingedAt) >= ping ||
        now - conversation.pingedAt >= measure
      )
        conversation.ping();
    }
    for (const link of [...this.#links.values()])
      if (link.detachedAt > 0 && now - link.detachedAt >= patience) this.giveUp(link.node);
  }

  /** Sends all acknowledgements that are due. */
  settle(): void {
    for (const link of this.#owing) link.settle(true);
    this.#owing.clear();
  }

  /**
   * Ends the link with a node that is dead or has left. Also ends its conversation, whose greeting may
   * already have offered to resume that link.
   */
  giveUp(node: string): void {
    const link = this.#byNode.get(node);
    if (link === undefined) return;
    this.#end(link);
    this.#conversations.get(link.peer)?.fail(new Error('The node was given up.'));
  }

  giveUpAll(): void {
    for (const { node } of [...this.#links.values()]) this.giveUp(node);
    for (const conversation of [...this.#conversations.values()])
      conversation.fail(new Error('This node leaves the mesh.'));
  }

  /** Drops the traffic totals of a node that the directory has forgotten. */
  forget(node: string): void {
    this.#traffic.delete(node);
  }

  /** The queues of the links that have a stream. */
  get outgoing(): Outgoing[] {
    return this.all().map(({ outgoing }) => outgoing);
  }

  // Called by conversations.

  /** Returns the link for the peer that sent this greeting, or the error code to refuse the peer with. */
  onGreeting(conversation: Conversation, greeting: LinkGreeting): Link | 'NODE_NAME_TAKEN' {
    const { peer } = conversation.stream;
    const { node } = greeting;
    const other = this.#byNode.get(node);
    const isTaken = other !== undefined && other.peer !== peer && this.#attached(other.peer) !== null;
    if (node === this.#node || isTaken) {
      this.#observer.onRefused(peer, node, 'NODE_NAME_TAKEN', true);
      return 'NODE_NAME_TAKEN';
    }
    const link = this.#links.get(peer);
    if (link !== undefined) {
      if (link.node === node && isSameLink(conversation.greeting, greeting)) return link;
      this.#end(link);
    }
    if (other !== undefined && other !== link) {
      this.giveUp(node);
      this.#observer.onReplaced(node);
    }
    const begun = new Link(node, peer, conversation.greeting.session, greeting.session);
    this.#links.set(peer, begun);
    this.#byNode.set(node, begun);
    this.#gateway.onConnection(begun);
    return begun;
  }

  onAttached({ stream }: Conversation, { node }: Link): void {
    this.#observer.onAttached(node, stream.peer);
  }

  onBatch(link: Link, bytes: Uint8Array): void {
    this.#gateway.onBatch(link, bytes);
  }

  onRoom(link: Link): void {
    this.#gateway.onRoom(link);
  }

  onDirectory(link: Link, bytes: Uint8Array): void {
    this.#observer.onDirectory(link.node, bytes);
  }

  /** A batch has arrived and must be acknowledged. */
  onOwing(link: Link): void {
    if (this.#owing.size === 0) this.#observer.onOwing();
    this.#owing.add(link);
  }

  onRefused({ stream, link }: Conversation, code: string): void {
    this.#observer.onRefused(stream.peer, this.#node, code, false);
    if (link !== null) this.giveUp(link.node);
  }

  onOver(conversation: Conversation, reason: Error | null): void {
    const { stream, link, bytesIn, bytesOut } = conversation;
    if (this.#conversations.get(stream.peer) === conversation) this.#conversations.delete(stream.peer);
    if (link === null) return;
    const traffic = this.#traffic.get(link.node) ?? { bytesIn: 0, bytesOut: 0 };
    traffic.bytesIn += bytesIn;
    traffic.bytesOut += bytesOut;
    this.#traffic.set(link.node, traffic);
    link.detach(this.#clock());
    this.#observer.onDetached(link.node, stream.peer, reason);
  }

  #attached(peer: string): Conversation | null {
    const conversation = this.#conversations.get(peer);
    return conversation !== undefined && conversation.link !== null ? conversation : null;
  }

  #end(link: Link): void {
    this.#links.delete(link.peer);
    this.#byNode.delete(link.node);
    this.#owing.delete(link);
    this.#gateway.onConnectionLost(link, link.outgoing.kept());
  }
}
