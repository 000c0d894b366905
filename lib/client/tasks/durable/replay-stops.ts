/** Fails a task with REPLAY_DIVERGED before it acts on a replay that is in doubt. guard.ts keeps the doubts. */
import { describe, FlowbusError } from '../../../errors.js';
import { DIVERGED } from '../../../wire/checkpoint-names.js';
import { STOP_PREFIX } from '../../../wire/stops.js';
import type { Step } from '../../../wire/task.js';
import type { Bookkeeping } from './bookkeeping.js';
import type { Change, ReplayGuard } from './guard.js';
import type { Host } from './host.js';
import type { Replay } from './replay.js';

const NOT_SENT = 'The request was not sent, because the LLM could call the same tools again.';
const ROLL_BACK = 'Deploy the earlier code, and retry the task.';
const ROLL_BACK_OR_CANCEL = 'After a deploy, roll back and retry. Otherwise cancel the task.';
const IF_REWORDED = 'If only its wording is new, and not its data, byPosition works too.';
const RECOVERED = 'Something that had failed has now succeeded, which may have changed its data.';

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
    return this.#errorFor(answer, NOT_SENT);
  }

  /** Stops the task before a tool, a subtask or a clean-up that may repeat one which followed this answer. */
  beforeRepeat(answer: Step, effect: string): FlowbusError {
    const { name } = answer.checkpoint!;
    const { modelAnswers, recoveries } = this.#replay;
    const outcome = `The task has stopped before ${effect}, which could run a second time.`;
    if (!recoveries.precede(answer.n) || !modelAnswers.contested.get(name)!.isWaivable)
      return this.diverge(answer, outcome);
    // The code may be unchanged, so a rollback need not help. Only a person can tell whether this is another call.
    this.#bookkeeping.note(['waived', name]);
    void this.#bookkeeping.flush();
    const remedy = `A retry takes it for another call, and runs ${effect}. If a deploy has changed it, roll that back first.`;
    return this.stop(this.#errorFor(answer, outcome, remedy));
  }

  /** Stops the task. `effect` says what has not happened because of the doubt. */
  diverge(answer: Step, effect: string): FlowbusError {
    void this.#bookkeeping.storeQuietly(DIVERGED, answer.n);
    return this.stop(this.#errorFor(answer, effect));
  }

  /** Fails the task for good, and returns the error. */
  stop(error: FlowbusError): FlowbusError {
    this.hasStopped = true;
    this.#attempt.finish({ ...this.#attempt.failure('error', error), final: true }, error);
    return error;
  }

  /** A task's record keeps only the start of the message, so the remedy comes before the effect. */
  #errorFor(answer: Step, effect: string, remedy?: string): FlowbusError {
    const { modelAnswers, recoveries } = this.#replay;
    const change: Change | undefined =
      this.#guard.changes.get(answer) ?? modelAnswers.contested.get(answer.checkpoint!.name);
    const parts = change?.parts.length ? ` in its ${change.parts.join(' and ')}` : '';
    const isRecovered = recoveries.precede(answer.n);
    const sentences = [
      `A request differs from LLM call ${this.#guard.callOf(answer)}${parts}.`,
      remedy ?? (isRecovered ? ROLL_BACK_OR_CANCEL : ROLL_BACK),
      isRecovered ? RECOVERED : change?.suitsPosition && IF_REWORDED,
      effect,
    ];
    return new FlowbusError('REPLAY_DIVERGED', STOP_PREFIX + sentences.filter(Boolean).join(' '));
  }
}
