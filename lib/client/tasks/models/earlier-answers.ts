/** The stored answers of earlier runs, each with what it knows of its request. Only a run with a new request reads them. */
import type { Step } from '../../../wire/task.js';
import type { Durable } from '../durable/durable.js';
import type { Host } from '../durable/host.js';
import { hasSameTexts } from './likeness.js';
import { type FullOutline, keyOf, ON_QUESTION, type Outline } from './outline.js';
import { callsTool, decodeAnswer, isOfPython, type Origin, requestOf } from './stored-answer.js';

export interface Answer extends Omit<Origin, 'outline'> {
  readonly step: Step;
  readonly name: string;
  outline: Outline | undefined;
}

/** The times of steps may be off by this much (ms). */
const CLOCK_SLACK = 20;
const TEXTS = ['user', 'userWithDates', 'system', 'lastReply'] as const;

export class EarlierAnswers {
  all: readonly Answer[] = [];
  /** The answers that no call will get: they were replaced, or belong to a step that has ended. */
  readonly obsolete = new Set<number>();
  /** The answers to requests of one run that differ only in their dates. There, a date is no time stamp. */
  readonly dated = new Set<Answer>();
  readonly #attempt: Host;
  readonly #durable: Durable;
  #loading: Promise<void> | undefined;

  constructor(attempt: Host, durable: Durable) {
    this.#attempt = attempt;
    this.#durable = durable;
  }

  load(): Promise<void> {
    this.#loading ??= this.#load().catch((error) => {
      this.#loading = undefined;
      throw error;
    });
    return this.#durable.order.fetching(this.#loading);
  }

  async #load(): Promise<void> {
    const { guard, replay } = this.#durable;
    const load = async (step: Step): Promise<Answer[]> => {
      const { payload } = await this.#attempt.contentOf(step);
      if (isOfPython(payload)) return [];
      const { origin, body } = decodeAnswer(payload);
      const known = origin ?? {
        outline: undefined,
        callsTool: callsTool(await body()),
        called: [],
        unanswered: {},
        replaces: [],
      };
      return [{ step, name: step.checkpoint!.name, ...known }];
    };
    this.all = (await Promise.all(replay.modelAnswers.all.map(load))).flat();
    const steps = [...replay.skipped.values()];
    const firsts = new Map<string, Answer>();
    for (const answer of this.all) {
      const { step, outline, replaces } = answer;
      for (const n of replaces) this.obsolete.add(n);
      if (
        outline
          ? outline.step === ON_QUESTION || replay.skipped.has(outline.step)
          : steps.some((outer) => encloses(outer, step))
      )
        this.obsolete.add(step.n);
      if (outline === undefined) continue;
      const kind = [guard.runOf(step.n)?.n, outline.step, outline.turn, outline.user, outline.system].join();
      const first = firsts.get(kind) ?? answer;
      firsts.set(kind, first);
      if (first.outline!.userWithDates !== outline.userWithDates) this.dated.add(first).add(answer);
    }
    this.#findReplacedFallbacks();
  }

  /** An answer that stood in for a failed request is replaced once a later run has an answer to that request. */
  #findReplacedFallbacks(): void {
    const { guard, replay } = this.#durable;
    const latest = new Map(this.all.map((answer) => [answer.outline && keyOf(answer.outline), answer]));
    for (const { step, outline, unanswered } of this.all)
      for (const key of Object.keys(unanswered)) {
        const later = latest.get(key);
        if (later === undefined || !hasSameTexts(later.outline!, outline)) continue;
        if (replay.recoveries.lastHad(step.n) < guard.runOf(later.step.n)!.n) this.obsolete.add(step.n);
      }
  }

  /** Release 0.3.0 has digested texts with the white space around them. This updates those that the request has too. */
  trimLike(now: FullOutline): void {
    let untrimmed: Outline | undefined;
    for (const answer of this.all) {
      if (answer.steps !== undefined || answer.outline === undefined) continue;
      untrimmed ??= now.untrimmed();
      for (const text of TEXTS)
        if (answer.outline[text] === untrimmed[text])
          answer.outline = { ...answer.outline, [text]: now.outline[text] };
    }
  }

  /** Those of the answers that a changed request may still get. */
  open(answers: readonly Answer[] = this.all): Answer[] {
    const { unused } = this.#durable.replay.modelAnswers;
    return answers.filter(({ step }) => unused.has(step) && !this.obsolete.has(step.n));
  }
}

/** The answer whose call came first, if the calls had one purpose. Undefined if that is unclear. */
export function firstOf(answers: readonly Answer[]): Answer | undefined {
  const [first] = answers;
  // The names of equal requests differ only in their count.
  if (answers.every(({ name }) => requestOf(name) === requestOf(first.name)))
    return answers.toSorted((a, b) => a.name.localeCompare(b.name, 'en', { numeric: true }))[0];
  const isRepeat = (later: Answer): boolean =>
    later.outline?.system === first.outline?.system && cameAfter(later, first);
  return answers.slice(1).every(isRepeat) ? first : undefined;
}

/** Whether the call of `later` began after `earlier` had come. */
export function cameAfter(later: Answer, earlier: Answer): boolean {
  if (later === earlier) return false;
  if (earlier.outline) return !(requestOf(later.name) in earlier.unanswered);
  return later.step.at - later.step.checkpoint!.ms > earlier.step.at - CLOCK_SLACK;
}

/** Whether the step was running while the answer was under way. */
function encloses(outer: Step, answer: Step): boolean {
  const lead = Math.max(answer.checkpoint!.ms / 2, CLOCK_SLACK);
  return outer.n > answer.n && outer.at - outer.checkpoint!.ms < answer.at - lead;
}
