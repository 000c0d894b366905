/** The events that release 0.4.0 or an earlier one has stored: those of the runs before the checkpoint `RULES`. */
import { RULES } from '../../../wire/checkpoint-names.js';
import type { TaskEvent } from '../../../wire/task.js';
import { type Action, isToolIn } from './actions.js';

/** The times of events may be off by this much (ms). */
const CLOCK_SLACK = 100;

export class OldEvents {
  /** Whether such a release has begun the task. */
  isOldTask = false;
  isMarked = false;
  /** The number of the event behind the last of those runs. */
  last = 0;
  /** Calls of models that have failed, by the digests of their outlines. Only the status was stored. */
  readonly outages = new Map<string, { readonly n: number; readonly status: number }>();
  #lacksMark = false;

  /** Takes each event in turn. The whole run of the mark is new, because a subtask may overtake the mark. */
  note({ n, kind, checkpoint, usage }: TaskEvent): void {
    if (this.isMarked) return;
    if (checkpoint?.name === RULES) this.isMarked = true;
    else if (kind === 'begin' || kind === 'resumed') [this.last, this.isOldTask] = [n, this.#lacksMark];
    else
      this.#lacksMark ||=
        kind === 'suspended' || kind === 'child' || Boolean(checkpoint && (checkpoint.threw || usage));
  }

  /** Those releases did not list the actions inside a step, so the times decide. `began` is the event of `ENTERED`. */
  isInside({ key, n, at }: Action, event: TaskEvent, began: number = event.n): boolean {
    if (n >= event.n || isToolIn(key, '')) return false;
    const { name, ms } = event.checkpoint!;
    return isToolIn(key, name) || n > began || at > event.at - ms - CLOCK_SLACK;
  }
}
