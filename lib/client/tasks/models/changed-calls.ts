/** Decides on a request for which no answer is stored. Either it is new, or a deploy has changed it. */
import type { Step } from '../../../wire/task.js';
import type { Durable } from '../durable/durable.js';
import type { Host } from '../durable/host.js';
import { NEW } from '../durable/order.js';
import { Contests } from './contests.js';
import { type Answer, cameAfter, EarlierAnswers, firstOf } from './earlier-answers.js';
import {
  canServe,
  changedParts,
  closestOf,
  hasBetterClaim,
  hasSameTexts,
  isEditOf,
  mayRepeatTools,
  mayReplace,
  offersAll,
} from './likeness.js';
import { type FullOutline, keyOf } from './outline.js';
import { requestOf } from './stored-answer.js';

/** The call gets a stored answer, or the outage that it met in an earlier run. Otherwise it is sent. */
export type Verdict =
  | { readonly reuses: Step }
  | { readonly failsWith: number }
  | { readonly replaces: readonly number[]; readonly skipsAnswer?: boolean };

/** A request, and what the replay had not passed when the handler made it: unused answers, and its own outage. */
interface Call {
  readonly name: string;
  readonly now: FullOutline;
  readonly ahead: readonly Answer[];
  readonly outage: { readonly n: number; readonly status: number } | undefined;
}

export class ChangedCalls {
  readonly #durable: Durable;
  readonly #answers: EarlierAnswers;
  readonly #contests: Contests;
  /** The conversations whose unchanged request was sent again. Their later turns are new too. */
  readonly #continued = new Set<string>();
  /** The requests of parallel branches compete for the answers. */
  readonly #undecided = new Set<FullOutline>();

  constructor(attempt: Host, durable: Durable) {
    this.#durable = durable;
    this.#answers = new EarlierAnswers(attempt, durable);
    this.#contests = new Contests(durable, this.#answers);
  }

  /** Rejects with REPLAY_DIVERGED. */
  judge(name: string, now: FullOutline, byPosition: boolean): Promise<Verdict> {
    this.#undecided.add(now);
    return this.#judge(name, now, byPosition).finally(() => this.#undecided.delete(now));
  }

