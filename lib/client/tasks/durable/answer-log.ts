/** The model answers that earlier runs have stored, and the rule by which a failing task forgets bad ones. */
import type { Step } from '../../../wire/task.js';

/** The names of their checkpoints begin with this. */
export const MODEL = '@model ';
/** A checkpoint of this name lists answers that no later run may replay. */
export const FORGET = '@forget';

export class AnswerLog {
  readonly stored: Map<string, Step> = new Map();
  #isExcused = false;
  /** The answers that no step, subtask or question has followed. Only these can be forgotten safely. */
  readonly #suspects = new Set<string>();
  #hasForgotten = false;
  #lastReplayed: string | undefined;
  /** The number of the latest checkpoint that this run has replayed. */
  #reached = 0;

  add(name: string, step: Step): void {
    this.stored.set(name, step);
    this.#suspects.add(name);
  }

  /** A successful step, a subtask or a question follows the answers so far. */
  confirm(): void {
    this.#suspects.clear();
    this.#hasForgotten = false;
    this.#lastReplayed = undefined;
  }

  /** This run has stored a new answer, or has met trouble for which no answer is to blame. */
  excuse(): void {
    this.#isExcused = true;
  }

  forget(names: readonly string[]): void {
    for (const name of names) {
      this.stored.delete(name);
      this.#suspects.delete(name);
    }
    this.#hasForgotten = true;
  }

  replayed({ n, checkpoint }: Step): void {
    this.#reached = Math.max(this.#reached, n);
    if (this.#suspects.has(checkpoint!.name)) this.#lastReplayed = checkpoint!.name;
  }

  /** Whether answers remain after the last replayed checkpoint. Earlier ones may belong to a skipped step. */
  get hasUnused(): boolean {
    return [...this.stored.values()].some(({ n }) => n > this.#reached);
  }

  /** The answers to forget if the handler fails now: the last one replayed, or all suspects if that has not helped. */
  get blamed(): string[] {
    if (this.#isExcused || this.#lastReplayed === undefined) return [];
    return this.#hasForgotten ? [...this.#suspects] : [this.#lastReplayed];
  }
}
