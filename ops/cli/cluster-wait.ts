/** `flowbus cluster wait`: the rule for a safe stop, for an orchestrator that restarts the nodes itself. */
import type { Command } from 'commander';
import type { ClusterNode } from '../../lib/mesh.js';
import { NODES_FOR_FAILOVER } from '../../lib/telemetry/findings-of-setup.js';
import {
  checkAlive,
  checkClocks,
  checkCopies,
  checkStandbys,
  checkWell,
  Lack,
  lackAfter,
  viewOf,
} from '../deploy/safe-stop.js';
import { CommandError, EXIT_HELP, Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import { type ClientOptions, parseCount, parseWait } from './options.js';
import type { Output } from './output.js';
import { escapeControl } from './text.js';

const DEFAULT_TIMEOUT = 120_000;

const EXAMPLES = `
One node may stop when all nodes are alive and ready, each mailbox has a whole copy, and each standby is filled.
Each node must also be able to store, and the clocks must agree within 5 s.
The command does not wait for a node that has retired and left, or was declared lost.
If all nodes have restarted since, none knows of the retirement. Give the new size with --nodes then.

Examples:
  flowbus cluster wait && sudo systemctl restart flowbus
  flowbus cluster wait --nodes 3 --timeout 10min
${EXIT_HELP}`;

type Options = ClientOptions & { timeout?: number; nodes?: number };

function sizeOf(view: readonly ClusterNode[]): number {
  const known = view.filter(({ state, leftEmpty }) => state !== 'joining' && !leftEmpty).length;
  // After its own restart, a node may not know of another that is down.
  return view[0].replicas === 2 ? Math.max(known, NODES_FOR_FAILOVER) : known;
}

/** Judges by the view of one node, because the caller may not reach the others. Throws Lack. */
function checkView(view: readonly ClusterNode[], size = sizeOf(view)): void {
  checkAlive(view[0].node, view, size);
  checkWell(view);
  checkClocks(view);
  for (const row of view.filter(({ state }) => state === 'alive')) {
    if (row.uncopied === undefined) throw new Lack(`${row.node} has not reported its copies`);
    checkCopies(row.node, row, view);
    if (row.trouble !== undefined) throw new Lack(`${row.node} is not ready: ${row.trouble}`);
    checkStandbys(row.node, row);
  }
}

async function wait(options: Options, output: Output): Promise<Exit> {
  const client = new HttpClient(options);
  // A wrong URL or token must fail at once, and with its own exit code. A mesh engine that is down will return.
  await client.ask('GET', '/v1/cluster').catch((error) => {
    if (error.code !== 'MESH_DOWN') throw error;
  });
  const lack = await lackAfter(
    options.timeout ?? DEFAULT_TIMEOUT,
    async () => checkView(await viewOf({ name: 'the broker', client }), options.nodes),
    (text) => options.json || output.notice(escapeControl(text)),
  );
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
      'how many nodes must be alive (default: all, and at least 3 with replicas 2)',
      parseCount,
    )
    .addHelpText('after', EXAMPLES)
    .action(async (_options: unknown, self: Command) => {
      done(await wait(self.optsWithGlobals<Options>(), output));
    });
}
