/** Knows how far a replay has followed the earlier runs, and doubts it where changed code may have left their path. */
import type { Step } from '../../../wire/task.js';
import type { Host } from './host.js';
import type { Scopes } from './scopes.js';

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
  /** After a recovery: whether the retry of a stop takes the request for the same call or for another. Else it stops again. */
  readonly onRetry?: 'same' | 'other';
  /** Whether `byPosition` would give it this answer, and no other call resembles it. */
  readonly suitsPosition?: boolean;
}

/** How long (ms) the handler's other branches get to end a doubt. */
const PATIENCE = 2000;
/**
 * They get at most this much more (ms). A step that runs must end, or the retry would repeat it. A branch that may be
 * waiting for a timer of its own gets as long as it took in its first run.
 */
const MAX_EXTRA_PATIENCE = 60_000;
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
  readonly #scopes: Scopes;
  /** By run: the number of its latest step that this run has met again. */
  readonly #reached = new Map<Step | undefined, number>();
  /** By run: the number of its latest step that this run has met while the handler had no other branch. */
  readonly #left = new Map<Step | undefined, number>();
  #furthest = 0;

  constructor(attempt: Host, scopes: Scopes) {
    this.#scopes = scopes;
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
    const { steps } = this.#scopes;
    for (const scope of steps) scope.heldCalls++;
    try {
      for (let step = open(), busyFor = 0; step !== undefined; step = open()) {
        const waited = Date.now() - began;
        if (this.#scopes.hasBusyStep) busyFor = waited;
        // A branch can be overtaken only if this run has had something new.
        const timer = this.lastNewAt > step.at ? step.at - (this.runOf(step.n)?.at ?? step.at) : 0;
        if (waited > PATIENCE + Math.min(Math.max(timer, busyFor), MAX_EXTRA_PATIENCE)) return step;
        await this.#attempt.pauseUntil(Date.now() + CHECK_PAUSE);
      }
      return undefined;
    } finally {
      for (const scope of steps) scope.heldCalls--;
    }
  }

  /** The step with which the run of step `n` began. */
  runOf(n: number): Step | undefined {
    return this.runs.findLast((run) => run.n < n);
  }
}
