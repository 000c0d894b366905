/** What the home of a parent does for its subtasks by itself: it cancels them with the parent, and keeps them for its retry. */
import type { FlowbusError } from '../../../lib/errors.js';
import { isStopped } from '../../../lib/wire/stops.js';
import { type ChildLink, mailboxOfTask } from '../../../lib/wire/task.js';
import { type Caller, ignoreRefusal, type TaskQuery } from '../../live/control/task-query.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import { unavailable } from '../../stored/mailboxes/errors.js';
import { retriesOf } from '../attempts/stops.js';
import type { FinishedTasks } from '../finished/finished.js';
import { answerOf, type Forward, repeat, SMALL_ROOM } from '../forward.js';
import { hostBelow } from '../index/sticky.js';
import { lineageBelow, overBudgetOf } from '../life/budget-rules.js';
import { canRunAgain, hasFailedBy } from '../life/life.js';
import { jsonOf } from '../life/messages.js';
import type { Task } from '../life/task.js';

/** The subtasks that are called at a time. */
const AT_ONCE = 64;

export class Subtasks {
  readonly #forward: Forward;
  readonly #finished: FinishedTasks;

  constructor(forward: Forward, finished: FinishedTasks) {
    this.#forward = forward;
    this.#finished = finished;
  }

  /** Cancels the open subtasks of a task that has given up. A restart calls it again. */
  cancelAll(parent: Task): void {
    const children = hasGivenUp(parent) ? childrenOf(parent) : [];
    if (children.length === 0) return;
    void this.#finished.during(parent, 'cancelSubtasks', () =>
      inBatches(children, (child) => this.cancelOne(parent, child)),
    );
  }

  /** Refuses a retry while the subtasks of a spent budget are still being stopped. They would fail the new attempt. */
  checkStopped(parent: Task): void {
    if (parent.hasDuty('cancelSubtasks') && hasFailedBy(parent.record, 'budget'))
      throw unavailable(`The subtasks of ${parent.record.id} are finishing their last calls.`);
  }

  /**
   * Tells the homes of the subtasks that their parent runs again. With `resumes`, they retry all stopped tasks below it.
   * One try will do: a home that restarts keeps all subtasks, and the parent's replay resumes a stopped one too.
   */
  keepAll(parent: Task, resumes = retriesOf(parent).resumptions !== undefined): Promise<void> {
    // The subtasks of a parent that leaves its host must wait for its replay, which names the next host.
    const isMoving = parent.record.sticky?.status === 'left';
    const caller = {
      ...callerFor(parent, BUS_NAME),
      resumes: (resumes && !isMoving) || undefined,
      elsewhere: retriesOf(parent).elsewhere,
      sticky: hostBelow(parent),
    };
    return inBatches(childrenOf(parent), async (task) => {
      // This is the command `readSubtask` or `resumeSubtask`. Without `input`, it would mark a result as read.
      const call = { call: 'read', task, after: 0, input: true } as const;
      const query = { mailbox: mailboxOfTask(task)!, caller, call, room: SMALL_ROOM };
      await answerOf(this.#forward, query).catch(ignoreRefusal);
    });
  }

  /** Does nothing unless the parent has given up. */
  async cancelOne(parent: Task, child: string): Promise<void> {
    const mailbox = mailboxOfTask(child)!;
    // This subtask is removed together with its parent.
    if (parent.home.role.isClosed && mailbox === parent.record.to) return;
    const isLate = hasFailedBy(parent.record, 'deadline') || undefined;
    const query = (): TaskQuery => ({
      mailbox,
      caller: { ...callerFor(parent, BUS_NAME), isLate, overBudget: overBudgetOf(parent.record) },
      call: { call: 'step', task: child, kind: 'cancelled' },
      room: SMALL_ROOM,
    });
    // The next home of a mailbox that has moved takes this over.
    await repeat(async () => {
      if (!hasGivenUp(parent) || parent.home.role.isOutranked) return true;
      // A full disk is worth the wait too, or the subtask would run on.
      const isOver = (error: unknown): boolean => ignoreRefusal(error) ?? !(error as FlowbusError).retriable;
      return answerOf(this.#forward, query()).then(() => true, isOver);
    });
  }
}

function childrenOf({ timeline }: Task): string[] {
  return timeline.all
    .filter(({ kind }) => kind === 'child')
    .map(({ entry }) => jsonOf<ChildLink>(entry).address);
}

export async function inBatches<T>(subtasks: T[], visit: (subtask: T) => Promise<void>): Promise<void> {
  for (let at = 0; at < subtasks.length; at += AT_ONCE) {
    // A home on this shard answers at once, so thousands of subtasks would make one long cycle.
    if (at > 0) await new Promise((resolve) => setImmediate(resolve));
    await Promise.all(subtasks.slice(at, at + AT_ONCE).map(visit));
  }
}

/** The task has failed other than by a stop, or was cancelled, or an admin has removed its mailbox. */
function hasGivenUp({ safe, home }: Task): boolean {
  return (safe !== null && canRunAgain(safe) && !isStopped(safe)) || home.role.isClosed;
}

/** The caller of a command that the home of `parent` sends to a subtask. */
export function callerFor(parent: Task, name: string): Caller {
  const { address, depth, createdAt } = parent.record;
  const { round, isDurable } = parent.head;
  return {
    name,
    parent: { address, depth, createdAt, round, isDurable, lineage: lineageBelow(parent) },
  };
}
