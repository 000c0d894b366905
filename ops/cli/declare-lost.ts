/** `flowbus cluster declare-lost`: lets mailboxes go on without nodes that will never return. */
import type { Command } from 'commander';
import type { DeclaredLoss } from '../../lib/mesh.js';
import { CommandError, EXIT_HELP, Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import type { ClientOptions } from './options.js';
import type { Output } from './output.js';
import { escapeControl } from './text.js';

const EXAMPLES = `
With replicas 2, a mailbox waits while two of its three nodes are away. "flowbus cluster" names those nodes.
Bring them back with their data directories if you can, because that loses nothing.
Never declare a node lost that is only cut off, and still runs. A declaration cannot be undone.
Without --yes, the command says what may be lost, changes nothing, and exits with 1.

Examples:
  flowbus cluster declare-lost node-b node-c
  flowbus cluster declare-lost node-b node-c --yes
${EXIT_HELP}`;

const OUTCOMES = [
  ['resumed', 'Mailboxes that go on from their remaining node, and may lack recent writes'],
  ['emptied', 'Mailboxes that lose all their messages and tasks'],
  ['partial', 'Mailboxes that lack finished tasks, whose ids may then run again'],
  ['waiting', 'Mailboxes that still wait for another node'],
] as const;

type Options = ClientOptions & { yes?: boolean };

function* describeLoss(loss: DeclaredLoss, dryRun: boolean): Generator<string> {
  const nodes = loss.nodes.join(', ');
  yield dryRun ? `If you declare ${nodes} lost:` : `Declared lost: ${nodes}`;
  for (const [outcome, title] of OUTCOMES) {
    const { count, names } = loss[outcome];
    yield `${title}: ${count}`;
    for (const name of names) yield `  ${name}`;
    if (count > names.length) yield `  and ${count - names.length} more`;
  }
  yield 'Erase the data directory of each lost node before it starts again.';
  yield 'A mailbox needs two running nodes, and three for a failover.';
}

async function declareLost(nodes: string[], options: Options, output: Output): Promise<Exit> {
  const dryRun = options.yes !== true;
  const query = new URLSearchParams({ dryRun: String(dryRun) });
  for (const node of nodes) query.append('node', node);
  const loss = await new HttpClient(options).ask<DeclaredLoss>('POST', '/v1/cluster/lost', query);
  if (options.json) output.line(JSON.stringify({ event: 'declared-lost', dryRun, ...loss }));
  else for (const line of describeLoss(loss, dryRun)) output.line(escapeControl(line));
  if (!dryRun) return Exit.ok;
  throw new CommandError(
    Exit.failed,
    'NOT_CONFIRMED',
    'nothing was changed',
    'To declare the loss, add --yes.',
  );
}

export function addDeclareLost(cluster: Command, output: Output, done: (exit: Exit) => void): void {
  cluster
    .command('declare-lost')
    .summary('give up nodes that will never return')
    .description('Declare nodes lost for good, so that the mailboxes that wait for them go on.')
    .argument('<node...>', 'the names of the lost nodes')
    .option('--yes', 'accept the loss, and declare them lost')
    .addHelpText('after', EXAMPLES)
    .action(async (nodes: string[], _options: unknown, self: Command) => {
      done(await declareLost(nodes, self.optsWithGlobals<Options>(), output));
    });
}
