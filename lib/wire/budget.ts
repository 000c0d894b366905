/** Named budgets, which span tasks and capabilities. Browsers load this file, so it must not import from Node. */
import { MAX_AGENT_ID } from './control.js';
import type { Fields } from './fields.js';
import { nameFrom } from './task-parser.js';
import { type ByModel, MAX_BUDGET_NAME } from './usage.js';

export interface NamedBudget {
  readonly name: string;
  readonly owner: string;
  /** The first tenant whose task has named it. */
  readonly tenant?: string | undefined;
  /** The limit, as a submission, a retry or an admin has last changed it. */
  readonly tokens: number;
  /** The input and output tokens of all calls that have ended. */
  readonly used: number;
  /** The estimates of the calls that run now. */
  readonly reserved: number;
  /** It refuses new tasks, which it may do with some tokens left. Absent otherwise. */
  readonly spent?: boolean | undefined;
  /** At most 8 by name. Further models add up under `other`. */
  readonly models: ByModel;
}

export interface BudgetCall {
  readonly call: 'budget';
  readonly name: string;
  /** For an admin. Default: the caller. */
  readonly owner?: string | undefined;
}

export interface BudgetAnswer {
  /** Null if no task has named it. */
  readonly budget: NamedBudget | null;
}

export interface BudgetPage {
  /** By name, and then by owner. */
  readonly budgets: readonly NamedBudget[];
  /** Null on the last page. */
  readonly cursor: string | null;
}

export function budgetCallFrom(f: Fields): BudgetCall {
  return {
    call: 'budget',
    name: nameFrom(f, 'name', MAX_BUDGET_NAME),
    owner: f.textOrNull('owner', 1, MAX_AGENT_ID) ?? undefined,
  };
}
