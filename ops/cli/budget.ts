/** `flowbus budget ls`, `show` and `set`. */
import type { Command } from 'commander';
import { exactly } from '../../lib/telemetry/format.js';
import type { BudgetPage, NamedBudget } from '../../lib/wire/budget.js';
import { adviseOn, DEFAULT_LIMIT, type ListOptions, list } from './cluster-query.js';
import { EXIT_HELP, Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import { type ClientOptions, parseCount } from './options.js';
import type { Output } from './output.js';
import { queryOf } from './task-events.js';

const EXAMPLES = `
A task creates its budget, and sets the limit: see --budget-name of "flowbus task run". The column RESERVED
sums the estimates of the running calls.

Examples:
  flowbus budget ls --tenant acme
  flowbus budget show acme/2027-01 --owner desk
  flowbus budget set acme/2027-01 --owner desk --tokens 8000000
${EXIT_HELP}`;

const PATH = '/v1/budgets';
const HEAD = ['BUDGET', 'OWNER', 'TENANT', 'TOKENS', 'USED', 'RESERVED', 'STATE'];

function row({ name, owner, tenant = '-', tokens, used, reserved, spent }: NamedBudget): string[] {
  return [name, owner, tenant, ...[tokens, used, reserved].map(exactly), spent ? 'spent' : 'ok'];
}

/** A POST sets the limit first. */
async function askAndPrint(
  method: 'GET' | 'POST',
  name: string,
  options: ClientOptions,
  output: Output,
): Promise<Exit> {
  const path = `${PATH}/${encodeURIComponent(name)}`;
  const client = new HttpClient(options);
  const { budget } = await client
    .ask<{ budget: NamedBudget }>(method, path, queryOf(options, ['owner', 'tokens']))
    .catch(adviseOn('budget ls', 'the budgets, and the --owner of each'));
  if (options.json) {
    output.line(JSON.stringify(budget));
    return Exit.ok;
  }
  output.table(HEAD, [row(budget)]);
  const rows = Object.entries(budget.models).map(([model, { calls, input, output }]) => [
    model,
    ...[calls, input, output].map(exactly),
  ]);
  if (rows.length > 0) {
    output.line('');
    output.table(['MODEL', 'CALLS', 'INPUT', 'OUTPUT'], rows);
  }
  return Exit.ok;
}

export function addBudget(program: Command, output: Output, done: (exit: Exit) => void): void {
  const budget = program
    .command('budget')
    .summary('list named budgets, or set their limits')
    .description('Show the budgets of tokens that tasks share by name, and set their limits.')
    .addHelpText('after', EXAMPLES);
  budget
    .command('ls')
    .summary('list named budgets')
    .description('List the named budgets. An admin of all topics gets those of all owners.')
    .option('--tenant <name>', 'only those of this tenant')
    .option('--limit <number>', `at most this many (default: ${DEFAULT_LIMIT})`, parseCount)
    .addHelpText('after', EXAMPLES)
    .action(async (_options: unknown, command: Command) => {
      const options = command.optsWithGlobals<ListOptions>();
      const query = queryOf(options, ['tenant']);
      const itemsOf = (page: BudgetPage) => page.budgets;
      done(await list({ what: 'budgets', path: PATH, query, itemsOf, head: HEAD, row }, options, output));
    });
  const add = (verb: string, method: 'GET' | 'POST'): Command =>
    budget
      .command(verb)
      .argument('<name>', 'the name of the budget')
      .option('--owner <name>', 'the agent or owner whose tasks use it (default: the caller)')
      .addHelpText('after', EXAMPLES)
      .action(async (name: string, _options: unknown, command: Command) => {
        done(await askAndPrint(method, name, command.optsWithGlobals<ClientOptions>(), output));
      });
  add('show', 'GET')
    .summary("show a budget's limit and use")
    .description('Show the limit of a named budget, and what each model has used of it.');
  add('set', 'POST')
    .summary("set a budget's limit")
    .description(
      'Set the limit of a named budget. It holds until the owner submits a task with a changed limit. Needs an admin of all topics.',
    )
    .requiredOption('--tokens <count>', 'the new limit', parseCount);
}