  async #judge(name: string, now: FullOutline, byPosition: boolean): Promise<Verdict> {
    const { guard, replay } = this.#durable;
    const answers = this.#answers;
    const unused = new Set(replay.modelAnswers.unused);
    const unpassed = new Set([...unused].filter((step) => !guard.hasPassed(step)));
    let outage = replay.modelAnswers.outages.get(keyOf(now.outline));
    if (outage && guard.hasPassed(outage)) outage = undefined;
    await answers.load();
    answers.trimLike(now);
    // After an edit, release 0.2.0 asked again, and left the earlier answers behind.
    const lastOld = answers.all.findLast(({ step, outline }) => !outline && !unused.has(step))?.step.n ?? 0;
    const ahead = answers.all.filter(
      ({ step, outline }) => unpassed.has(step) && (outline || step.n > lastOld),
    );
    const call = { name, now, ahead, outage };
    const verdict =
      (await this.#asUnchanged(call)) ??
      (await this.#asEdited(call, byPosition)) ??
      (await this.#asNew(call));
    if ('replaces' in verdict) for (const n of verdict.replaces) answers.obsolete.add(n);
    return verdict;
  }

  /** An earlier run has sent this very request, and has got no answer. */
  async #asUnchanged({ name, now: { outline }, ahead, outage }: Call): Promise<Verdict | null> {
    const { bookkeeping, guard, order, repeats, replay, scopes } = this.#durable;
    const { failedAt } = replay.modelAnswers;
    const key = keyOf(outline);
    const isAnswered = this.#answers
      .open()
      .some((answer) => hasSameTexts(outline, answer.outline) && keyOf(answer.outline!) === key);
    const statusIn = ({ unanswered }: Answer): number | undefined =>
      unanswered[requestOf(name)] ?? (isAnswered ? undefined : unanswered[key]);
    const wasSent = (outage && !isAnswered) || this.#answers.all.some((one) => statusIn(one) !== undefined);
    const conversation = [outline.step, outline.userWithDates, outline.system, outline.model].join();
    if (!wasSent && (isAnswered || !this.#continued.has(conversation))) return null;
    await order.turn(NEW);
    this.#contests.renew(name, key);
    if (outage && outage.n > failedAt && repeats.hasEffectAhead(outage.n))
      return { failsWith: outage.status };
    // The handler went on to this answer because of the outage, as with a fallback to another provider.
    const isBinding = (answer: Answer): boolean => {
      if (hasSameTexts(outline, answer.outline) && repeats.hasEffectAhead(answer.step.n)) return true;
      if (!ahead.includes(answer)) return false;
      return answer.step.n > failedAt || (answer.callsTool && !this.#mayAskAgain(answer));
    };
    const fallback = this.#answers.open().find((answer) => statusIn(answer) && isBinding(answer));
    if (fallback !== undefined) return { failsWith: statusIn(fallback)! };
    this.#continued.add(conversation);
    if (wasSent) guard.confirm(NEW);
    if (wasSent && (guard.unmet.size > 0 || this.#answers.open(ahead).length > 0)) {
      replay.recoveries.meet(name, scopes);
      bookkeeping.note(['resent', name]);
    }
    return { replaces: [] };
  }

  #fits(now: FullOutline, answer: Answer): boolean {
    const then = answer.outline;
    if (then === undefined || !isEditOf(now, then)) return false;
    if (this.#answers.dated.has(answer) && then.userWithDates !== now.outline.userWithDates) return false;
    if (!offersAll(now.outline, answer.called)) return false;
    if (this.#isOnOldPath(answer) && !this.#fitsOnNewPath(now, answer)) return false;
    return ![...this.#undecided].some((other) => hasBetterClaim(other, now, then));
  }

  /** A retry after a stop says that the doubted conversation lies on the new path too. */
  #isOnOldPath({ step, outline }: Answer): boolean {
    const { recoveries, modelAnswers } = this.#durable.replay;
    if (!recoveries.isOnOldPath(step.n, outline?.step)) return false;
    const { at, answer } = modelAnswers.overruled;
    const doubted = this.#answers.all.find((one) => one.step.n === answer);
    return !(outline && hasSameTexts(outline, doubted?.outline)) || recoveries.isOnOldPath(at, outline.step);
  }

  /** Other instructions may hold another document, and another date may be another item of a loop. */
  #fitsOnNewPath({ outline, hasClock }: FullOutline, { step, outline: then }: Answer): boolean {
    if (outline.system !== then!.system) return false;
    return hasClock || hasSameTexts(outline, then) || this.#durable.repeats.mayBeReplaced(step, then!.step);
  }

  #fitting({ now, ahead }: Call, byPosition: boolean): Answer[] {
    const open = this.#answers.open(ahead);
    if (byPosition) return open.filter(({ outline }) => !outline || canServe(now.outline, outline));
    const found = open.filter((answer) => this.#fits(now, answer));
    if (found.length > 0) return found;
    // A deploy may have moved the call behind a step that followed it. But a passed answer without tools may be of a removed call.
    // Other branches also pass the answers of one that waits for a recovery.
    const { recoveries } = this.#durable.replay;
    const mayHaveMoved = ({ step, outline: then }: Answer): boolean =>
      Boolean(then?.tools.length) ||
      hasSameTexts(now.outline, then) ||
      recoveries.isOnOldPath(step.n, then?.step);
    return this.#answers.open().filter((answer) => mayHaveMoved(answer) && this.#fits(now, answer));
  }

  async #asEdited(call: Call, byPosition: boolean): Promise<Verdict | null> {
    const { guard, order, replay, stops } = this.#durable;
    const { name, now } = call;
    const fitting = (): Answer[] => this.#fitting(call, byPosition);
    // By the turn of an answer, a call that has not changed would have taken it.
    for (let first: Answer | undefined; first !== fitting()[0];) {
      first = fitting()[0];
      if (first !== undefined) await order.turn(first.step.n);
    }
    const all = fitting();
    if (all.length === 0) return null;
    const rivals = closestOf(now, byPosition ? all.filter((one) => !cameAfter(one, all[0])) : all);
    const chosen = firstOf(rivals);
    const meant = chosen ? [chosen] : rivals;
    const isOwn = byPosition || hasSameTexts(now.outline, chosen?.outline);
    if (meant.every((answer) => this.#mayAskAgain(answer, isOwn))) {
      this.#contests.add(name, now, meant);
      return { replaces: meant.map(({ step }) => step.n) };
    }
    const { step, callsTool, outline } = meant[0];
    guard.changes.set(step, { parts: changedParts(now.outline, outline) });
    if (chosen === undefined) throw stops.diverge(step, 'Several answers fit the request.');
    replay.modelAnswers.unused.delete(step);
    guard.doubts.delete(step);
    const hasOnlyNewTime = isOwn && now.hasClock && !callsTool && outline?.model === now.outline.model;
    const isSure = byPosition || hasOnlyNewTime || (isOwn && step.n < replay.modelAnswers.redoneAt);
    if (!isSure && guard.hasActionAhead(step)) guard.doubts.set(step, callsTool ? 'reused-tools' : 'reused');
    return { reuses: step };
  }

  async #asNew({ name, now, ahead }: Call): Promise<Verdict> {
    const { guard, order, repeats, replay, stops } = this.#durable;
    const answers = this.#answers;
    const { step, user, turn } = now.outline;
    const earlierTurns = answers.all.filter(({ outline }) => outline?.user === user && outline.step === step);
    if (turn > 0 && earlierTurns.length > 0 && answers.open(earlierTurns).length === 0)
      return { replaces: [] };
    await order.turn(NEW);
    const endangered = (): Answer | undefined =>
      answers
        .open(ahead)
        .find(
          (answer) =>
            answer.callsTool &&
            mayRepeatTools(now, answer.outline) &&
            !this.#mayAskAgain(answer) &&
            repeats.mayBeReplaced(answer.step, answer.outline?.step),
        );
    const refused = await guard.waitFor(() => endangered()?.step);
    if (refused !== undefined) {
      guard.changes.set(refused, this.#contests.changeOf(now, ahead.find((one) => one.step === refused)!));
      throw stops.refuse(refused);
    }
    this.#contests.add(name, now, answers.all);
    const similar = answers
      .open(ahead)
      .filter((answer) => mayReplace(now, answer.outline) && !this.#isOnOldPath(answer));
    const skipped = similar.find((answer) => {
      const isExcused =
        !answer.callsTool && (answer.step.n < replay.modelAnswers.redoneAt || this.#isOverruled(answer));
      return answer.step.n < guard.lastAction && !isExcused;
    });
    if (skipped !== undefined) {
      guard.doubts.set(skipped.step, 'skipped');
      guard.changes.set(skipped.step, this.#contests.changeOf(now, skipped));
    }
    const replaces = similar.map(({ step }) => step.n).filter((n) => n > guard.lastAction);
    return { replaces, skipsAnswer: step === '' && answers.open(ahead).length > 0 };
  }

  /**
   * An edit may be meant to mend a bad answer: one after which the handler did nothing but fail. A retry after a stop asks
   * again too, unless the answer is surely the call's own.
   */
  #mayAskAgain(answer: Answer, isOwn = false): boolean {
    const { guard, repeats, replay } = this.#durable;
    const { failedAt, overruled } = replay.modelAnswers;
    const { n } = answer.step;
    if (n > guard.lastAction && n < failedAt) return true;
    return (
      !isOwn && overruled.at > guard.lastAction && this.#isOverruled(answer) && !repeats.hasEffectAhead(n)
    );
  }

  /** A retry after REPLAY_DIVERGED gives up the answers from the doubted one on, unless one of them calls a tool. */
  #isOverruled(answer: Answer): boolean {
    const { at, answer: doubted } = this.#durable.replay.modelAnswers.overruled;
    const isMeant = ({ step }: Answer): boolean => step.n >= doubted && step.n < at;
    return isMeant(answer) && !this.#answers.all.some((one) => one.callsTool && isMeant(one));
  }
}
