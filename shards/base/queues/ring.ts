/**
 * A lock-free ring of records from one writer to one reader, in shared memory. A write to a full ring returns
 * `false` and does not throw.
 *
 *     0  head      ┐ the reader's: everything before it is handled
 *     4  current   │ progress inside a batch; lowest bit set: the reader is handling the record there
 *     8  tries     │ how many readers died while handling that record,
 *    12  triedAt   │ where it lies,
 *    16  step      ┘ and how far they got with it, in their own units
 *   128  tail      ┐ the writer's: everything before it is published
 *   132  want      ┘ the writer found the ring full and waits for room
 *   256  records   (capacity bytes, a power of two)
 *
 * A record starts at a multiple of 8:
 *
 *   offset size
 *     0     4   length     header and payload, not the gap to the next multiple of 8
 *     4     1   kind       0-254; 255 = padding up to the end of the region, 8 bytes are enough for it
 *     5     3   zero
 *     8     4   stamp
 *    12         payload
 *
 * Positions wrap at 32 bits and are compared as differences. Head and tail lie 128 bytes apart, because
 * processors fetch 64-byte cache lines in pairs. The writer caches the head, and reloads it only when the
 * ring looks full. The reader loads the tail once per batch.
 *
 * The writer fills in records privately and publishes them with one atomic store of the tail. The successor
 * of a dead writer overwrites its unpublished records. The reader moves the head once per batch. `current`,
 * which no writer reads, tells its successor exactly which records of an unfinished batch were handled.
 */

/** Bytes that a record has ahead of its payload. */
export const RECORD_HEADER = 12;
/** Bytes of a ring's region ahead of the records. */
const RING_CONTROL = 256;
/** The largest ring: offsets must stay positive 32-bit integers. */
const MAX_RING = 1 << 30;

const HEAD = 0;
const CURRENT = 1;
const TRIES = 2;
const TRIED_AT = 3;
const STEP = 4;
const TAIL = 32;
const WANT = 33;

const PADDING = 255;
const IN_PROGRESS = 1;

/** Bytes that a ring of `capacity` takes. */
export function ringSize(capacity: number): number {
  return RING_CONTROL + capacity;
}

function checkRegion(buffer: ArrayBuffer, offset: number, capacity: number): void {
  if (capacity < 64 || capacity > MAX_RING || (capacity & (capacity - 1)) !== 0) {
    throw new RangeError(`ring capacity ${capacity} is not a power of two from 64 to ${MAX_RING}`);
  }
  if (offset < 0 || offset % 8 !== 0 || offset + ringSize(capacity) > buffer.byteLength) {
    throw new RangeError(`a ring of ${capacity} bytes does not fit at ${offset}`);
  }
}

/** The writing end. A ring has one at a time, and a successor continues at the published tail. */
export class RingWriter {
  readonly capacity: number;
  private readonly control: Int32Array;
  private readonly words: Int32Array;
  private readonly bytes: Uint8Array;
  private readonly mask: number;
  private tail: number;
  private published: number;
  private head: number;
  private waits = false;

  /** `capacity`: a power of two, 64 B to 1 GiB. `offset`: a multiple of 8. Throws RangeError otherwise. */
  constructor(buffer: ArrayBuffer, offset: number, capacity: number) {
    checkRegion(buffer, offset, capacity);
    this.capacity = capacity;
    this.mask = capacity - 1;
    this.control = new Int32Array(buffer, offset, RING_CONTROL >> 2);
    this.words = new Int32Array(buffer, offset + RING_CONTROL, capacity >> 2);
    this.bytes = new Uint8Array(buffer, offset + RING_CONTROL, capacity);
    this.published = Atomics.load(this.control, TAIL);
    // A tail that is not a multiple of 8 is corrupt. The next publish repairs it, and the reader
    // resynchronizes.
    this.tail = (this.published + 7) & ~7;
    this.head = Atomics.load(this.control, HEAD);
  }

