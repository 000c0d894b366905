import { type Command, Option } from 'commander';
import { FlowbusError } from '../../lib/errors.js';
import { EXIT_HELP, type Exit } from './exit.js';
import { parseInterval } from './options.js';
import type { Output } from './output.js';

const EXAMPLES = `
The screen has the metrics of the last 10 seconds, the agents with the stuck ones first, mailboxes in trouble,
the newest dead letters, and the nodes with their shards. A larger terminal shows more rows and columns.
Press q to quit. If the broker goes away, the command keeps trying.

In a pipe, with --once or with --json, it prints one snapshot and ends.
A token needs admin "read" to see everything.

Examples:
  flowbus top
  flowbus top --once
  flowbus top --json | jq -r '.activity.agents[] | select(.state == "stuck").agentId'
${EXIT_HELP}`;

export function addTop(program: Command, output: Output, done: (exit: Exit) => void): void {
  program
    .command('top')
    .summary('watch the whole bus at a glance')
    .description('Watch the traffic of the cluster, and the agents and mailboxes that are in trouble.')
    .option('--once', 'print one snapshot and end')
    .addOption(
      new Option('--interval <duration>', 'time between two updates, 1s to 1h')
        .argParser(parseInterval)
        .default(2000, '2s'),
    )
    .addHelpText('after', EXAMPLES)
    .action(async (_options: unknown, command: Command) => {
      if (program.getOptionValueSource('agentId') === 'cli')
        throw new FlowbusError('BAD_OPTION', '--agent-id has no meaning for flowbus top');
      // No other command needs the libraries for the terminal.
      const { top } = await import('./top/run.js');
      done(await top(command.optsWithGlobals(), output));
    });
}
