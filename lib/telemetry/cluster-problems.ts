/** Finds what is wrong with a cluster, for `flowbus cluster` and the dashboard. Browsers load this file. */
import type { ClusterNode } from '../mesh.js';
import { counted } from './format.js';

export interface ClusterProblem {
  readonly event:
    | 'broken-link'
    | 'trouble'
    | 'mailboxes-wait'
    | 'archive-uncopied'
    | 'zone-missing'
    | 'replicas-differ';
  readonly nodes: readonly string[];
  readonly message: string;
}

/** Null if all nodes with a data directory have the same `replicas`. */
export function differenceOfReplicas(
  rows: readonly Pick<ClusterNode, 'node' | 'journal' | 'replicas'>[],
): ClusterProblem | null {
  const nodes = rows.flatMap(({ node, journal, replicas }) => (journal && replicas === 1 ? node : [])).sort();
  if (nodes.length === 0 || !rows.some(({ replicas }) => replicas === 2)) return null;
  const message =
    `The setting replicas is 1 on ${nodes.join(', ')}, and 2 on other nodes. Mailboxes on a node with 1 have no copy, ` +
    'and no new mailbox gets a witness. Give all nodes the same replicas, and restart those that change.';
  return { event: 'replicas-differ', nodes, message };
}

export function problemsOfCluster(rows: readonly ClusterNode[]): ClusterProblem[] {
  // Both ends may report a link, so the message is the key.
  const problems = new Map<string, ClusterProblem>();
  const add = (event: ClusterProblem['event'], nodes: string[], message: string) =>
    problems.set(message, { event, nodes, message });
  // A preview for one node alone would not show the mailboxes that only several together lose.
  const awaitedNodes = rows.flatMap(({ node, waiting }) => (waiting ? node : []));
  for (const { node, state, unreachable = [], trouble, waiting, replicas, archiveUncopied } of rows) {
    for (const other of unreachable) {
      const ends = [node, other].sort();
      add('broken-link', ends, `The link between ${ends.join(' and ')} is broken. Check their network.`);
    }
    if (trouble !== undefined) add('trouble', [node], `${node} is not ready: ${trouble}`);
    if (archiveUncopied && replicas === 2) {
      const tasks = `the finished tasks of ${counted(archiveUncopied, 'mailbox', 'mailboxes')}`;
      add(
        'archive-uncopied',
        [node],
        `${node} has not yet copied ${tasks}. A takeover now may lose some of them.`,
      );
    }
    if (!waiting) continue;
    const count = waiting === 1 ? '1 mailbox waits' : `${waiting} mailboxes wait`;
    const awaited = state === 'alive' ? `the former data directory of ${node}` : node;
    const advice = `If ${awaitedNodes.length > 1 ? 'none can' : 'it cannot'} return, run "flowbus cluster declare-lost ${awaitedNodes.join(' ')}".`;
    add('mailboxes-wait', [node], `${count} for ${awaited}. ${advice}`);
  }
  const voters = rows.filter(({ replicas }) => replicas === 2);
  const zoneless = voters.flatMap(({ node, zone }) => (zone === undefined ? node : []));
  if (zoneless.length > 0 && zoneless.length < voters.length)
    add(
      'zone-missing',
      zoneless,
      `No zone is set on ${zoneless.join(', ')}, so a mailbox may have its copy in its own zone. Give each node --zone.`,
    );
  const difference = differenceOfReplicas(rows);
  if (difference !== null) problems.set(difference.message, difference);
  return [...problems.values()];
}
