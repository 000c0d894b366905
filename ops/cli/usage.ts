/** `flowbus usage`. */
import type { Command } from 'commander';
import { exactly, showDuration } from '../../lib/telemetry/format.js';
import { sumOfPages, USAGE_GROUPS, type UsageGroup, type UsagePage } from '../../lib/wire/usage-sums.js';
import { EXIT_HELP, Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import type { ClientOptions } from './options.js';
import type { Output } from './output.js';
import { filterQueryOf, withFilters } from './task-filters.js';

type Options = ClientOptions & { readonly by: string };

const COUNTS = ['calls', 'input', 'cached', 'output', 'reasoning', 'estimated'] as const;

const EXAMPLES = `
CACHED is a part of INPUT, and REASONING a part of OUTPUT. ESTIMATED counts the tokens that were guessed. TIME adds up
the durations of the calls. An admin gets the tasks of all askers, and others get their own. If the archive has removed
tasks of the period, the command says so and exits with 1.

Examples:
  flowbus usage --since 24h
  flowbus usage --by model,to --tenant acme --since 2027-01-01 --until 2027-02-01 --json
${EXIT_HELP}`;

async function show(options: Options, output: Output): Promise<Exit> {
  const client = new HttpClient(options);
  // The broker checks the names.
  const by = [...new Set(options.by.split(',').filter(Boolean))] as UsageGroup[];
  const rows = await sumOfPages(by, (cursor) => {
    const query = filterQueryOf({ ...options, paged: true, cursor }, ['by', 'paged', 'cursor']);
    return client.ask<UsagePage>('GET', '/v1/usage', query);
  });
  if (options.json) for (const row of rows) output.line(JSON.stringify(row));
  else if (rows.length === 0) output.notice('No such task has called a model.');
  else
    output.table(
      [...by, ...COUNTS, 'time'].map((title) => title.toUpperCase()),
      rows.map((row) => [
        ...by.map((group) => row[group] ?? '-'),
        ...COUNTS.map((count) => exactly(row[count])),
        showDuration(row.ms),
      ]),
    );
  if (rows.completeSince === undefined) return Exit.ok;
  const since = new Date(rows.completeSince).toISOString();
  output.notice(
    `The sums may be too low, because the archive has removed tasks. They are complete with --since ${since}.`,
  );
  return Exit.failed;
}

export function addUsage(program: Command, output: Output, done: (exit: Exit) => void): void {
  const command = program
    .command('usage')
    .summary('sum up LLM calls by tenant and model')
    .description('Sum up the LLM calls of open and archived tasks, with their tokens and their time.')
    .option(
      '--by <names>',
      `one row for each of these, with commas: ${USAGE_GROUPS.join(', ')}`,
      'tenant,model',
    );
  withFilters(command, ['capability', 'agent', 'tenant', 'since', 'until'])
    .addHelpText('after', EXAMPLES)
    .action(async () => done(await show(command.optsWithGlobals<Options>(), output)));
}
