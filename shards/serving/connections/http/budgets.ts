/** The handlers of `/v1/budgets`. See docs/openapi.yaml. */
import { FlowbusError } from '../../../../lib/errors.js';
import { budgetCallFrom } from '../../../../lib/wire/budget.js';
import { taskFilterFrom } from '../../../../lib/wire/task-parser.js';
import { readBudget, readBudgetPage } from '../budget-calls.js';
import { quoted } from '../commands.js';
import { checkNames, fromPath, limitOf, textOf } from './query.js';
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
  const { budget } = await caller.repeat(readBudget, call);
  if (budget !== null) return { budget };
  const whose = call.owner === undefined ? 'The caller' : quoted(call.owner);
  throw new FlowbusError(
    'NOT_FOUND',
    `${whose} has no budget ${quoted(call.name)}. Check its name and its owner.`,
  );
});
