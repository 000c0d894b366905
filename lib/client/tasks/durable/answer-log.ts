/** The model answers that earlier runs have stored, and the rule by which a failing task forgets bad ones. */
import type { Step } from '../../../wire/task.js';
import type { Change } from './guard.js';

/** The name of a changed request, and that of the answer which it has got. */
export type Reuse = readonly [request: string, answer: string];

/** The enclosing steps of a contested answer, and how the other request differed. See repeats.ts. */
export interface Contest extends Change {
  readonly steps: readonly string[];
  /** The name of the request that has contested it. */
  readonly by: string;
  /** Only for a request that has contested others: its `keyOf`, and the numbers of the first and last of those answers. */
  readonly rivals?: { readonly key: string; readonly first: number; readonly last: number };
}

export class AnswerLog {
  /** The answers that no call of this run has had. */
  readonly unused: Set<Step> = new Set();
  /** By the name of a changed request. They are stored once nothing is in doubt, so that no replay decides again. */
  readonly unstoredReuses: Map<string, Step> = new Map();
  /** The number of the last step that has ended an attempt, other than by a crash. */
  failedAt = 0;
  /** The number of the last such step after which a step or a question runs again. The handler may take other branches then. */
  redoneAt = 0;
  /** The numbers of the last retry after REPLAY_DIVERGED, and of the answer that was in doubt then. */
  overruled = { at: 0, answer: 0 };
  /** By the name of the answer. */
  readonly contested = new Map<string, Contest>();
  readonly waived = new Set<string>();
  /** The outages after which the handler went on, by the `keyOf` of their requests. */
  readonly outages = new Map<string, { readonly n: number; readonly status: number }>();
  /** The names of the contested answers that a request of this run may have replaced. */
  readonly #inForce = new Set<string>();
  readonly #enforced = new Set<Contest['rivals']>();
  readonly #stored = new Map<string, Step>();
  readonly #reuses = new Map<string, string>();
  #isExcused = false;
  /** The answers that no step, subtask or question has followed. Only these can be forgotten safely. */
  readonly #suspects = new Set<string>();
  #hasForgotten = false;
  #lastReplayed: string | undefined;

  get all(): Step[] {
    return [...this.#stored.values()];
  }

  /** Whether any run has given an answer to a changed request. */
  get hasReused(): boolean {
    return this.#reuses.size > 0;
  }

  add(name: string, step: Step): void {
    this.#stored.set(name, step);
    this.unused.add(step);
    this.#suspects.add(name);
  }

  restoreReuse([request, answer]: Reuse): void {
    this.#reuses.set(request, answer);
  }

  reuse(request: string, answer: Step): void {
    this.restoreReuse([request, answer.checkpoint!.name]);
    this.unstoredReuses.set(request, answer);
  }

  /** The answer to the request of this name, or else the unused one that an earlier replay has given to it. */
  find(name: string): Step | undefined {
    const reused = this.#stored.get(this.#reuses.get(name)!);
    return this.#stored.get(name) ?? (reused && this.unused.has(reused) ? reused : undefined);
  }

  /** This run has made the request of this name, has had its result, or may have replaced it. So its contests count. */
  enforce(request: string): void {
    const rivals = this.contested.get(request)?.rivals;
    if (rivals === undefined || this.#enforced.has(rivals)) return;
    this.#enforced.add(rivals);
    for (const [name, { n }] of this.#stored) {
      if (n < rivals.first || n > rivals.last) continue;
      this.#inForce.add(name);
      this.enforce(name);
    }
  }

  /** The answer to a request that has contested others is contested in every run, for a rollback. */
  isContested(name: string): boolean {
    const contest = this.contested.get(name);
    return contest !== undefined && (contest.rivals !== undefined || this.#inForce.has(name));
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

  /** A run that has stopped may have sent a changed request first. The remedy must get to decide on that request again. */
  dropAfter(n: number): void {
    this.#drop([...this.#stored].flatMap(([name, step]) => (step.n > n ? name : [])));
  }

  forget(names: readonly string[]): void {
    this.#drop(names);
    this.#hasForgotten = true;
  }

  #drop(names: readonly string[]): void {
    for (const name of names) {
      this.unused.delete(this.#stored.get(name)!);
      this.#stored.delete(name);
      this.#suspects.delete(name);
    }
  }

  replayed({ checkpoint }: Step): void {
    if (this.#suspects.has(checkpoint!.name)) this.#lastReplayed = checkpoint!.name;
  }

  /** The answers to forget if the handler fails now: the last one replayed, or all suspects if that has not helped. */
  get blamed(): string[] {
    if (this.#isExcused || this.#lastReplayed === undefined) return [];
    return this.#hasForgotten ? [...this.#suspects] : [this.#lastReplayed];
  }
}
