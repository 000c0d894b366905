/** `flowbus quota ls`. */
import type { Command } from 'commander';
import { exactly, showDuration } from '../../lib/telemetry/format.js';
import { type QuotaPage, type QuotaSummary, showUse } from '../../lib/telemetry/quotas.js';
import { noteMissing, refuseAgentId } from './cluster-query.js';
import { EXIT_HELP, Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import type { ClientOptions } from './options.js';
import type { Output } from './output.js';

const EXAMPLES = `
REQUESTS and TOKENS are the use of the last minute, and the limit. A second table has the first waiters of
each quota. A quota appears with its first call, and goes a few minutes after its last.

Examples:
  flowbus quota ls
  flowbus quota ls --json | jq 'select(.waiting > 0) | .name'
${EXIT_HELP}`;

const HEAD = ['QUOTA', 'NODE', 'REQUESTS', 'TOKENS', 'RUNNING', 'WAITING', 'LONGEST WAIT', 'PAUSED FOR'];
const WAITER_HEAD = ['WAITS FOR', 'AGENT', 'PRIORITY', 'TOKENS', 'WAITED', 'TASK'];

function row({ name, node, limits, used, running, waiting, longestWait, pausedFor }: QuotaSummary): string[] {
  return [
    name,
    node,
    showUse(used.requests, limits.requests),
    showUse(used.tokens, limits.tokens),
    showUse(running, limits.concurrency),
    exactly(waiting),
    showDuration(longestWait || null),
    showDuration(pausedFor || null),
  ];
}

function waiterRows({ name, waiters }: QuotaSummary): string[][] {
  return waiters.map(({ agentId, priority, tokens, waited, task }) => [
    name,
    agentId,
    priority,
    exactly(tokens),
    showDuration(waited),
    task ?? '-',
  ]);
}

async function list(options: ClientOptions, output: Output): Promise<Exit> {
  const { quotas, total, missing } = await new HttpClient(options).ask<QuotaPage>(
    'GET',
    '/v1/quotas',
    new URLSearchParams(),
  );
  const { json = false } = options;
  if (json) for (const quota of quotas) output.line(JSON.stringify(quota));
  else if (total === 0) output.notice('flowbus: no quota is in use');
  else {
    output.table(HEAD, quotas.map(row));
    const waiters = quotas.flatMap(waiterRows);
    if (waiters.length > 0) {
      output.line('');
      output.table(WAITER_HEAD, waiters);
    }
    if (total > quotas.length)
      output.notice(`flowbus: these are the ${quotas.length} of ${total} quotas with the most waiters`);
  }
  noteMissing('quotas', new Set(missing), json, output);
  return Exit.ok;
}

export function addQuota(program: Command, output: Output, done: (exit: Exit) => void): void {
  program
    .command('quota')
    .summary('list quotas with their use and waiters')
    .description('Show the limits of requests, tokens and concurrency that agents share.')
    .addHelpText('after', EXAMPLES)
    .command('ls')
    .summary('list quotas')
    .description('List the quotas of all nodes, those with the most waiters first.')
    .addHelpText('after', EXAMPLES)
    .action(async (_options: unknown, command: Command) => {
      refuseAgentId(command);
      done(await list(command.optsWithGlobals<ClientOptions>(), output));
    });
}
