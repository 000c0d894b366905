/**
 * One open read: a subscription to the events of a task behind `after`. Without `follow`, it ends with its first answer.
 * So does a read that is more than a frame behind. Its caller then sets its own pace, page by page.
 */
import { FlowbusError } from '../../../lib/errors.js';
import type { ReadCall } from '../../../lib/wire/calls/tasks.js';
import { TASK_MARGIN, type TaskRecord } from '../../../lib/wire/task.js';
import type { Caller, Reply, TaskQuery } from '../../live/control/task-query.js';
import { taskLeft } from '../../stored/mailboxes/errors.js';
import { isAllowed, isHeldBy, lost, owns } from '../attempts/access.js';
import type { TaskIndex } from '../index/task-index.js';
import { hasEnded } from '../life/life.js';
import type { Task, Watcher } from '../life/task.js';
import { type AwaitedText, needsStoredText } from './text-on-demand.js';

export class Follower implements Watcher {
  readonly task: Task;
  readonly wait: number;
  heapAt = -1;
  readonly #index: TaskIndex;
  readonly #awaitedText: AwaitedText;
  readonly #caller: Caller;
  readonly #call: ReadCall;
  readonly #room: number;
  readonly #reply: Reply;
  readonly #isAsker: boolean;
  readonly #isLive: boolean;
  readonly #needsStoredText: boolean;
  #after: number;
  /** The record at its last look. */
  #seen: TaskRecord | null = null;
  /** The bytes of the task's packed pieces that it has had since the record last changed. */
  #shown = 0;
  #isEnded = false;

  constructor(
    index: TaskIndex,
    task: Task,
    { caller, call, room }: TaskQuery & { call: ReadCall },
    reply: Reply,
    awaitedText: AwaitedText,
  ) {
    this.#awaitedText = awaitedText;
    this.task = task;
    // A read that follows gets a heartbeat after each wait. Reads that began together must not all get theirs in one cycle.
    this.wait = (call.wait ?? 0) * (call.follow ? 1 - Math.random() / 2 : 1);
    this.#index = index;
    this.#caller = caller;
    this.#call = call;
    this.#room = room - TASK_MARGIN;
    this.#reply = reply;
    this.#isAsker = call.run === undefined && owns(caller, task.record);
    this.#isLive = call.follow === true && call.live === true;
    this.#needsStoredText = needsStoredText(call, task);
    this.#after = call.after;
    task.readers += Number(this.#isAsker);
  }

  /** Ends the read at its next look, if `ender` has opened it with this tag. */
  endIfTagged(ender: Caller, tag: number): void {
    this.#isEnded ||= this.#call.tag === tag && this.#caller.name === ender.name;
  }

  look(isDue: boolean): boolean {
    const { task } = this;
    const { run } = this.#call;
    if (task.isGone) this.#reply.fail(taskLeft(task.record));
    else if (run !== undefined && !isHeldBy(task, this.#caller, run)) {
      // The journal may yet refuse the event that has ended the attempt.
      if (task.writes.length > 0) return true;
      this.#reply.fail(lost(task));
    } else if (this.#isEnded) this.#reply.answer({ task: task.safe!, steps: [], after: this.#after });
    else if (!isAllowed(this.#caller, task.record, 'read'))
      this.#reply.fail(new FlowbusError('UNKNOWN_TASK'));
    else if (this.#pushEvents(isDue) && this.#pushPieces()) return true;
    task.readers -= Number(this.#isAsker);
    return false;
  }

  /** Both return whether the read stays open. */
  #pushEvents(isDue: boolean): boolean {
    const { task } = this;
    const record = task.safe!;
    const isNews = record !== this.#seen;
    if (!isNews && !isDue) return true;
    this.#seen = record;
    const isOver = hasEnded(record);
    // A follower may come from the other side of a partition, where the task had more events.
    if (isOver && this.#after > record.steps) this.#after = record.steps - 1;
    const { steps, after } = task.timeline.read(this.#after, this.#call, this.#room);
    this.#after = steps.length > 0 ? after : Math.max(after, record.steps);
    // Pieces have no record, so a live follower needs the latest one first.
    if (steps.length === 0 && !isOver && !isDue && !this.#isLive) return true;
    const isUpToDate = this.#after >= record.steps;
    if (this.#isAsker && isOver && isUpToDate && record.steps === task.record.steps)
      this.#index.markRead(task);
    const more = (this.#call.follow && isUpToDate && !isOver) || undefined;
    if (isNews) this.#shown = 0;
    return this.#reply.answer({ task: record, steps, after: this.#after, more }) && more === true;
  }

  #pushPieces(): boolean {
    const { liveText } = this.task;
    if (liveText === null || liveText.size === 0) return true;
    if (this.#needsStoredText && liveText.isOnDemand) this.#awaitedText.storeSoon(this.task);
    while (this.#isLive && this.#shown < liveText.size) {
      const packed = liveText.from(this.#shown, this.#room);
      const outcome = this.#reply.pieces(packed);
      if (outcome === false) return false;
      if (outcome === 'later') {
        this.#awaitedText.sendSoon(this.task);
        break;
      }
      this.#shown += packed.length;
    }
    return true;
  }
}
