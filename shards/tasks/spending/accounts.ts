/**
 * Adds up usage over a tree of tasks, and enforces its budgets. A root keeps an *account*, and so does a subtask with a
 * budget of its own. Each task sends its tally to the nearest account above it, which stores it and passes it on.
 * Under a budget, each model call and each new subtask first needs the consent of those accounts.
 */
import { FlowbusError } from '../../../lib/errors.js';
import { sleep } from '../../../lib/repeating.js';
import type { ReadCall } from '../../../lib/wire/calls/tasks.js';
import { isStopped } from '../../../lib/wire/stops.js';
import { hasLimit, MAX_TREE, tokensLeft } from '../../../lib/wire/usage.js';
import { C } from '../../base/telemetry/counters.js';
import type { Charge, Reply } from '../../live/control/task-query.js';
import { taskLeft, unavailable } from '../../stored/mailboxes/errors.js';
import { untilSafe } from '../attempts/safe-wait.js';
import type { FinishedTasks } from '../finished/finished.js';
import { chargeAccount, type Forward, recordOf, repeat } from '../forward.js';
import type { TaskIndex } from '../index/task-index.js';
import { accountAbove, budgetClosed, checkSubtask, checkTokens, keepsAccount } from '../life/budget-rules.js';
import { canRunAgain, hasEnded, isInSameState } from '../life/life.js';
import { replaces } from '../life/tallies.js';
import type { Task } from '../life/task.js';
import type { NamedBudgets } from './named-budgets.js';

/** A worker waits at most this long (ms) until the accounts have its usage. */
const REPORT_WAIT = 1000;

export class Accounts {
  readonly #forward: Forward;
  readonly #counters: Float64Array;
  /** The tasks whose tally is on its way up. */
  readonly #reports = new Map<Task, Promise<void>>();
  readonly #finished: FinishedTasks;
  readonly named: NamedBudgets;

  constructor(forward: Forward, finished: FinishedTasks, named: NamedBudgets, counters: Float64Array) {
    this.named = named;
    this.#finished = finished;
    this.#counters = counters;
    this.#forward = forward;
  }

  /** Asks all budgets for one more model call, or for the subtask `child`. Resolves like `charge`, or rejects with BUDGET_SPENT. */
  admit(index: TaskIndex, task: Task, child?: string): Promise<number> {
    const of = child ?? task.record.address;
    const tally = task.tallies?.all.get(of)?.tally ?? { of, models: {} };
    const wants = child === undefined ? 'call' : 'subtask';
    return this.#noteRefusal(task, this.charge(index, task, { tally, wants }));
  }

  /** Like `admit`, for a read that asks for a model call, or ends the reservation of one. A named budget comes last. */
  async admitCall(index: TaskIndex, task: Task, { spends, reserve }: ReadCall): Promise<number> {
    const { run } = task.head;
    const left = spends ? await this.admit(index, task) : Number.POSITIVE_INFINITY;
    if (task.record.budget?.name === undefined || (spends && reserve?.tokens === 0)) return left;
    await this.#noteRefusal(task, this.named.reserve(index, task, run!, reserve ?? 'guess'));
    return left;
  }

