/**
 * The newest message of each topic, for a session that is behind. The topics form a linked list, longest wait
 * first. A `Map` has an order too, but it walks over its deleted entries to find the first one.
 */
import { LargeMap } from '../../../lib/large-map.js';
import { copyBytes, copyOf, OFFSET_TOTAL, readU32 } from '../../../lib/wire/frame.js';
import type { ChunkPool } from '../../base/queues/chunks.js';
import { Run } from './run.js';

export interface Latest {
  /** One frame, at the start of its buffer. */
  readonly run: Run;
  /** Other sessions keep the same buffer, so it must not be overwritten. */
  isShared: boolean;
  /** When the topic began to wait (monotonic ms, low 32 bits). */
  readonly since: number;
  older: Latest | null;
  newer: Latest | null;
}

export class LatestMessages {
  bytes = 0;
  oldest: Latest | null = null;
  #newest: Latest | null = null;
  #byTopic = new LargeMap<string, Latest>();
  readonly #pool: ChunkPool;

  /** The messages count as memory that `pool` holds. */
  constructor(pool: ChunkPool) {
    this.#pool = pool;
  }

  get size(): number {
    return this.#byTopic.size;
  }

  get(topic: string): Latest | undefined {
    return this.oldest === null ? undefined : this.#byTopic.get(topic);
  }

  /** Keeps the run's last frame in place of the topic's previous one. */
  keep(run: Run, now: number): void {
    const { topic } = run;
    // The topic keeps its place in the list. Otherwise a topic that changes often would never get its turn.
    const latest = this.get(topic) ?? this.#append(topic, now);
    const { run: kept } = latest;
    const bytes = copyLastFrame(run, latest.isShared ? null : kept.bytes);
    this.#count(bytes.length - kept.bytes.length);
    latest.isShared = run.copies !== null;
    kept.open(run.from, bytes, 0, readU32(bytes, OFFSET_TOTAL)).setTopic(topic, run.entry, run.topicId);
    kept.stamp = run.stamp;
    kept.offset = run.offset;
  }

  remove({ run, older, newer }: Latest): void {
    if (older === null) this.oldest = newer;
    else older.newer = newer;
    if (newer === null) this.#newest = older;
    else newer.older = older;
    this.#byTopic.delete(run.topic);
    this.#count(-run.bytes.length);
  }

  clear(): void {
    this.oldest = null;
    this.#newest = null;
    this.#byTopic = new LargeMap();
    this.#count(-this.bytes);
  }

  #append(topic: string, since: number): Latest {
    const latest: Latest = { run: new Run(), isShared: false, since, older: this.#newest, newer: null };
    if (this.#newest === null) this.oldest = latest;
    else this.#newest.newer = latest;
    this.#newest = latest;
    this.#byTopic.set(topic, latest);
    return latest;
  }

  #count(bytes: number): void {
    this.bytes += bytes;
    this.#pool.held += bytes;
  }
}

/** Returns a buffer that begins with the run's last frame. A small route reuses `spare` if the frame fits. */
function copyLastFrame({ bytes, start, end, copies }: Run, spare: Uint8Array | null): Uint8Array {
  if (copies?.lastFrame != null) return copies.lastFrame;
  let last = start;
  for (let at = start; at < end; at += readU32(bytes, at + OFFSET_TOTAL)) last = at;
  if (copies !== null) {
    copies.lastFrame = copyOf(bytes, last, end);
    return copies.lastFrame;
  }
  if (spare === null || spare.length < end - last) return copyOf(bytes, last, end);
  copyBytes(bytes, last, end, spare, 0);
  return spare;
}
