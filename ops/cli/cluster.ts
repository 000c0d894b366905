import type { Command } from 'commander';
import { FlowbusError } from '../../lib/errors.js';
import type { ClusterNode, Retirement } from '../../lib/mesh.js';
import { sleep } from '../../lib/repeating.js';
import {
  type ClusterRights,
  type RightsProblem,
  rightsOfCluster,
} from '../../lib/security/cluster-rights.js';
import { showBytes, showDuration } from '../../lib/telemetry/format.js';
import { findingsBelowTable } from '../../lib/telemetry/verdict.js';
import { note, signalled } from './client.js';
import { addCheck } from './cluster-check.js';
import { addWait } from './cluster-wait.js';
import { addDeclareLost } from './declare-lost.js';
import { CommandError, EXIT_HELP, Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import { describeCopying } from './moving-history.js';
import type { ClientOptions } from './options.js';
import type { Output } from './output.js';
import { addRebalance } from './rebalance.js';
import { escapeControl } from './text.js';

const EXAMPLES = `
The node that answers is listed first. The columns are:
  STATE      alive, suspect, dead or left. "joining" is an address that has not answered yet.
             A "retiring" node is moving its mailboxes away, and a "retired" node has none left.
             A "sick" node cannot store. The reason follows below the table.
  RTT        the round-trip time to the node
  IN, OUT    the bytes received from the node and sent to it
  VERSION    "unknown" for a node that this one has no connection to
  MAILBOXES  the number of mailboxes that live on the node
  COPIES     with replicas 2, "ok" when each mailbox has a complete copy on another node, or else the
             number of missing copies. A "partial" copy has all open work, but not yet all finished tasks.
             "cold" counts large mailboxes whose standby is not filled yet. With replicas 1, "off".
  ADDRESSES  the addresses at which other nodes can join it
  ANNOUNCES  the URL at which agents reach it. The column appears if a node has the setting announce.
  ZONE       its zone. The column appears if a node has the setting zone.
  MACHINE    an id of its machine. The column appears if some nodes share a machine, but not all.

Below the list, standard error says whether rights count. They do if all nodes require tokens, are new enough
to enforce rights, and have the same rights file. With --json, each node has "rights", and "rightsEnforced"
holds for the whole cluster.
It also names each broken link, each node that sends its agents away, and each node for which mailboxes wait.

Examples:
  flowbus cluster
  flowbus cluster --url ws://node-b:8081
  flowbus cluster --json | jq -r 'select(.state != "alive" or .uncopied > 0).node'
${EXIT_HELP}`;

const RETIRE_EXAMPLES = `
The command waits until the node has no mailboxes left. Consumers and publishers keep working meanwhile.
It needs another node that has a --data-dir and is not retiring. With replicas 2 it needs two such nodes.
Finished tasks move with their mailbox, which can take minutes. Dead letters move too.
--url must be the node's own address, not that of a load balancer.
Ctrl-C cancels the retirement, and so does --cancel in another terminal. Moved mailboxes stay where they are.
A restart or an upgrade needs no retirement.

Examples:
  flowbus cluster retire --url ws://node-b:8081
  flowbus cluster retire --cancel --url ws://node-b:8081
${EXIT_HELP}`;

const RETIRE = '/v1/cluster/retire';
/** Milliseconds between two requests for the progress. */
const POLL_INTERVAL = 500;
/** If no mailbox moves for this long (ms), the operator may have to act. */
const STALL_NOTICE_AFTER = 5000;

const HEAD = [
  'NODE',
  'STATE',
  'SINCE (UTC)',
  'RTT',
  'AGENTS',
  'IN',
  'OUT',
  'VERSION',
  'MAILBOXES',
  'COPIES',
  'ADDRESSES',
];

const EXTRA_COLUMNS = [
  { title: 'ANNOUNCES', field: 'announce' },
  { title: 'ZONE', field: 'zone' },
  { title: 'MACHINE', field: 'machine' },
] as const;

function isWorthShowing(field: (typeof EXTRA_COLUMNS)[number]['field'], nodes: ClusterNode[]): boolean {
  const values = nodes.flatMap((node) => node[field] ?? []);
  const { size } = new Set(values);
  return field === 'machine' ? size > 1 && size < values.length : size > 0;
}

function showState({ state, sick, retiring, mailboxes, copies }: ClusterNode): string {
  if (state === 'alive' && sick !== undefined) return 'sick';
  if (state !== 'alive' || !retiring) return state;
  return mailboxes === 0 && copies === 0 ? 'retired' : 'retiring';
}

function showCopies({ replicas, uncopied, archiveUncopied, cold }: ClusterNode): string {
  if (replicas === undefined) return '-';
  if (replicas === 1) return 'off';
  if (uncopied !== 0) return `${uncopied} missing`;
  if (archiveUncopied) return `${archiveUncopied} partial`;
  return cold ? `${cold} cold` : 'ok';
}

function row(one: ClusterNode): string[] {
  const { node, since, roundTrip, agents, bytesIn, bytesOut, version, mailboxes, addresses } = one;
  return [
    node,
    showState(one),
    new Date(since).toISOString().slice(0, 19).replace('T', ' '),
    showDuration(roundTrip),
    one.state === 'dead' || one.state === 'joining' ? '-' : String(agents),
    showBytes(bytesIn),
    showBytes(bytesOut),
    version ?? 'unknown',
    String(mailboxes ?? '-'),
    showCopies(one),
    addresses.join(' '),
  ];
}

const PROBLEMS: Readonly<Record<RightsProblem, (asked: string) => string>> = {
  unknown: () => 'no report yet',
  open: () => 'no tokens required',
  'other-file': (asked) => `not the same rights file as ${asked}`,
  'other-admin-rule': () => 'adminNeedsClaim is false',
};

/** `rights do not count: node-b, node-c (no tokens required)` */
function describeRights({ enforced, problems }: ClusterRights, asked: string): string {
  if (enforced) return 'rights count: all nodes require tokens and apply the same rules';
  const parts = Object.entries(PROBLEMS).flatMap(([kind, describe]) => {
    const names = problems.filter(({ problem }) => problem === kind).map(({ node }) => node);
    return names.length === 0 ? [] : `${names.join(', ')} (${describe(asked)})`;
  });
  return `rights do not count: ${parts.join('; ')}`;
}

async function cluster(options: ClientOptions, output: Output): Promise<Exit> {
  const { nodes } = await new HttpClient(options).ask<{ nodes: ClusterNode[] }>('GET', '/v1/cluster');
  const rights = rightsOfCluster(nodes);
  if (options.json)
    for (const node of nodes) output.line(JSON.stringify({ ...node, rightsEnforced: rights.enforced }));
  else {
    const extras = EXTRA_COLUMNS.filter(({ field }) => isWorthShowing(field, nodes));
    output.table(
      [...HEAD, ...extras.map(({ title }) => title)],
      nodes.map((one) => [...row(one), ...extras.map(({ field }) => one[field] ?? '-')]),
    );
  }
  note(output, options.json === true, 'rights', rights, describeRights(rights, nodes[0].node));
  for (const problem of findingsBelowTable(nodes))
    note(output, options.json === true, problem.event, problem, problem.message);
  return Exit.ok;
}

async function retire(options: ClientOptions & { cancel?: boolean }, output: Output): Promise<Exit> {
  // With several URLs, the client would fail over to the next node and retire that one too.
  if (options.url !== undefined && options.url.length > 1)
    throw new FlowbusError('BAD_OPTION', 'one node retires at a time: name it by a single --url');
  const client = new HttpClient(options);
  const json = options.json === true;
  if (options.cancel) {
    await cancel(client, output, json);
    return Exit.ok;
  }
  // No signal is caught during --wait, because there is nothing to cancel yet.
  if (options.wait) await client.ask('GET', '/v1/cluster');
  const signal = signalled(() => {});
  const interrupted = new AbortController();
  void signal.arrived.then(() => interrupted.abort());
  try {
    if (await moveAll(client, output, json, interrupted.signal)) return Exit.ok;
    await cancel(client, output, json);
    return Exit.interrupted;
  } finally {
    signal.forget();
  }
}

async function warnIfFailoverEnds(client: HttpClient, output: Output): Promise<void> {
  const answer = await client.ask<{ nodes: ClusterNode[] }>('GET', '/v1/cluster').catch(() => null);
  const [own, ...others] = answer?.nodes ?? [];
  const staying = others.filter(({ state, journal, retiring }) => state === 'alive' && journal && !retiring);
  if (own?.replicas === 2 && staying.length === 2)
    output.notice(
      'flowbus: only two nodes will be left, so failover ends: while either is down, no mailbox works',
    );
}

/** Starts the retirement and reports its progress. Returns false if `signal` aborts before the end. */
async function moveAll(
  client: HttpClient,
  output: Output,
  json: boolean,
  signal: AbortSignal,
): Promise<boolean> {
  let progress = await client.ask<Retirement>('POST', RETIRE);
  // Poll with GET, because a second POST would undo a cancellation from elsewhere.
  const retiree = progress.node;
  await warnIfFailoverEnds(client, output);
  let movedAt = performance.now();
  for (let before = -1; ; progress = await client.ask<Retirement>('GET', RETIRE)) {
    const { node, left, retiring } = progress;
    if (node !== retiree)
      throw new CommandError(
        Exit.failed,
        'SEVERAL_NODES',
        `${retiree} is retiring, but now ${node} answers at this URL`,
        `Run the command with the direct address of ${retiree}, to continue or to --cancel.`,
      );
    if (retiring === false)
      throw new CommandError(
        Exit.failed,
        'RETIRE_CANCELLED',
        'the retirement was cancelled, or the node was restarted',
        'Run the command again if the node is to leave.',
      );
    if (left === 0) {
      output.line(
        json
          ? JSON.stringify({ event: 'retiring', node, left, deadLetters: 0 })
          : 'the node has no mailboxes left: you can stop it now',
      );
      return true;
    }
    if (left !== before) {
      if (json) output.line(JSON.stringify({ event: 'retiring', node, left }));
      else
        output.notice(
          `flowbus: ${left} ${left === 1 ? 'mailbox' : 'mailboxes'} left on ${escapeControl(node ?? 'the node')}`,
        );
      movedAt = performance.now();
    } else if (performance.now() - movedAt >= STALL_NOTICE_AFTER) {
      output.notice(`flowbus: ${await describeWait(client, progress)}. Ctrl-C cancels the retirement`);
      movedAt = Number.POSITIVE_INFINITY;
    }
    before = left;
    await sleep(POLL_INTERVAL, { signal }).catch(() => {});
    if (signal.aborted) return false;
  }
}

async function describeWait(client: HttpClient, { node = '', paused }: Retirement): Promise<string> {
  if (paused) return 'nothing moves: too few other nodes can take mailboxes, see "flowbus cluster"';
  const history = await describeCopying(client, [node]);
  if (history !== null) return escapeControl(history);
  return 'nothing moves: a job still runs, a large mailbox is on its way, or the other nodes have no room';
}

async function cancel(client: HttpClient, output: Output, json: boolean): Promise<void> {
  try {
    const { node, left } = await client.ask<Retirement>('DELETE', RETIRE);
    if (json) output.line(JSON.stringify({ event: 'cancelled', node, left }));
    else output.line(`${escapeControl(node)} is not retiring: it keeps its mailboxes, and takes new ones`);
  } catch (error) {
    if (!(error instanceof FlowbusError) || error.code !== 'METHOD_NOT_ALLOWED') throw error;
    const what = 'the release of this node cannot cancel a retirement';
    throw new CommandError(Exit.failed, error.code, what, 'Restart the node.');
  }
}

export function addCluster(program: Command, output: Output, done: (exit: Exit) => void): void {
  const command = program
    .command('cluster')
    .summary('list the nodes of the cluster, even them out, or retire one')
    .description('List the nodes of the cluster, as one broker sees them.')
    .addHelpText('after', EXAMPLES)
    .action(async (_options: unknown, self: Command) => {
      done(await cluster(self.optsWithGlobals<ClientOptions>(), output));
    });
  addCheck(command, output, done);
  addRebalance(command, output, done);
  addDeclareLost(command, output, done);
  addWait(command, output, done);
  command
    .command('retire')
    .summary('move all mailboxes of a node to others')
    .description(
      'Move all mailboxes of the node with this --url to other nodes, before it leaves the cluster for good.',
    )
    .option('--cancel', 'cancel the retirement: the node keeps its mailboxes, and takes new ones')
    .addHelpText('after', RETIRE_EXAMPLES)
    .action(async (_options: unknown, self: Command) => {
      done(await retire(self.optsWithGlobals<ClientOptions>(), output));
    });
}
