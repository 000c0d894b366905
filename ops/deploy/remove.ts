/** `flowbus deploy remove`. The host leaves cluster.yaml last, so an interrupted run can be repeated. */
import { join } from 'node:path';
import { FlowbusError } from '../../lib/errors.js';
import type { ClusterNode, DeclaredLoss } from '../../lib/mesh.js';
import { CommandError, Exit } from '../cli/exit.js';
import { dropHost, type Host } from './cluster-file.js';
import { checkRunning, type DeployedNode, type Deployment } from './deployment.js';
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
  // `flowbus cluster check` knows only the name of the node.
  const host = hosts.find((one) => one.name === name) ?? hosts.find(({ node }) => node === name);
  if (host === undefined)
    throw new FlowbusError('BAD_OPTION', `cluster.yaml has no host ${JSON.stringify(name)}`);
  const others = hosts.filter((one) => one !== host);
  if (others.length === 0) throw new FlowbusError('BAD_OPTION', `${name} is the only host of its cluster`);
  if (removal.lost) await declareLost(deployment, host, others, removal.yes === true);
  else await retire(deployment, host);
  dropHost(join(folder.path, 'cluster.yaml'), host);
  await new Folder(folder.path).writeEnvironment();
  say(`${name} has left the cluster and cluster.yaml. Its data directory /var/lib/flowbus was not touched`);
  if (!removal.lost) return;
  if (others.length < 3) say('warning: failover needs three nodes, so add a host');
  say('Its disk still has the secrets. If others can get it, run "flowbus deploy rotate"');
}

async function retire(deployment: Deployment, host: Host): Promise<void> {
  const { hosts } = deployment.folder.file;
  const facts = (await deployment.survey())[hosts.indexOf(host)];
  const { deployed } = facts;
  if (deployed === null) return;
  if (deployed.digest !== undefined) {
    checkRunning(host, facts);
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
  const refuse = (code: string, what: string, remedy: string): never => {
    throw new CommandError(Exit.failed, code, `${host.name} ${what}`, remedy);
  };
  const confirm = (): void => {
    if (!acceptsLoss)
      refuse(
        'NOT_CONFIRMED',
        'may take data with it',
        'Bring it back if you can. To accept the loss, add --yes.',
      );
  };
  // Further nodes may be lost too, so the first that answers decides.
  const { nodes: view } = await Promise.any(
    nodes.map(({ client }) => client.ask<{ nodes: ClusterNode[] }>('GET', '/v1/cluster')),
  ).catch(({ errors }: AggregateError) => Promise.reject(errors[0]));
  if (view.some(({ node, state }) => node === host.node && state === 'alive'))
    refuse('CANNOT_DECLARE_LOST', 'is alive', 'Run the command without --lost.');
  // Without copies there are no votes, and so nothing to declare.
  if (view[0].replicas === 1) return confirm();

  const declare = ({ client }: DeployedNode, dryRun: boolean): Promise<DeclaredLoss> =>
    client.ask('POST', '/v1/cluster/lost', new URLSearchParams({ dryRun: String(dryRun), node: host.node }));
  const loss = await Promise.any(nodes.map(async (node) => ({ node, ...(await declare(node, true)) }))).catch(
    ({ errors }: AggregateError) => {
      // A node that has started since the loss does not know the host, unless a mailbox waits for it.
      const refusal = errors.find(({ message }) => !message.startsWith('No node named'));
      if (refusal) throw refusal;
    },
  );
  if (!loss) return;
  if (loss.resumed.count + loss.emptied.count + loss.partial.count > 0) {
    if (!acceptsLoss) await deployment.runCommand(loss.node.host, 'cluster', 'declare-lost', host.node);
    confirm();
  }
  await declare(loss.node, false);
  deployment.folder.setLost(host, true);
}
