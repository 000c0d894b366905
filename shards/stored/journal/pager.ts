/**
 * Moves the messages of complete segments out of memory. It maps a segment's file, and points each of its messages at
 * the mapping. Readers need not know that, but those that a cold disk would hold up call `fetch` first.
 */
import { open } from 'node:fs/promises';
import { Semaphore } from '../../../lib/queues/semaphore.js';
import { readU32, readU64 } from '../../../lib/wire/frame.js';
import type { Strides } from '../../base/queues/chores.js';
import { giveMemoryBack, noteBatch } from '../../base/runtime/collector.js';
import type { Keeper, KeptMessage } from './compaction.js';
import { MappedFile } from './mapped-file.js';
import { MAX_BLOCK, messagesIn, OFFSET_MAILBOX, OFFSET_OFFSET } from './records.js';
import type { Segment } from './segments.js';

/** The reads of the disk that run at a time. Node has four threads for files, and a flush must not wait for one. */
const READS_AT_ONCE = 3;
/** A deleted file may keep its space for this many checks, about a minute, unless the disk is short of space. */
const CHECKS_UNTIL_COLLECTION = 240;

/** The owner of messages that can be paged out. */
export interface PagedKeeper<M extends KeptMessage> extends Pick<Keeper<M>, 'moved'> {
  peek(offset: number): M | null;
}

type Frame = Pick<KeptMessage, 'bytes' | 'start' | 'end'>;

export class Pager {
  /** True once a file has been mapped. Until then, readers skip all checks. */
  isActive = false;
  /** Must end the process. Only a restore takes a damaged message out of its mailbox. */
  onDamage = (path: string): never => {
    throw new Error(`The file ${path} is damaged.`);
  };
  readonly isIntact: (message: KeptMessage) => boolean;
  /** By the numbers of their segments. */
  readonly #files = new Map<number, MappedFile>();
  /** The files of dropped segments that V8 has not collected yet. */
  #dropped: MappedFile[] = [];
  #checksSinceDrop = 0;
  /** The limits on open calls, and the number of suspended tasks, bound the reads that wait. */
  readonly #reads = new Semaphore(READS_AT_ONCE);
  /** A read only fills the system's cache, so all reads share this buffer. */
  #scratch: Buffer | null = null;

  constructor(isIntact: (message: KeptMessage) => boolean) {
    this.isIntact = isIntact;
  }

  /** Returns the bytes of a complete segment. With null, its messages stay in memory. */
  map(segment: Segment): Buffer | null {
    segment.isPaged = true;
    const bytes = MappedFile.map(segment.path);
    if (bytes === null) return null;
    this.#files.set(segment.number, MappedFile.of(bytes)!);
    this.isActive = true;
    return bytes;
  }

  /** Call this after a restore, which has touched every page. */
  releaseAll(): void {
    for (const file of this.#files.values()) file.release();
  }

  /** `keeperOf` finds a mailbox, a copy or a standby by its number. */
  *pageOut(segment: Segment, keeperOf: (number: number) => PagedKeeper<KeptMessage> | undefined): Strides {
    const file = this.map(segment);
    if (file === null) return;
    for (const record of messagesIn(file)) {
      if (segment.live === 0) break;
      const keeper = keeperOf(readU32(file, record + OFFSET_MAILBOX));
      const message = keeper?.peek(readU64(file, record + OFFSET_OFFSET));
      if (message?.segment === segment.number && pointAt(file, record, message)) keeper!.moved?.(message);
      yield;
    }
    MappedFile.of(file)!.release();
    noteBatch(file.length);
  }

  /**
   * Lets threads read the messages that are only on the disk into the system's cache. Returns null if there are none.
   * Never rejects.
   */
  fetch(messages: Iterable<Frame>): Promise<unknown> | null {
    if (!this.isActive) return null;
    let cold: Map<MappedFile, [number, number][]> | null = null;
    for (const { bytes, start, end } of messages) {
      const file = MappedFile.of(bytes);
      const from = bytes.byteOffset + start;
      const to = bytes.byteOffset + end;
      if (file === undefined || file.isCached(from, to)) continue;
      cold ??= new Map();
      if (!cold.has(file)) cold.set(file, []);
      cold.get(file)!.push([from, to]);
    }
    if (cold === null) return null;
    return Promise.allSettled(
      Array.from(cold, ([{ path }, ranges]) => this.#reads.run(() => this.#read(path, ranges))),
    );
  }

  async #read(path: string, ranges: readonly [number, number][]): Promise<void> {
    this.#scratch ??= Buffer.allocUnsafeSlow(MAX_BLOCK);
    const file = await open(path, 'r');
    try {
      for (const [start, end] of ranges) await file.read(this.#scratch, 0, end - start, start);
    } finally {
      await file.close();
    }
  }

  /** Call this before a message is passed on or rewritten. The disk may have damaged it since it was written. */
  verify(message: KeptMessage): void {
    const file = this.isActive ? MappedFile.of(message.bytes) : undefined;
    if (file !== undefined && !this.isIntact(message)) this.onDamage(file.path);
  }

  dropped({ number }: Segment): void {
    const file = this.#files.get(number);
    if (this.#files.delete(number)) this.#dropped.push(file!);
  }

  /** Called periodically. An idle shard collects no garbage, so its deleted files would keep their space. */
  check(isDiskShort: boolean): void {
    if (this.#dropped.length === 0) return;
    this.#dropped = this.#dropped.filter(({ isMapped }) => isMapped);
    const isDue = ++this.#checksSinceDrop >= CHECKS_UNTIL_COLLECTION || isDiskShort;
    if (this.#dropped.length > 0 && !(isDue && giveMemoryBack())) return;
    // A reader that still has a view drops it with its next message.
    this.#dropped = [];
    this.#checksSinceDrop = 0;
  }
}

/**
 * Points the message at its frame in the record at `record`. Returns false if that frame differs, because a refused
 * message has had the same offset, or because the file is damaged.
 */
function pointAt(file: Buffer, record: number, message: KeptMessage): boolean {
  const { bytes, start, end, stored } = message;
  const to = record + stored;
  const from = to - (end - start);
  if (readU32(file, record) !== stored || file.compare(bytes, start, end, from, to) !== 0) return false;
  message.bytes = file;
  message.start = from;
  message.end = to;
  return true;
}
