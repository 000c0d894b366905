/** Takes requests to the mailbox of the named budgets, and checks the rights of clients that read one. */
import { FlowbusError } from '../../../lib/errors.js';
import type { BudgetAnswer, BudgetCall, BudgetPage } from '../../../lib/wire/budget.js';
import {
  BUDGETS_MAILBOX,
  type BudgetOutcome,
  type BudgetRequest,
} from '../../live/control/queries/budgets.js';
import type { Query } from '../../live/control/query.js';
import { unavailable } from '../../stored/mailboxes/errors.js';
import { expectAnswer } from '../admin/answers.js';
import type { ConnectionContext } from './context.js';
import { createMailbox } from './empty-mailboxes.js';
import type { TaskClient } from './task-calls.js';

/** Throws while the mailbox may be on another node than this one knows. A second mailbox would count from zero. */
async function checkMailbox({ table, cluster }: ConnectionContext): Promise<void> {
  const known = table.named(BUDGETS_MAILBOX);
  if (
    (known === undefined || known.rival) &&
    (!table.isComplete || (cluster.exists && (await cluster.mayHaveMailbox(known?.rival?.node))))
  )
    throw unavailable('The named budgets may be on a node that is away.');
}

/** The first limit creates the mailbox. */
export async function askBudgets(context: ConnectionContext, request: BudgetRequest): Promise<BudgetOutcome> {
  const { table, queries } = context;
  await checkMailbox(context);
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
  const { owner: own = client.name } = client;
  const { name, owner = own } = call;
  if (owner !== own && !mayReadAll(client))
    throw new FlowbusError('FORBIDDEN', 'Only its owner and the admins of all topics may read a budget.');
  return { budget: (await askBudgets(context, { action: 'read', owner, name })).budget };
}

/** Sets the limit as a retry does, so the owner's next submission does not undo it. It creates no budget. */
export async function limitBudget(
  context: ConnectionContext,
  client: TaskClient,
  call: BudgetCall & { readonly tokens: number },
): Promise<BudgetAnswer> {
  const { admin } = client;
  if (admin?.refusal('topics', 'change') !== null || admin.scope('change') !== undefined)
    throw new FlowbusError(
      'FORBIDDEN',
      'Only an admin who may change all topics sets the limit of a budget. Its owner sets it with a task.',
    );
  const { budget } = await readBudget(context, client, call);
  if (budget === null) return { budget };
  const limit = { owner: budget.owner, name: budget.name, tokens: call.tokens, isRetry: true };
  // The limit is stored even if it leaves too little for a task.
  await askBudgets(context, { action: 'limit', ...limit }).catch((error: FlowbusError) => {
    if (error.code !== 'BUDGET_SPENT') throw error;
  });
  return readBudget(context, client, call);
}

/** An admin of all topics gets all budgets, and others get their own. */
export async function readBudgetPage(
  context: ConnectionContext,
  client: TaskClient,
  call: Pick<Query<'budgets'>, 'tenant' | 'cursor' | 'limit'>,
): Promise<BudgetPage> {
  await checkMailbox(context);
  const mailbox = context.table.named(BUDGETS_MAILBOX);
  if (mailbox === undefined) return { budgets: [], cursor: null };
  const owner = mayReadAll(client) ? undefined : (client.owner ?? client.name);
  const answer = await context.queries.home(mailbox, {
    op: 'budgets',
    mailbox: BUDGETS_MAILBOX,
    owner,
    ...call,
  });
  return expectAnswer(answer, 'budgets').page;
}

/** A budget spans capabilities, so an admin of some topics may not read it. */
function mayReadAll({ admin }: TaskClient): boolean {
  return admin?.refusal('topics', 'read') === null && admin.scope('read') === undefined;
}
