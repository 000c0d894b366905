/** Two nodes with their links. Their streams deliver on demand, in pieces, and can break anywhere. */
import type { Conversation, PeerStream } from '../../../../discovery/link/conversation.js';
import { LINK_TIMING, type LinksObserver, MeshLinks } from '../../../../discovery/link/links.js';
import type { MeshGateway, NodeConnection, NodeState } from '../../../../lib/mesh.js';

export interface World {
  now: number;
}

/** The bytes that a stream accepts before it is full. */
const ROOM = 4096;

class QueueStream implements PeerStream {
  readonly peer: string;
  queued: Buffer;
  other: Conversation | null;
  own: Conversation | null;
  isOpen: boolean;

  constructor(peer: string) {
    this.peer = peer;
    this.queued = Buffer.alloc(0);
    this.other = null;
    this.own = null;
    this.isOpen = true;
  }

  get isFull(): boolean {
    return this.queued.length >= ROOM;
  }

  write(bytes: Uint8Array): void {
    if (this.isOpen) this.queued = Buffer.concat([this.queued, bytes]);
  }

  end(): void {}

  abort(): void {
    this.isOpen = false;
  }

  deliver(count: number): void {
    const bytes = this.queued.subarray(0, count);
    this.queued = this.queued.subarray(count);
    if (bytes.length > 0) this.other?.read(bytes);
    if (!this.isFull) this.own?.writable();
  }
}

/** The history of one link, as its gateway saw it. */
export interface Life {
  sent: string[];
  received: string[];
  /** Null if the link is still up, or its process has ended. */
  unacknowledged: string[] | null;
  crashed: boolean;
}

export class Side implements MeshGateway, LinksObserver {
  readonly name: string;
  readonly #begin: () => MeshLinks;
  links: MeshLinks;
  readonly lives: Life[];
  /** Violations that were observed. */
  readonly wrong: string[];
  readonly refused: string[];
  readonly states: string[];
  link: NodeConnection | null;
  directory: string[];

  constructor(name: string, world: World, seed: number, node = name) {
    this.name = name;
    this.lives = [];
    this.wrong = [];
    this.refused = [];
    this.states = [];
    this.directory = [];
    this.link = null;
    let session = seed;
    this.#begin = () =>
      new MeshLinks(
        node,
        this,
        this,
        LINK_TIMING,
        () => world.now,
        () => session++,
      );
    this.links = this.#begin();
  }

  /** Starts a new process with the same name and key, and no state. */
  restart(): void {
    if (this.link !== null) this.life.crashed = true;
    this.link = null;
    this.links = this.#begin();
  }

  get life(): Life {
    return this.lives[this.lives.length - 1];
  }

  send(text: string): void {
    if (this.link === null) return;
    const bytes = Buffer.from(`<${text}>`);
    this.life.sent.push(text);
    this.link.send(bytes, 1, bytes.length - 1);
  }

  onConnection(link: NodeConnection): void {
    if (this.link !== null) this.wrong.push('a link began in another');
    this.lives.push({ sent: [], received: [], unacknowledged: null, crashed: false });
    this.link = link;
  }

  onConnectionLost(link: NodeConnection, unacknowledged: readonly Uint8Array[]): void {
    if (link === this.link) this.link = null;
    else this.wrong.push('a link ended that was none');
    this.life.unacknowledged = unacknowledged.map((bytes) => Buffer.from(bytes).toString());
  }

  onRoom(): void {}

  onBatch(link: NodeConnection, bytes: Uint8Array): void {
    if (link !== this.link) this.wrong.push('a batch came on a link that has ended');
    this.life.received.push(Buffer.from(bytes).toString());
  }

  onRecord(): void {}
  onNode(_node: string, _state: NodeState): void {}
  onAttached(): void {
    this.states.push('attached');
  }

  onDetached(): void {
    this.states.push('detached');
  }

  onDirectory(_node: string, message: Uint8Array): void {
    this.directory.push(Buffer.from(message).toString());
  }

  onOwing(): void {}
  onReplaced(node: string): void {
    this.states.push(`${node} replaced`);
  }

  onRefused(_peer: string, node: string, code: string, byUs: boolean): void {
    this.refused.push(`${node} ${code} ${byUs ? 'by us' : 'by them'}`);
  }
}

/** The streams between two sides: one at a time. */
export class Cable {
  readonly #a: Side;
  readonly #b: Side;
  #streams: [QueueStream, QueueStream] | null;

  constructor(a: Side, b: Side) {
    this.#a = a;
    this.#b = b;
    this.#streams = null;
  }

  /** Opens a new stream. The links themselves end the previous one. */
  open(): void {
    const ab = new QueueStream(this.#b.name);
    const ba = new QueueStream(this.#a.name);
    this.#streams = [ab, ba];
    ab.own = this.#a.links.converse(ab);
    ba.own = this.#b.links.converse(ba);
    ab.other = ba.own;
    ba.other = ab.own;
  }

  /** Neither side has ended the stream. */
  get isOpen(): boolean {
    return this.#streams?.every(({ isOpen }) => isOpen) ?? false;
  }

  /** Delivers bytes in one direction, if there is a stream. */
  deliver(direction: 0 | 1, count: number): void {
    this.#streams?.[direction].deliver(count);
    if (this.#streams?.some(({ isOpen }) => !isOpen)) this.cut();
  }

  /** Injects bytes as if the sender had written them before everything else. */
  inject(direction: 0 | 1, bytes: Uint8Array): void {
    this.#streams?.[direction].other?.read(bytes);
    if (this.#streams?.some(({ isOpen }) => !isOpen)) this.cut();
  }

  /** Delivers until nothing is in flight. */
  flow(): void {
    for (let moved = true; moved;) {
      this.#a.links.settle();
      this.#b.links.settle();
      moved = this.#streams?.some(({ queued }) => queued.length > 0) ?? false;
      this.deliver(0, 1 << 20);
      this.deliver(1, 1 << 20);
    }
  }

  /** Cuts the stream. Bytes in flight are lost. */
  cut(): void {
    const streams = this.#streams;
    this.#streams = null;
    for (const { own } of streams ?? []) own?.closed(null);
  }
}
