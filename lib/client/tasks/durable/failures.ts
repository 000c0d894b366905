/**
 * After a failed attempt, a failed step, call, subtask or question runs again only if nothing has depended on its error.
 * The order of events cannot tell that, because parallel branches also end after the failure. So the error is *withheld*
 * while the other branches go on. If they come to all actions behind it, it runs again. Otherwise it is thrown again.
 */
import type { TaskEvent } from '../../../wire/task.js';
import type { Action } from './actions.js';
import { CHECK_PAUSE, PATIENCE, type ReplayGuard } from './guard.js';
import type { Host } from './host.js';
import { NEW, type Order } from './order.js';

/** An error, or an answer of a model that a failed attempt puts in doubt. */
export interface Doubted {
  /** The number of its event. */
  readonly n: number;
  /** An earlier try of a step with `retry` has had it, in this run. */
  readonly isOfEarlierTry?: boolean | undefined;
}

interface Withheld {
  readonly n: number;
  isOpen(): boolean;
  resolve(stands: boolean): void;
}

export class Failures {
  /** The number of the last event that has ended an attempt, other than by a crash. */
  failedAt = 0;
  /**
   * After the retry of a stopped task: the event with which the stopped run began. Earlier errors are not withheld,
   * because withholding may have changed the winner of a race.
   */
  stoppedRun = 0;
  /** An operator has let all failures before this event run again. */
  releasedAt = 0;
  /** Release 0.4.0 has stored the errors before this event. Its retries could leave the path behind them. */
  trustedFrom = 0;
  /** The errors that this run has thrown again, until `RETHROWN` lists them. */
  readonly unstored: number[] = [];
  readonly #attempt: Host;
  readonly #guard: ReplayGuard;
  readonly #order: Order;
  /** By the number of an error: the later runs that have thrown it again. */
  readonly #rethrown = new Map<number, Set<TaskEvent | undefined>>();
  /** The errors after which this run could take another path than an earlier one. */
  readonly #forks = new Set<number>();
  readonly #withheld = new Set<Withheld>();
  /** How long (ms) this run may still wait for branches that do work of their own, or pause before a retry. */
  #patience = PATIENCE;

  constructor(attempt: Host, guard: ReplayGuard, order: Order) {
    this.#attempt = attempt;
    this.#guard = guard;
    this.#order = order;
  }

  /** The latest of `ReplayGuard.runs` has had this error, so its further actions may depend on it. */
  noteRun(n: number): void {
    this.#rethrown.getOrInsertComputed(n, () => new Set()).add(this.#guard.runs.at(-1));
  }

  /** Like `noteRun`, for this run. */
  rethrew(n: number): void {
    this.noteRun(n);
    this.unstored.push(n);
  }

  /** A parent stores no failure of a subtask. So the runs that have had it are noted under the event of the subtask. */
  moveRuns(from: number, to: number): void {
    for (const run of this.#rethrown.get(from) ?? [])
      this.#rethrown.getOrInsertComputed(to, () => new Set()).add(run);
  }

  /** An action that may have depended on the error `n`, and that this run has not come to. */
  dependentOf(n: number): Action | undefined {
    if (n < this.releasedAt) return undefined;
    const guard = this.#guard;
    const [first, later] = [guard.runOf(n), this.#rethrown.get(n)];
    return guard.actionBehind(n, (action) => {
      const run = guard.runOf(action.n);
      return run === first || later?.has(run) === true;
    });
  }

  /** No new step or question may take the place of this action. */
  get actionBehindFork(): Action | undefined {
    for (const n of this.#forks) {
      const action = this.dependentOf(n);
      if (action !== undefined) return action;
    }
    return undefined;
  }

  /**
   * Whether the handler gets the error again. If it does, it must come to the same actions as before. That always holds
   * with `forks`, and otherwise only if the error now comes later than it did.
   */
  async throwsAgain(error: Doubted, forks = false): Promise<boolean> {
    const { n } = error;
    const isOpen = (): boolean => this.dependentOf(n) !== undefined;
    if (n > this.trustedFrom) this.#forks.add(n);
    const isSettled =
      !error.isOfEarlierTry &&
      this.#rethrown
        .get(n)
        ?.values()
        .some((run) => run && run.n > this.failedAt);
    const stands = ((isSettled || n < this.stoppedRun) && isOpen()) || (await this.#stands(error, isOpen));
    if (stands) this.rethrew(n);
    if (!stands || (!forks && this.#order.last <= n)) this.#forks.delete(n);
    return stands;
  }

  /** Whether the handler gets an answer again, although an edit or a new try may be meant to mend it. */
  keepsAnswer(answer: Doubted): Promise<boolean> {
    return this.#stands(answer, () => this.#guard.actionBehind(answer.n) !== undefined);
  }

  #stands({ n, isOfEarlierTry }: Doubted, isOpen: () => boolean): Promise<boolean> {
    if (n > this.failedAt && !isOfEarlierTry) return Promise.resolve(true);
    const { promise, resolve } = Promise.withResolvers<boolean>();
    if (this.#withheld.add({ n, isOpen, resolve }).size === 1) void this.#decide();
    return promise;
  }

  /** When the other branches get no further, the earliest error stands. */
  async #decide(): Promise<void> {
    const withheld = this.#withheld;
    const progress = (): string => `${this.#guard.unmet.size} ${this.#order.last}`;
    this.#guard.isWithholding = true;
    while (withheld.size > 0) {
      const [before, began] = [progress(), performance.now()];
      await this.#attempt.pauseUntil(Date.now() + CHECK_PAUSE).catch(() => undefined);
      await this.#order.turn(NEW);
      const free = [...withheld].filter((one) => !one.isOpen());
      const isStuck = free.length === 0 && progress() === before;
      if (isStuck && this.#patience > 0 && this.#attempt.isRunning) {
        this.#patience -= performance.now() - began;
        continue;
      }
      for (const one of isStuck ? [[...withheld].reduce((a, b) => (b.n < a.n ? b : a))] : free) {
        withheld.delete(one);
        one.resolve(isStuck);
      }
    }
    this.#guard.isWithholding = false;
  }
}
