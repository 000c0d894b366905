/**
 * Submits each clean-up of a task once. A task that has ended stays in its mailbox until all its clean-ups
 * are stored, so a restart or a takeover submits them again, and finds them by their addresses. Then the task gets a
 * mark, because the record of a clean-up may leave before that of the task does.
 */
import { FlowbusError } from '../../../lib/errors.js';
import { ignoreRefusal } from '../../live/control/task-query.js';
import { untilSafe } from '../attempts/safe-wait.js';
import type { FinishedTasks } from '../finished/finished.js';
import { answerOf, type Forward, repeat, SMALL_ROOM } from '../forward.js';
import { hostBelow } from '../index/sticky.js';
import type { TaskIndex } from '../index/task-index.js';
import { lineageBelow } from '../life/budget-rules.js';
import { type CleanUp, cleanUpOf } from '../life/clean-up-events.js';
import type { Task } from '../life/task.js';
import type { KeptEvent } from '../life/timeline.js';

export class CleanUps {
  /** Null until the shard has opened its connections. */
  createMailbox: ((name: string) => Promise<void> | undefined) | null = null;
  readonly #forward: Forward;
  readonly #finished: FinishedTasks;
  /** Why the latest submission of one of the task's clean-ups has failed. */
  readonly #problems = new WeakMap<Task, string>();

  constructor(forward: Forward, finished: FinishedTasks) {
    this.#forward = forward;
    this.#finished = finished;
  }

  /** Call this when the end of a task is safe. */
  submit(index: TaskIndex, task: Task): void {
    const due = task.dueCleanUps;
    if (due.length === 0 || task.hasDuty('submitCleanUps') || index.hasSubmittedCleanUps(task)) return;
    void this.#finished.during(task, 'submitCleanUps', () => this.#submitAll(index, task, due));
  }

  /** A task whose clean-ups are due can only start over, and only once they are submitted. Throws otherwise. */
  checkRetry(index: TaskIndex, task: Task, isFresh: boolean): void {
    const { id } = task.record;
    if (task.dueCleanUps.length === 0) return;
    if (!isFresh)
      throw new FlowbusError(
        'TASK_CLEANED_UP',
        `The task ${id} has a clean-up, so it can only start over. A retry with fresh repeats every step and tool, also those that were not undone.`,
      );
    if (task.hasDuty('submitCleanUps') || !index.hasSubmittedCleanUps(task))
      throw new FlowbusError(
        'MAILBOX_UNAVAILABLE',
        `The clean-up of the task ${id} is not submitted yet. ${this.#problems.get(task) ?? 'Try again in a moment.'}`,
      );
  }

  async #submitAll(index: TaskIndex, task: Task, due: readonly KeptEvent[]): Promise<void> {
    const left = new Set(due);
    await repeat(async () => {
      // The clean-ups for one target keep their order, and hold up no others.
      const refusing = new Set<string>();
      for (const event of left) {
        const cleanUp = cleanUpOf(event.entry);
        if (!refusing.has(cleanUp.call.to) && (await this.#trySubmit(task, cleanUp))) left.delete(event);
        else refusing.add(cleanUp.call.to);
      }
      // The next home of its mailbox takes this over, unless an admin has deleted the task.
      if (task.isGone) return true;
      if (left.size > 0) return false;
      index.markCleanUpsSubmitted(task);
      await untilSafe(index, task);
      return true;
    });
    this.#problems.delete(task);
  }

  async #trySubmit(task: Task, { address: cleanUp, asker, call }: CleanUp): Promise<boolean> {
    const { address, depth, createdAt } = task.record;
    // Without a `round`, no repeat runs a failed clean-up again.
    const parent = { address, depth, createdAt, lineage: { ...lineageBelow(task), hasBudget: undefined } };
    const caller = { name: asker, parent, cleanUp, sticky: hostBelow(task) };
    try {
      await answerOf(this.#forward, { mailbox: call.to, caller, call, room: SMALL_ROOM });
      return true;
    } catch (error) {
      if (!(error instanceof FlowbusError)) throw error;
      this.#problems.set(task, error.message);
      // The registration has created the mailbox, but that may be long ago.
      if (error.code === 'NO_MAILBOX') await this.createMailbox?.(call.to)?.catch(ignoreRefusal);
      return false;
    }
  }
}
