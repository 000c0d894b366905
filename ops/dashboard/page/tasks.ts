/** Follows one task, its run and its parent. */

import { useRef, useState } from 'preact/hooks';
import type { Waterfall } from '../../../lib/telemetry/run.js';
import { RunReader } from '../../../lib/telemetry/run-reader.js';
import type { TaskApi } from '../../../lib/telemetry/task-api.js';
import { itemTexts, memberText } from '../../../lib/wire/json-text.js';
import { hasEnded, type TaskRecord } from '../../../lib/wire/task.js';
import { ask, askExactly, brokerTime } from './api.js';
import { type Polled, usePoll } from './hooks.js';
import { usePageState } from './page-state.js';
import { type JsonBody, type JsonEvent, NO_STORY, type Story, storyAfter } from './task-story.js';

/** Milliseconds. A task that has ended may still run again. */
const OPEN_INTERVAL = 500;
const INTERVAL = 3000;
/** A page that catches up reads for this long (ms) before it draws again. Drawing costs more than reading. */
const CATCH_UP = 1000;
/** A run is read this much later (ms) for each request that it took, which bounds the load on the broker. */
const PAUSE_PER_REQUEST = 50;

interface EventPage {
  readonly task: TaskRecord;
  readonly steps: readonly JsonEvent[];
  readonly after: number;
  readonly hidden?: true;
}

export interface FollowedTask extends Omit<EventPage, 'steps'> {
  /** Null if the broker no longer has it. */
  readonly input: JsonBody | null;
  readonly story: Story;
}

/** `task` is an address or an id. */
export const pathOf = (task: string, rest = ''): string => `tasks/${encodeURIComponent(task)}${rest}`;

async function readEvents(task: string, after: number, signal: AbortSignal): Promise<EventPage> {
  const { source, ...page } = await askExactly<EventPage>(pathOf(task, '/steps'), { after }, { signal });
  let texts: string[] | undefined;
  const steps = page.steps.map((event, i) => {
    if (event.kind !== 'question' || event.encoding || event.data === '') return event;
    texts ??= itemTexts(memberText(source, 'steps')!);
    return { ...event, source: memberText(texts[i], 'data')! };
  });
  return { ...page, steps };
}

async function readOn(name: string, last: FollowedTask | null, signal: AbortSignal): Promise<FollowedTask> {
  const { steps, ...page } = await readEvents(last?.task.address ?? name, last?.after ?? 0, signal);
  if (last === null) {
    const history = page.task.state === 'done' ? 'true' : '';
    const { input } = await askExactly<FollowedTask>(
      pathOf(page.task.address, '/input'),
      { history },
      { signal },
    );
    return { ...page, input, story: storyAfter(NO_STORY, steps) };
  }
  // A new task has taken the address, or the reader's rights have changed.
  if (page.task.createdAt !== last.task.createdAt || page.hidden !== last.hidden)
    return readOn(name, null, signal);
  return { ...page, input: last.input, story: storyAfter(last.story, steps) };
}

const isBehind = ({ task, after }: FollowedTask): boolean => after < task.steps;

async function catchUp(name: string, last: FollowedTask | null, signal: AbortSignal): Promise<FollowedTask> {
  const until = performance.now() + CATCH_UP;
  let next = await readOn(name, last, signal);
  while (isBehind(next) && performance.now() < until) next = await readOn(name, next, signal);
  return next;
}

/** Reads each event once. */
export function useTask(name: string): Polled<FollowedTask> {
  const { changes } = usePageState();
  const last = useRef<FollowedTask | null>(null);
  return usePoll(
    async (signal) => {
      const next = await catchUp(name, last.current, signal);
      if (!signal.aborted) last.current = next;
      return next;
    },
    (next) => (isBehind(next) ? 0 : hasEnded(next.task.state) ? INTERVAL : OPEN_INTERVAL),
    [changes],
  );
}

/** `event` is undefined if the broker has dropped it. */
export async function readEvent(address: string, n: number, signal: AbortSignal) {
  const { steps, ...page } = await readEvents(address, n - 1, signal);
  return { ...page, event: steps.find((event) => event.n === n) };
}

export function useRecord(address: string): Polled<{ task: TaskRecord }> {
  const { changes } = usePageState();
  return usePoll((signal) => ask(pathOf(address), {}, { signal }), INTERVAL, [address, changes]);
}

export function taskApi(signal?: AbortSignal): TaskApi {
  return (method, path, parameters) => ask(`tasks${path}`, parameters, { method, signal });
}

/** `limits` has the number of rows below each task that the reader has opened or closed. */
export function useRun(address: string, limits: Readonly<Record<string, number>>): Polled<Waterfall> {
  const { changes } = usePageState();
  const [reader] = useState(() => new RunReader(address));
  const requests = useRef(0);
  return usePoll(
    (signal) => {
      requests.current = 0;
      const api: TaskApi = (...request) => {
        requests.current++;
        return taskApi(signal)(...request);
      };
      return reader.read(api, (task) => limits[task], brokerTime);
    },
    ({ rows }) => {
      const isOpen = rows.some(({ record }) => record?.endedAt === null);
      return Math.max(isOpen ? OPEN_INTERVAL : INTERVAL, requests.current * PAUSE_PER_REQUEST);
    },
    [limits, changes],
  );
}
