/**
 * The task's side of a named budget. Its home reserves tokens for the worker, reports the task's own usage, and frees
 * the reservations of an attempt that has ended. shards/tasks/budgets/rules.ts says why each call counts once.
 */
import { FlowbusError } from '../../../lib/errors.js';
import { backoff, jittered, sleep } from '../../../lib/repeating.js';
import {
  type BudgetOutcome,
  type BudgetRequest,
  RESERVATION_AGE,
  type Report,
} from '../../live/control/queries/budgets.js';
import type { Tally } from '../../live/control/task-query.js';
import { unavailable } from '../../stored/mailboxes/errors.js';
import type { Home } from '../../stored/mailboxes/home.js';
import { askerOfTree } from '../../stored/marks/mark.js';
import { untilSafe } from '../attempts/safe-wait.js';
import type { FinishedTasks } from '../finished/finished.js';
import { repeat } from '../forward.js';
import type { TaskIndex } from '../index/task-index.js';
import { confirmHome } from '../life/confirming.js';
import { isRunning } from '../life/life.js';
import { totalOf } from '../life/tallies.js';
import type { Task } from '../life/task.js';

/** The home asks the budget again after these pauses (ms). After `LONGEST_WAIT`, the worker has to repeat its read. */
const FIRST_PAUSE = 20;
const LONGEST_PAUSE = 500;
const LONGEST_WAIT = 5000;

/** The attempt of each task whose call waits for its budget. */
const waits = new WeakMap<Task, string>();

export function waitsForBudget(task: Task): boolean {
  return waits.has(task) && waits.get(task) === runOf(task);
}

export class NamedBudgets {
  /** The shard sets this when it has opened its connections. */
  ask: (request: BudgetRequest) => Promise<BudgetOutcome> = () =>
    Promise.reject(unavailable('The shard is starting.'));
  readonly #finished: FinishedTasks;
  readonly #indexes: ReadonlyMap<Home, TaskIndex>;
  /** Keyed by a task: the attempt after whose end the budget needs one more report. With '', the report is due at once. */
  readonly #unclosed = new WeakMap<Task, string>();
  readonly #reports = new Map<Task, Promise<void>>();

  constructor(finished: FinishedTasks, indexes: ReadonlyMap<Home, TaskIndex>) {
    this.#finished = finished;
    this.#indexes = indexes;
  }

  /** Resolves when the budget has granted the wish. Rejects with BUDGET_SPENT, or with MAILBOX_UNAVAILABLE for a repeat. */
  async reserve(index: TaskIndex, task: Task, run: string, wish: NonNullable<Report['wish']>): Promise<void> {
    const name = task.record.budget!.name!;
    const wants = wish === 'guess' || wish.tokens > 0;
    const end = performance.now() + LONGEST_WAIT;
    try {
      for (let tries = 0; performance.now() < end; tries++) {
        // The budget must get the usage of a call no later than the end of its reservation.
        await untilSafe(index, task);
        if (runOf(task) !== run) break;
        const { budget, mustWait } = await this.#send(task, wish);
        if (budget === null && wants) throw erased(name);
        if (!mustWait) {
          if (wants) waits.delete(task);
          return;
        }
        waits.set(task, run);
        await sleep(jittered(backoff(tries, FIRST_PAUSE, LONGEST_PAUSE)), { ref: false });
      }
      throw unavailable(`Running calls have reserved the rest of the budget ${name}.`);
    } catch (error) {
      if (wants && (error as FlowbusError).retriable) waits.set(task, run);
      else if (wants) waits.delete(task);
      throw error;
    } finally {
      void this.report(task);
    }
  }

  /** Call this for a task that comes from the journal or from another home. Its budget may hold a reservation. */
  restored(task: Task, now: number): void {
    const { budget, attempts, updatedAt } = task.record;
    if (budget?.name === undefined) return;
    if (attempts > 0 && (isRunning(task.record) || now - updatedAt < RESERVATION_AGE))
      this.#unclosed.set(task, '');
    void this.report(task);
  }

  /** Call this after each change of a task. Resolves when the budget has heard of it. */
  report(task: Task): Promise<void> | undefined {
    if (task.record.budget?.name === undefined) return undefined;
    const index = this.#indexes.get(task.home);
    if (index !== undefined && !this.#reports.has(task) && this.#isDue(task))
      this.#reports.set(
        task,
        this.#finished.during(task, 'reportUsage', () => this.#reportAll(index, task)),
      );
    return this.#reports.get(task);
  }

  #isDue(task: Task): boolean {
    return isUnsettled(task) || (this.#unclosed.has(task) && this.#unclosed.get(task) !== runOf(task));
  }

  async #reportAll(index: TaskIndex, task: Task): Promise<void> {
    await repeat(async () => {
      // The next home of a mailbox that has moved reports again.
      while (index === this.#indexes.get(task.home) && this.#isDue(task)) {
        const settled = isUnsettled(task) ? ownTally(task)!.models : null;
        await this.#send(task);
        // The task was deleted or evicted, which refunds nothing.
        if (task.isGone) break;
        if (settled === null) continue;
        index.addTally(task, { ...task.tallyOf(task.record.address)!, settled });
        await untilSafe(index, task);
      }
      this.#reports.delete(task);
      return true;
    });
  }

  async #send(task: Task, wish?: Report['wish']): Promise<BudgetOutcome> {
    const { address, createdAt, budget } = task.record;
    const { models = {}, settled = {} } = ownTally(task) ?? {};
    const run = runOf(task);
    const hasNews = isUnsettled(task);
    let isLast = run === undefined && !hasNews;
    if (isLast) this.#unclosed.delete(task);
    try {
      // A home that was cut off could repeat a report long after its successor has settled it.
      if (hasNews && task.home.notice.placement) await confirmHome(task.home);
      const key = { owner: askerOfTree(task.head), name: budget!.name! };
      return await this.ask({
        action: 'report',
        ...key,
        task: `${address} ${createdAt}`,
        run,
        models,
        settled,
        wish,
      });
    } catch (error) {
      isLast = false;
      throw error;
    } finally {
      if (!isLast) this.#unclosed.set(task, run ?? '');
    }
  }
}

function runOf(task: Task): string | undefined {
  return isRunning(task.record) && !task.isGone ? task.head.run : undefined;
}

/** Only a safe tally may be reported. */
function ownTally({ tallies, record }: Task): Tally | undefined {
  return tallies?.all.get(record.address)?.tally;
}

function isUnsettled(task: Task): boolean {
  const tally = ownTally(task);
  return tally !== undefined && totalOf(tally.models).calls > totalOf(tally.settled ?? {}).calls;
}

function erased(name: string): FlowbusError {
  return new FlowbusError(
    'BUDGET_SPENT',
    `The budget of this task is spent: ${name} was deleted, or has expired. Retry the task with a budget.`,
  );
}
