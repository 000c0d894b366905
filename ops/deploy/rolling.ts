/** Restarts nodes one at a time, each when it is safe to stop it. `flowbus deploy` and ops/rolling-upgrade both use this. */
import { checkComplete, checkMayStop, type Endpoint, Lack, lackAfter, viewOf } from './safe-stop.js';

export interface Rollout<Node extends Endpoint> {
  /** All nodes of the cluster. */
  readonly nodes: readonly Node[];
  /** How long a node may take to return and be seen by all (ms). */
  readonly timeout: number;
  /** May resolve once the restart has begun. */
  restart(node: Node): Promise<void>;
  say(text: string): void;
}

/** Throws Lack if the node may not stop, or if the cluster is not complete again in time. */
export async function restartSafely<Node extends Endpoint>(
  rollout: Rollout<Node>,
  node: Node,
): Promise<void> {
  const { nodes, timeout, say } = rollout;
  const unsafe = await lackAfter(timeout, () => checkMayStop(nodes), say);
  if (unsafe)
    throw new Lack(`the cluster is not complete, so ${node.name} is not restarted: ${unsafe.message}`);
  const [before] = await viewOf(node);
  if (before.incarnation === undefined) throw new Lack(`${node.name} does not report its incarnation`);
  say(`restarting ${node.name}`);
  await rollout.restart(node);
  let version: string | undefined;
  const lack = await lackAfter(timeout, async () => {
    // A draining node may still answer, so an answer alone proves nothing.
    const [now] = await viewOf(node);
    if (now.incarnation === before.incarnation) throw new Lack(`${node.name} has not started again`);
    version = now.version;
    await checkComplete(nodes);
  });
  if (lack)
    throw new Lack(
      `${node.name} was restarted ${timeout / 1000} s ago, and the cluster is not complete: ${lack.message}`,
    );
  const release = version === undefined ? '' : ` with version ${version}`;
  say(`${node.name} is back${release}, and every node sees ${nodes.length} alive`);
}
