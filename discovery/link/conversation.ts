/** The protocol on one stream with a peer: greetings, then the link's frames. It ends with the stream. */
import { FlowbusError, isErrorCode } from '../../lib/errors.js';
import { FrameReader, type FrameReceiver, FrameType, frameOf } from './frame.js';
import { decodeGreeting, encodeGreeting, type LinkGreeting } from './greeting.js';
import type { Link, Wire } from './link.js';
import type { MeshLinks } from './links.js';

/** A stream with a peer: a libp2p connection, or a pair of queues in tests. */
export interface PeerStream extends Wire {
  readonly peer: string;
  /** Ends the stream after the written bytes have been sent. */
  end(): void;
  /** Ends the stream and its connection at once. */
  abort(reason: Error): void;
}

/** The weight of a new sample in the smoothed round-trip time. */
const SMOOTHING = 0.25;

export class Conversation implements FrameReceiver, Wire {
  readonly stream: PeerStream;
  readonly greeting: LinkGreeting;
  /** Null until both sides have greeted. */
  link: Link | null = null;
  /** The other side has sent more than its greeting, so it has not refused this side. */
  isAccepted = false;
  isOver = false;
  /** Monotonic milliseconds. */
  readonly begunAt: number;
  /** When the last bytes came. */
  readAt: number;
  /** When the last bytes or the last excuse came. */
  heardAt: number;
  /** -Infinity before the first ping. */
  pingedAt = Number.NEGATIVE_INFINITY;
  /** The smoothed round-trip time (ms), or null before the first pong. */
  roundTrip: number | null = null;
  bytesIn = 0;
  bytesOut = 0;
  readonly #links: MeshLinks;
  readonly #reader: FrameReader;
  readonly #clock: () => number;
  #isRefused = false;
  #ping = 0;

  constructor(stream: PeerStream, greeting: LinkGreeting, links: MeshLinks, clock: () => number) {
    this.stream = stream;
    this.greeting = greeting;
    this.begunAt = clock();
    this.readAt = this.heardAt = this.begunAt;
    this.#links = links;
    this.#reader = new FrameReader(this);
    this.#clock = clock;
    this.write(frameOf(FrameType.greeting, 0, encodeGreeting(greeting)));
  }

  /** Handles bytes from the stream. Never throws. */
  read(chunk: Uint8Array): void {
    if (this.isOver) return;
    this.readAt = this.heardAt = this.#clock();
    this.bytesIn += chunk.length;
    try {
      this.#reader.read(chunk);
      this.link?.settle(false);
    } catch (error) {
      this.fail(error as Error);
    }
  }

  /** Called when the stream has room again. */
  writable(): void {
    if (this.link?.flush() === true) this.#links.onRoom(this.link);
  }

  /** Called when the stream has closed. */
  closed(reason: Error | null): void {
    if (this.isOver) return;
    this.isOver = true;
    this.#links.onOver(this, reason);
  }

  fail(reason: Error): void {
    if (this.isOver) return;
    this.closed(reason);
    this.stream.abort(reason);
  }

  /** Returns false if the stream is full or the greetings are incomplete. */
  sendDirectory(message: Uint8Array): boolean {
    if (this.link === null || this.stream.isFull) return false;
    this.write(frameOf(FrameType.directory, 0, message));
    return true;
  }

  ping(): void {
    this.pingedAt = this.#clock();
    this.write(frameOf(FrameType.ping, ++this.#ping));
  }

  onFrame(type: number, number: number, bytes: Uint8Array): boolean {
    const { link } = this;
    if (type === FrameType.greeting) this.#greet(bytes);
    else if (type === FrameType.refusal) this.#refused(bytes);
    else if (link === null) throw new FlowbusError('BAD_CONTROL', 'A node sent a frame before its greeting.');
    else this.#linkFrame(link, type, number, bytes);
    return !this.isOver && !this.#isRefused;
  }

  #linkFrame(link: Link, type: number, number: number, bytes: Uint8Array): void {
    this.isAccepted = true;
    switch (type) {
      case FrameType.batch:
        link.accept(number, bytes.length);
        this.#links.onBatch(link, bytes);
        this.#links.onOwing(link);
        break;
      case FrameType.ack:
        if (!link.outgoing.acknowledge(number))
          throw new FlowbusError('BAD_CONTROL', 'A node acknowledged a batch that was not sent.');
        if (link.flush()) this.#links.onRoom(link);
        break;
      case FrameType.directory:
        this.#links.onDirectory(link, bytes);
        break;
      case FrameType.ping:
        this.write(frameOf(FrameType.pong, number));
        break;
      case FrameType.pong:
        if (number === this.#ping) this.#measure(this.#clock() - this.pingedAt);
        break;
    }
  }

  #greet(bytes: Uint8Array): void {
    if (this.link !== null) throw new FlowbusError('BAD_CONTROL', 'A node greeted twice.');
    const greeting = decodeGreeting(bytes);
    const link = this.#links.onGreeting(this, greeting);
    if (typeof link === 'string') {
      this.#isRefused = true;
      this.write(frameOf(FrameType.refusal, 0, Buffer.from(link)));
      this.stream.end();
      return;
    }
    this.link = link;
    // A new link has nothing to resume. The peer's count belongs to the previous link.
    const isNew = link.received === 0 && link.outgoing.sent === 0;
    if (!link.attach(this, isNew ? 0 : greeting.received))
      throw new FlowbusError('BAD_CONTROL', 'A node claims to have batches that were not sent.');
    if (!this.isOver) this.#links.onAttached(this, link);
  }

  #refused(bytes: Uint8Array): void {
    const code = Buffer.from(bytes).toString('latin1');
    this.#links.onRefused(this, isErrorCode(code) ? code : 'INTERNAL');
    this.fail(new Error('refused'));
  }

  #measure(time: number): void {
    this.roundTrip = this.roundTrip === null ? time : this.roundTrip + SMOOTHING * (time - this.roundTrip);
  }

  get isFull(): boolean {
    return this.isOver || this.stream.isFull;
  }

  write(bytes: Uint8Array): void {
    if (this.isOver) return;
    this.bytesOut += bytes.length;
    this.stream.write(bytes);
  }
}
