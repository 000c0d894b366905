/** The rules of budgets: what a subtask inherits, what a budget refuses, and how a refused attempt ends. */
import { FlowbusError } from '../../lib/errors.js';
import { counted } from '../../lib/telemetry/format.js';
import type { StepCall, TaskFailure, TaskRecord } from '../../lib/wire/task.js';
import { type Budget, hasLimit, MAX_TREE } from '../../lib/wire/usage.js';
import type { Lineage } from '../control/task-query.js';
import type { Task } from './task.js';

/** Whether the task adds up the usage of all tasks below it. */
export function keepsAccount({ parent, budget }: TaskRecord): boolean {
  return parent === null || hasLimit(budget);
}

/** The address of the nearest task above that keeps an account. Null for a root. */
export function accountAbove({ head, record }: Task): string | null {
  return head.lineage?.account ?? record.parent;
}

export function lineageBelow(parent: Task): Lineage | undefined {
  const account = keepsAccount(parent.record) ? undefined : accountAbove(parent)!;
  const hasBudget = parent.record.budget !== undefined || undefined;
  return (account ?? hasBudget) === undefined ? undefined : { account, hasBudget };
}

/** `TaskRecord.budget` for a new task, or for one that had the budget `before` its retry. */
export function budgetOf(
  given: Budget | undefined,
  lineage: Lineage | undefined,
  before?: Budget,
): Budget | undefined {
  if (given === undefined) return before ?? (lineage?.hasBudget && {});
  return { tokens: given.tokens ?? before?.tokens, tasks: given.tasks ?? before?.tasks };
}

/** Throws BUDGET_SPENT. */
export function checkTokens({ record, safe }: Task): void {
  const used = safe?.usage?.tokens ?? 0;
  const limit = record.budget?.tokens;
  if (limit !== undefined && used >= limit) throw spent(record, counted(limit, 'token'));
}

/** Throws BUDGET_SPENT or TASK_FULL unless the budget allows one more subtask. */
export function checkSubtask(task: Task): void {
  const { record, tasksBelow } = task;
  const limit = record.budget?.tasks;
  checkTokens(task);
  if (limit !== undefined && tasksBelow >= limit) throw spent(record, counted(limit, 'subtask'));
  if (tasksBelow >= MAX_TREE)
    throw new FlowbusError(
      'TASK_FULL',
      `The budget of the task ${record.id} covers ${counted(MAX_TREE, 'subtask')} already. Split the work into several tasks.`,
    );
}

function spent({ id }: TaskRecord, limit: string): FlowbusError {
  return new FlowbusError(
    'BUDGET_SPENT',
    `The budget of ${limit} is spent. Retry the task ${id} with a larger one.`,
  );
}

export function budgetClosed(address: string): FlowbusError {
  return new FlowbusError(
    'BUDGET_SPENT',
    `The budget has ended with its task. Retry the task ${address}, or submit a new one.`,
  );
}

/** A parent that fails after it has read this child gets the same cause, so that the root says why it has failed. */
export function noteChildFailure(parent: Task, { error }: TaskRecord): void {
  const { run } = parent.head;
  if (error?.cause === 'budget' && parent.record.budget !== undefined && parent.overBudget?.run !== run)
    parent.overBudget = { run, message: error.message, wasRefused: false };
}

/**
 * The failure that takes the place of a worker's last step, if any. The home waits for that step, so that running calls
 * get their checkpoints. A result does not count after a refusal, because some model clients turn errors into empty ones.
 */
export function budgetFailureOf({ overBudget }: Task, { kind, run, failure }: StepCall): TaskFailure | null {
  if (overBudget === null || overBudget.run !== run) return null;
  const fails = kind === 'failed' || (kind === 'done' && overBudget.wasRefused);
  return fails ? { cause: 'budget', message: overBudget.message, stack: failure?.stack } : null;
}