  async #noteRefusal<T>(task: Task, consent: Promise<T>): Promise<T> {
    const { run } = task.head;
    try {
      return await consent;
    } catch (error) {
      if (error instanceof FlowbusError && error.code === 'BUDGET_SPENT') {
        task.overBudget = { run, message: error.message, wasRefused: true };
        this.#counters[C.budgetRefusals]++;
      }
      throw error;
    }
  }

  /** Takes a charge to the account of `task`, if it keeps one, and to all above. Resolves with the tokens that those above have left. */
  async charge(index: TaskIndex, task: Task, charge: Charge): Promise<number> {
    if (keepsAccount(task.record)) await this.#enter(index, task, charge);
    const above = accountAbove(task);
    const isAsked = above !== null && (!charge.wants || task.head.lineage?.hasBudget);
    const record = isAsked ? await chargeAccount(this.#forward, above, charge) : {};
    if (record === null && charge.wants) throw budgetClosed(null);
    return tokensLeft(record ?? {});
  }

  async #enter(index: TaskIndex, task: Task, { tally, wants }: Charge): Promise<void> {
    // A new state takes effect when no write is open. A stream of tallies behind it could put off a cancel for ever.
    while (changesState(task)) await untilSafe(index, task);
    const { record } = task;
    if (task.isGone) throw taskLeft(record);
    if (wants && canRunAgain(record) && !isStopped(record)) throw budgetClosed(record);
    const isKept = task.hasDuty('keepAccount') || (task.awaitsRetry && task.stage !== 'archived');
    if (hasEnded(record) && !isKept) {
      if (task.stage === 'open' && coversSubtasks(task))
        throw unavailable(`The budget of the task ${record.id} is being loaded after a restart.`);
      if (wants) throw budgetClosed(record);
      return;
    }
    const known = task.tallyOf(tally.of);
    if (wants === 'subtask' && known === undefined) checkSubtask(task);
    if (tally.of !== record.address && replaces(tally, known) && (known || task.tasksBelow < MAX_TREE))
      index.addTally(task, tally);
    await untilSafe(index, task);
    if (wants === 'call') checkTokens(task);
  }

  /** Holds back the answer to an event with usage. So a root that has the results of its subtasks also has their usage. */
  afterReport(task: Task, reply: Reply): Reply {
    const { parent, budget } = task.record;
    if ((parent === null && budget?.name === undefined) || task.stage === 'archived') return reply;
    return {
      answer: (answer) => {
        const reported = Promise.all([this.report(task), this.named.report(task)]);
        void Promise.race([reported, sleep(REPORT_WAIT, { ref: false })]).then(() => reply.answer(answer));
        return false;
      },
      pieces: () => false,
      fail: (error) => reply.fail(error),
    };
  }

  /** Sends the task's own tally up until the accounts have it. Call this again after a restart. */
  report(task: Task): Promise<void> | undefined {
    if (task.record.parent !== null && task.tallies !== null && !this.#reports.has(task))
      this.#reports.set(
        task,
        this.#finished.during(task, 'reportUsage', () => this.#sendUp(task)),
      );
    return this.#reports.get(task);
  }

  async #sendUp(task: Task): Promise<void> {
    const own = () => task.tallies!.all.get(task.record.address)?.tally;
    await repeat(async () => {
      const tally = own();
      // The next home of a mailbox that has moved reports again.
      if (tally === undefined || task.isGone) return true;
      await chargeAccount(this.#forward, accountAbove(task)!, { tally });
      return tally === own();
    });
    this.#reports.delete(task);
  }

  /** Keeps the account of a task that has just ended open, for as long as tasks below it may need its budget. */
  keepOpen(task: Task): void {
    if (coversSubtasks(task) && !task.awaitsRetry)
      void this.#finished.during(task, 'keepAccount', () => this.#awaitSubtasks(task));
  }

  /** Polls their records. A subtask that does not exist yet may still be submitted, as long as another one is open. */
  async #awaitSubtasks(task: Task): Promise<void> {
    const { steps } = task.record;
    const ended = new Set([task.record.address]);
    await repeat(async () => {
      for (const address of task.tallies!.all.keys()) {
        if (task.isGone || task.record.steps !== steps) break;
        if (ended.has(address)) continue;
        const record = await recordOf(this.#forward, address);
        if (record !== null && !hasEnded(record)) return false;
        if (record !== null) ended.add(address);
        // Reads on this shard answer within the cycle.
        await new Promise((resolve) => setImmediate(resolve));
      }
      return true;
    });
  }
}

function coversSubtasks(task: Task): boolean {
  return task.tallies !== null && hasLimit(task.record.budget) && task.tasksBelow > 0;
}

function changesState({ writes, safe, record }: Task): boolean {
  return writes.length > 0 && (safe === null || !isInSameState(safe, record));
}
