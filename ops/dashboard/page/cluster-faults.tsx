/** The findings about a cluster that must be seen without a click. The view Nodes has all findings. */
import type { ClusterNode } from '../../../lib/mesh.js';
import { type ClusterProblem, findingsOfCluster } from '../../../lib/telemetry/cluster-problems.js';
import { ask } from './api.js';
import { usePoll } from './hooks.js';

const INTERVAL = 2000;

/** Leaves out advice on settings, and copies that are missing for a moment after each move. */
const FAULTS: ReadonlySet<ClusterProblem['event']> = new Set([
  'node-down',
  'node-sick',
  'trouble',
  'broken-link',
  'mailboxes-wait',
  'data-lost',
  'clock-wrong',
]);

export function ClusterFaults() {
  const { data } = usePoll((signal) => ask<{ nodes: ClusterNode[] }>('cluster', {}, { signal }), INTERVAL);
  const faults = findingsOfCluster(data?.nodes ?? []).filter(({ event }) => FAULTS.has(event));
  if (faults.length === 0) return null;
  return (
    <section class="panel" aria-label="Faults of the cluster" aria-live="polite">
      {faults.map(({ message }) => (
        <p key={message} class="problem">
          {message}
        </p>
      ))}
    </section>
  );
}
