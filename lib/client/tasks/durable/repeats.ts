/**
 * Keeps a finished tool, subtask or clean-up from running again because a model was asked again. These effects are found
 * by their input, and a new answer changes that input.
 *
 * A request that is sent while stored answers are unused may be a new call, or one of theirs after a change. So it
 * contests those answers. While a contested answer stays unused, no effect begins that has a finished twin behind it.
 * A contest counts only in a run that has the request. After a rollback, that request replaces nothing.
 */
import { isStopped } from '../../../wire/stops.js';
import { canRunAgain, type Step } from '../../../wire/task.js';
import type { ReplayGuard } from './guard.js';
import type { Host } from './host.js';
import type { Idleness } from './idleness.js';
import { NEW, type Order } from './order.js';
import type { Replay } from './replay.js';
import type { ReplayStops } from './replay-stops.js';
import type { Scopes } from './scopes.js';

interface DurableParts {
  readonly guard: ReplayGuard;
  readonly idleness: Idleness;
  readonly order: Order;
  readonly replay: Replay;
  readonly scopes: Scopes;
  readonly stops: ReplayStops;
}

export class Repeats {
  readonly #attempt: Host;
  readonly #durable: DurableParts;

  constructor(attempt: Host, durable: DurableParts) {
    this.#attempt = attempt;
    this.#durable = durable;
  }

  /** Rejects with REPLAY_DIVERGED. `effect` is the name of one that no run has finished. */
  check(effect: string, mayBeTwin: (n: number) => boolean = () => true): Promise<void> | undefined {
    const { guard, idleness, order, replay, stops } = this.#durable;
    if (replay.modelAnswers.contested.size === 0) return undefined;
    const twins = (): number[] =>
      [...guard.unmet].filter((n) => replay.effects.get(n)?.name === effect && mayBeTwin(n));
    return idleness.work(async () => {
      await order.turn(NEW);
      if (this.#contestedBefore(twins())) await this.#dropFailedSubtasks(twins());
      const answer = await guard.waitFor(() => this.#contestedBefore(twins()));
      if (answer !== undefined) throw stops.beforeRepeat(answer, effect);
    });
  }

  /** A deploy may be meant to give a subtask that has failed a better input. */
  async #dropFailedSubtasks(twins: readonly number[]): Promise<void> {
    const { effects } = this.#durable.replay;
    for (const n of twins) {
      const effect = effects.get(n);
      if (effect?.subtask === undefined) continue;
      const child = await this.#attempt.readChild(effect.subtask).catch(() => null);
      effect.subtask = undefined;
      if (child && canRunAgain(child.state) && !isStopped(child)) effects.delete(n);
    }
  }

  #contestedBefore(twins: readonly number[]): Step | undefined {
    const { modelAnswers } = this.#durable.replay;
    if (twins.length === 0) return undefined;
    this.enforceContests();
    for (const [name, { steps }] of modelAnswers.contested) {
      const answer = modelAnswers.find(name);
      if (answer === undefined || !this.#isReplaced(name) || !this.isUnused(answer, steps)) continue;
      const twin = twins.find((n) => n > answer.n);
      if (twin !== undefined && this.mayBeReplaced(answer, steps.at(-1), twin)) return answer;
    }
    return undefined;
  }

  /** Lets the contests of an earlier run's request count once this run has had its answer, or a step around it. */
  enforceContests(): void {
    const { modelAnswers } = this.#durable.replay;
    for (const [name, { steps, rivals }] of modelAnswers.contested) {
      if (rivals === undefined) continue;
      const answer = modelAnswers.find(name);
      if ((answer && !modelAnswers.unused.has(answer)) || this.#hasSkipped(steps)) modelAnswers.enforce(name);
    }
  }

  #isReplaced(name: string): boolean {
    const { modelAnswers } = this.#durable.replay;
    return modelAnswers.isContested(name) && !modelAnswers.waived.has(name);
  }

  /** An answer inside a finished step counts as used once the handler has that step's result. */
  isUnused(answer: Step, steps: readonly string[]): boolean {
    return this.#durable.replay.modelAnswers.unused.has(answer) && !this.#hasSkipped(steps);
  }

  #hasSkipped(steps: readonly string[]): boolean {
    const { skipped, checkpoints } = this.#durable.replay;
    return steps.some((step) => skipped.has(step) && !checkpoints.has(step));
  }

  /**
   * Whether a request of this run may have taken the place of this answer. After a recovery that holds only where the
   * handler has caught up with the earlier path: with its actions up to the answer, and its answers up to event `upTo`.
   */
  mayBeReplaced({ n }: Step, step = '', upTo = n): boolean {
    const { guard, replay, scopes } = this.#durable;
    if (!replay.recoveries.isOnOldPath(n, scopes.names.includes(step) ? step : '')) return true;
    const comesFirst = (event: number): boolean =>
      !guard.hasLeft(event) && !replay.recoveries.mayOvertake(n, event);
    for (const action of guard.unmet) if (action < n && comesFirst(action)) return false;
    this.enforceContests();
    for (const other of replay.modelAnswers.unused)
      if (other.n < upTo && !this.#isReplaced(other.checkpoint!.name) && comesFirst(other.n)) return false;
    return true;
  }

  /** Whether an effect that followed event `n` is still to come. */
  hasEffectAhead(n: number): boolean {
    const { guard, replay } = this.#durable;
    return [...guard.unmet].some((action) => action > n && replay.effects.has(action));
  }
}
