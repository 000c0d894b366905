/** Follows the task of a link through its events. */
import { useEffect, useState } from 'preact/hooks';
import { memberText } from '../../../lib/wire/json-text.js';
import type { StepKind, TaskState } from '../../../lib/wire/task.js';
import { MISSING_TEXT } from '../../../lib/wire/text-cursor.js';
import { type Lapse, NO_ANSWER, useLapse } from '../page/old-data.js';

/** Milliseconds between two looks at a task that has failed or was cancelled, because it may run again. */
const LOOK_AGAIN = 3000;
/** Milliseconds. A broker that serves the link is heard at least at each of those looks. */
const LONGEST_SILENCE = LOOK_AGAIN + 3000;
const NOT_FOUND = 404;

export interface LinkStep {
  readonly n: number;
  readonly kind: StepKind;
  readonly data?: unknown;
  readonly encoding?: 'base64';
  readonly omitted?: string;
  readonly gap?: true;
  readonly anew?: true;
  /** The JSON of `data`, as its author wrote it. */
  readonly source: string;
}

export interface Followed {
  readonly state: TaskState | 'connecting' | 'invalid';
  /** The number of the open question. */
  readonly question?: number | null;
  readonly canAnswer?: boolean;
  readonly text: string;
  readonly progress?: LinkStep;
  /** The latest question, open or not. */
  readonly asked?: LinkStep;
  readonly result?: LinkStep;
}

/** Null if the step's content can be shown. */
export function excuseOf({ data, encoding, omitted }: LinkStep): string | null {
  return omitted || (encoding && data)
    ? `(This content is ${omitted ?? 'binary'}, and cannot be shown here.)`
    : null;
}

export const textOf = (step: LinkStep): string =>
  excuseOf(step) ?? (typeof step.data === 'string' ? step.data : step.source);

function changeBy(step: LinkStep, { text }: Followed): Partial<Followed> {
  switch (step.kind) {
    case 'begin':
      return step.anew ? { text: '' } : { text: '', progress: undefined };
    case 'text':
      return { text: text + (step.gap ? MISSING_TEXT : '') + textOf(step) };
    case 'progress':
      return { progress: step };
    case 'question':
      return { asked: step };
    case 'done':
      return { state: 'done', question: null, progress: undefined, result: step };
    case 'failed':
    case 'cancelled':
      return { state: step.kind, question: null, progress: undefined };
    default:
      return {};
  }
}

export function useLink(): Followed {
  const [followed, setFollowed] = useState<Followed>({ state: 'connecting', text: '' });
  const [lapse, setLapse] = useState<Lapse>();
  useLapse(lapse);
  useEffect(() => {
    let after = '0';
    let watchdog = 0;
    const expectNews = (since?: number): void => {
      clearTimeout(watchdog);
      const silence = { reason: NO_ANSWER, since, isTotal: true };
      watchdog = window.setTimeout(() => setLapse(silence), LONGEST_SILENCE);
    };
    const heard = (isLast = false): void => {
      setLapse(undefined);
      if (isLast) clearTimeout(watchdog);
      else expectNews(Date.now());
    };
    const follow = (): void => {
      const events = new EventSource(`${location.pathname}/events?poll=true&after=${after}`);
      events.addEventListener('link', ({ data }) => {
        heard();
        setFollowed((last) => ({ ...last, ...JSON.parse(data) }));
      });
      events.addEventListener('step', ({ data, lastEventId }) => {
        const step: LinkStep = { ...JSON.parse(data), source: memberText(data, 'data') ?? '""' };
        after = lastEventId;
        heard(step.kind === 'done');
        if (step.kind === 'done') events.close();
        setFollowed((last) => ({ ...last, ...changeBy(step, last) }));
      });
      // The end of the task closes an EventSource for good, and so do the end of the link and a proxy's error.
      events.onerror = async () => {
        if (events.readyState !== EventSource.CLOSED) return;
        const response = await fetch(events.url, { method: 'HEAD' }).catch(() => null);
        const isInvalid = response?.status === NOT_FOUND;
        if (response?.ok || isInvalid) heard(isInvalid);
        if (isInvalid) setFollowed({ state: 'invalid', text: '' });
        else setTimeout(follow, LOOK_AGAIN);
      };
    };
    expectNews();
    follow();
  }, []);
  return followed;
}
