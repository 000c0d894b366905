/** `flowbus deploy restore`. No node stops before all hosts have their backup, and no data moves before all nodes have stopped. */
import { randomUUID } from 'node:crypto';
import { join, resolve } from 'node:path';
import { CommandError, Exit } from '../cli/exit.js';
import { apply } from './apply.js';
import { type ClusterBackup, pack, readBackup } from './cluster-backup.js';
import { type Host, namesOf } from './cluster-file.js';
import { type Deployment, endAfter, forAll } from './deployment.js';
import { DATA_DIR, SET_ASIDE } from './on-host.js';
import { Release } from './release.js';
import { onHost, startHostBackup } from './ssh.js';

export async function restoreCluster(
  deployment: Deployment,
  source: string,
  isConfirmed: boolean,
): Promise<void> {
  const { folder, say } = deployment;
  const { hosts } = folder.file;
  const dir = resolve(source);
  const backup = readBackup(dir);
  checkHosts(backup, hosts);
  const facts = await deployment.survey();
  const used = namesOf(hosts.filter((_, i) => facts[i].hasData));
  if (used && !isConfirmed)
    throw new CommandError(
      Exit.failed,
      'NOT_CONFIRMED',
      `the restore stops all nodes, and takes the data of ${used} back to ${backup.begunAt}`,
      'To go on, add --yes. The present data is then set aside on each host.',
    );

  const release = new Release();
  const clusterId = randomUUID();
  await forAll(hosts, async (host, i) => {
    await deployment.install(release, host, facts[i]);
    await onHost(host, 'expectRestore', {});
    const bytes = backup.bytes.get(host.node);
    if (bytes === undefined) return say(`${host.name} is not in the backup, and will start empty`);
    say(`sending its backup to ${host.name}`);
    const remote = startHostBackup(host, release.name, 'receive', clusterId, String(bytes));
    await endAfter(pack(join(dir, host.node), remote.input), remote);
  });
  say('stopping all nodes');
  await forAll(hosts, (host) => onHost(host, 'stop', {}));
  const aside = SET_ASIDE + new Date().toISOString().replace(/[-:]|\.\d+/g, '');
  if (used) say(`the former data of ${used} stays in ${DATA_DIR}/${aside}, until you delete it`);
  await forAll(hosts, (host) => {
    // The host may have been another node, even of another cluster. No plan has this digest, so `apply` starts the node.
    const deployed = {
      cluster: folder.file.id,
      ports: deployment.ports,
      digest: 'restored',
      settings: { node: host.node },
    };
    return onHost(host, 'exchangeData', { aside, deployed });
  });
  for (const host of hosts) folder.setLost(host, false);
  say(`restored the data of ${backup.begunAt}. If the nodes do not start, go on with "flowbus deploy apply"`);
  await apply(deployment, {});
}

/** The mailboxes of a backup know their nodes by name. */
function checkHosts({ bytes }: ClusterBackup, hosts: readonly Host[]): void {
  const homeless = [...bytes.keys()].filter((node) => !hosts.some((host) => host.node === node));
  if (homeless.length > 0)
    throw new CommandError(
      Exit.failed,
      'HOST_UNLISTED',
      `cluster.yaml has no host for ${homeless.join(', ')}, which the backup has`,
      `Add a host for each node. One with another name needs the field node, as in "new-host: { node: ${homeless[0]} }".`,
    );
}
