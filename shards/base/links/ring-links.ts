/**
 * Links over rings in shared memory. In each cycle an engine reads a bounded batch from the urgent rings of all
 * peers, then from the bulk ones. When all are empty it sleeps until its doorbell rings. Polling once more
 * would cost a cycle, and seldom finds anything.
 *
 * Most shards of a large machine never start. So an engine looks only at the rings of peers that have opened their links.
 */

import { ringOffset } from '../memory/layout.js';
import type { AttachedSegment } from '../memory/segment.js';
import type { Pipe } from '../memory/unnamed.js';
import { RingReader, type RingSink, RingWriter } from '../queues/ring.js';
import { ASLEEP, AWAKE, Doorbell, Ringer } from './doorbell.js';
import { type LinkOut, type LinkReader, type Links, MAX_RECORD, type OnPoison, RecordKind } from './links.js';

/** The most bytes read from one ring in one cycle. That is about a millisecond of small messages. */
const BATCH_LIMIT = 256 * 1024;
/** The time per cycle for all urgent rings (ms). The bulk rings get the same again. */
const READING = 1.5;
/**
 * After this time (ms), the rest of a dead engine's rings is read at once. The barriers of all engines wait for that,
 * and give up after 2 s.
 */
const LONGEST_DRAIN = 1000;
/** The most bytes that are read between two checks of the clock. */
const PIECE = 4096;
/**
 * A record is poison after this many readers died on it. After two more deaths, even `onPoison` is skipped.
 */
const POISON_CRASHES = 2;
const GIVEN_UP_CRASHES = 4;
const EMPTY = -1;

/** The writing end of the link to one peer. The peer sees new records once their ring is published. */
class RingOut implements LinkOut {
  readonly #urgent: RingWriter;
  readonly #bulk: RingWriter;
  readonly #ringer: Ringer;

  constructor(urgent: RingWriter, bulk: RingWriter, ringer: Ringer) {
    this.#urgent = urgent;
    this.#bulk = bulk;
    this.#ringer = ringer;
  }

  write(
    urgent: boolean,
    kind: RecordKind,
    stamp: number,
    src: Uint8Array,
    start: number,
    end: number,
  ): boolean {
    if (end - start > MAX_RECORD || end < start)
      throw new RangeError(`a record has 0 to ${MAX_RECORD} bytes, not ${end - start}`);
    const ring = urgent ? this.#urgent : this.#bulk;
    if (ring.write(kind, stamp, src, start, end)) return true;
    // The peer can only make room once it sees what fills the ring.
    ring.publish();
    this.#ringer.ring();
    return false;
  }

  flush(): void {
    const urgent = this.#urgent.publish();
    const bulk = this.#bulk.publish();
    if (urgent || bulk) this.#ringer.ring();
  }

  get roomReady(): boolean {
    return this.#urgent.roomReady || this.#bulk.roomReady;
  }

  roomMade(): boolean {
    const urgent = this.#urgent.roomMade();
    return this.#bulk.roomMade() || urgent;
  }
}

/** The reading end of one path. It adds the peer and the path to each record. */
class RingPath implements RingSink {
  readonly from: number;
  readonly urgent: boolean;
  readonly ring: RingReader;
  wantsBreak = false;
  wantsRepeat = false;
  readonly #reader: LinkReader;
  readonly #ringer: Ringer;

  constructor(from: number, urgent: boolean, ring: RingReader, reader: LinkReader, ringer: Ringer) {
    this.from = from;
    this.urgent = urgent;
    this.ring = ring;
    this.#reader = reader;
    this.#ringer = ringer;
  }

  /** Like `RingReader.read`, but returns EMPTY for an empty ring. 0 means that the first record must wait. */
  read(limit: number): number {
    this.wantsRepeat = false;
    const bytes = this.ring.read(this, limit);
    return bytes === 0 && !this.wantsRepeat ? EMPTY : bytes;
  }

  onRecord(kind: number, stamp: number, src: Uint8Array, start: number, end: number): void {
    const reader = this.#reader;
    this.wantsRepeat = !reader.onRecord(this.from, this.urgent, kind as RecordKind, stamp, src, start, end);
    this.wantsBreak = this.wantsRepeat || (reader.isClockDue?.() ?? false);
  }

  onRoom(): void {
    this.#ringer.ring();
  }

  /** If earlier processes kept dying on the next record, gives it to `onPoison` instead of the reader. */
  takePoison(onPoison: OnPoison | undefined): void {
    // A ring from a sleeping shard has no pages for records, so even a look at the next one's kind is unsafe.
    if (this.ring.empty) return;
    const { crashes, kind: next } = this.ring;
    // A record for mailboxes may hold many messages, and the successor has to find the one that caused the
    // crash.
    if (crashes < (next === RecordKind.assured ? 1 : POISON_CRASHES)) return;
    const bury = crashes < GIVEN_UP_CRASHES ? onPoison : undefined;
    const onRecord: RingSink['onRecord'] = (kind, stamp, src, start, end) =>
      bury?.(this.from, this.urgent, kind as RecordKind, stamp, src, start, end, this.ring);
    this.ring.read({ onRecord, onRoom: () => this.onRoom() }, 1);
  }
}

