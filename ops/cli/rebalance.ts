/** `flowbus cluster rebalance`. The broker keeps no state for it, so the command repeats its request until the end. */
import type { Command } from 'commander';
import type { AgentBalance, MailboxMove, Rebalance } from '../../lib/mesh.js';
import { counted } from '../../lib/telemetry/format.js';
import { note } from './client.js';
import { EXIT_HELP, Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import { describeCopying } from './moving-history.js';
import type { ClientOptions } from './options.js';
import type { Output } from './output.js';
import { escapeControl } from './text.js';

const EXAMPLES = `
The command waits until no node with a --data-dir has two mailboxes more than another. Running jobs and tasks
stay with their workers. All nodes must be alive and of this release, and none may be retiring.
Finished tasks move with their mailbox, which can take minutes.
Idle agents move to nodes that have --announce. Other agents stay connected where they are, and are counted.
It is safe to repeat and to interrupt. After Ctrl-C, moves that have begun finish or lapse within 15 s.

Examples:
  flowbus cluster rebalance --dry-run
  flowbus cluster rebalance
${EXIT_HELP}`;

const STALLED = 'is large, waits for the job of a JSON client, or finds no room on its next node';

type Options = ClientOptions & { dryRun?: boolean };

function ask(client: HttpClient, dryRun: boolean): Promise<Rebalance> {
  const query = new URLSearchParams(dryRun ? { dryRun: 'true' } : {});
  return client.ask<Rebalance>('POST', '/v1/cluster/rebalance', query);
}

/** A request has a time limit, so more agents may move after one that has moved anything. */
function isUnfinished({ left, moves, agents }: Rebalance): boolean {
  return left > 0 || (agents.stayed > 0 && agents.moved + moves.length > 0);
}

async function describeWait(client: HttpClient, open: readonly MailboxMove[]): Promise<string> {
  const givers = open.map(({ from }) => from);
  return (await describeCopying(client, givers)) ?? `${open[0].mailbox} ${STALLED}`;
}

function describeStayed({ stayed, unannounced }: AgentBalance): string {
  if (stayed === 0) return '';
  const why =
    unannounced.length > 0
      ? `no agent can go to ${unannounced.join(', ')} without --announce`
      : 'agents stay if they are busy, use JSON, or do not take or reach the address';
  return `, and ${stayed} could not move: ${why}`;
}

async function rebalance(options: Options, output: Output): Promise<Exit> {
  const { json = false, dryRun = false } = options;
  const client = new HttpClient(options);
  const verb = dryRun ? 'would move' : 'moved';
  let moved = 0;
  const show = ({ mailbox, from, to }: MailboxMove): void => {
    moved++;
    if (json) output.line(JSON.stringify({ event: dryRun ? 'planned' : 'moved', mailbox, from, to }));
    else output.line(escapeControl(`${verb} ${mailbox} from ${from} to ${to}`));
  };

  let answer = await ask(client, dryRun);
  for (const move of answer.moves) if (dryRun || move.done) show(move);
  let agents = answer.agents.moved;
  while (!dryRun && isUnfinished(answer)) {
    const { left, moves } = answer;
    const open = moves.filter(({ done }) => !done);
    const why = left === 0 || open.length < moves.length ? '' : `. ${await describeWait(client, open)}`;
    if (left > 0) note(output, json, 'rebalancing', { left }, `${counted(left, 'move')} left${why}`);
    answer = await ask(client, false);
    agents += answer.agents.moved;
    // A move that ends between two requests is in no further plan.
    const planned = new Set(answer.moves.map(({ mailbox }) => mailbox));
    for (const move of open) if (!planned.has(move.mailbox)) show(move);
    for (const move of answer.moves) if (move.done) show(move);
  }

  const { nodes } = answer;
  const mailboxes = dryRun ? answer.left : moved;
  if (json)
    output.line(
      JSON.stringify({
        event: 'rebalanced',
        dryRun,
        mailboxes,
        nodes,
        agents: { ...answer.agents, moved: agents },
      }),
    );
  else {
    output.line(`${verb} ${counted(mailboxes, 'mailbox', 'mailboxes')}`);
    output.line(escapeControl(`${verb} ${counted(agents, 'agent')}${describeStayed(answer.agents)}`));
    output.table(
      ['NODE', 'MAILBOXES'],
      nodes.map((one) => [one.node, String(one.mailboxes)]),
    );
  }
  return Exit.ok;
}

export function addRebalance(cluster: Command, output: Output, done: (exit: Exit) => void): void {
  cluster
    .command('rebalance')
    .summary('even out the mailboxes and agents of the nodes')
    .description('Move mailboxes and agents between the nodes until each has its portion.')
    .option('--dry-run', 'show what would move, and change nothing')
    .addHelpText('after', EXAMPLES)
    .action(async (_options: unknown, self: Command) => {
      done(await rebalance(self.optsWithGlobals<Options>(), output));
    });
}
