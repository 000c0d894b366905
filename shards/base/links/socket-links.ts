/**
 * Links over Unix stream sockets, for machines where shared memory does not work. A writer opens two
 * connections to each peer, urgent and bulk. The kernel decides which is read first. So urgent records never
 * queue behind bulk ones, but they have no further priority.
 */
import type { Socket } from 'node:net';
import { sleep } from '../../../lib/repeating.js';
import type { GaugedLinks } from './gauged-links.js';
import type { LinkOut, LinkReader, RecordKind } from './links.js';
import { Listener, socketPath } from './listener.js';
import type { Greeting } from './record-stream.js';
import { awaitGreeting, SocketPath } from './socket-in.js';
import { SocketOut } from './socket-out.js';

/** The most unsent bytes of one path. They match the largest rings. */
const BULK_BOUND = 4 * 1024 * 1024;
const URGENT_BOUND = 1024 * 1024;
/** The time per turn for all paths (ms). */
const READING = 2;
/** The longest wait for the end of a dead worker's connections (ms). They may be its successor's already. */
const DRAIN_LIMIT = 1000;

class SocketLink implements LinkOut {
  readonly urgent: SocketOut;
  readonly bulk: SocketOut;

  constructor(path: string, slot: number, onRoom: () => void) {
    this.urgent = new SocketOut({ path, slot, urgent: true, bound: URGENT_BOUND, onRoom });
    this.bulk = new SocketOut({ path, slot, urgent: false, bound: BULK_BOUND, onRoom });
  }

  write(
    urgent: boolean,
    kind: RecordKind,
    stamp: number,
    src: Uint8Array,
    start: number,
    end: number,
  ): boolean {
    return (urgent ? this.urgent : this.bulk).write(kind, stamp, src, start, end);
  }

  flush(): void {
    this.urgent.flush();
    this.bulk.flush();
  }
}

export interface SocketLinksOptions {
  slot: number;
  workers: number;
  socketsDir: string;
}

export class SocketLinks implements GaugedLinks {
  readonly kind = 'unix-socket';
  readonly #slot: number;
  readonly #path: string;
  readonly #listener: Listener;
  /** Indexed by slot. Null at this worker's own. */
  readonly #links: (SocketLink | null)[];
  /** A worker's urgent path is at 2 × slot, and its bulk path follows. Empty until `start()`. */
  #paths: (SocketPath | null)[] = [];
  #reader: LinkReader | null = null;
  readonly #onBatchEnd: () => void;
  readonly #onBatch: () => void;
  readonly #onCorrupt: () => void;
  #batchEnd: NodeJS.Immediate | null = null;
  /** When this batch must stop reading. 0 until it begins. */
  #readUntil = 0;
  /** Sockets that wait for the next batch. */
  readonly #paused: Socket[] = [];
  #corrupt = 0;
  #closed = false;

  constructor(options: SocketLinksOptions) {
    const { slot, workers, socketsDir } = options;
    this.#slot = slot;
    this.#path = socketPath(socketsDir, slot);
    this.#onBatchEnd = () => {
      this.#batchEnd = null;
      if (!this.#closed) this.#reader?.onBatchEnd();
      this.#readUntil = 0;
      // The first one was being read when time ran out, so it goes last.
      const first = this.#paused.shift();
      while (this.#paused.length > 0) this.#paused.shift()!.resume();
      first?.resume();
    };
    // All input from one poll of the sockets is one batch, because immediates run right after the poll.
    this.#onBatch = () => {
      if (this.#batchEnd === null && !this.#closed) this.#batchEnd = setImmediate(this.#onBatchEnd);
    };
    this.#onCorrupt = () => {
      this.#corrupt++;
    };
    this.#links = Array.from({ length: workers }, (_, peer) =>
      peer === slot ? null : new SocketLink(socketPath(socketsDir, peer), slot, this.#onBatch),
    );
    // Each peer has two connections. Its successor adds two while the old ones are read to the end.
    this.#listener = new Listener(workers * 4, (socket) =>
      awaitGreeting(
        socket,
        (peer, greeting, rest) => this.#onGreeting(peer, greeting, rest),
        this.#onCorrupt,
      ),
    );
  }

  get corrupt(): number {
    return this.#corrupt;
  }

  get isSending(): boolean {
    return this.#links.some((link) => link !== null && (link.urgent.isSending || link.bulk.isSending));
  }

  to(slot: number): LinkOut {
    return this.#link(slot);
  }

  occupancy(slot: number, urgent: boolean): number {
    const link = this.#link(slot);
    const out = urgent ? link.urgent : link.bulk;
    return out.unsent / out.bound;
  }

  async start(reader: LinkReader): Promise<void> {
    this.#reader = reader;
    const hasTime = (socket: Socket): boolean => this.#hasTime(socket);
    this.#paths = this.#links.flatMap((link, peer) => {
      if (link === null) return [null, null];
      return [
        new SocketPath(peer, true, reader, hasTime, this.#onCorrupt),
        new SocketPath(peer, false, reader, hasTime, this.#onCorrupt),
      ];
    });
    await this.#listener.listen(this.#path);
  }

  /** Only last values need it, and they require shared memory. */
  readAhead(): boolean {
    return false;
  }

  drain(slot: number, onDrained: () => void): void {
    const ends = Promise.all(this.#paths.slice(2 * slot, 2 * slot + 2).map((path) => path?.ended()));
    void Promise.race([ends, sleep(DRAIN_LIMIT, { ref: false })]).then(() => {
      if (!this.#closed) onDrained();
    });
  }

  async close(): Promise<void> {
    if (this.#closed) return;
    this.#closed = true;
    if (this.#batchEnd !== null) clearImmediate(this.#batchEnd);
    await Promise.all([
      this.#listener.close(),
      ...this.#links.flatMap((link) => (link === null ? [] : [link.urgent.close(), link.bulk.close()])),
    ]);
  }

  #hasTime(socket: Socket): boolean {
    this.#onBatch();
    const now = performance.now();
    this.#readUntil ||= now + READING;
    if (now < this.#readUntil) return true;
    this.#paused.push(socket.pause());
    return false;
  }

  #link(slot: number): SocketLink {
    const link = this.#links[slot];
    if (link) return link;
    throw new RangeError(`worker ${this.#slot} has no link to worker ${slot}`);
  }

  #onGreeting(socket: Socket, greeting: Greeting, rest: Uint8Array): boolean {
    const path = this.#paths[2 * greeting.slot + (greeting.urgent ? 0 : 1)];
    if (!path) return false;
    const { urgent, bulk } = this.#link(greeting.slot);
    urgent.retryNow();
    bulk.retryNow();
    path.adopt(socket, rest);
    return true;
  }
}
