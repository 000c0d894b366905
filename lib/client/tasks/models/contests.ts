/** Notes which stored answers a new request may have replaced, and how it differs. durable/repeats.ts acts on that. */
import type { Contest } from '../durable/answer-log.js';
import type { Durable } from '../durable/durable.js';
import type { Change } from '../durable/guard.js';
import { type Answer, cameAfter, type EarlierAnswers } from './earlier-answers.js';
import {
  canServe,
  changedParts,
  hasAlikeInstructions,
  hasSameTexts,
  isEditOf,
  mayReplace,
  offersAll,
} from './likeness.js';
import { type FullOutline, keyOf, ON_QUESTION } from './outline.js';

export class Contests {
  readonly #durable: Durable;
  readonly #answers: EarlierAnswers;

  constructor(durable: Durable, answers: EarlierAnswers) {
    this.#durable = durable;
    this.#answers = answers;
  }

  /** The request of this name is about to be sent, perhaps in place of one of these answers. */
  add(name: string, now: FullOutline, candidates: readonly Answer[]): void {
    const { guard, repeats, replay, scopes } = this.#durable;
    // All are chosen before any is noted, so that after a recovery one request contests only the next answer.
    const rivals = candidates.filter((answer) => this.#isRival(now, answer));
    if (rivals.length === 0) return;
    const change = this.changeOf(now, rivals[0]);
    guard.changes.set(rivals[0].step, change);
    repeats.enforceContests();
    for (const rival of rivals)
      if (!replay.modelAnswers.isContested(rival.name))
        this.#note(rival.name, { steps: stepsOf(rival), by: name, ...compare(now, rival) });
    const numbers = rivals.map(({ step }) => step.n).sort((a, b) => a - b);
    // After a rollback, the earlier answers take the place of this one.
    this.#note(name, {
      steps: scopes.names,
      by: rivals[0].name,
      parts: change.parts,
      rivals: { key: keyOf(now.outline), first: numbers[0], last: numbers.at(-1)! },
    });
    replay.modelAnswers.enforce(name);
  }

  /** A request that has got no answer contests what it did before. A time stamp may have changed its name. */
  renew(name: string, key: string): void {
    const { modelAnswers } = this.#durable.replay;
    const contest = [...modelAnswers.contested.values()].findLast(({ rivals }) => rivals?.key === key);
    if (contest === undefined) return;
    if (!modelAnswers.contested.get(name)?.rivals) this.#note(name, contest);
    modelAnswers.enforce(name);
  }

  #isRival(now: FullOutline, answer: Answer): boolean {
    const { guard, repeats, replay } = this.#durable;
    const { step, outline } = answer;
    if (outline?.step === ON_QUESTION || !repeats.isUnused(step, stepsOf(answer))) return false;
    if (this.#answers.obsolete.has(step.n)) {
      // Earlier releases did not store all enclosing steps, so the handler may have had the result of an outer one.
      if (!answer.steps && guard.hasPassed(step)) return false;
      // A recovery cannot change the request of a finished step.
      if (replay.recoveries.isOnOldPath(step.n) && !hasSameTexts(now.outline, outline)) return false;
    }
    const isRemoved = guard.hasLeft(step.n) && !(outline && hasAlikeInstructions(now, outline));
    return !isRemoved && repeats.mayBeReplaced(step, outline?.step);
  }

  #note(name: string, contest: Contest): void {
    this.#durable.replay.modelAnswers.contested.set(name, contest);
    this.#durable.bookkeeping.note(['contested', name, contest]);
  }

  changeOf(now: FullOutline, answer: Answer): Change {
    const { outline: then, called } = answer;
    const [next, ...later] = this.#answers.open().filter(({ step }) => !this.#durable.guard.hasLeft(step.n));
    const isReworded =
      !then ||
      (canServe(now.outline, then) && hasAlikeInstructions(now, then) && offersAll(now.outline, called));
    const isLookAlike = (other: Answer): boolean =>
      other !== answer && other.outline?.turn === now.outline.turn && mayReplace(now, other.outline);
    const hasPosition = next === answer && later.every((other) => cameAfter(other, answer));
    return {
      ...compare(now, answer),
      suitsPosition: isReworded && hasPosition && !this.#answers.all.some(isLookAlike),
    };
  }
}

function compare(now: FullOutline, { outline: then, callsTool }: Answer): Change {
  const parts = changedParts(now.outline, then);
  if (then && isEditOf(now, then)) return { parts, onRetry: 'same' };
  return callsTool || hasSameTexts(now.outline, then) ? { parts } : { parts, onRetry: 'other' };
}

function stepsOf({ steps, outline }: Answer): readonly string[] {
  return steps ?? (outline?.step ? [outline.step] : []);
}
