/** The rules of budgets: what a subtask inherits, what a budget refuses, and how a refused attempt ends. */
import { FlowbusError } from '../../../lib/errors.js';
import { counted } from '../../../lib/telemetry/format.js';
import type { EventCall } from '../../../lib/wire/calls/tasks.js';
import type { TaskFailure, TaskRecord } from '../../../lib/wire/task.js';
import { type Budget, hasLimit, MAX_TREE, tokensLeft } from '../../../lib/wire/usage.js';
import type { Lineage } from '../../live/control/task-query.js';
import { unavailable } from '../../stored/mailboxes/errors.js';
import { askerOfTree } from '../../stored/marks/mark.js';
import { canRunAgain, hasFailedBy, isWorking } from './life.js';
import type { Task } from './task.js';

/** When a budget has failed their parent, running subtasks have this long (ms) before they are cancelled. */
const LAST_CALLS_WAIT = 120_000;
/** Matches an error that quotes one of the two refusals below, or that the broker cannot read. */
const MAY_NAME_BUDGET = /The budget of [\w, ]{1,40} is spent|has the budget has ended|^encrypted:/;

/** Whether the task adds up the usage of all tasks below it. */
export function keepsAccount({ parent, budget }: TaskRecord): boolean {
  return parent === null || hasLimit(budget);
}

/** The address of the nearest task above that keeps an account. Null for a root. */
export function accountAbove({ head, record }: Task): string | null {
  return head.lineage?.account ?? record.parent;
}

/** Whether the task or one above it has a limit of its own. A named budget does not count. */
export function isUnderLimit({ record: { budget }, head }: Task): boolean {
  return (
    budget !== undefined &&
    (budget.name === undefined || hasLimit(budget) || head.lineage?.hasBudget === true)
  );
}

export function lineageBelow(parent: Task): Lineage {
  const account = keepsAccount(parent.record) ? undefined : accountAbove(parent)!;
  const hasBudget = isUnderLimit(parent) || undefined;
  return { account, hasBudget, asker: askerOfTree(parent.head) };
}

/** `TaskRecord.budget` for a new task, or for one that had the budget `before` its retry. */
export function budgetOf(
  given: Budget | undefined,
  lineage: Lineage | undefined,
  before?: Budget,
): Budget | undefined {
  if (given === undefined) return before ?? (lineage?.hasBudget && {});
  const { name = before?.name, tokens = before?.tokens, tasks = before?.tasks } = given;
  return name === undefined ? { tokens, tasks } : { name, tokens, tasks };
}

/** The budget that a subtask is submitted with. It spends from the named budget of its parent, and from no other. */
export function budgetBelow({ budget }: TaskRecord, given: Budget | undefined): Budget | undefined {
  if (given?.name !== undefined)
    throw new FlowbusError(
      'BAD_OPTION',
      'A subtask uses the named budget of its parent, and cannot name one. Submit a task of its own instead.',
    );
  return budget?.name === undefined ? given : { ...given, name: budget.name };
}

/** Whether the tokens of a retry are the limit of the task's named budget. Throws if the retry names another one. */
export function raisesNamed({ id, parent, budget }: TaskRecord, given: Budget | undefined): boolean {
  const name = parent === null ? budget?.name : undefined;
  if ((given?.name ?? name) !== name)
    throw new FlowbusError(
      'BAD_OPTION',
      `The task ${id} was not submitted with the budget ${given!.name}, and a retry cannot change that. Submit a new task.`,
    );
  return name !== undefined && given?.tokens !== undefined;
}

/** A parent that submits a subtask again must not undo a retry that has raised its budget. */
export function largerOf(given: Budget | undefined, before: Budget = {}): Budget | undefined {
  const larger = (name: 'tokens' | 'tasks') =>
    given![name] === undefined ? undefined : Math.max(given![name], before[name] ?? 0);
  return given && { tokens: larger('tokens'), tasks: larger('tasks') };
}

/** The record with the limit of tokens that the budgets above leave it, if that is lower than its own. */
export function withinBudgetsAbove(record: TaskRecord, leftAbove: number): TaskRecord {
  if (leftAbove >= tokensLeft(record)) return record;
  return {
    ...record,
    budget: { ...record.budget, tokens: (record.usage?.tokens ?? 0) + Math.max(0, leftAbove) },
  };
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

/** `owner` is null if its record is gone. */
export function budgetClosed(owner: TaskRecord | null): FlowbusError {
  const remedy = owner && canRunAgain(owner) ? `Retry the task ${owner.id}.` : 'Submit a new task.';
  return new FlowbusError('BUDGET_SPENT', `The task above that has the budget has ended. ${remedy}`);
}

/** A parent that rethrows the failure of this child gets the same cause, so that the root says why it has failed. */
export function noteChildFailure(parent: Task, child: TaskRecord): void {
  const { run } = parent.head;
  if (hasFailedBy(child, 'budget') && parent.overBudget?.run !== run)
    parent.overBudget = { run, message: child.error!.message, wasRefused: false };
}

/**
 * The failure that takes the place of a worker's last event, if any. The home waits for that event, so that running calls
 * get their checkpoints. A result does not count after a refusal, because some model clients turn errors into empty ones.
 */
export function budgetFailureOf({ overBudget }: Task, { run, failure }: EventCall): TaskFailure | null {
  if (overBudget === null || overBudget.run !== run) return null;
  const fails = overBudget.wasRefused || MAY_NAME_BUDGET.test(`${failure?.message} ${failure?.stack}`);
  return fails ? { cause: 'budget', message: overBudget.message, stack: failure?.stack } : null;
}

/** `Caller.overBudget` for the children of a task that has given up. */
export function overBudgetOf(record: TaskRecord): string | undefined {
  const isRecent = hasFailedBy(record, 'budget') && Date.now() < record.endedAt! + LAST_CALLS_WAIT;
  return isRecent ? record.error!.message : undefined;
}

/** The failure of a subtask whose parent has spent its budget. Throws while it works, or its paid calls would be lost. */
export function failureFromParent({ record }: Task, message: string | undefined): TaskFailure | undefined {
  if (message === undefined) return undefined;
  if (isWorking(record)) throw unavailable(`The subtask ${record.id} is finishing its last model call.`);
  return { cause: 'budget', message };
}
