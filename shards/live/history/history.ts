/**
 * Keeps recent messages of the configured topics. Each shard appends its agents' messages to its own ring in
 * shared memory, and any shard can read all rings. Offsets number the messages of a ring from 1.
 */
import { createHash } from 'node:crypto';
import { matches, patternsOverlap } from '../../../lib/topics/topic.js';
import { HISTORY_NAME } from '../../../lib/wire/past.js';
import { utf8 } from '../../../lib/wire/text.js';
import { historyLayout, historyOffset } from '../../base/memory/layout.js';
import type { AttachedSegment } from '../../base/memory/segment.js';
import { HistoryPool } from '../../base/queues/history-pool.js';
import { HistoryReader, HistoryWriter } from '../../base/queues/history-ring.js';
import { packOffset } from '../routing/offsets.js';
import type { Run } from '../routing/run.js';

/** The name of the history of one run of a node. */
export function historyName(instance: string): Uint8Array {
  return createHash('sha256').update(instance).digest().subarray(0, HISTORY_NAME);
}

export class History {
  readonly slot: number;
  /** Changes with every run of the node, so that a cursor from another run is recognised. */
  readonly name: Uint8Array;
  readonly #pool: HistoryPool | null;
  readonly #patterns: readonly string[];
  readonly #writer: HistoryWriter | null;

  constructor(slot: number, name: Uint8Array, segment: AttachedSegment, patterns: readonly string[]) {
    const kept = segment.sizes.historyBytes > 0;
    this.slot = slot;
    this.name = name;
    this.#pool = kept
      ? new HistoryPool(segment.buffer, historyOffset(segment.sizes), historyLayout(segment.sizes))
      : null;
    this.#patterns = kept ? patterns : [];
    this.#writer = this.#pool === null ? null : new HistoryWriter(this.#pool, slot);
  }

  /** Whether an encoded cursor belongs to this history. */
  isNamed(cursor: Uint8Array): boolean {
    return cursor.length >= HISTORY_NAME && this.name.every((byte, i) => byte === cursor[i]);
  }

  /** The patterns of the topics that are kept. */
  get patterns(): readonly string[] {
    return this.#patterns;
  }

  /** Whether messages on `topic` are kept. */
  keeps(topic: string): boolean {
    return this.#patterns.some((pattern) => matches(pattern, topic));
  }

  /** Whether `pattern` matches any topic that is kept. */
  covers(pattern: string): boolean {
    return this.#patterns.some((kept) => patternsOverlap(kept, pattern));
  }

  /**
   * Keeps a run of messages and returns its offset (see `packOffset`), or 0. `arrival` is in monotonic ms.
   */
  record({ from, bytes, start, end, frames, lane, topic, entry }: Run, arrival: number): number {
    const topicBytes = entry === null ? utf8(topic) : entry.bytes;
    const first = this.#writer!.write(lane, arrival, from.bytes, topicBytes, bytes, start, end, frames);
    if (first !== 0) return packOffset(this.slot, first);
    // The run is larger than a block of the ring.
    this.miss(arrival);
    return 0;
  }

  /** Records a gap: a message of `arrival` (monotonic ms) belongs in this history, but is not in it. */
  miss(arrival: number): void {
    this.#writer?.miss(arrival);
  }

  /** One reader for each slot, positioned after the last record. */
  readers(): HistoryReader[] {
    const pool = this.#pool;
    if (pool === null) return [];
    return Array.from({ length: pool.layout.engines }, (_, slot) => new HistoryReader(pool, slot));
  }

  /** Bytes that this shard keeps. */
  get used(): number {
    return this.#writer?.used ?? 0;
  }

  /** Messages that this shard keeps. */
  get kept(): number {
    return this.#writer?.kept ?? 0;
  }

  /** When the oldest of them arrived (monotonic ms), or 0 if there are none. */
  get oldest(): number {
    return this.#writer?.oldest ?? 0;
  }
}
