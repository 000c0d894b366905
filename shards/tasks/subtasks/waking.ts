import type { EventCall } from '../../../lib/wire/calls/tasks.js';
import type { Suspension, Wait } from '../../../lib/wire/task.js';
import { DeadlineHeap } from '../../base/queues/deadline-heap.js';
import { ignoreRefusal } from '../../live/control/task-query.js';
import type { FinishedTasks } from '../finished/finished.js';
import { type Forward, watchSubtask } from '../forward.js';
import type { Waits } from '../index/promise-waits.js';
import { asksAfter, dueAt, hasEnded, isAsking, isOpenQuestion, isSuspended } from '../life/life.js';
import { jsonOf } from '../life/messages.js';
import type { Sleeper, Task } from '../life/task.js';
import { ParentNews } from './parent-news.js';

/** Nobody tells of a subtask that was lost with its mailbox. So the parent's home looks again after this time (ms). */
const LOOK_AGAIN = 1_800_000;
/** The pause (ms) after a home has not answered. */
const RETRY = 1000;
/** A replay is costly. So when a subtask ends, its parent waits this long (ms) for the others. */
const GATHER = 1000;
/** The parents whose subtasks are read at a time, one after another. */
const MAX_LOOKS = 64;

/** The suspension that a worker asks for. What it waits for may have come while its call was under way. */
export function suspensionOf(
  task: Task,
  { waits, ms }: EventCall,
  now: number,
  promiseWaits: Pick<Waits, 'find'>,
): Suspension {
  const isOver = ({ for: kind, n, name }: Wait): boolean => {
    if (kind === 'answer') return !isOpenQuestion(task.record, n);
    if (kind === 'note') return notesAfter(task, n!) > 0;
    if (kind === 'promise') return promiseWaits.find(task, name ?? '') === undefined;
    // A worker must not learn of a foreign task through its own task's wake.
    if (kind === 'subtask') return task.timeline.numberOf(name!) === undefined;
    return kind === 'worker' || ms === undefined;
  };
  if (waits!.length === 0 || waits!.some(isOver)) return dueAt(now);
  // Parallel branches reach their waits in any order.
  const kinds = [...new Set(waits!.map((wait) => wait.for))].sort();
  return { for: kinds, until: ms === undefined ? null : now + ms };
}

/** Counts the notes behind the event `after`, safe or not. */
export function notesAfter({ timeline, writes }: Task, after: number): number {
  const unsafe = writes.filter(({ mark }) => mark.kind === 'note');
  return unsafe.length + timeline.all.filter(({ kind, n }) => kind === 'note' && n > after).length;
}

export class Waking {
  readonly #forward: Forward;
  readonly #now: () => number;
  readonly #news: ParentNews;
  /** The sleepers that wait for subtasks, by the time of their next look. */
  readonly #due = new DeadlineHeap<Sleeper>();
  #looks = 0;

  /** `now` reads the wall clock. */
  constructor(forward: Forward, finished: FinishedTasks, now: () => number) {
    this.#forward = forward;
    this.#now = now;
    this.#news = new ParentNews(forward, finished);
  }

  /** Call this when all events of a task are safe. */
  follow(task: Task): void {
    const { record } = task;
    if ((task.head.hasDurableParent || task.isAwaited) && (isAsking(record) || hasEnded(record)))
      this.#news.add(task);
    if (!isSuspended(record)) {
      if (!hasEnded(record) && task.sleeper !== null) this.#wake(task);
      this.forget(task);
      return;
    }
    const event = task.timeline.all.findLast(({ kind }) => kind === 'suspended');
    const job = task.findJob();
    if (event === undefined || job === null) return;
    const wait = (record.suspended!.until ?? Number.POSITIVE_INFINITY) - this.#now();
    if (task.sleeper?.n !== event.n) {
      this.forget(task);
      const children = jsonOf<{ waits: Wait[] }>(event.entry).waits.filter((one) => one.for === 'subtask');
      task.sleeper = { task, n: event.n, children, wakeAt: Number.POSITIVE_INFINITY, heapAt: -1 };
      task.home.mailbox.suspend(job, performance.now() + wait);
      if (children.length > 0 && wait > 0) this.#due.push(task.sleeper, 0);
    }
    if (wait <= 0) this.#wake(task);
  }

  /** These subtasks of `parent` have ended, or ask a question. */
  heard(parent: Task, news: readonly string[]): void {
    const { sleeper } = parent;
    if (!sleeper?.children.some(({ name }) => news.includes(name!))) return;
    // The handler may have seen this question already. So read the subtask's record before waking the parent.
    this.#due.delete(sleeper);
    this.#due.push(sleeper, 0);
    this.check();
  }

  forget(task: Task): void {
    if (task.sleeper !== null) this.#due.delete(task.sleeper);
    task.sleeper = null;
  }

  /** Call this periodically. */
  check(): void {
    this.#news.check();
    while (this.#looks < MAX_LOOKS) {
      const sleeper = this.#due.pop(performance.now());
      if (sleeper === null) return;
      void this.#look(sleeper);
    }
  }

  #wake(task: Task): void {
    const job = task.findJob();
    task.sleeper!.children = [];
    if (job !== null) task.home.mailbox.wake(job, this.#now());
  }

  async #look(sleeper: Sleeper): Promise<void> {
    const { task } = sleeper;
    const isCurrent = (): boolean => task.sleeper === sleeper && !task.isGone;
    let pause = LOOK_AGAIN;
    let isOver = performance.now() >= sleeper.wakeAt;
    let open = sleeper.children.length;
    this.#looks++;
    for (const { name, n = Number.POSITIVE_INFINITY } of sleeper.children) {
      if (isOver || !isCurrent()) break;
      try {
        const child = await watchSubtask(this.#forward, name!);
        if (child === null || hasEnded(child)) {
          sleeper.wakeAt = Math.min(sleeper.wakeAt, performance.now() + GATHER);
          isOver = --open === 0;
        } else isOver = asksAfter(child, n);
      } catch (error) {
        ignoreRefusal(error);
        pause = RETRY;
      }
    }
    if (isCurrent() && isOver) this.#wake(task);
    else if (isCurrent() && !this.#due.has(sleeper))
      this.#due.push(sleeper, Math.min(performance.now() + pause, sleeper.wakeAt));
    // Reads on this shard answer within the cycle. So the next looks wait for a later cycle, to keep this one short.
    if (--this.#looks === 0) setImmediate(() => this.check());
  }
}