/** The paths of a dead engine that are not read to their end yet, the urgent one first. */
interface Drain {
  readonly paths: RingPath[];
  /** The bytes read from the first path. A dead writer leaves one ring at most, but a successor may go on writing. */
  read: number;
  readonly hurryAt: number;
  readonly onDrained: () => void;
}

export interface RingLinksOptions {
  slot: number;
  segment: AttachedSegment;
  /** By slot. */
  doorbells: readonly Pipe[];
  /** Another engine that runs in this process. */
  mate?: number;
  /** By default a poison record is skipped. */
  onPoison?: OnPoison;
}

export class RingLinks implements Links {
  readonly #slot: number;
  readonly #segment: AttachedSegment;
  readonly #onPoison: OnPoison | undefined;
  readonly #doorbell: Doorbell;
  /** Indexed by slot. Null at this engine's own. */
  readonly #outs: (RingOut | null)[] = [];
  readonly #ringers: (Ringer | null)[] = [];
  /** The urgent paths of all peers, then their bulk ones. Empty until `start()`. */
  #allPaths: RingPath[] = [];
  /** Those of `#allPaths` and `#outs` whose peer has opened its links. */
  #paths: RingPath[] = [];
  #openOuts: RingOut[] = [];
  /** The bits of these peers in shared memory, and as `#paths` knows them. */
  readonly #peers: Int32Array;
  readonly #knownPeers = new Int32Array(2);
  /** The path to read first among the urgent paths, and among the bulk ones. */
  readonly #first: [number, number];
  readonly #drains: Drain[] = [];
  #reader: LinkReader | null = null;
  readonly #onCycle: () => void;
  #immediate: NodeJS.Immediate | null = null;
  #asleep = false;
  #closed = false;

  constructor(options: RingLinksOptions) {
    const { slot, segment, doorbells } = options;
    const { engines } = segment.sizes;
    this.#slot = slot;
    this.#segment = segment;
    this.#onPoison = options.onPoison;
    this.#doorbell = new Doorbell(doorbells[slot][0], slot, () => this.#onRing());
    for (let peer = 0; peer < engines; peer++) {
      if (peer === slot) {
        this.#ringers.push(null);
        this.#outs.push(null);
        continue;
      }
      const ringer = new Ringer(
        segment.words,
        segment.asleepIndex(peer),
        doorbells[peer][1],
        peer,
        peer === options.mate,
      );
      Atomics.or(segment.peersOf(peer), slot >> 5, 1 << slot);
      this.#ringers.push(ringer);
      this.#outs.push(new RingOut(this.#writer(peer, true), this.#writer(peer, false), ringer));
    }
    this.#peers = segment.peersOf(slot);
    this.#first = [0, 0];
    this.#onCycle = () => this.#cycle();
  }

  to(slot: number): LinkOut {
    const out = this.#outs[slot];
    if (out) return out;
    throw new RangeError(`engine ${this.#slot} has no link to engine ${slot}`);
  }

