/** The handlers of `/v1/budgets`. See docs/openapi.yaml. */
import { FlowbusError } from '../../../../lib/errors.js';
import { type BudgetAnswer, type BudgetCall, budgetCallFrom } from '../../../../lib/wire/budget.js';
import { taskFilterFrom } from '../../../../lib/wire/task-parser.js';
import { limitBudget, readBudget, readBudgetPage } from '../budget-calls.js';
import { quoted } from '../commands.js';
import { badParameter, checkNames, fromPath, limitOf, textOf } from './query.js';
import { Parameters } from './task-query.js';
import { handler } from './tasks.js';

export const listBudgets = handler(async ({ query }, caller) => {
  checkNames(query, ['tenant', 'cursor', 'limit']);
  const given = new Parameters({ tenant: textOf(query, 'tenant'), cursor: textOf(query, 'cursor') });
  const cursor = given.textOrNull('cursor', 1, 1024);
  return caller.repeat(readBudgetPage, {
    tenant: taskFilterFrom(given).tenant,
    cursor,
    limit: limitOf(query),
  });
});

export const showBudget = handler(async ({ query, rest }, caller) => {
  checkNames(query, ['owner']);
  const call = budgetCallFrom(new Parameters({ name: fromPath(rest), owner: query.get('owner') }));
  return found(await caller.repeat(readBudget, call), call);
});

export const setBudget = handler(async ({ query, rest }, caller) => {
  checkNames(query, ['owner', 'tokens']);
  const call = budgetCallFrom(new Parameters({ name: fromPath(rest), owner: query.get('owner') }));
  const tokens = query.get('tokens') ?? '';
  if (!/^\d{1,15}$/.test(tokens)) throw badParameter('tokens', 'must be a whole number, such as 5000000');
  return found(await caller.repeat(limitBudget, { ...call, tokens: Number(tokens) }), call);
});

function found({ budget }: BudgetAnswer, call: BudgetCall): BudgetAnswer {
  if (budget !== null) return { budget };
  const whose = call.owner === undefined ? 'The caller' : quoted(call.owner);
  throw new FlowbusError(
    'NOT_FOUND',
    `${whose} has no budget ${quoted(call.name)}. Check its name and its owner.`,
  );
}
