/** Three nodes with `replicas: 2` and one mailbox. Nodes and agents have their defaults. */
import { fileURLToPath } from 'node:url';
import { connect } from '../../lib/client/index.js';
import type { ClusterNode } from '../../lib/mesh.js';
import type { StartOptions } from '../buses/bus.js';
import type { Cluster } from './cluster.js';
import { type Caller, type Contestant, startingAt } from './load.js';

const CLI = fileURLToPath(new URL('../../ops/cli/main.js', import.meta.url));
const TO = { capability: 'bench' };

/** The status of each node, or undefined unless each is linked with all others and lacks no copy. */
export async function soundNodes(ports: readonly number[]): Promise<ClusterNode[] | undefined> {
  const isSound = (one: ClusterNode): boolean =>
    one.state === 'alive' && one.uncopied === 0 && !one.archiveUncopied && one.trouble === undefined;
  const own: ClusterNode[] = [];
  for (const port of ports) {
    const response = await fetch(`http://127.0.0.1:${port}/v1/cluster`);
    const { nodes } = (await response.json()) as { nodes: ClusterNode[] };
    if (nodes.filter(isSound).length < ports.length) return undefined;
    own.push(nodes[0]);
  }
  return own;
}

/** Resolves when the nodes have found each other. */
export async function urlsOf(cluster: Cluster): Promise<string[]> {
  await cluster.until(() => soundNodes(cluster.ports));
  return cluster.ports.map((port) => `ws://127.0.0.1:${port}`);
}

/** The options that all scenarios share, as flags of `flowbus start`. */
export function startFlags({ shards, minShards, links }: StartOptions): string[] {
  return Object.entries({ shards, 'min-shards': minShards, links }).flatMap(([name, value]) =>
    value === null ? [] : `--${name}=${value}`,
  );
}

/** `flags` are further flags of `flowbus start`. */
export function flowbus(flags: readonly string[]): Contestant {
  return {
    command: ({ name, port, listen, announce, join }) => [
      ...[process.execPath, CLI, 'start', `--node=${name}`, `--port=${port}`, `--data-dir=${name}`],
      ...[`--mesh-port=${listen.split(':')[1]}`, `--mesh-announce=${announce}`, `--join=${join}`],
      ...['--replicas=2', ...flags],
    ],
    async leader(ports) {
      const nodes = await soundNodes(ports);
      return nodes?.some(({ copies }) => copies) ? nodes.find(({ mailboxes }) => mailboxes)?.node : undefined;
    },
    async connect(cluster, onMessage) {
      const urls = await urlsOf(cluster);
      const publishes: Caller[] = [];
      const tasks: Caller[] = [];
      for (const node of urls.keys()) {
        const join = async () => (await connect(startingAt(urls, node))).on('disconnect', () => {});
        const [worker, caller] = [await join(), await join()];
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