  async start(reader: LinkReader): Promise<void> {
    if (this.#closed) return;
    this.#reader = reader;
    this.#allPaths = [...this.#readers(reader, true), ...this.#readers(reader, false)];
    this.#mark(AWAKE);
    for (const path of this.#allPaths) path.takePoison(this.#onPoison);
    this.#schedule();
  }

  drain(slot: number, onDrained: () => void): void {
    if (this.#reader === null || this.#closed) {
      onDrained();
      return;
    }
    const paths = this.#allPaths.filter(({ from }) => from === slot);
    this.#drains.push({ paths, read: 0, hurryAt: performance.now() + LONGEST_DRAIN, onDrained });
    this.#readDrains();
    this.#reader.onBatchEnd();
    // The dead writer may have cleared the mark without writing the byte.
    this.#onRing();
  }

  readAhead(slot: number, urgent: boolean): boolean {
    const path = this.#allPaths.find((one) => one.from === slot && one.urgent === urgent);
    return !this.#closed && path !== undefined && !path.ring.isInProgress && path.read(1) !== EMPTY;
  }

  async close(): Promise<void> {
    if (this.#closed) return;
    for (const out of this.#outs) out?.flush();
    this.#closed = true;
    if (this.#immediate !== null) clearImmediate(this.#immediate);
    this.#mark(AWAKE);
    this.#doorbell.close();
  }

  #writer(peer: number, urgent: boolean): RingWriter {
    const { buffer, sizes } = this.#segment;
    const capacity = urgent ? sizes.urgentBytes : sizes.bulkBytes;
    return new RingWriter(buffer, ringOffset(sizes, this.#slot, peer, urgent), capacity);
  }

  #readers(reader: LinkReader, urgent: boolean): RingPath[] {
    const { buffer, sizes } = this.#segment;
    const capacity = urgent ? sizes.urgentBytes : sizes.bulkBytes;
    return this.#ringers.flatMap((ringer, peer) => {
      if (ringer === null) return [];
      const ring = new RingReader(buffer, ringOffset(sizes, peer, this.#slot, urgent), capacity);
      return [new RingPath(peer, urgent, ring, reader, ringer)];
    });
  }

  #learnPeers(): void {
    const known = this.#knownPeers;
    const low = Atomics.load(this.#peers, 0);
    const high = Atomics.load(this.#peers, 1);
    if (low === known[0] && high === known[1]) return;
    known.set([low, high]);
    const isOpen = (peer: number): boolean => (known[peer >> 5] & (1 << peer)) !== 0;
    this.#paths = this.#allPaths.filter(({ from }) => isOpen(from));
    this.#openOuts = this.#outs.filter((out, peer): out is RingOut => out !== null && isOpen(peer));
  }

  #mark(state: number): void {
    Atomics.store(this.#segment.words, this.#segment.asleepIndex(this.#slot), state);
  }

  #schedule(): void {
    this.#immediate = setImmediate(this.#onCycle);
  }

  #onRing(): void {
    // If this engine is awake, it has checked the rings since the byte was written, or is about to.
    if (!this.#asleep || this.#closed) return;
    this.#asleep = false;
    this.#mark(AWAKE);
    this.#cycle();
  }

  #cycle(): void {
    this.#immediate = null;
    try {
      this.#readBatch();
    } finally {
      if (!this.#closed) this.#sleep();
    }
  }

  #readBatch(): void {
    this.#learnPeers();
    let busy = this.#drains.length !== 0;
    // The other rings wait for the drains. An agent of the dead engine may have returned on another one, and its
    // new messages must not overtake its old ones.
    if (busy) this.#readDrains();
    else {
      busy = this.#readHalf(0);
      if (this.#readHalf(1)) busy = true;
    }
    for (const out of this.#openOuts) if (out.roomMade()) busy = true;
    if (busy) this.#reader!.onBatchEnd();
  }

  /** Reads the paths of dead engines, one after the other. They get the cycle's whole time for rings. */
  #readDrains(): void {
    const drains = this.#drains;
    const end = performance.now() + 2 * READING;
    while (drains.length !== 0) {
      const [drain] = drains;
      const [path] = drain.paths;
      const bytes = drain.read < path.ring.capacity ? path.read(PIECE) : EMPTY;
      if (bytes === EMPTY) {
        drain.read = 0;
        drain.paths.shift();
        if (drain.paths.length === 0) drains.shift()!.onDrained();
        continue;
      }
      drain.read += bytes;
      const now = performance.now();
      if (now >= end && now < drain.hurryAt) return;
    }
  }

  /**
   * Reads the urgent paths (0) or the bulk ones (1). If time runs out, the next cycle begins with the next
   * path. Returns false if all were empty.
   */
  #readHalf(half: 0 | 1): boolean {
    const count = this.#paths.length / 2;
    const end = performance.now() + READING;
    let busy = false;
    for (let i = 0; i < count; i++) {
      const at = (this.#first[half] + i) % count;
      const path = this.#paths[half * count + at];
      for (let left = BATCH_LIMIT; left > 0;) {
        const bytes = path.read(Math.min(left, PIECE));
        if (bytes === EMPTY) break;
        busy = true;
        if (performance.now() >= end) {
          this.#first[half] = at + 1;
          return true;
        }
        // Stop once the ring was empty, so that a trickle of new records does not delay the flush.
        left = bytes < PIECE && !path.wantsBreak ? 0 : left - bytes;
      }
    }
    return busy;
  }

  /** Sleeps, or schedules another cycle if there is more to do. */
  #sleep(): void {
    this.#mark(ASLEEP);
    // Set the mark before checking the rings. A writer does the opposite: it publishes, then checks the mark.
    if (this.#nothingToDo()) {
      this.#asleep = true;
    } else {
      this.#mark(AWAKE);
      this.#schedule();
    }
  }

  #nothingToDo(): boolean {
    if (this.#drains.length !== 0) return false;
    // A new peer sets its bit before it publishes.
    this.#learnPeers();
    for (const path of this.#paths) if (!path.ring.empty) return false;
    for (const out of this.#openOuts) if (out.roomReady) return false;
    return true;
  }
}
