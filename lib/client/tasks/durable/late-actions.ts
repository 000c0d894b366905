/** The actions that a handler has begun after a timer or I/O of its own, and what they have overtaken. See races.ts. */
import type { Action } from './actions.js';

/**
 * An item of `LATE`: the key of an action, the last checkpoint that the handler had got, and the waits not listed before.
 * Inside a step, that step's name and a line end precede the key.
 */
export type LateStart = readonly [key: string, after: number, waits: readonly string[]];

export interface LateAction {
  readonly action: Action;
  /** It has overtaken the results with higher places. */
  readonly place: number;
  /** The innermost step around it, if any. */
  readonly step: string | undefined;
}

type Start = Omit<LateAction, 'action'>;

/** A task has fewer late actions than this. So the places of those between two checkpoints are fractions. */
const MAX_STARTS = 2 ** 16;
/** Precedes the key of an item that stands for no late action, but for a call in `apart`. */
const APART = '@apart ';

export class LateActions {
  /** By their keys. */
  readonly stored = new Map<string, LateAction>();
  /** They are stored together, before the first of them begins. */
  readonly unstored: LateStart[] = [];
  /** The calls of `task.now()` that have followed the previous one after a wait of the handler's own. See times.ts. */
  readonly apart = new Set<string>();
  /** By key: the starts whose actions have not come yet. After the load, they are those of this run. */
  readonly #starts = new Map<string, Start>();
  /** By step: the keys of the late actions in it. */
  readonly #inSteps = new Map<string, Set<string>>();
  /** By the name of a wait: the place of the first start behind its end. */
  readonly #waits = new Map<string, number>();
  readonly #unlistedWaits: string[] = [];
  #count = 0;

  restore([path, after, waits]: LateStart): void {
    const [key, step] = path.split('\n').reverse();
    const place = after + ++this.#count / MAX_STARTS;
    this.#starts.set(key, { place, step });
    for (const wait of waits) this.#waits.getOrInsert(wait, place);
  }

  /** Takes each stored action. `key` is that of its start. */
  apply(action: Action, key: string): void {
    const start = this.#starts.get(key);
    this.#starts.delete(key);
    if (start === undefined) this.stored.delete(action.key);
    else this.stored.set(action.key, { action, ...start });
    if (start?.step !== undefined)
      this.#inSteps.getOrInsertComputed(start.step, () => new Set()).add(action.key);
    if (this.#starts.delete(APART + key)) this.apart.add(key);
  }

  /** Takes an action of this run. The next try of the step around it is a replay too. */
  applyOwn(action: Action): void {
    if (this.#starts.has(action.key)) this.apply(action, action.key);
  }

  inStep(step: string): LateAction[] {
    return [...(this.#inSteps.get(step) ?? [])].flatMap((key) => this.stored.get(key) ?? []);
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

  add(key: string, after: number, step: string | undefined): void {
    const path = step === undefined ? key : `${step}\n${key}`;
    const start: LateStart = [path, Math.floor(after), this.#unlistedWaits.splice(0)];
    this.unstored.push(start);
    if (step !== undefined) this.restore(start);
  }

  addApart(key: string): void {
    this.unstored.push([APART + key, 0, []]);
  }
}
