/** Notes which stored answers a new request may have replaced, and how it differs. durable/repeats.ts acts on that. */
import type { Contest } from '../durable/answer-log.js';
import type { Durable } from '../durable/durable.js';
import type { Change } from '../durable/guard.js';
import { type Answer, cameAfter, type EarlierAnswers } from './earlier-answers.js';
import { canServe, changedParts, hasAlikeInstructions, mayReplace } from './likeness.js';
import { type FullOutline, ON_QUESTION } from './outline.js';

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
    // All are chosen before any is noted, so that behind a recovery one request contests only the next answer.
    const rivals = candidates.filter((answer) => {
      const { step, outline } = answer;
      if (outline?.step === ON_QUESTION || !repeats.isUnused(step, stepsOf(answer))) return false;
      // Earlier releases did not store all enclosing steps, so the handler may have had the result of an outer one.
      if (!answer.steps && this.#answers.obsolete.has(step.n) && guard.hasPassed(step)) return false;
      const isRemoved = guard.hasLeft(step.n) && !(outline && hasAlikeInstructions(now, outline));
      return !isRemoved && repeats.mayBeReplaced(step, outline?.step);
    });
    if (rivals.length === 0) return;
    const change = this.changeOf(now, rivals[0]);
    guard.changes.set(rivals[0].step, change);
    for (const rival of rivals) {
      const { outline: then, callsTool } = rival;
      if (replay.modelAnswers.contested.has(rival.name)) continue;
      const isWaivable = !callsTool && !(then?.user === now.outline.user && hasAlikeInstructions(now, then));
      this.#note(rival.name, { steps: stepsOf(rival), parts: changedParts(now.outline, then), isWaivable });
    }
    // After a rollback, the earlier answers take the place of this one.
    this.#note(name, { steps: scopes.names, parts: change.parts });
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
      (canServe(now.outline, then) &&
        hasAlikeInstructions(now, then) &&
        called.every((tool) => now.outline.tools.includes(tool)));
    const isLookAlike = (other: Answer): boolean =>
      other !== answer && other.outline?.turn === now.outline.turn && mayReplace(now, other.outline);
    const hasPosition = next === answer && later.every((other) => cameAfter(other, answer));
    return {
      parts: changedParts(now.outline, then),
      suitsPosition: isReworded && hasPosition && !this.#answers.all.some(isLookAlike),
    };
  }
}

function stepsOf({ steps, outline }: Answer): readonly string[] {
  return steps ?? (outline?.step ? [outline.step] : []);
}
