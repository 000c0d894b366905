/** How many events a task may have, and how much space an event may take when its mailbox or the journal is full. */
import { FlowbusError } from '../../../lib/errors.js';
import { showBytes } from '../../../lib/telemetry/format.js';
import { type Body, MAX_CHECKPOINT_BYTES, type TaskEventKind } from '../../../lib/wire/task.js';
import type { OwnKind } from '../../stored/mailboxes/mailbox-writer.js';
import { hasEnded } from '../life/life.js';
import { sizeOfBody } from '../life/messages.js';
import type { Task } from '../life/task.js';

/** Checkpoints, questions, answers, notes and subtasks of one task. */
const MAX_LASTING_EVENTS = 20_000;

export function checkEventCount({ timeline, writes, record }: Task): void {
  const remedy = hasEnded(record)
    ? 'Submit the remaining work as a new task. A retry with fresh would run all its finished steps and tools again.'
    : 'Make its steps larger, or split its work into subtasks.';
  if (timeline.lasting + writes.length >= MAX_LASTING_EVENTS)
    throw new FlowbusError(
      'TASK_FULL',
      `The task ${record.id} has ${MAX_LASTING_EVENTS} checkpoints, questions, answers, notes and subtasks. ${remedy}`,
    );
}

export function checkCheckpointBytes({ timeline, record }: Task, body: Body): void {
  if (timeline.checkpointBytes + sizeOfBody(body) > MAX_CHECKPOINT_BYTES)
    throw new FlowbusError(
      'TASK_FULL',
      `The checkpoints of the task ${record.id} would exceed ${showBytes(MAX_CHECKPOINT_BYTES)}. Store large values elsewhere, and return their address from the step.`,
    );
}

/** A full mailbox takes the events that a task needs, or it could never end. `size` is that of the payload. */
export function spaceFor(
  index: { readonly isArchiving: boolean },
  task: Task,
  kind: TaskEventKind,
  isInParts: boolean,
  size: number,
): OwnKind {
  if (kind === 'note') return mayAwaitNote(task) ? 'step' : 'note';
  const isText = kind === 'text' || kind === 'progress';
  if (!isText && kind !== 'done') return 'step';
  // Checkpoints and subtasks may have taken the journal far beyond its limit, and only their end changes that.
  if (task.footprint !== null || (task.record.parent !== null && index.isArchiving)) return 'step';
  // Only a new event drops old text. So a task must be able to replace what it has, or no space would ever be freed.
  if (isText) return size <= 2 * task.timeline.streamBytes ? 'step' : 'stream';
  // Without the archive, an unread result of a subtask stays. So it must leave space for the one that its parent waits for.
  if (task.isNeededByParent && !task.holdsUpParent) return 'stream';
  return isInParts ? 'result' : 'step';
}

/** A begun task may wait for a note, so a full mailbox takes one note after each of its other events. */
function mayAwaitNote({ record, timeline, writes }: Task): boolean {
  return record.startedAt !== null && (writes.at(-1)?.mark ?? timeline.all.at(-1))?.kind !== 'note';
}

/** Whose limit `stored` the parts of an event must fit. A parent frees no space until it gets the result that it waits for. */
export function payerOfParts(task: Task, kind: TaskEventKind): string | null {
  return kind === 'done' && task.holdsUpParent ? null : task.record.asker;
}
