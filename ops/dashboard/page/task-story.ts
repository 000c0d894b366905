/** Folds the events of a task into what its page shows. The result stays small, however many events there are. */
import { showBytes } from '../../../lib/telemetry/format.js';
import { isCleanUp, type TaskEvent, type TaskEventKind } from '../../../lib/wire/task.js';
import { MISSING_TEXT } from '../../../lib/wire/text-cursor.js';

/** A payload as the HTTP API gives it. */
export interface JsonBody {
  readonly data: unknown;
  readonly encoding?: 'base64';
  /** The payload is large, and `data` is only a notice. */
  readonly payload?: { readonly address: string; readonly size: number; readonly encoding: string };
}

export type JsonEvent = JsonBody &
  Pick<
    TaskEvent,
    'n' | 'kind' | 'at' | 'from' | 'attempt' | 'checkpoint' | 'usage' | 'gap' | 'anew' | 'origin'
  > & {
    /** The JSON of `data`, as its author wrote it. Only a question has it, unless that is empty or binary. */
    readonly source?: string;
  };

export interface Story {
  /** The latest events. Text is among them only when its attempt is over, and then as one event. */
  readonly timeline: readonly JsonEvent[];
  /** The number of the latest event. */
  readonly n: number;
  /** The events that have left `timeline`, or that the broker no longer keeps. */
  readonly leftOut: number;
  /** The latest text of the latest attempt, as one event. */
  readonly text: (JsonEvent & { readonly data: string }) | null;
  readonly isTextCut: boolean;
  /** The latest question. The record says whether it is open. */
  readonly question: JsonEvent | null;
  /** It has registered a clean-up since its last fresh retry. */
  readonly hasCleanUp: boolean;
}

export const NO_STORY: Story = {
  timeline: [],
  n: 0,
  leftOut: 0,
  text: null,
  isTextCut: false,
  question: null,
  hasCleanUp: false,
};

/** UTF-16 units. A browser lays out the whole text again whenever it grows. */
export const MAX_TEXT = 100_000;
const MAX_TIMELINE = 200;
/** Progress has a limit of its own, or it would push attempts and questions out of the timeline. */
const MAX_PROGRESS = 20;
const ENDS_TEXT: readonly TaskEventKind[] = ['interrupted', 'later', 'retry'];

export function textOf({ data, payload }: JsonBody, indent = 0): string {
  if (payload !== undefined) return `A large payload of ${showBytes(payload.size)}.`;
  return typeof data === 'string' ? data : JSON.stringify(data, null, indent);
}

export function storyAfter(story: Story, events: readonly JsonEvent[]): Story {
  let { n, leftOut, text, isTextCut, question, hasCleanUp } = story;
  const all = [...story.timeline];
  for (const event of events) {
    // A retry takes the place of the failure or cancel before it, whose message it repeats.
    const isRetry = event.kind === 'retry';
    if (isRetry && ['failed', 'cancelled'].includes(all.at(-1)?.kind ?? '')) all.pop();
    leftOut += Math.max(0, event.n - n - (isRetry ? 2 : 1));
    n = event.n;
    hasCleanUp = isCleanUp(event) || (hasCleanUp && !(isRetry && Object(event.data).fresh));
    if (event.kind === 'text') {
      text = { ...event, data: (text?.data ?? '') + (event.gap ? MISSING_TEXT : '') + textOf(event) };
      continue;
    }
    if (event.anew) {
      text = null;
      isTextCut = false;
      continue;
    }
    if (ENDS_TEXT.includes(event.kind) && text !== null) {
      all.push(text);
      all.sort((a, b) => a.n - b.n);
      text = null;
      isTextCut = false;
    }
    if (event.kind === 'question') question = event;
    // The picture of the run has the subtasks.
    if (event.kind !== 'child') all.push(event);
  }
  if (text !== null && text.data.length > MAX_TEXT) {
    text = { ...text, data: text.data.slice(-MAX_TEXT) };
    isTextCut = true;
  }
  const old = new Set(all.filter(({ kind }) => kind === 'progress').slice(0, -MAX_PROGRESS));
  const timeline = all.filter((event) => !old.has(event)).slice(-MAX_TIMELINE);
  leftOut += all.length - timeline.length;
  return { timeline, n, leftOut, text, isTextCut, question, hasCleanUp };
}
