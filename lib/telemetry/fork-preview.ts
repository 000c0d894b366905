/** Says what a fork would do again, for the command line and the dashboard. Browsers load this file. */
import { shortNameIn } from '../wire/promise-waits.js';
import { isStateWrite } from '../wire/state.js';
import type { ChildLink, TaskEvent, TaskRecord } from '../wire/task.js';
import { isTool, labelOf } from './checkpoint-labels.js';
import { counted } from './format.js';
import { type TaskApi, taskPath } from './task-api.js';

type Event = Pick<TaskEvent<unknown>, 'kind' | 'checkpoint' | 'usage' | 'data'>;

export interface ForkPreview {
  readonly task: TaskRecord;
  /** What the task has done from the cut on, such as `the tool send_mail (2 times)`. */
  readonly repeats: readonly string[];
}

/** `task` is an id or an address. */
export async function previewFork(api: TaskApi, task: string, before: number): Promise<ForkPreview> {
  const counts = new Map<string, number>();
  const only = 'checkpoint,child,usage';
  let first: TaskRecord | undefined;
  // Stops at the events that the first page knew of, because a running task keeps adding more.
  for (let after = before - 1; first === undefined || after < first.steps;) {
    const page = await api<{ task: TaskRecord; steps: Event[]; after: number }>(
      'GET',
      taskPath(first?.address ?? task, '/steps'),
      { after, only },
    );
    first ??= page.task;
    for (const deed of page.steps.flatMap(deedOf)) counts.set(deed, (counts.get(deed) ?? 0) + 1);
    after = page.steps.length === 0 ? first.steps : page.after;
  }
  const repeats = Array.from(counts, ([deed, n]) => (n === 1 ? deed : `${deed} (${counted(n, 'time')})`));
  return { task: first, repeats };
}

/** Names the work that an event records, if a fork would repeat it. */
function deedOf({ kind, checkpoint, usage, data }: Event): string[] {
  if (kind === 'child') return [`a subtask for ${(data as ChildLink).to}`];
  if (usage !== undefined) return [`a call of ${usage.model}`];
  if (checkpoint === undefined || checkpoint.until !== undefined) return [];
  if (isTool(checkpoint)) return [`the tool ${labelOf(checkpoint)}`];
  if (isStateWrite(checkpoint.name))
    return [`a write to the state ${shortNameIn(checkpoint.name).replace(/^\S+ |: .*/g, '')}`];
  return checkpoint.name.startsWith('@') ? [] : [`the step ${checkpoint.name}`];
}

export function showRepeats({ repeats }: ForkPreview, before: number): string {
  return repeats.length === 0
    ? `The task has stored no tool, step, subtask, model call or write to a state from event ${before} on.`
    : `From event ${before} on, the fork may repeat these, with new idempotency keys:`;
}
