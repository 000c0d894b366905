/** Three nodes with `replicas: 2` and one mailbox. Nodes and agents have their defaults. */
import { type Agent, connect } from '../../lib/client/index.js';
import type { ClusterNode } from '../../lib/mesh.js';
import type { Credentials } from '../buses/bus.js';
import { cliOf, deployedFlags, nodesAt, placeFlags } from '../buses/deployed.js';
import { tokenOf } from '../buses/tokens.js';
import type { Cluster } from './cluster.js';
import { type Caller, type Contestant, startingAt } from './load.js';

const TO = { capability: 'bench' };

const urlOf = (port: number, ca?: string): string => `${ca === undefined ? 'ws' : 'wss'}://127.0.0.1:${port}`;

/** The status of each node, or undefined unless each is linked with all others and lacks no copy. */
export async function soundNodes(ports: readonly number[], ca?: string): Promise<ClusterNode[] | undefined> {
  const isSound = (one: ClusterNode): boolean =>
    one.state === 'alive' && one.uncopied === 0 && !one.archiveUncopied && one.trouble === undefined;
  const own: ClusterNode[] = [];
  for (const port of ports) {
    const nodes = await nodesAt(urlOf(port, ca), ca);
    if (nodes.filter(isSound).length < ports.length) return undefined;
    own.push(nodes[0]);
  }
  return own;
}

/** Resolves when the nodes have found each other. */
export async function urlsOf(cluster: Cluster, ca?: string): Promise<string[]> {
  await cluster.until(() => soundNodes(cluster.ports, ca));
  return cluster.ports.map((port) => urlOf(port, ca));
}

export async function agentOn(urls: readonly string[], name: string, ca?: string): Promise<Agent> {
  return (await connect(urls, { ca, token: await tokenOf(name) })).on('disconnect', () => {});
}

/** `flags` are further flags of `flowbus start`. With `credentials` the nodes are deployed ones. Only tests give none. */
export function flowbus(flags: readonly string[], credentials?: Credentials): Contestant {
  const ca = credentials?.ca;
  return {
    command: (place) => [
      ...[process.execPath, cliOf(null), 'start', ...placeFlags(place, 3)],
      ...(credentials === undefined ? [] : deployedFlags(place, credentials)),
      ...flags,
    ],
    async leader(ports) {
      const nodes = await soundNodes(ports, ca);
      return nodes?.some(({ copies }) => copies) ? nodes.find(({ mailboxes }) => mailboxes)?.node : undefined;
    },
    async connect(cluster, onMessage) {
      const urls = await urlsOf(cluster, ca);
      const publishes: Caller[] = [];
      const tasks: Caller[] = [];
      for (const node of urls.keys()) {
        const join = (name: string) => agentOn(startingAt(urls, node), `${name}-${node}`, ca);
        const [worker, caller] = [await join('worker'), await join('caller')];
        await worker.work(
          TO.capability,
          (job) => {
            if (job.address === null) onMessage(Number(job.text()));
          },
          { concurrency: 100 },
        );
        publishes.push((n) => caller.sendTo(TO, String(n), { assured: true }));
        tasks.push(async (n) => (await caller.task(TO, String(n))).result());
      }
      return { publishes, tasks };
    },
  };
}
