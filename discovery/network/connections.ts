/**
 * Keeps one libp2p connection per peer, which carries the link. Two peers that dial each other at the same
 * time get two connections. Both keep the one that the lower peer id dialled, or the newest of several.
 */
import type { Connection } from '@libp2p/interface';
import type { Conversation } from '../link/conversation.js';
import { FrameType, frameOf } from '../link/frame.js';
import type { MeshLinks } from '../link/links.js';
import type { Host } from './host.js';
import { LinkStream } from './stream.js';
import { Twins } from './twins.js';

/** How long a refused copy has to read its refusal (ms). */
const REFUSAL_PATIENCE = 1000;
/** The limit on processes that are remembered as too old. Beyond it, each gets one more link. */
const MAX_TOO_OLD = 1024;

interface Known {
  readonly connection: Connection;
  readonly since: number;
  readonly process: string;
  conversation: Conversation | null;
}

export interface ConnectionsObserver {
  /** The last connection with this peer has closed. */
  onDisconnected(peer: string): void;
  /** Two running processes have the key of this peer. The later one is refused. */
  onTwins(peer: string): void;
  /** The process of this node is too old, and was refused. */
  onTooOld(node: string): void;
}

export class PeerConnections {
  readonly #host: Host;
  readonly #own: string;
  readonly #links: MeshLinks;
  readonly #observer: ConnectionsObserver;
  readonly #clock: () => number;
  readonly #known = new Map<string, Known>();
  readonly #twins = new Twins();
  /** The names of the nodes that are too old, by process. An upgraded node has another process. */
  readonly #tooOld = new Map<string, string>();

  constructor(host: Host, links: MeshLinks, observer: ConnectionsObserver, clock: () => number) {
    this.#host = host;
    this.#own = host.peerId.toString();
    this.#links = links;
    this.#observer = observer;
    this.#clock = clock;
  }

  start(): void {
    this.#host.addEventListener('connection:open', ({ detail }) => this.#opened(detail));
    this.#host.addEventListener('connection:close', ({ detail }) => this.#closed(detail));
  }

  has(peer: string): boolean {
    return this.#known.has(peer);
  }

  /** Returns when the peer's connection opened (monotonic ms), or null without one. */
  since(peer: string): number | null {
    return this.#known.get(peer)?.since ?? null;
  }

  peers(): string[] {
    return [...this.#known.keys()];
  }

  /** Whether some peer has accepted this node. */
  get isAccepted(): boolean {
    for (const { conversation } of this.#known.values()) if (conversation?.isAccepted) return true;
    return false;
  }

  /** Call it several times a second. */
  tick(): void {
    for (const [peer, { process, conversation }] of this.#known)
      if (conversation !== null) this.#twins.heard(peer, process, conversation.heardAt);
    this.#twins.forget(this.#clock());
  }

  hangUp(peer: string, reason: Error): void {
    this.#known.get(peer)?.connection.abort(reason);
  }

  /** Gives the peer's process no further link. Otherwise its cluster would see this node come and go for ever. */
  refuseAsTooOld(peer: string, node: string): void {
    if (this.#tooOld.size >= MAX_TOO_OLD) this.#tooOld.clear();
    this.#tooOld.set(this.#known.get(peer)!.process, node);
    this.#observer.onTooOld(node);
  }

  isTooOld(process: string): boolean {
    return this.#tooOld.has(process);
  }

  #opened(connection: Connection): void {
    if (connection.status !== 'open') return;
    const peer = connection.remotePeer.toString();
    const stream = new LinkStream(connection);
    const { process } = stream;
    const oldNode = this.#tooOld.get(process);
    if (oldNode !== undefined) {
      this.#observer.onTooOld(oldNode);
      connection.abort(new Error('The node is too old.'));
      return;
    }
    const now = this.#clock();
    this.#twins.heard(peer, process, now);
    if (this.#twins.isCopy(peer, process, now)) {
      this.#observer.onTwins(peer);
      stream.write(frameOf(FrameType.refusal, 0, Buffer.from('MESH_KEY_SHARED')));
      // The copy hangs up when it reads the refusal. Closing first could discard the refusal unread.
      setTimeout(() => stream.end(), REFUSAL_PATIENCE).unref();
      return;
    }
    const before = this.#known.get(peer);
    if (before !== undefined && this.#twins.isCopy(peer, before.process, now)) this.#observer.onTwins(peer);
    else if (before !== undefined && this.#isByLower(before.connection) && !this.#isByLower(connection)) {
      connection.abort(new Error('There is another connection.'));
      return;
    }
    const known: Known = { connection, since: now, process, conversation: null };
    this.#known.set(peer, known);
    before?.connection.abort(new Error('There is another connection.'));
    known.conversation = this.#links.converse(stream);
    stream.carry(known.conversation);
  }

  #closed(connection: Connection): void {
    const peer = connection.remotePeer.toString();
    if (this.#known.get(peer)?.connection !== connection) return;
    this.#known.delete(peer);
    this.#observer.onDisconnected(peer);
  }

  #isByLower({ direction, remotePeer }: Connection): boolean {
    return (direction === 'outbound') === this.#own < remotePeer.toString();
  }
}
