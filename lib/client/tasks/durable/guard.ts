/** Knows how far a replay has followed the earlier runs, and doubts it where changed code may have left their path. */
import type { Step } from '../../../wire/task.js';
import type { Host } from './host.js';

/**
 * Why a stored answer is in doubt. Nothing new may begin meanwhile.
 * - `reused`: a changed call has got it, and the handler has not yet come to what followed it.
 * - `reused-tools`: likewise, for an answer that calls tools. Any step or question shows that the handler can run them.
 * - `skipped`: a similar call was sent, and no call has asked for it since.
 * - `refused`: a similar call was not sent, because it could have run the answer's tools again.
 */
export type Doubt = 'reused' | 'reused-tools' | 'skipped' | 'refused';

/** How a request differs from that of a stored answer. */
export interface Change {
  readonly parts: readonly string[];
  /** Whether `byPosition` would give it this answer, and no other call resembles it. */
  readonly suitsPosition?: boolean;
}

/** How long (ms) the handler's other branches get to end a doubt. */
const PATIENCE = 2000;
/** A branch may wait for a timer of its own first. It gets as long as it took in its first run, up to this limit (ms). */
const MAX_TIMER_PATIENCE = 60_000;
const CHECK_PAUSE = 20;

export class ReplayGuard {
  /** The steps with which the earlier runs began. */
  readonly runs: Step[] = [];
  /** The steps of all answers that they have stored. */
  readonly answers: number[] = [];
  /** The number of the last successful checkpoint, question, subtask or suspension. */
  lastAction = 0;
  /** The time of the latest thing in this run that no earlier run has had (ms since the epoch). */
  lastNewAt = 0;
  readonly doubts: Map<Step, Doubt> = new Map();
  readonly changes: Map<Step, Change> = new Map();
  /** The numbers of the stored steps, questions, subtasks and clean-ups that this run has not come to, ascending. */
  readonly unmet = new Set<number>();
  readonly #attempt: Host;
  /** By run: the number of its latest step that this run has met again. */
  readonly #reached = new Map<Step | undefined, number>();
  /** Likewise, while the handler had no other branch. */
  readonly #left = new Map<Step | undefined, number>();
  #furthest = 0;

  constructor(attempt: Host) {
    this.#attempt = attempt;
  }

  get doubted(): Step | undefined {
    return this.doubts.keys().next().value;
  }

  /** Users count the LLM calls in a timeline from 1. */
  callOf({ n }: Step): number {
    return this.answers.indexOf(n) + 1;
  }

  /** This run has met the stored checkpoint, question, subtask or suspension with this number. */
  reach(n: number): void {
    const run = this.runOf(n);
    this.#reached.set(run, Math.max(this.#reached.get(run) ?? 0, n));
    this.#furthest = Math.max(this.#furthest, n);
    this.unmet.delete(n);
    this.confirm(n);
  }

  /** The reused answers before event `n` have led the handler where they first did. */
  confirm(n: number): void {
    for (const [answer, doubt] of this.doubts)
      if (doubt.startsWith('reused') && answer.n < n) this.doubts.delete(answer);
  }

  /** Only a step of the same run shows that. A later run may have had code that inserted a step before this one. */
  hasPassed({ n }: Pick<Step, 'n'>): boolean {
    return (this.#reached.get(this.runOf(n)) ?? 0) > n;
  }

  /** The handler has the result of event `n`, and has no other branch. */
  leave(n: number): void {
    if (!this.hasLeft(n)) this.#left.set(this.runOf(n), n);
  }

  /** Like `hasPassed`, for all branches of the handler. */
  hasLeft(n: number): boolean {
    return (this.#left.get(this.runOf(n)) ?? 0) > n;
  }

  /** Whether an action that followed this step is still to come. */
  hasActionAhead({ n }: Step): boolean {
    return Math.max(n, this.#furthest) < this.lastAction;
  }

  /** Gives the handler's other branches the time to use the step that `open` returns. Resolves with one that is left. */
  async waitFor(open: () => Step | undefined): Promise<Step | undefined> {
    const began = Date.now();
    for (let step = open(); step !== undefined; step = open()) {
      // A branch can be overtaken only if this run has had something new.
      const timer = this.lastNewAt > step.at ? step.at - (this.runOf(step.n)?.at ?? step.at) : 0;
      if (Date.now() - began > PATIENCE + Math.min(timer, MAX_TIMER_PATIENCE)) return step;
      await this.#attempt.pauseUntil(Date.now() + CHECK_PAUSE);
    }
    return undefined;
  }

  /** The step with which the run of step `n` began. */
  runOf(n: number): Step | undefined {
    return this.runs.findLast((run) => run.n < n);
  }
}
