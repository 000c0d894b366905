/** The handler of `/v1/budgets`. See docs/openapi.yaml. */
import { FlowbusError } from '../../../lib/errors.js';
import { budgetCallFrom } from '../../../lib/wire/budget.js';
import { readBudget } from '../budget-calls.js';
import { quoted } from '../commands.js';
import { checkNames, fromPath } from './query.js';
import { Parameters } from './task-query.js';
import { handler } from './tasks.js';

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
