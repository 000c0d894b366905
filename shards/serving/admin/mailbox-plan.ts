/**
 * Plans moves after which no node has two mailboxes more than another. Hashing alone would leave a
 * few mailboxes uneven.
 *
 * Once some of the moves are done, a new plan consists of exactly the others. So any node can go on with a
 * rebalance, and none has to remember it.
 */
import type { MailboxMove } from '../../../lib/mesh.js';
import type { MailboxKind } from '../../live/control/mailbox-notice.js';

/** The kinds are spread one after the other. Otherwise a node could get all capabilities, and another only idle agents. */
const KINDS: readonly MailboxKind[] = ['capability', 'group', 'agent'];

export interface PlacedMailbox {
  readonly name: string;
  readonly node: string;
  readonly kind: MailboxKind;
  /** The node that has its copy. A move to that node sends no messages. */
  readonly copyOn: string | undefined;
}

/** `nodes` are the nodes that can have mailboxes. Mailboxes on other nodes are left alone. */
export function planMoves(mailboxes: readonly PlacedMailbox[], nodes: readonly string[]): MailboxMove[] {
  const counts = new Map(nodes.toSorted().map((node) => [node, 0]));
  const sorted = mailboxes.filter(({ node }) => counts.has(node)).sort((a, b) => (a.name < b.name ? -1 : 1));
  const ofKind = (kind: MailboxKind) => sorted.filter((one) => one.kind === kind);
  return KINDS.flatMap((kind) => addEvenly(ofKind(kind), counts));
}

/** Adds the mailboxes to the `counts` of their nodes, and moves some until the counts are even. */
function addEvenly(mailboxes: readonly PlacedMailbox[], counts: Map<string, number>): MailboxMove[] {
  const add = (node: string, count: number) => counts.set(node, counts.get(node)! + count);
  for (const { node } of mailboxes) add(node, 1);
  const portions = portionsOf(counts);
  const surplusOf = (node: string): number => (counts.get(node) ?? 0) - (portions.get(node) ?? 0);
  const nodes = [...counts.keys()];
  const moves: MailboxMove[] = [];
  for (const { name, node: from, copyOn = from } of mailboxes) {
    if (surplusOf(from) <= 0) continue;
    const to = surplusOf(copyOn) < 0 ? copyOn : nodes.find((node) => surplusOf(node) < 0)!;
    add(from, -1);
    add(to, 1);
    moves.push({ mailbox: name, from, to });
  }
  return moves;
}

/** How many mailboxes each node should have. The remainder stays on nodes that are above the average already. */
function portionsOf(counts: ReadonlyMap<string, number>): Map<string, number> {
  const total = counts.values().reduce((sum, count) => sum + count, 0);
  const least = Math.floor(total / counts.size);
  const fullFirst = [...counts].sort(([, a], [, b]) => Number(b > least) - Number(a > least));
  return new Map(fullFirst.map(([node], i) => [node, least + Number(i < total % counts.size)]));
}
