/**
 * A link answers one question: the one that it names, or else the one that was open when it was made, or else the next.
 * If the handler asks the same again after a crash, the link answers that too.
 */
import { digestOfContent } from '../../../lib/wire/content.js';
import { unclearLink } from '../../../lib/wire/share.js';
import type { TaskAnswer } from '../../../lib/wire/task.js';
import { readMark } from '../../stored/marks/mark.js';
import { bodyOf } from '../life/messages.js';
import type { Task } from '../life/task.js';
import type { KeptEvent } from '../life/timeline.js';
import type { ShareState } from './store.js';

function digestOf({ entry }: KeptEvent): number {
  return readMark(entry)?.digest ?? digestOfContent(bodyOf(entry));
}

/** The link's question, each time that it was asked. */
function questionsOf(
  { answersAfter, question, digest }: ShareState,
  { timeline, record }: Task,
): KeptEvent[] {
  const from = question ?? Math.min(answersAfter! + 1, record.question ?? Number.POSITIVE_INFINITY);
  const questions = timeline.all.filter(({ kind, n }) => kind === 'question' && n >= from);
  const wanted = digest ?? (questions.length > 0 ? digestOf(questions[0]) : undefined);
  return questions.filter((one) => digestOf(one) === wanted);
}

/** Whether the link's question may still come or is open. */
function isUnused(link: ShareState, task: Task, own: readonly KeptEvent[]): boolean {
  const { timeline, writes, head } = task;
  // After a fresh retry, the question may differ from the one that the link was sent for.
  if (timeline.freshRetry > link.answersAfter! || writes.some(({ mark }) => mark.fresh)) return false;
  // The same holds for a plain attempt that has ended before its question.
  const run = own.length === 0 ? head.run : readMark(own[0].entry)?.run;
  if (link.run !== undefined && link.digest === undefined && !head.isDurable && link.run !== run)
    return false;
  let isOwn = false;
  for (const event of timeline.all) {
    if (event.kind === 'question') isOwn = own.includes(event);
    if (event.kind === 'answer' && isOwn) return false;
  }
  return !isOwn || !writes.some(({ mark }) => mark.kind === 'answer');
}

/** False only if the link will never answer. A link that names its question waits while others are open. */
export function mayAnswer(link: ShareState, task: Task): boolean {
  if (link.answersAfter === null) return false;
  const own = questionsOf(link, task);
  const isReplaced =
    own.length > 0 && (task.record.question ?? 0) > own.at(-1)!.n && link.digest === undefined;
  return isUnused(link, task, own) && !isReplaced;
}

export function isOwnQuestion(link: ShareState, task: Task, question: number | null): boolean {
  return questionsOf(link, task).some(({ n }) => n === question);
}

/** A link that names its question shows no other. */
export function shownBy(link: ShareState, task: Task, answer: TaskAnswer): TaskAnswer {
  if (link.digest === undefined) return answer;
  const own = questionsOf(link, task).map(({ n }) => n);
  const questionBefore = (n: number) =>
    task.timeline.all.findLast((event) => event.kind === 'question' && event.n <= n)?.n;
  const steps = answer.steps.filter(
    ({ kind, n }) => (kind !== 'question' && kind !== 'answer') || own.includes(questionBefore(n)!),
  );
  const question = own.find((n) => n === answer.task.question) ?? null;
  return { ...answer, task: { ...answer.task, question }, steps };
}

/**
 * Nothing tells two branches of a handler apart. So of the links that name no question, only those of one step may wait
 * at a time. A link outside steps is made anew in each run. Throws BAD_OPTION.
 */
export function checkNoRivalLink(link: ShareState, others: readonly ShareState[], task: Task): void {
  const isUnclear = ({ run, digest, answersAfter }: ShareState): boolean =>
    run !== undefined && digest === undefined && answersAfter !== null;
  const isRival = (other: ShareState): boolean =>
    other.hash !== link.hash &&
    isUnclear(other) &&
    (other.step === undefined ? other.run === link.run : other.step !== link.step) &&
    mayAnswer(other, task);
  if (isUnclear(link) && others.some(isRival))
    throw unclearLink(
      'This link names no question, and another one of the handler still waits for its answer',
    );
}
