/** The subtasks that a mailbox has taken although it was full. A parent cannot end without them, so it may have a few. */
import { FlowbusError } from '../../../lib/errors.js';
import type { Task } from '../life/task.js';

/** The bytes of each parent's subtasks. A subtask counts as 64 KiB at least, so a parent has 64 at most. */
const PER_PARENT = 4 * 1024 * 1024;
const LEAST_SIZE = 64 * 1024;

export class Overdrafts {
  readonly #bySubtask = new Map<Task, number>();
  /** By the address of the parent. */
  readonly #byParent = new Map<string, number>();

  /** Throws JOURNAL_FULL if the parent must wait for its earlier subtasks. Workers repeat their call after that error. */
  check(parent: string, mailbox: string): void {
    if ((this.#byParent.get(parent) ?? 0) < PER_PARENT) return;
    throw new FlowbusError(
      'JOURNAL_FULL',
      `The mailbox ${mailbox} has no room for more subtasks of this task. Try again when its earlier ones have ended.`,
    );
  }

  /** `size` is that of the subtask's input. */
  add(subtask: Task, size: number): void {
    const parent = subtask.record.parent!;
    const counted = Math.max(LEAST_SIZE, size);
    this.#bySubtask.set(subtask, counted);
    this.#byParent.set(parent, (this.#byParent.get(parent) ?? 0) + counted);
  }

  /** The task has stored an event that lasts, has ended, or has left the index. */
  delete(task: Task): void {
    const counted = this.#bySubtask.size === 0 ? undefined : this.#bySubtask.get(task);
    if (counted === undefined) return;
    const parent = task.record.parent!;
    const left = this.#byParent.get(parent)! - counted;
    this.#bySubtask.delete(task);
    if (left > 0) this.#byParent.set(parent, left);
    else this.#byParent.delete(parent);
  }
}
