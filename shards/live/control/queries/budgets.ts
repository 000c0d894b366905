/** The shapes of the queries about named budgets. */
import { mailboxName } from '../../../../lib/mailbox.js';
import type { BudgetPage, NamedBudget } from '../../../../lib/wire/budget.js';
import { RESERVATION, type Reservation } from '../../../../lib/wire/usage.js';
import {
  byField,
  type Checked,
  count,
  either,
  flag,
  list,
  object,
  oneOf,
  orNothing,
  orNull,
  shape,
  text,
  trusted,
} from '../shape.js';
import { models } from './tasks.js';

/** This mailbox holds all named budgets of the cluster. No agent can have its name. */
export const BUDGETS_MAILBOX: string = mailboxName('agent', '_budgets', '');
/** A reservation ends at the latest this long (ms) after its task's last report, because the task's home may be lost. */
export const RESERVATION_AGE = 30 * 60_000;

const key = { owner: text, name: text };

/** The home of a task sends this to the task's budget. It has only running totals, so it is safe to repeat. */
const report = object({
  ...key,
  /** Its address and its creation time. */
  task: text,
  /** The attempt that runs. The reservations of all others are over. */
  run: orNothing(text),
  /** The task's own usage, and the part of it that the task knows to be counted. */
  models,
  settled: models,
  /** `guess` is for a call without an estimate. */
  wish: orNothing(either(trusted<Reservation>(RESERVATION.holds), oneOf('guess'))),
});
export type Report = Checked<typeof report>;

/** A schedule's run has `declaredAt`. */
const limit = object({
  ...key,
  tenant: orNothing(text),
  tokens: count,
  isRetry: orNothing(flag),
  declaredAt: orNothing(count),
});
export type Limit = Checked<typeof limit>;

export const request = object({
  mailbox: text,
  request: byField('action', {
    read: object(key),
    limit,
    report,
    erase: object({ tenant: text }),
  }),
});
export type BudgetRequest = Checked<typeof request>['request'];

const budget = shape<NamedBudget>({
  ...key,
  tenant: orNothing(text),
  tokens: count,
  used: count,
  reserved: count,
  spent: orNothing(flag),
  models,
});

/** Without `owner`, it lists the budgets of all. */
export const page = object({
  mailbox: text,
  owner: orNothing(text),
  tenant: orNothing(text),
  cursor: orNull(text),
  limit: count,
});
export const pageAnswer = object({
  page: shape<BudgetPage>({ budgets: list(budget), cursor: orNull(text) }),
});

export const answer = object({
  budget: orNull(budget),
  /** The wish of a report does not fit beside the running calls. */
  mustWait: orNothing(flag),
  /** The number of budgets that `erase` has deleted. */
  erased: orNothing(count),
});
export type BudgetOutcome = Checked<typeof answer>;
