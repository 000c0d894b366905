/** `flowbus budget show`. */
import type { Command } from 'commander';
import { exactly } from '../../lib/telemetry/format.js';
import type { NamedBudget } from '../../lib/wire/budget.js';
import { EXIT_HELP, Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import type { ClientOptions } from './options.js';
import type { Output } from './output.js';
import { queryOf } from './task-steps.js';

const EXAMPLES = `
A task creates its budget, and sets the limit: see --budget-name of "flowbus task run". The column RESERVED
sums the estimates of the running calls.

Examples:
  flowbus budget show acme/2027-01 --owner desk
${EXIT_HELP}`;

async function show(name: string, options: ClientOptions, output: Output): Promise<Exit> {
  const path = `/v1/budgets/${encodeURIComponent(name)}`;
  const client = new HttpClient(options);
  const { budget } = await client.ask<{ budget: NamedBudget }>('GET', path, queryOf(options, ['owner']));
  if (options.json) {
    output.line(JSON.stringify(budget));
    return Exit.ok;
  }
  const { owner, tenant = '-', tokens, used, reserved, models } = budget;
  output.table(
    ['BUDGET', 'OWNER', 'TENANT', 'TOKENS', 'USED', 'RESERVED'],
    [[name, owner, tenant, ...[tokens, used, reserved].map(exactly)]],
  );
  const rows = Object.entries(models).map(([model, { calls, input, output }]) => [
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
  program
    .command('budget')
    .summary('show a named budget')
    .description('Show the budgets of tokens that tasks share by name.')
    .addHelpText('after', EXAMPLES)
    .command('show')
    .summary("show a budget's limit and use")
    .description('Show the limit of a named budget, and what each model has used of it.')
    .argument('<name>', 'the name of the budget')
    .option('--owner <name>', 'the agent or owner whose tasks use it (default: the caller)')
    .addHelpText('after', EXAMPLES)
    .action(async (name: string, _options: unknown, command: Command) => {
      done(await show(name, command.optsWithGlobals<ClientOptions>(), output));
    });
}
