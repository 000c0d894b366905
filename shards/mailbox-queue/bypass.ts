/**
 * Finds the jobs that may pass the others while a mailbox starts no new task. The lanes stay as they are, so this costs
 * nothing at other times. It walks the mailbox once, oldest first, and hears of each job that becomes ready behind it.
 */
import { OffsetIndex } from './offset-index.js';
import type { EntryIndex } from './ready-lane.js';

/** Which new tasks a mailbox holds back: none, those without a parent, or subtasks too. */
export const Hold = { none: 0, roots: 1, subtasks: 2 } as const;
export type Hold = (typeof Hold)[keyof typeof Hold];

export interface Gate {
  readonly hold: Hold;
  /** Whether the job at `offset` may go out during this hold. */
  admits(offset: number, hold: Hold): boolean;
}

export class Bypass {
  /** The strictest hold under which it has skipped jobs. */
  hold: Hold = Hold.none;
  readonly #index: EntryIndex;
  /** The walk has passed all offsets below this one. */
  #walked = 0;
  readonly #behind = new OffsetIndex<true>();
  #postponed: number[] = [];

  constructor(index: EntryIndex) {
    this.#index = index;
  }

  /** The offset of the next message to look at. Infinity if there is none. */
  get first(): number {
    return this.#behind.size > 0 ? this.#behind.next(0) : this.#index.next(this.#walked);
  }

  /** The job at `offset` has become ready. */
  add(offset: number): void {
    if (offset < this.#walked) this.#behind.set(offset, true);
  }

  /** Goes on behind `first`. A `postponed` job comes again after the next `retry`. */
  skip(postponed: boolean): void {
    const offset = this.first;
    if (offset < this.#walked) this.#behind.delete(offset);
    else this.#walked = offset + 1;
    if (postponed) this.#postponed.push(offset);
  }

  retry(): void {
    for (const offset of this.#postponed) this.add(offset);
    this.#postponed = [];
  }
}
