/**
 * The rules of a named budget, as functions from its state to the next one.
 *
 * A task reports its running total, and the budget adds the part that it has not counted yet. The budget stores the
 * counted total in the task's `Portion`. The task then stores it too, as `settled`. The portion stays until a report shows
 * that the task has done so. So each call counts once, whichever side crashes.
 */
import { FlowbusError } from '../../../lib/errors.js';
import { counted, exactly } from '../../../lib/telemetry/format.js';
import { checkTenant } from '../../../lib/wire/tenants.js';
import type { ByModel } from '../../../lib/wire/usage.js';
import { type Limit, RESERVATION_AGE, type Report } from '../../live/control/queries/budgets.js';
import { merged, totalOf } from '../life/tallies.js';

/** A call without an estimate reserves the mean of the budget's calls, and before the first one this many tokens. */
const FIRST_GUESS = 2000;
/** A budget with this many tokens and this part of its limit left takes new tasks, however large its calls have been. */
const SMALL_CALL = 1000;
const USEFUL_PART = 0.01;
/** A guess ends after this time (ms). Its call may never come, while the task waits for a subtask that needs the tokens. */
const GUESS_AGE = 2 * 60_000;
/** A confirmed portion outlasts the reports that are still on their way. Another outlasts any outage of its task's home. */
const CONFIRMED_AGE = 5 * 60_000;
const UNCONFIRMED_AGE = 30 * 86_400_000;

export interface Totals extends Omit<Limit, 'isRetry' | 'declaredAt'> {
  /** When `tokens` was stated. */
  readonly statedAt?: number | undefined;
  /** The limit of the latest submission. A retry changes only `tokens`. */
  readonly submitted?: number | undefined;
  readonly models: ByModel;
  /** The smallest estimate that it has granted. */
  readonly least?: number | undefined;
}

/** The part of one task in a budget. */
export interface Portion {
  readonly task: string;
  /** The usage that is part of the totals, and whether the task has stored that it is. */
  readonly models: ByModel;
  readonly isConfirmed: boolean;
  /** These three belong to the attempt `run`. See `Reservation` for the sums. */
  readonly run?: string | undefined;
  readonly begun: number;
  readonly ended: number;
  readonly guess: number;
}

export interface Verdict {
  readonly totals: Totals;
  readonly share: Portion;
  /** See `BudgetOutcome`. */
  readonly mustWait?: true | undefined;
  readonly refusal?: FlowbusError | undefined;
}

export function usedOf({ models }: Totals): number {
  const { input, output } = totalOf(models);
  return input + output;
}

/** `age` is the time since the portion has changed (ms). */
export function reservedBy({ begun, ended, guess }: Portion, age: number): number {
  return (age < RESERVATION_AGE ? Math.max(0, begun - ended) : 0) + (age < GUESS_AGE ? guess : 0);
}

/** How long (ms) the portion must stay after its latest change. */
export function lifeOf(portion: Portion): number {
  if (!portion.isConfirmed) return UNCONFIRMED_AGE;
  return reservedBy(portion, 0) > 0 ? RESERVATION_AGE : CONFIRMED_AGE;
}

/**
 * A submission that repeats the limit of the one before it changes nothing, so that it cannot undo the raise of a retry.
 * Nor does the run of a schedule that was declared before `statedAt`. Throws BAD_OPTION if the budget belongs to another tenant.
 */
export function withLimit(before: Totals | undefined, limit: Limit, statedAt: number, now: number): Totals {
  const { owner, name, tenant, tokens, isRetry, declaredAt } = limit;
  if (before?.tenant !== undefined && tenant !== undefined) checkTenant('budget', name, before, { tenant });
  const totals = { owner, name, tokens, models: {}, ...before, tenant: before?.tenant ?? tenant };
  if (isRetry) return { ...totals, tokens, statedAt: now };
  const isOverruled = before !== undefined && declaredAt !== undefined && declaredAt <= statedAt;
  if (isOverruled || tokens === before?.submitted) return totals;
  return { ...totals, tokens, submitted: tokens, statedAt: declaredAt ?? now };
}

/**
 * A budget seldom reaches zero. So it refuses new tasks once it has less left than the smallest estimate so far, unless
 * that rest is large enough for a task with smaller calls.
 */
export function refusalOfTask(totals: Totals): FlowbusError | undefined {
  const usefulRest = Math.max(SMALL_CALL, totals.tokens * USEFUL_PART);
  return leftOf(totals) < Math.min(totals.least ?? 1, usefulRest) ? spent(totals, '') : undefined;
}

/** `others` are the tokens that other tasks have reserved. */
export function judge(before: Totals, known: Portion | undefined, report: Report, others: number): Verdict {
  const { task, run, wish, settled } = report;
  const old = laterOf(known?.models ?? {}, settled);
  const models = laterOf(old, report.models);
  const totals = { ...before, models: merged(before.models, merged(models, old, -1), 1) };
  const held = run !== undefined && known?.run === run ? known : { begun: 0, ended: 0, guess: 0 };
  const sums = typeof wish === 'object' ? wish : held;
  const wants = wish === 'guess' || (wish !== undefined && wish.tokens > 0);
  const portion: Portion = {
    task,
    models,
    isConfirmed: laterOf(settled, models) === settled,
    run,
    begun: Math.max(held.begun, sums.begun),
    ended: Math.max(held.ended, sums.ended),
    guess: wants || models !== old ? 0 : held.guess,
  };
  if (!wants) return { totals, share: portion };

  const left = leftOf(totals);
  const tokens = wish === 'guess' ? Math.max(1, Math.min(meanOf(totals), left)) : wish.tokens;
  const begun = wish === 'guess' ? portion.begun : wish.begun + tokens;
  const isRepeat = wish !== 'guess' && portion.begun >= begun;
  if (isRepeat) return { totals, share: portion };
  if (tokens > left)
    return {
      totals,
      share: portion,
      refusal: spent(totals, left > 0 ? `, and the call may need ${exactly(tokens)}` : ''),
    };
  const next = { ...portion, begun, guess: wish === 'guess' ? tokens : 0 };
  if (others + reservedBy(next, 0) > left) return { totals, share: portion, mustWait: true };
  const least = wish === 'guess' ? totals.least : Math.min(totals.least ?? tokens, tokens);
  return { totals: { ...totals, least }, share: next };
}

/** Of two running totals of one task, the later one. The first if they are equal. */
function laterOf(a: ByModel, b: ByModel): ByModel {
  return totalOf(b).calls > totalOf(a).calls ? b : a;
}

function leftOf(totals: Totals): number {
  return Math.max(0, totals.tokens - usedOf(totals));
}

function meanOf(totals: Totals): number {
  const { calls } = totalOf(totals.models);
  return calls === 0 ? FIRST_GUESS : Math.ceil(usedOf(totals) / calls);
}

/** tasks/life/budget-rules.ts recognizes the first words when a parent rethrows the error. */
function spent(totals: Totals, need: string): FlowbusError {
  return new FlowbusError(
    'BUDGET_SPENT',
    `The budget of ${counted(totals.tokens, 'token')} is spent: ${totals.name} has ${exactly(leftOf(totals))} left${need}. Submit or retry a task with a larger one.`,
  );
}
