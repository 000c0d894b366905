/** `flowbus cluster check`: says what is wrong with a cluster, and fails if anything is. */
import type { Command } from 'commander';
import { FlowbusError } from '../../lib/errors.js';
import type { ClusterNode } from '../../lib/mesh.js';
import { damageReports } from '../../lib/telemetry/damage-reports.js';
import type { Finding, FindingsPage } from '../../lib/telemetry/finding.js';
import { counted } from '../../lib/telemetry/format.js';
import { findingsOfCluster } from '../../lib/telemetry/verdict.js';
import { note } from './client.js';
import { CommandError, EXIT_HELP, Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import type { ClientOptions } from './options.js';
import type { Output } from './output.js';
import { escapeControl } from './text.js';

/** The time that an announced address gets for its answer (ms). */
const ANSWER_TIME = 5000;

const EXAMPLES = `
The command prints one line for each problem, with its remedy, and then exits with 1. It also checks a lone broker. It looks for:
  - reasons to refuse work: a full or failing disk, a full journal, archive or mailbox, short memory, a missing majority
  - nodes that are down or not ready, broken links, and missing copies
  - settings, secrets and rights files that differ between nodes, and settings of one node that contradict each other
  - data that a damaged disk has lost lately, and clocks that are more than 5 s off
  - announced addresses that cannot work, or that this machine cannot reach
  - certificates in the last sixth of their lifetime, and at most 14 days from their end
  - a zone whose loss stops work, and replicas 2 with fewer than three nodes
It changes nothing, and needs admin: "read". Standard error names the nodes that could not be checked in full, or have healed damage.
With --json, each problem has "event", "nodes" and "message". "refuses" marks a reason to refuse work, and "setting" or "mailboxes" say what it is about.

Examples:
  flowbus cluster check
  flowbus cluster check --json | jq -r 'select(.event == "settings-differ").setting'
${EXIT_HELP}`;

type Options = ClientOptions & { readonly dial: boolean };

/** Why a node could not be checked in full. Null if it was checked, or if a finding already gives the reason. */
function whyUnchecked({ state, version, setup, leftEmpty }: ClusterNode, asked: ClusterNode): string | null {
  if (state === 'joining') return 'it has not answered yet';
  if (state === 'left' && leftEmpty === undefined) return 'it has left';
  if (state !== 'alive' || setup !== undefined) return null;
  if (version === undefined) return `it has no link to ${asked.node}`;
  return 'it has not reported its settings and its certificate yet';
}

/** Sends no token, because a wrong address may lead to a stranger. */
async function dial({ node, announce }: ClusterNode, { caFile }: Options): Promise<Finding[]> {
  if (announce === undefined) return [];
  const fault = await new HttpClient({ url: [announce], caFile }).raw('GET', '/healthz', ANSWER_TIME).then(
    ({ status }) => (status === 200 ? null : `status ${status}`),
    (error: Error) => error.message,
  );
  if (fault === null) return [];
  const message =
    `${node} announces ${announce}, which fails from this machine (${fault}). ` +
    'Correct announce, or open that port. If only agents can reach it, add --no-dial.';
  return [{ event: 'announce-unusable', nodes: [node], setting: 'announce', message }];
}

/** A node of 0.5.0 reports only the facts, and is checked before its upgrade. */
async function verdictOf(client: HttpClient): Promise<FindingsPage> {
  try {
    const page = await client.ask<FindingsPage>('GET', '/v1/findings');
    if (page.nodes.length > 0) return page;
  } catch (error) {
    if (!(error instanceof FlowbusError) || error.code !== 'NOT_FOUND') throw error;
  }
  // This also refuses an admin of only some topics, whose part of the verdict must not pass for the whole.
  const { nodes } = await client.ask<{ nodes: ClusterNode[] }>('GET', '/v1/cluster');
  return { nodes, findings: findingsOfCluster(nodes) };
}

async function check(options: Options, output: Output): Promise<Exit> {
  const json = options.json === true;
  const verdict = await verdictOf(new HttpClient(options));
  const { nodes } = verdict;
  for (const row of nodes) {
    const { node } = row;
    const reason = whyUnchecked(row, nodes[0]);
    if (reason !== null)
      note(output, json, 'unchecked', { node, reason }, `${node} was not checked in full: ${reason}`);
  }
  for (const { node, isHealed, message } of damageReports(nodes, Date.now()))
    if (isHealed) note(output, json, 'damage-healed', { node }, message);
  const alive = nodes.filter(({ state }) => state === 'alive');
  const findings = [...verdict.findings];
  if (options.dial) {
    const unusable = findings.flatMap((one) => (one.event === 'announce-unusable' ? one.nodes : []));
    const plausible = alive.filter(({ node }) => !unusable.includes(node));
    findings.push(...(await Promise.all(plausible.map((row) => dial(row, options)))).flat());
  }
  for (const finding of findings)
    output.line(json ? JSON.stringify(finding) : escapeControl(finding.message));
  if (findings.length > 0)
    throw new CommandError(
      Exit.failed,
      'CHECK_FAILED',
      `the cluster has ${counted(findings.length, 'problem')}`,
      'Follow the advice for each, and check again.',
    );
  if (!json) output.line(`No problems found on ${counted(alive.length, 'node')}.`);
  return Exit.ok;
}

export function addCheck(cluster: Command, output: Output, done: (exit: Exit) => void): void {
  cluster
    .command('check')
    .summary('find what is wrong with the cluster')
    .description(
      'Say why the bus refuses work, and check the settings, copies, addresses, certificates and zones of all nodes.',
    )
    .option('--no-dial', 'do not connect to the announced addresses')
    .addHelpText('after', EXAMPLES)
    .action(async (_options: unknown, self: Command) => {
      done(await check(self.optsWithGlobals<Options>(), output));
    });
}
