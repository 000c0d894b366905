/** Finds the mailboxes that cannot go on without absent members, and what happens if those are declared lost. */
import type { ClusterNode, NodeLoss } from '../../../../lib/mesh.js';
import type { Strides } from '../../../base/queues/chores.js';
import { nameOfCopy } from '../../../live/control/consume-spec.js';
import type { MailboxNotice } from '../../../live/control/mailbox-notice.js';
import {
  hasQuorum,
  isAmong,
  type Keeper,
  type Member,
  memberOf,
  membersOf,
  nodeOf,
  type Placement,
  type Reach,
  yields,
} from '../../../live/control/placement.js';
import type { MailboxTable } from '../../../stored/mailboxes/mailbox-table.js';

/** An answer names this many mailboxes of each kind. */
const MAX_NAMES = 20;

const FORGOTTEN_NODE = {
  state: 'dead',
  since: 0,
  incarnation: 0,
  addresses: [],
  roundTrip: null,
  agents: 0,
  bytesIn: 0,
  bytesOut: 0,
} as const;

type Outlook = Exclude<keyof NodeLoss, 'nodes'>;

export function outlookOf(placement: Placement, reach: Reach): Outlook {
  const keepers = ['home', 'copy'] as const;
  if (keepers.every((keeper) => isAmong(placement[keeper], reach.lost))) return 'emptied';
  const canServe = (keeper: Keeper): boolean =>
    isAmong(placement[keeper], reach.present) && !yields(placement, keeper, reach);
  return hasQuorum(placement, reach) && keepers.some(canServe) ? 'resumed' : 'waiting';
}

/** The placement of a home. An absent home without one gets a stand-in with no witness, and is its own copy if none is known. */
export function placementOf(
  notice: MailboxNotice,
  table: MailboxTable,
  { present }: Reach,
): Placement | undefined {
  const { name, kind, node, disk, store, epoch, placement } = notice;
  if (placement !== undefined || kind === 'copy' || disk === undefined) return placement;
  const home = memberOf(node, disk);
  if (isAmong(home, present)) return undefined;
  const kept = table.named(nameOfCopy({ name, copyOf: node, store }))?.notice;
  const copy = kept?.disk === undefined ? home : memberOf(kept.node, kept.disk);
  return { name, id: '', epoch, home, copy, witness: null, homeStore: '', copyStore: '' };
}

export function* waitingIn(table: MailboxTable, reach: Reach): Strides<Placement[]> {
  const waiting: Placement[] = [];
  for (const ref of table.all()) {
    const placement = placementOf(ref.notice, table, reach);
    if (
      placement !== undefined &&
      table.named(placement.name) === ref &&
      outlookOf(placement, reach) === 'waiting'
    )
      waiting.push(placement);
    yield;
  }
  return waiting;
}

/** How many of these mailboxes wait for each member. */
export function* countByMember(
  waiting: readonly Placement[],
  { present, lost }: Reach,
): Strides<Map<Member, number>> {
  const counts = new Map<Member, number>();
  for (const placement of waiting) {
    for (const member of new Set(membersOf(placement)))
      if (!isAmong(member, present) && !isAmong(member, lost))
        counts.set(member, (counts.get(member) ?? 0) + 1);
    yield;
  }
  return counts;
}

/** Adds the counts to a list of nodes. Mailboxes may wait for a node that the mesh has long forgotten. */
export function withWaiting(nodes: ClusterNode[], counts: Iterable<[Member, number]>): ClusterNode[] {
  const byName = new Map(nodes.map((one) => [one.node, one]));
  for (const [member, count] of counts) {
    const node = nodeOf(member);
    const one: ClusterNode = byName.get(node) ?? { node, ...FORGOTTEN_NODE };
    byName.set(node, { ...one, waiting: (one.waiting ?? 0) + count });
  }
  return [...byName.values()];
}

export function* lossOf(
  members: readonly Member[],
  waiting: readonly Placement[],
  reach: Reach,
): Strides<NodeLoss> {
  const after = { ...reach, lost: [...reach.lost, ...members] };
  const none = (): { count: number; names: string[] } => ({ count: 0, names: [] });
  const loss = {
    nodes: [...new Set(members.map(nodeOf))].sort(),
    resumed: none(),
    emptied: none(),
    waiting: none(),
  };
  for (const placement of waiting) {
    const sample = loss[outlookOf(placement, after)];
    if (++sample.count <= MAX_NAMES) sample.names.push(placement.name);
    yield;
  }
  return loss;
}
