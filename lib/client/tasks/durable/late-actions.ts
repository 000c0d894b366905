/** The actions that a handler has begun after a timer or I/O of its own, and what they have overtaken. See races.ts. */
import type { Action } from './actions.js';

/** An item of `LATE`: the key of an action, the last checkpoint that the handler had got, and the waits not listed before. */
export type LateStart = readonly [key: string, after: number, waits: readonly string[]];

export interface LateAction {
  readonly action: Action;
  /** It has overtaken the results with higher places. */
  readonly place: number;
}

/** A task has fewer late actions than this. So the places of those between two checkpoints are fractions. */
const MAX_STARTS = 2 ** 16;

export class LateActions {
  /** By their keys. */
  readonly stored = new Map<string, LateAction>();
  /** They are stored together, before the first of them begins. */
  readonly unstored: LateStart[] = [];
  /** By key: the places of the starts whose actions have not come yet. */
  readonly #starts = new Map<string, number>();
  /** By the name of a wait: the place of the first start behind its end. */
  readonly #waits = new Map<string, number>();
  readonly #unlistedWaits: string[] = [];
  #count = 0;

  restore([key, after, waits]: LateStart): void {
    const place = after + ++this.#count / MAX_STARTS;
    this.#starts.set(key, place);
    for (const wait of waits) this.#waits.getOrInsert(wait, place);
  }

  /** Takes each stored action. `key` is that of its start. */
  apply(action: Action, key: string): void {
    const place = this.#starts.get(key);
    this.#starts.delete(key);
    if (place === undefined) this.stored.delete(action.key);
    else this.stored.set(action.key, { action, place });
  }

  /** A run has ended, and with it the actions that it had not stored. */
  endRun(): void {
    this.#starts.clear();
  }

  placeOfWait(name: string): number {
    return this.#waits.get(name) ?? Number.POSITIVE_INFINITY;
  }

  noteWaitEnd(name: string): void {
    if (!this.#waits.has(name)) this.#unlistedWaits.push(name);
  }

  add(key: string, after: number): void {
    this.unstored.push([key, Math.floor(after), this.#unlistedWaits.splice(0)]);
  }
}
