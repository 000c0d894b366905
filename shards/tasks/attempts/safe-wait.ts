/** Waits until all that was written to a task so far is safe. */
import { MAX_SAFE_WAIT, type TaskAnswer } from '../../../lib/wire/task.js';
import type { Reply } from '../../live/control/task-query.js';
import { errorOfWrite, taskLeft, unavailable } from '../../stored/mailboxes/errors.js';
import type { TaskIndex } from '../index/task-index.js';
import type { Task, Watcher, Write } from '../life/task.js';

type Details = Partial<Pick<TaskAnswer, 'after' | 'isRepeat' | 'timeLeft' | 'onDemand'>>;
const NO_DETAILS: Details = {};

/** Answers with the task's record. The number of its latest event is the default for `after`. */
export function whenSafe(
  index: TaskIndex,
  task: Task,
  reply: Omit<Reply, 'pieces'>,
  details = NO_DETAILS,
): void {
  index.watchers.add(new SafeWait(task, reply, details));
}

/** Like `whenSafe`, for a caller that has more to do than to answer. */
export function untilSafe(index: TaskIndex, task: Task): Promise<void> {
  return new Promise((resolve, fail) => {
    const answer = (): boolean => {
      resolve();
      return false;
    };
    whenSafe(index, task, { answer, fail });
  });
}

class SafeWait implements Watcher {
  /** A write that is not safe after this time waits for a copy. The writer usually fails it before that. */
  readonly wait = MAX_SAFE_WAIT;
  readonly task: Task;
  heapAt = -1;
  readonly #write: Write | undefined;
  readonly #reply: Omit<Reply, 'pieces'>;
  readonly #details: Details;
  readonly #after: number;

  constructor(task: Task, reply: Omit<Reply, 'pieces'>, details: Details) {
    this.task = task;
    this.#write = task.writes.at(-1);
    this.#reply = reply;
    this.#details = details;
    this.#after = details.after ?? task.record.steps;
  }

  look(isDue: boolean): boolean {
    const { safe, isGone, record } = this.task;
    const { isSafe = true, result = null } = this.#write ?? {};
    if (isSafe && !isGone) {
      const { isRepeat, timeLeft, onDemand } = this.#details;
      this.#reply.answer({ task: safe!, steps: [], after: this.#after, isRepeat, timeLeft, onDemand });
    } else if (result !== null && result !== 'stored') this.#reply.fail(errorOfWrite(this.task.home, result));
    else if (isGone) this.#reply.fail(taskLeft(record));
    else if (isDue)
      this.#reply.fail(
        unavailable(`The disk or the copy of ${record.to} has not confirmed a write in time.`),
      );
    else return true;
    return false;
  }
}
