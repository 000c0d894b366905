/**
 * Moves the finished tasks of a shard through their stages, see `Stage`. `#move` changes the stage, and keeps
 * the archiver's queues and the order of eviction in step with it.
 */

import { C } from '../../base/telemetry/counters.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Forward } from '../forward.js';
import { hasEnded } from '../life/life.js';
import type { Duty, Stage, Task } from '../life/task.js';
import { TaskSet } from '../life/task-set.js';
import { Eviction } from './eviction.js';

export class FinishedTasks {
  /** The tasks in these three stages, oldest first. */
  readonly queued = new TaskSet();
  readonly delayed = new TaskSet();
  readonly uncopied = new TaskSet();
  readonly eviction: Eviction;
  readonly #counters: Float64Array;
  readonly #onClosed: (task: Task) => void;
  #inMemory = 0;
  #inArchive = 0;

  /** `taskAge` is in milliseconds. `onClosed` hears of each task that becomes `queued` or `delayed`. */
  constructor(exchange: Exchange, taskAge: number, forward: Forward, onClosed: (task: Task) => void) {
    this.eviction = new Eviction(exchange, taskAge, forward);
    this.#counters = exchange.counters;
    this.#onClosed = onClosed;
  }

  /** The end of an open task is safe. Call `update` when its duties have begun. */
  beginClosing(task: Task): void {
    this.#move(task, 'closing');
  }

  /** Call this when a write to the task has begun or ended. Clean-ups and an account write to it, so they keep it `closing`. */
  update(task: Task): void {
    if (!isFinished(task)) return;
    if (!hasEnded(task.record)) this.#move(task, 'open');
    else if (
      task.writes.length > 0 ||
      task.hasDuty('submitCleanUps') ||
      task.hasDuty('keepAccount') ||
      task.awaitsRetry
    )
      this.#move(task, 'closing');
    else if (task.stage !== 'oversized') {
      this.#move(task, task.duties === null ? 'queued' : 'delayed');
      this.#onClosed(task);
    }
  }

  /** A message of the task has come from the journal or from another home, or ends its stop. The task must be closed anew. */
  reopen(task: Task): void {
    this.#move(task, 'open');
  }

  /** Keeps the task out of the archive until `work` is over. */
  async during(task: Task, duty: Duty, work: () => Promise<void>): Promise<void> {
    this.beginDuty(task, duty);
    await work();
    this.endDuty(task, duty);
  }

  beginDuty(task: Task, duty: Duty): void {
    task.duties = [...(task.duties ?? []), duty];
    this.update(task);
  }

  endDuty(task: Task, duty: Duty): void {
    const duties = task.duties!;
    duties.splice(duties.indexOf(duty), 1);
    if (duties.length === 0) task.duties = null;
    this.update(task);
  }

  /** A batch has not taken this task. */
  leaveInMemory(task: Task, stage: 'delayed' | 'uncopied' | 'oversized'): void {
    if (task.stage === 'queued') this.#move(task, stage);
  }

  queueDelayed(): void {
    for (const task of this.delayed) if (task.duties === null) this.#move(task, 'queued');
  }

  queueUncopied(): void {
    for (const task of this.uncopied) this.#move(task, 'queued');
  }

  forget(task: Task): void {
    this.#move(task, 'gone');
    this.eviction.forget(task);
  }

  /** Call this periodically. The metric of finished tasks includes the `archived` ones. */
  check(archived: number): void {
    this.#inArchive = archived;
    this.#counters[C.tasksFinished] = this.#inArchive + this.#inMemory;
    this.eviction.check();
  }

  #move(task: Task, stage: Stage): void {
    if (task.stage === stage) return;
    const wasClosed = task.isClosed;
    this.#count(task, -1);
    task.stage = stage;
    this.#count(task, 1);
    if (task.isClosed !== wasClosed) this.eviction.update(task);
    this.#counters[C.tasksFinished] = this.#inArchive + this.#inMemory;
  }

  #count(task: Task, change: 1 | -1): void {
    if (!isFinished(task)) return;
    this.#inMemory += change;
    const { stage } = task;
    const queue = stage === 'queued' || stage === 'delayed' || stage === 'uncopied' ? this[stage] : null;
    if (change === 1) queue?.add(task);
    else queue?.delete(task);
  }
}

function isFinished(task: Task): boolean {
  return task.stage === 'closing' || task.isClosed;
}
