/** The findings about a cluster that must be seen without a click. The view Nodes has all findings. */
import type { ClusterNode } from '../../../lib/mesh.js';
import { type ClusterProblem, findingsOfCluster } from '../../../lib/telemetry/cluster-problems.js';
import type { WorkPage } from '../../../lib/telemetry/work.js';
import { ask } from './api.js';
import { usePoll } from './hooks.js';

const INTERVAL = 2000;

/** Leaves out advice on settings, and copies that are missing for a moment after each move. */
const FAULTS: ReadonlySet<ClusterProblem['event']> = new Set([
  'node-down',
  'node-sick',
  'disk-slow',
  'trouble',
  'broken-link',
  'mailboxes-wait',
  'data-lost',
  'clock-wrong',
]);

/** Whether all mailboxes are on nodes that answer. The summary of work misses a node only while it has mailboxes. */
export function useAllMailboxesServed(isNodeDown: boolean): boolean {
  const { data } = usePoll(
    async (signal) => isNodeDown && (await ask<WorkPage>('work', {}, { signal })).missing.length === 0,
    INTERVAL,
    [isNodeDown],
  );
  return data === true;
}

export function ClusterFaults() {
  const { data } = usePoll((signal) => ask<{ nodes: ClusterNode[] }>('cluster', {}, { signal }), INTERVAL);
  const faults = findingsOfCluster(data?.nodes ?? []).filter(({ event }) => FAULTS.has(event));
  const has = (...events: ClusterProblem['event'][]): boolean =>
    faults.some(({ event }) => events.includes(event));
  // Without copies, this node may never have heard of the mailboxes that are gone.
  const isSafe =
    useAllMailboxesServed(has('node-down') && data?.nodes[0].replicas === 2) &&
    !has('mailboxes-wait', 'data-lost');
  if (faults.length === 0) return null;
  return (
    <section class="panel" aria-label="Faults of the cluster" aria-live="polite">
      {faults.map(({ message }) => (
        <p key={message} class="problem">
          {message}
        </p>
      ))}
      {isSafe && <p class="problem good">The stored work is safe. The other nodes serve all mailboxes.</p>}
    </section>
  );
}
