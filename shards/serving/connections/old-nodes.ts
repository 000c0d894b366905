/** Refuses a new feature while the cluster has a node that would not keep it after a takeover. */
import { FlowbusError } from '../../../lib/errors.js';
import type { ClusterNode } from '../../../lib/mesh.js';

/** Throws BAD_OPTION if the protocol number of one of the nodes is known to be below `needed`. */
export function refuseOldNodes(nodes: readonly ClusterNode[], needed: number, feature: string): void {
  const old = nodes.find(({ protocol = needed }) => protocol < needed);
  if (old !== undefined)
    throw new FlowbusError(
      'BAD_OPTION',
      `All nodes need release 0.6.0 for ${feature}. Upgrade ${old.node} first.`,
    );
}

/** The protocol number of a node is 0 until it has introduced itself. */
export function isIntroduced({ protocol }: ClusterNode): boolean {
  return protocol !== 0;
}
