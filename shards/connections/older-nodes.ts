/** Refuses what a node of 0.4.0 cannot do. Any node may become the home of a mailbox, so one such node is enough. */
import { newerPartOf, tooOldTo } from '../../lib/wire/newer-calls.js';
import type { ClusterView } from '../admin/cluster-view.js';

interface InCluster {
  readonly cluster: Pick<ClusterView, 'olderNode'>;
}

/** Throws BROKER_TOO_OLD. `what` completes the sentence "Node a cannot". */
export function checkNodes({ cluster }: InCluster, what: string): void {
  if (cluster.olderNode !== null) throw tooOldTo(`Node ${cluster.olderNode}`, what);
}

/** Like `checkNodes`, if the call has a field whose row is `newer`. */
export function checkNodesFor(context: InCluster, call: { readonly call: string }): void {
  const what = context.cluster.olderNode === null ? undefined : newerPartOf(call);
  if (what !== undefined) checkNodes(context, what);
}
