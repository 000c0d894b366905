/** `flowbus deploy apply`. It keeps no state of its own, and reads all from the hosts. So any run can be repeated. */
import { join } from 'node:path';
import { findingsOfCluster } from '../../lib/telemetry/verdict.js';
import { shellWord } from '../cli/text.js';
import { type DeployedNode, type Deployment, forAll } from './deployment.js';
import { refuseLockouts } from './lockouts.js';
import { clusterIdOf, describePlan, type HostPlan, planFor } from './plan.js';
import { Release } from './release.js';
import { restartSafely } from './rolling.js';
import { checkComplete, checkCopies, Lack, lackAfter, viewOf } from './safe-stop.js';
import { onHost } from './ssh.js';

export interface ApplyOptions {
  readonly dryRun?: boolean;
  /** The operator vouches for the schedules whose rights cannot be checked. */
  readonly yes?: boolean;
}

export async function apply(
  deployment: Deployment,
  { dryRun: isDryRun, yes = false }: ApplyOptions,
): Promise<void> {
  const { folder, say } = deployment;
  const { hosts } = folder.file;
  const facts = await deployment.survey();
  const clusterId = clusterIdOf(hosts, facts);
  const release = new Release();
  for (const host of hosts.filter((one) => folder.needsCertificate(one)))
    if (isDryRun) say(`${host.name} gets a new certificate`);
    else await folder.renewCertificate(host);
  const plans = hosts.map((host, i) => planFor(folder, release, host, facts[i], deployment.ports, clusterId));
  for (const plan of plans) say(`${plan.host.name}: ${describePlan(plan)}`);
  const upgraded = plans.find(({ action, needsRelease }) => action === 'restart' && needsRelease);
  if (upgraded) await refuseLockouts(deployment, (await deployment.nodes([upgraded.host]))[0], yes);
  if (isDryRun) return say('This was a dry run, so nothing has changed');
  if (plans.some(({ needsRelease }) => needsRelease)) say(`packing ${release.name} with npm`);

  await forAll(plans, (plan) => prepare(deployment, release, plan));
  for (const host of hosts) folder.setLost(host, false);
  // No node of a new cluster is ready without a second one, so they start together.
  await forAll(
    plans.filter(({ action }) => action === 'start'),
    async ({ host, start }) => {
      say(`starting ${host.name}`);
      await onHost(host, 'start', start);
    },
  );
  const nodes = await deployment.nodes();
  await deployment.awaitComplete(nodes);
  // The operator's token of the last release may not work on an upgraded node.
  await folder.writeEnvironment();
  await restartInTurn(deployment, nodes, plans);
  // A restarted node has left its mailboxes to their copies, and a new node has none. A new cluster has nothing to move.
  const needsRebalance =
    plans.some(({ action }) => action !== 'none') && facts.some(({ hasData }) => hasData);
  if (needsRebalance && hosts.length > 1) await deployment.runCommand(hosts[0], 'cluster', 'rebalance');
  await warnOfProblems(deployment, nodes);
  const who = hosts.length === 1 ? 'the node runs' : `all ${hosts.length} nodes run`;
  say(`${who} ${release.name}. To reach the cluster, run: . ${shellWord(join(folder.path, 'env'))}`);
}

/** The hosts match the file by now, so these problems do not fail the command. */
async function warnOfProblems({ folder, timeout, say }: Deployment, nodes: DeployedNode[]): Promise<void> {
  // After a rebalance, the new copies take a moment, and the first node learns of them later still.
  const lack = await lackAfter(timeout, async () => {
    await checkComplete(nodes);
    const view = await viewOf(nodes[0]);
    for (const row of view) if (row.state === 'alive') checkCopies(row.node, row, view);
    for (const { message } of findingsOfCluster(view)) say(`warning: ${message}`);
  });
  if (lack) say(`warning: ${lack.message}`);
  if (folder.findSecret('old-mesh-secret'))
    say('warning: the old mesh secret works until you run "flowbus deploy rotate mesh"');
  if (folder.findSecret('old-auth-secret'))
    say('warning: old tokens work until you run "flowbus deploy rotate --finish"');
}

/** Does all that needs no restart. */
async function prepare(deployment: Deployment, release: Release, plan: HostPlan): Promise<void> {
  const { host, facts, files } = plan;
  await deployment.install(release, host, facts);
  if (Object.keys(files).length > 0) await onHost(host, 'write', { files });
}

async function restartInTurn(
  deployment: Deployment,
  nodes: DeployedNode[],
  plans: HostPlan[],
): Promise<void> {
  const { timeout, say } = deployment;
  for (const [i, { host, action, start }] of plans.entries()) {
    if (action !== 'restart') continue;
    let hasRestarted = false;
    const restart = async (): Promise<void> => {
      await onHost(host, 'start', start);
      hasRestarted = true;
    };
    await restartSafely({ nodes, timeout, say, restart }, nodes[i]).catch((error) => {
      if (!(error instanceof Lack)) throw error;
      return deployment.failWithLog(error, hasRestarted ? host : undefined);
    });
  }
}
