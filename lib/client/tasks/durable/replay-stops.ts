/** Fails a task with REPLAY_DIVERGED before it acts on a replay that is in doubt. guard.ts keeps the doubts. */
import { describe, FlowbusError } from '../../../errors.js';
import { DIVERGED, FORGET } from '../../../wire/checkpoint-names.js';
import { STOP_PREFIX } from '../../../wire/stops.js';
import type { Step } from '../../../wire/task.js';
import type { Bookkeeping } from './bookkeeping.js';
import type { Change, ReplayGuard } from './guard.js';
import type { Host } from './host.js';
import type { Replay } from './replay.js';

const NOT_SENT = 'The request was not sent, because the LLM could call the same tools again.';
const ROLL_BACK = 'Deploy the earlier code, and retry the task.';
const IF_REWORDED =
  'Or use byPosition, if you have only reworded requests, and their order, number and data are the same.';
/** The code may be unchanged then, so a rollback need not help. The keys are those of `Change.onRetry`. */
const AFTER_RECOVERY = {
  same: 'A retry takes it for the same call, and gives it the stored answer. If that is wrong, cancel the task.',
  other:
    'A retry takes it for another call, and runs its tools and subtasks. If that is wrong, cancel the task.',
  none: 'Unless the code has changed, cancel the task.',
};
const RECOVERED =
  'A step or call that had failed has now succeeded, so the request may hold other data. If the code has changed, deploy the earlier code before you retry.';

export class ReplayStops {
  /** The task has failed because of its code, so no stored answer is to blame. */
  hasStopped = false;
  readonly #attempt: Host;
  readonly #guard: ReplayGuard;
  readonly #replay: Replay;
  readonly #bookkeeping: Bookkeeping;

  constructor(attempt: Host, guard: ReplayGuard, replay: Replay, bookkeeping: Bookkeeping) {
    this.#attempt = attempt;
    this.#guard = guard;
    this.#replay = replay;
    this.#bookkeeping = bookkeeping;
  }

  /** The handler is about to begin a new step, question, subtask or clean-up. */
  async checkAction(action: string): Promise<void> {
    for (const answer of this.#unrunTools()) this.#guard.doubts.delete(answer);
    const doubted = await this.#guard.waitFor(() => this.#guard.doubted);
    if (doubted !== undefined) throw this.diverge(doubted, `The task has stopped before ${action}.`);
  }

  /** The handler is about to send a request to a model. */
  async checkCall(): Promise<void> {
    const doubted = await this.#guard.waitFor(() => this.#unrunTools()[0]);
    if (doubted !== undefined)
      throw this.diverge(
        doubted,
        'Its tools were not run, perhaps because their input no longer fits their schema.',
      );
  }

  #unrunTools(): Step[] {
    return [...this.#guard.doubts].flatMap(([answer, doubt]) => (doubt === 'reused-tools' ? answer : []));
  }

  /** The handler has returned. */
  checkResult(): void {
    const { doubted } = this.#guard;
    if (doubted !== undefined) throw this.diverge(doubted, 'The task has stopped before its result.');
    void this.#bookkeeping.storeReuses();
  }

  /** The handler has thrown, perhaps because a call was refused, or has got an answer that it cannot use. */
  checkFailure(thrown: unknown): void {
    for (const [answer, doubt] of this.#guard.doubts) {
      if (doubt === 'refused') this.diverge(answer, NOT_SENT);
      else if (doubt !== 'skipped')
        this.diverge(answer, `The handler has thrown "${describe(thrown).slice(0, 200)}".`);
    }
  }

  /** The error for a request that is not sent. The task goes on, because the handler may fall back to this answer. */
  refuse(answer: Step): FlowbusError {
    this.#guard.doubts.set(answer, 'refused');
    return diverged(this.#messageFor(answer, NOT_SENT));
  }

  /** Stops the task before a tool, a subtask or a clean-up that may repeat one which followed this answer. */
  beforeRepeat(answer: Step, effect: string): FlowbusError {
    const outcome = `The task has stopped before ${effect}, which could run a second time.`;
    const { name } = answer.checkpoint!;
    const { modelAnswers, recoveries } = this.#replay;
    const onRetry = recoveries.isOnOldPath(answer.n) && this.#changeOf(answer).onRetry;
    // The retry would find the new answer before the stored one.
    if (onRetry === 'same')
      void this.#bookkeeping.storeQuietly(FORGET, [modelAnswers.contested.get(name)!.by]);
    if (onRetry !== 'other') return this.diverge(answer, outcome);
    this.#bookkeeping.note(['waived', name]);
    void this.#bookkeeping.storeFindings();
    return this.stop(this.#messageFor(answer, outcome));
  }

  /** Stops the task. `outcome` says what has not happened because of the doubt. */
  diverge(answer: Step, outcome: string): FlowbusError {
    void this.#bookkeeping.storeQuietly(DIVERGED, answer.n);
    return this.stop(this.#messageFor(answer, outcome));
  }

  /** Fails the task without an automatic retry, and returns the error. */
  stop(message: string): FlowbusError {
    const error = diverged(message);
    this.hasStopped = true;
    this.#attempt.finish({ ...this.#attempt.failure('error', error), final: true }, error);
    return error;
  }

  #changeOf(answer: Step): Change {
    const { contested } = this.#replay.modelAnswers;
    return this.#guard.changes.get(answer) ?? contested.get(answer.checkpoint!.name) ?? { parts: [] };
  }

  /** A task's record keeps only the start of the message, so the remedy comes before the outcome. */
  #messageFor(answer: Step, outcome: string): string {
    const { parts, onRetry, suitsPosition } = this.#changeOf(answer);
    const where = parts.length > 0 ? ` in its ${parts.join(' and ')}` : '';
    const sentences = [`A request differs from LLM call ${this.#guard.callOf(answer)}${where}.`];
    if (this.#replay.recoveries.isOnOldPath(answer.n))
      sentences.push(AFTER_RECOVERY[onRetry ?? 'none'], RECOVERED);
    else sentences.push(suitsPosition ? `${ROLL_BACK} ${IF_REWORDED}` : ROLL_BACK);
    return [...sentences, outcome].join(' ');
  }
}

function diverged(message: string): FlowbusError {
  return new FlowbusError('REPLAY_DIVERGED', STOP_PREFIX + message);
}
