/** Takes requests to the mailbox of the named budgets, and checks the rights of clients that read one. */
import { FlowbusError } from '../../lib/errors.js';
import type { BudgetAnswer, BudgetCall } from '../../lib/wire/budget.js';
import { expectAnswer } from '../admin/answers.js';
import { BUDGETS_MAILBOX, type BudgetOutcome, type BudgetRequest } from '../control/queries/budgets.js';
import { unavailable } from '../mailboxes/errors.js';
import type { ConnectionContext } from './context.js';
import { createMailbox } from './empty-mailboxes.js';
import type { TaskClient } from './task-calls.js';

/** The first limit creates the mailbox. */
export async function askBudgets(context: ConnectionContext, request: BudgetRequest): Promise<BudgetOutcome> {
  const { table, cluster, queries } = context;
  const known = table.named(BUDGETS_MAILBOX);
  // A second mailbox would count from zero.
  if (
    (known === undefined || known.rival) &&
    (!table.isComplete || (cluster.exists && (await cluster.mayHaveMailbox(known?.rival?.node))))
  )
    throw unavailable('The named budgets may be on a node that is away.');
  if (request.action === 'limit') await createMailbox(context, BUDGETS_MAILBOX, undefined);
  const mailbox = table.named(BUDGETS_MAILBOX);
  if (mailbox === undefined && request.action === 'limit') throw unavailable('The named budgets are moving.');
  if (mailbox === undefined) return { budget: null };
  return expectAnswer(
    await queries.home(mailbox, { op: 'budget', mailbox: BUDGETS_MAILBOX, request }),
    'budget',
  );
}

/** Resolves with their number. */
export async function eraseBudgets(context: ConnectionContext, tenant: string): Promise<number> {
  if (!context.queries.knows(BUDGETS_MAILBOX)) return 0;
  return (await askBudgets(context, { action: 'erase', tenant })).erased ?? 0;
}

export async function readBudget(
  context: ConnectionContext,
  client: TaskClient,
  call: BudgetCall,
): Promise<BudgetAnswer> {
  const { admin, owner: own = client.name } = client;
  const { name, owner = own } = call;
  // A budget spans capabilities, so an admin of some topics may not read it.
  if (owner !== own && (admin?.refusal('topics', 'read') !== null || admin.scope('read') !== undefined))
    throw new FlowbusError('FORBIDDEN', 'Only its owner and the admins of all topics may read a budget.');
  return { budget: (await askBudgets(context, { action: 'read', owner, name })).budget };
}