  /**
   * Writes one record, privately until `publish()`. `kind`: 0-254. `stamp`: 32 bits.
   * False: no room now (`roomMade()` tells when there is some again). Throws RangeError when the record is
   * larger than the whole ring.
   */
  write(kind: number, stamp: number, src: Uint8Array, start: number, end: number): boolean {
    const length = RECORD_HEADER + end - start;
    const size = (length + 7) & ~7;
    if (size > this.capacity || length < RECORD_HEADER) {
      throw new RangeError(`a record of ${end - start} bytes does not fit into a ring of ${this.capacity}`);
    }
    let offset = this.tail & this.mask;
    const contiguous = this.capacity - offset;
    if (size > contiguous) {
      if (!this.fits(contiguous)) return false;
      // The padding stays even when the record itself finds no room. Otherwise a record of more than half the
      // ring could wait forever in an empty one, for padding and record together to fit.
      this.words[offset >> 2] = contiguous;
      this.words[(offset >> 2) + 1] = PADDING;
      this.tail = (this.tail + contiguous) | 0;
      offset = 0;
    }
    if (!this.fits(size)) return false;
    const word = offset >> 2;
    this.words[word] = length;
    this.words[word + 1] = kind & 0xff;
    this.words[word + 2] = stamp;
    const whole = start === 0 && end === src.length;
    this.bytes.set(
      // Not src.subarray: on a Buffer that goes through the species constructor, for 10 ns more.
      whole ? src : new Uint8Array(src.buffer, src.byteOffset + start, end - start),
      offset + RECORD_HEADER,
    );
    this.tail = (this.tail + size) | 0;
    return true;
  }

  /** Makes all written records visible to the reader. Returns false when there were none. */
  publish(): boolean {
    if (this.tail === this.published) return false;
    this.published = this.tail;
    Atomics.store(this.control, TAIL, this.tail);
    return true;
  }

  /** A `write()` found no room, and the reader has made some since. */
  get roomReady(): boolean {
    return this.waits && Atomics.load(this.control, WANT) === 0;
  }

  /** As `roomReady`, but true only once for each wait. */
  roomMade(): boolean {
    if (!this.roomReady) return false;
    this.waits = false;
    return true;
  }

  /** Bytes in use, including unpublished records. Reads the current head, not the cached one. */
  used(): number {
    return (this.tail - Atomics.load(this.control, HEAD)) | 0;
  }

  private fits(size: number): boolean {
    const most = this.capacity - size;
    // Unsigned: a corrupt head reads as a full ring, until the reader repairs it.
    if ((this.tail - this.head) >>> 0 <= most) return true;
    this.head = Atomics.load(this.control, HEAD);
    if ((this.tail - this.head) >>> 0 <= most) return true;
    // Set `want`, then reload the head. The reader does the reverse, so at least one side sees the other.
    Atomics.store(this.control, WANT, 1);
    this.head = Atomics.load(this.control, HEAD);
    if ((this.tail - this.head) >>> 0 <= most) return true;
    this.waits = true;
    // The ring may look full because the tail is corrupt. The reader needs the right tail to repair its head.
    if (Atomics.load(this.control, TAIL) !== this.published)
      Atomics.store(this.control, TAIL, this.published);
    return false;
  }
}

export interface RingSink {
  /** One record. `src` is the whole ring's memory, valid during the call only. */
  onRecord(kind: number, stamp: number, src: Uint8Array, start: number, end: number): void;
  /** True if the last record should end the current `read`. */
  readonly wantsBreak?: boolean;
  /** True if the last record should stay in the ring. The next `read` begins with it. */
  readonly wantsRepeat?: boolean;
  /** There is room again, and the writer has been waiting for it. */
  onRoom(): void;
}

/** The reading end. A ring has one at a time, and a successor continues after the last handled record. */
export class RingReader {
  readonly capacity: number;
  /** How many earlier readers died while handling the first unread record. */
  readonly crashes: number;
  /** How often the reader found corrupt data and skipped to the tail. */
  corrupt = 0;
  private readonly control: Int32Array;
  private readonly words: Int32Array;
  private readonly bytes: Uint8Array;
  private readonly mask: number;
  private head: number;

  /** `capacity`: a power of two, 64 B to 1 GiB. `offset`: a multiple of 8. Throws RangeError otherwise. */
  constructor(buffer: ArrayBuffer, offset: number, capacity: number) {
    checkRegion(buffer, offset, capacity);
    this.capacity = capacity;
    this.mask = capacity - 1;
    this.control = new Int32Array(buffer, offset, RING_CONTROL >> 2);
    this.words = new Int32Array(buffer, offset + RING_CONTROL, capacity >> 2);
    this.bytes = new Uint8Array(buffer, offset + RING_CONTROL, capacity);
    this.head = this.successorHead();
    this.crashes = this.control[TRIED_AT] === this.head ? this.control[TRIES] : 0;
  }

