/**
 * Finds the jobs that may pass the others while a mailbox starts no new task. The lanes stay as they are, so this costs
 * nothing at other times. It walks the mailbox once, oldest first, and hears of each job that becomes ready behind it.
 */
import { OffsetIndex } from './offset-index.js';
import type { EntryIndex } from './ready-lane.js';

/** The setting whose limit is reached, or the disk. */
export type Shortage = 'mailboxSize' | 'journalSize' | 'memory' | 'disk';

export interface Gate {
  /** Null while no task must wait for room. */
  readonly shortage: Shortage | null;
  /** During a shortage: whether the job at `offset` goes out, waits until the shortage ends, or must be asked for again later. */
  verdictOn(offset: number): 'pass' | 'wait' | 'later';
  /** During a shortage: the job at `offset` goes out next. */
  onPass(offset: number): void;
  /** Called periodically. */
  review(): void;
}

export class Bypass {
  readonly #index: EntryIndex;
  /** The walk has passed all offsets below this one. */
  #walked = 0;
  readonly #revisit = new OffsetIndex<true>();
  #postponed: number[] = [];

  constructor(index: EntryIndex) {
    this.#index = index;
  }

  /** The offset of the next message to look at. Infinity if there is none. */
  get first(): number {
    return this.#revisit.size > 0 ? this.#revisit.next(0) : this.#index.next(this.#walked);
  }

  /** The job at `offset` has become ready. */
  add(offset: number): void {
    if (offset < this.#walked) this.#revisit.set(offset, true);
  }

  /** Goes on behind `first`. A `postponed` job comes again after the next `retry`. */
  skip(postponed: boolean): void {
    const offset = this.first;
    if (offset < this.#walked) this.#revisit.delete(offset);
    else this.#walked = offset + 1;
    if (postponed) this.#postponed.push(offset);
  }

  retry(): void {
    for (const offset of this.#postponed) this.add(offset);
    this.#postponed = [];
  }
}
