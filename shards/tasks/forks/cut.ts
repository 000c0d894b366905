/** The *cut* of a fork divides the work of its source: the fork keeps what came before, and repeats the rest. */
import { STATE } from '../../../lib/wire/checkpoint-names.js';
import { timeOfEnd } from '../../../lib/wire/fork.js';
import { isStateWrite, nameAfterRetry } from '../../../lib/wire/state.js';
import { endsTask, type TaskRecord } from '../../../lib/wire/task.js';
import { readMark } from '../../stored/marks/mark.js';
import { isOver } from '../life/life.js';
import type { Task } from '../life/task.js';
import type { KeptEvent } from '../life/timeline.js';

/** What the copies of shared states need to know. */
export interface Cut {
  readonly source: TaskRecord;
  readonly fork: TaskRecord;
  readonly at: number;
  /** The fork has these checkpoints of calls to states. See `nameAfterRetry`. */
  readonly checkpoints: ReadonlySet<string>;
  /** It has copies of these subtasks. They are named by the digits of their addresses. */
  readonly subtasks: ReadonlySet<string>;
  readonly isDurable: boolean;
  /** The source has written to a state from the cut on. */
  readonly hasWritten: boolean;
}

export function eventsBefore({ timeline }: Task, before: number): KeptEvent[] {
  return timeline.all.filter(({ n, kind }) => n < before && !endsTask(kind));
}

export function timeOfCut({ timeline }: Task, before: number, now: number): number {
  return timeline.all.find(({ n }) => n >= before)?.at ?? now;
}

export function hasEndedBy(subtask: TaskRecord, at: number): boolean {
  return isOver(subtask) && timeOfEnd(subtask)! <= at;
}

export function cutOf(source: Task, fork: TaskRecord, at: number): Omit<Cut, 'subtasks'> {
  const { before } = fork.forkOf!;
  const checkpoints = new Set<string>();
  let freshAt = 0;
  for (const { n, kind, entry, checkpoint } of eventsBefore(source, before)) {
    if (kind === 'retry' && readMark(entry)?.fresh) freshAt = n;
    if (checkpoint?.name.startsWith(STATE)) checkpoints.add(nameAfterRetry(freshAt, checkpoint.name));
  }
  const hasWritten = source.timeline.all.some(
    ({ n, checkpoint }) => n >= before && checkpoint && isStateWrite(checkpoint.name),
  );
  return { source: source.record, fork, at, checkpoints, isDurable: !!source.head.isDurable, hasWritten };
}
