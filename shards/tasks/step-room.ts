/** The room that a step may take when its mailbox or the journal is full. */
import type { StepKind } from '../../lib/wire/task.js';
import type { OwnKind } from '../mailboxes/mailbox-writer.js';
import type { Task } from './task.js';

/** A full mailbox takes every step but a note, or its running tasks could never end. `size` is that of its payload. */
export function roomOf(task: Task, kind: StepKind, isInParts: boolean, size: number): OwnKind {
  if (kind === 'note') return 'note';
  // Old text gives way only to a new step. So a task that holds about as much must go on, or none would ever free room.
  if (kind === 'text' || kind === 'progress') return size <= 2 * task.steps.streamBytes ? 'step' : 'stream';
  if (kind !== 'done') return isInParts ? 'stream' : 'step';
  // An unread result of a subtask never gives way. So it leaves room for the one that its parent waits for.
  if (task.isNeededByParent && !task.holdsUpParent) return 'stream';
  return isInParts ? 'result' : 'step';
}

/** Whose limit `stored` the parts of a step must fit. A parent frees no room until it gets the result that it waits for. */
export function payerOfParts(task: Task, kind: StepKind): string | null {
  return kind === 'done' && task.holdsUpParent ? null : task.record.asker;
}
