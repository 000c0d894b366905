/**
 * Evens out the mailboxes of the cluster. Each call plans anew from this shard's table, asks for the first moves,
 * and waits a while for them. The caller repeats it until none are left. The homes do the moving, see
 * replication/transfers.ts.
 */

import { FlowbusError } from '../../../lib/errors.js';
import type { ClusterNode, MailboxBalance, MailboxMove } from '../../../lib/mesh.js';
import { sleep } from '../../../lib/repeating.js';
import { differenceOfReplicas } from '../../../lib/telemetry/findings-of-setup.js';
import { stepsForLost } from '../../../lib/telemetry/findings-of-work.js';
import { nameOfCopy } from '../../live/control/consume-spec.js';
import { isLetterBox } from '../../stored/dead-letters/sheets.js';
import { type MailboxTable, TABLE_INCOMPLETE } from '../../stored/mailboxes/mailbox-table.js';
import type { ClusterQuery } from './cluster-query.js';
import { type PlacedMailbox, planMoves } from './mailbox-plan.js';

/** One call begins and lists at most this many moves. */
const MAX_MOVES = 256;
/** A call waits this long (ms) for its moves. That covers a home's wait for acks, and ends before a move lapses. */
const WAIT = 8000;
const POLL_INTERVAL = 100;

/** Rejects with CANNOT_REBALANCE or MAILBOX_UNAVAILABLE. */
export async function rebalanceMailboxes(
  queries: ClusterQuery,
  table: MailboxTable,
  nodes: readonly ClusterNode[],
  isDryRun: boolean,
): Promise<MailboxBalance> {
  const all = [...table.all()];
  const inUse = new Set(all.map(({ node }) => node));
  const obstacles = nodes.flatMap((node) => obstacleOf(node, inUse.has(node.node)) ?? []);
  // A mailbox that moved to a node with `replicas: 1` would lose its copy.
  const difference = differenceOfReplicas(nodes);
  if (difference !== null) obstacles.push(difference.message);
  if (obstacles.length > 0) throw new FlowbusError('CANNOT_REBALANCE', obstacles.join(' '));
  if (!table.isComplete) throw new FlowbusError('MAILBOX_UNAVAILABLE', TABLE_INCOMPLETE);

  const hosts = nodes.filter(({ state, journal }) => state === 'alive' && journal).map(({ node }) => node);
  const mailboxes = all
    .filter(
      (ref) =>
        ref.notice.kind !== 'copy' && !isLetterBox(ref.notice.name) && table.named(ref.notice.name) === ref,
    )
    .map(({ notice: { name, kind, node, store } }): PlacedMailbox => {
      const copyOn = table.named(nameOfCopy({ name, copyOf: node, store }))?.node;
      return { name, node, kind, copyOn };
    });
  const plan = planMoves(mailboxes, hosts);
  const moves = plan.slice(0, MAX_MOVES);
  const hasMoved = ({ mailbox, from }: MailboxMove): boolean => table.named(mailbox)?.node !== from;
  if (!isDryRun) {
    // The next call repeats a request that got lost.
    for (const { mailbox, to } of moves)
      void queries.home(table.named(mailbox)!, { op: 'move', mailbox, to });
    for (let waited = 0; waited < WAIT && !moves.every(hasMoved); waited += POLL_INTERVAL)
      await sleep(POLL_INTERVAL);
  }

  const done = moves.filter(hasMoved);
  const counts = new Map(hosts.toSorted().map((node) => [node, 0]));
  const planned = new Map((isDryRun ? plan : done).map(({ mailbox, to }) => [mailbox, to]));
  for (const { name, node } of mailboxes) {
    const host = planned.get(name) ?? node;
    counts.set(host, (counts.get(host) ?? 0) + 1);
  }
  return {
    moves: moves.map((move) => ({ ...move, done: hasMoved(move) })),
    left: plan.length - done.length,
    nodes: Array.from(counts, ([node, count]) => ({ node, mailboxes: count })),
  };
}

/** Why that node forbids a rebalance, or null. `isInUse`: it has mailboxes or copies. */
export function obstacleOf(
  { node, state, retiring, version, trouble }: ClusterNode,
  isInUse: boolean,
): string | null {
  // A node that has retired, or whose copies have taken over, stays in the list for an hour.
  if (state === 'joining' || ((state === 'left' || state === 'dead') && !isInUse)) return null;
  if (state === 'dead') return `Node ${node} is away (dead). If it is lost for good, ${stepsForLost([node])}`;
  if (state !== 'alive') return `Node ${node} is away (${state}).`;
  if (retiring) return `Node ${node} is retiring.`;
  if (trouble !== undefined) return `Node ${node} is not ready.`;
  return version === undefined ? `Node ${node} has no connection to this node.` : null;
}