  /** All published records have been read. */
  get empty(): boolean {
    return Atomics.load(this.control, TAIL) === this.head;
  }

  /** The sink has not returned from a record. */
  get isInProgress(): boolean {
    return (this.control[CURRENT] & IN_PROGRESS) !== 0;
  }

  /** The kind of the first unread record, if there is any. */
  get kind(): number {
    return this.words[((this.head & this.mask) >> 2) + 1] & 0xff;
  }

  /** How far this reader or its dead predecessors got with the record that `crashes` refers to. */
  get step(): number {
    return this.control[STEP];
  }

  set step(step: number) {
    this.control[STEP] = step;
  }

  /**
   * Passes records to the sink until `limit` bytes are read, and at least one record. Returns the bytes read,
   * padding included, or 0 for an empty ring. The sink can end the read earlier, but must not call this method.
   *
   * If `sink.onRecord` throws, the writer gets back the space of the earlier records. This reader continues
   * after the failed record, but a successor starts with it.
   */
  read(sink: RingSink, limit: number): number {
    const start = this.head;
    const tail = Atomics.load(this.control, TAIL);
    if (tail === start) {
      this.repairHead(sink);
      return 0;
    }
    const published = (tail - start) | 0;
    if (published < 0 || published > this.capacity || (published & 7) !== 0) {
      this.corrupt++;
      this.head = tail;
      this.giveBack(tail, sink);
      return 0;
    }
    const { control, words, bytes, mask, capacity } = this;
    const allowance = Math.min(published, limit);
    let handled = start;
    try {
      while (((handled - start) | 0) < allowance) {
        const offset = handled & mask;
        const word = offset >> 2;
        const length = words[word];
        const kind = words[word + 1] & 0xff;
        const unread = (tail - handled) | 0;
        const contiguous = capacity - offset;
        // `unread` and `contiguous` are multiples of 8. So if `length` fits, its rounded size fits too.
        if (length > unread || length > contiguous || length < (kind === PADDING ? 8 : RECORD_HEADER)) {
          this.corrupt++;
          handled = tail;
          this.head = tail;
          break;
        }
        const next = (handled + ((length + 7) & ~7)) | 0;
        this.head = next;
        if (kind !== PADDING) {
          control[CURRENT] = handled | IN_PROGRESS;
          sink.onRecord(kind, words[word + 2] >>> 0, bytes, offset + RECORD_HEADER, offset + length);
          if (sink.wantsRepeat) {
            this.head = control[CURRENT] = handled;
            break;
          }
          control[CURRENT] = next;
        }
        handled = next;
        if (kind !== PADDING && sink.wantsBreak) break;
      }
    } finally {
      this.giveBack(handled, sink);
    }
    return (handled - start) | 0;
  }

  private giveBack(handled: number, sink: RingSink): void {
    Atomics.store(this.control, HEAD, handled);
    if (Atomics.load(this.control, WANT) === 0) return;
    Atomics.store(this.control, WANT, 0);
    sink.onRoom();
  }

  /** A corrupt head must not keep the writer waiting at an empty ring. */
  private repairHead(sink: RingSink): void {
    if (Atomics.load(this.control, HEAD) === this.head) return;
    this.giveBack(this.head, sink);
  }

  private successorHead(): number {
    const control = this.control;
    const base = Atomics.load(control, HEAD);
    const current = Atomics.load(control, CURRENT);
    const at = current & ~7;
    const done = (at - base) | 0;
    const believable = done >= 0 && done <= ((Atomics.load(control, TAIL) - base) | 0);
    const head = believable ? at : base;
    if (believable && (current & IN_PROGRESS) !== 0) {
      if (control[TRIED_AT] !== head) control[TRIES] = control[STEP] = 0;
      control[TRIES]++;
      control[TRIED_AT] = head;
    } else if (control[TRIED_AT] !== head) {
      control[TRIES] = control[STEP] = 0;
    }
    // Clear the in-progress bit: a reader that dies before it reaches the record must not count as a crash.
    control[CURRENT] = head;
    Atomics.store(control, HEAD, head);
    return head;
  }
}
