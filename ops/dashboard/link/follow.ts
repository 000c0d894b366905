/** Follows the task of a link through its events. */
import { useEffect, useState } from 'preact/hooks';
import { memberText } from '../../../lib/wire/json-text.js';
import type { TaskEventKind, TaskState } from '../../../lib/wire/task.js';
import { MISSING_TEXT } from '../../../lib/wire/text-cursor.js';
import { type Lapse, NO_ANSWER, useLapse } from '../page/old-data.js';

/** Milliseconds between two looks at a task that has failed or was cancelled, because it may run again. */
const LOOK_AGAIN = 3000;
/** Milliseconds. A broker that serves the link is heard at least at each of those looks. */
const LONGEST_SILENCE = LOOK_AGAIN + 3000;
const NOT_FOUND = 404;

export interface LinkEvent {
  readonly n: number;
  readonly kind: TaskEventKind;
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
  readonly progress?: LinkEvent;
  /** The latest question, open or not. */
  readonly asked?: LinkEvent;
  readonly result?: LinkEvent;
}

/** Null if the event's content can be shown. */
export function excuseOf({ data, encoding, omitted }: LinkEvent): string | null {
  return omitted || (encoding && data)
    ? `(This content is ${omitted ?? 'binary'}, and cannot be shown here.)`
    : null;
}

export const textOf = (event: LinkEvent): string =>
  excuseOf(event) ?? (typeof event.data === 'string' ? event.data : event.source);

function changeBy(event: LinkEvent, { text }: Followed): Partial<Followed> {
  switch (event.kind) {
    case 'begin':
      return event.anew ? { text: '' } : { text: '', progress: undefined };
    case 'text':
      return { text: text + (event.gap ? MISSING_TEXT : '') + textOf(event) };
    case 'progress':
      return { progress: event };
    case 'question':
      return { asked: event };
    case 'done':
      return { state: 'done', question: null, progress: undefined, result: event };
    case 'failed':
    case 'cancelled':
      return { state: event.kind, question: null, progress: undefined };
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
        const event: LinkEvent = { ...JSON.parse(data), source: memberText(data, 'data') ?? '""' };
        after = lastEventId;
        heard(event.kind === 'done');
        if (event.kind === 'done') events.close();
        setFollowed((last) => ({ ...last, ...changeBy(event, last) }));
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
