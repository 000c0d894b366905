/** Follows one task, and reads the records of its relatives. */
import { useRef, useState } from 'preact/hooks';
import { hasEnded, type TaskRecord } from '../../../lib/wire/task.js';
import { ask, askExactly } from './api.js';
import { type Polled, usePoll, useRepeat } from './hooks.js';
import { usePageState } from './page-state.js';
import { type JsonBody, type JsonStep, NO_STORY, type Story, storyAfter } from './task-story.js';

/** Milliseconds. A task that has ended may still run again. */
const OPEN_INTERVAL = 500;
const INTERVAL = 3000;
/** A page that catches up reads for this long (ms) before it draws again. Drawing costs more than reading. */
const CATCH_UP = 1000;

interface StepPage {
  readonly task: TaskRecord;
  readonly steps: readonly JsonStep[];
  readonly after: number;
  readonly hidden?: true;
}

export interface FollowedTask extends Omit<StepPage, 'steps'> {
  /** Null if the task had already given it up when the page opened. */
  readonly input: JsonBody | null;
  readonly story: Story;
}

/** `task` is an address or an id. */
export const pathOf = (task: string, rest = ''): string => `tasks/${encodeURIComponent(task)}${rest}`;

async function readOn(name: string, last: FollowedTask | null, signal: AbortSignal): Promise<FollowedTask> {
  const path = pathOf(last?.task.address ?? name, '/steps');
  const { steps, ...page } = await askExactly<StepPage>(path, { after: last?.after ?? 0 }, { signal });
  if (last === null) {
    const { input } = await askExactly<FollowedTask>(pathOf(page.task.address, '/input'), {}, { signal });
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

/** Reads each step once. */
export function useTask(name: string): Polled<FollowedTask> {
  const { changes } = usePageState();
  const last = useRef<FollowedTask | null>(null);
  const [polled, setPolled] = useState<Polled<FollowedTask>>({});
  useRepeat(
    async (signal) => {
      const next = await catchUp(name, last.current, signal).catch((error: Error) => error);
      if (signal.aborted) return 0;
      if (next instanceof Error) {
        setPolled(({ data }) => ({ data, error: next }));
        return INTERVAL;
      }
      last.current = next;
      setPolled({ data: next });
      if (isBehind(next)) return 0;
      return hasEnded(next.task.state) ? INTERVAL : OPEN_INTERVAL;
    },
    [changes],
  );
  return polled;
}

/** By address. An error stands for a record that is gone, out of reach, or outside the reader's rights. */
export function useRecords(addresses: readonly string[]): ReadonlyMap<string, TaskRecord | Error> {
  const { changes } = usePageState();
  const read = async (address: string, signal: AbortSignal) => {
    const record = await ask<{ task: TaskRecord }>(pathOf(address), {}, { signal }).then(
      ({ task }) => task,
      (error: Error) => error,
    );
    return [address, record] as const;
  };
  const { data } = usePoll((signal) => Promise.all(addresses.map((one) => read(one, signal))), INTERVAL, [
    addresses.join(),
    changes,
  ]);
  return new Map(data);
}
