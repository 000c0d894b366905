/** One shared state: its keys, and the log of its writes that readers page through. The log is only in memory. */
import { randomUUID } from 'node:crypto';
import { Fifo } from '../../../lib/queues/fifo.js';
import type { StateAnswer, StateRequest, StoredEntry } from '../../../lib/wire/state.js';

/** The bytes of an entry in a page, beyond its key and its value. */
const ENTRY_OVERHEAD = 100;

export interface MapName {
  readonly holder: string;
  readonly tenant?: string | undefined;
  readonly name: string;
}

/** The part of a write that the log needs, see write.ts. */
interface Logged {
  position: number;
  readonly stored: object | null;
  readonly slot: { readonly key: string; readonly current: object | null };
  hasValue(now: number): boolean;
  shown(withValue: boolean): StoredEntry;
}

/** The writes of one key. */
export class Slot<Write extends Logged> {
  readonly map: StateMap<Write>;
  readonly key: string;
  /** The latest write that is safe. */
  current: Write | null = null;
  /** Those that are being stored, oldest first. */
  readonly pending: Write[] = [];
  /** All its writes in the table, and the number of those that are not retired. */
  readonly writes = new Set<Write>();
  count = 0;

  constructor(map: StateMap<Write>, key: string) {
    this.map = map;
    this.key = key;
  }

  /** The write that the next one follows. It may not be safe yet. */
  get head(): Write | null {
    return this.pending.at(-1) ?? this.current;
  }
}

export class StateMap<Write extends Logged> {
  readonly name: MapName;
  readonly slots = new Map<string, Slot<Write>>();
  /** The number of keys with a value. */
  entries = 0;
  /** While it is watched: its latest writes, and the reads that wait, each with the end of its wait. */
  readonly recent = new Fifo<Write>();
  waiting: Map<() => void, number> | null = null;
  watchedUntil = 0;
  /** Tells the cursors of this log from those of another home, or of an earlier process. */
  #run: string | undefined;
  #log: Write[] = [];
  #positions: number[] = [];
  #last = 0;
  #compactAt = 64;
  /** The log lacks a deletion at this position. */
  #gapAt = 0;

  constructor({ holder, tenant, name }: MapName) {
    this.name = { holder, tenant, name };
  }

  /** A write is added a second time when it expires, so that watchers see the expiry. */
  add(write: Write): void {
    if (this.#log.length >= this.#compactAt) this.#compact();
    write.position = ++this.#last;
    this.#log.push(write);
    this.#positions.push(write.position);
    this.wake(Number.POSITIVE_INFINITY);
  }

  /** The last write of a key has left. If it had a value, its tenant was erased, which no reader has seen. */
  lose(write: Write): void {
    const isUnseen = write.hasValue(0);
    this.#gapAt = Math.max(this.#gapAt, isUnseen ? ++this.#last : write.position);
    if (isUnseen) this.wake(Number.POSITIVE_INFINITY);
  }

  /** Ends the waits that last no longer than `until`. */
  wake(until: number): void {
    if (this.waiting === null) return;
    for (const [resolve, end] of this.waiting) if (end <= until && this.waiting.delete(resolve)) resolve();
  }

  /** A reader gets the entries that were present when it began, and then all later writes that the log has. */
  page({ cursor, prefix = '' }: StateRequest, room: number, now: number): StateAnswer {
    this.#run ??= randomUUID().slice(0, 13);
    const [run, ...numbers] = cursor?.split('.') ?? [];
    let [after, began] = numbers.map(Number);
    const reset = !(run === this.#run && Math.max(after, began) >= this.#gapAt);
    if (reset) [after, began] = [0, this.#last];
    const entries: StoredEntry[] = [];
    let at = this.#indexBehind(after);
    for (; at < this.#log.length; at++) {
      const write = this.#log[at];
      if (!this.#holds(at) || !write.slot.key.startsWith(prefix)) continue;
      const hasValue = write.hasValue(now);
      if (write.position <= began && !(hasValue && write.slot.current === write)) continue;
      const entry = write.shown(hasValue);
      // JSON may double the key.
      room -= ENTRY_OVERHEAD + 2 * Buffer.byteLength(entry.key) + (entry.base64?.length ?? 0);
      if (room < 0 && entries.length > 0) break;
      entries.push(entry);
    }
    const hasMore = at < this.#log.length;
    return {
      entries,
      cursor: `${this.#run}.${hasMore ? this.#positions[at] - 1 : this.#last}.${began}`,
      hasMore,
      reset,
    };
  }

  #holds(at: number): boolean {
    return this.#log[at].stored !== null && this.#log[at].position === this.#positions[at];
  }

  #indexBehind(position: number): number {
    let [low, high] = [0, this.#positions.length];
    while (low < high) {
      const middle = (low + high) >>> 1;
      if (this.#positions[middle] <= position) low = middle + 1;
      else high = middle;
    }
    return low;
  }

  #compact(): void {
    this.#log = this.#log.filter((_, at) => this.#holds(at));
    this.#positions = this.#log.map(({ position }) => position);
    this.#compactAt = 2 * this.#log.length + 64;
  }
}
