/** `flowbus deploy remove`. The host leaves cluster.yaml last, so an interrupted run can be repeated. */
import { join } from 'node:path';
import { FlowbusError } from '../../lib/errors.js';
import type { NodeLoss } from '../../lib/mesh.js';
import { CommandError, Exit } from '../cli/exit.js';
import { dropHost, type Host } from './cluster-file.js';
import type { Deployment } from './deployment.js';
import { Folder } from './folder.js';
import { onHost } from './ssh.js';

export interface Removal {
  readonly lost?: boolean;
  /** Accepts that a lost host takes data with it. */
  readonly yes?: boolean;
}

export async function remove(deployment: Deployment, name: string, removal: Removal): Promise<void> {
  const { folder, say } = deployment;
  const { hosts } = folder.file;
  const host = hosts.find((one) => one.name === name);
  if (host === undefined)
    throw new FlowbusError('BAD_OPTION', `cluster.yaml has no host ${JSON.stringify(name)}`);
  const others = hosts.filter((one) => one !== host);
  if (others.length === 0) throw new FlowbusError('BAD_OPTION', `${name} is the only host of its cluster`);
  if (removal.lost) await declareLost(deployment, host, others, removal.yes === true);
  else await retire(deployment, host);
  dropHost(join(folder.path, 'cluster.yaml'), host);
  await new Folder(folder.path).writeEnvironment();
  say(`${name} has left the cluster and cluster.yaml. Its data directory /var/lib/flowbus was not touched`);
  if (removal.lost) say('Its disk still has the secrets. If others can get it, run "flowbus deploy rotate"');
}

async function retire(deployment: Deployment, host: Host): Promise<void> {
  const { hosts } = deployment.folder.file;
  const { deployed } = (await deployment.survey())[hosts.indexOf(host)];
  if (deployed === null) return;
  if (deployed.digest !== undefined) {
    await deployment.awaitComplete(await deployment.nodes());
    if (!(await deployment.runCommand(host, 'cluster', 'retire')))
      throw new CommandError(
        Exit.failed,
        'CANNOT_RETIRE',
        `${host.name} was not removed`,
        'See the line above.',
      );
  }
  await onHost(host, 'remove', { deployed });
}

async function declareLost(
  deployment: Deployment,
  host: Host,
  others: Host[],
  acceptsLoss: boolean,
): Promise<void> {
  const nodes = await deployment.nodes(others);
  // Further nodes may be lost too, so the first that answers decides.
  const { host: survivor, client } = await Promise.any(
    nodes.map((node) => node.client.ask('GET', '/v1/cluster').then(() => node)),
  ).catch(({ errors }: AggregateError) => Promise.reject(errors[0]));
  const declare = (dryRun: boolean): Promise<NodeLoss> =>
    client.ask('POST', '/v1/cluster/lost', new URLSearchParams({ dryRun: String(dryRun), node: host.node }));
  const { resumed, emptied } = await declare(true);
  if (resumed.count + emptied.count === 0 || acceptsLoss) await declare(false);
  else {
    await deployment.runCommand(survivor, 'cluster', 'declare-lost', host.node);
    const remedy = 'Bring it back if you can. To accept the loss, add --yes.';
    throw new CommandError(Exit.failed, 'NOT_CONFIRMED', `${host.name} may take data with it`, remedy);
  }
}
