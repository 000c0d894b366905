/** `flowbus cluster wait`: the rule for a safe stop, for an orchestrator that restarts the nodes itself. */
import type { Command } from 'commander';
import { checkAlive, checkCopies, checkStandbys, lackAfter, viewOf } from '../deploy/safe-stop.js';
import { CommandError, EXIT_HELP, Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import { type ClientOptions, parseCount, parseWait } from './options.js';
import type { Output } from './output.js';
import { escapeControl } from './text.js';

const DEFAULT_TIMEOUT = 120_000;

const EXAMPLES = `
One node may stop when all nodes are alive, each mailbox has a whole copy, and each standby is filled.
A node that has left stays in the list for a while. After you have removed one, give the new size with --nodes.

Examples:
  flowbus cluster wait && sudo systemctl restart flowbus
  flowbus cluster wait --nodes 3 --timeout 10min
${EXIT_HELP}`;

type Options = ClientOptions & { timeout?: number; nodes?: number };

async function wait(options: Options, output: Output): Promise<Exit> {
  const client = new HttpClient(options);
  // A wrong URL or token must fail at once, and with its own exit code.
  await client.ask('GET', '/v1/cluster');
  const lack = await lackAfter(options.timeout ?? DEFAULT_TIMEOUT, async () => {
    const view = await viewOf({ name: 'the broker', client });
    checkAlive(view[0].node, view, options.nodes ?? view.filter(({ state }) => state !== 'joining').length);
    for (const row of view.filter(({ state }) => state === 'alive')) {
      checkCopies(row.node, row, view);
      checkStandbys(row.node, row);
    }
  });
  if (lack)
    throw new CommandError(
      Exit.failed,
      'CLUSTER_INCOMPLETE',
      escapeControl(lack.message),
      'Stop no node yet. See "flowbus cluster", or raise --timeout.',
    );
  output.line(
    options.json ? JSON.stringify({ event: 'complete' }) : 'the cluster is complete: one node may stop',
  );
  return Exit.ok;
}

export function addWait(cluster: Command, output: Output, done: (exit: Exit) => void): void {
  cluster
    .command('wait')
    .summary('wait until one node may stop')
    .description('Wait until any one node may stop, and no work is lost or held up by that.')
    .option('--timeout <duration>', 'give up after this time (default: 2min)', parseWait)
    .option(
      '--nodes <count>',
      'how many nodes must be alive (default: all that the broker lists)',
      parseCount,
    )
    .addHelpText('after', EXAMPLES)
    .action(async (_options: unknown, self: Command) => {
      done(await wait(self.optsWithGlobals<Options>(), output));
    });
}
