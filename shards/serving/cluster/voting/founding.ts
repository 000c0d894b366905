/**
 * Keeps both sides of a partition from creating one mailbox. A home takes its first placement, and so acks its first
 * message, only when a majority of all voters has stored that it exists. Any two majorities share a node, so the second of
 * two *rivals* hears of the first. It then also needs the answer of that rival's node.
 *
 * A node answers only for the highest-ranking home that it knows. If it has a rival home itself, that home is
 * outranked, and never takes a placement. Its messages, none of them acked, move to the winner.
 */

import type { MailboxNotice } from '../../../live/control/mailbox-notice.js';
import { type ControlMessage, encodeControlMessage } from '../../../live/control/messages.js';
import { freshRef, PendingRequests } from '../../../live/control/pending-requests.js';
import { FOUNDING_LIMIT } from '../../../live/control/placement.js';
import type { Exchange } from '../../../live/routing/exchange.js';
import type { Peer } from '../../../live/routing/peer.js';
import type { MailboxRef } from '../../../stored/mailboxes/mailbox-ref.js';
import type { MailboxTable } from '../../../stored/mailboxes/mailbox-table.js';
import type { MailboxLists } from '../mailbox-lists.js';
import type { Majority } from '../majority.js';
import type { NodeMessage, VoterMessage } from '../node-messages.js';
import type { RemoteNode } from '../remote-node.js';

export interface FoundingParts {
  readonly exchange: Exchange;
  readonly table: MailboxTable;
  readonly connected: ReadonlyMap<string, RemoteNode>;
  readonly majority: Majority;
  readonly lists: MailboxLists;
  isDeclaredLost(node: string): boolean;
  tell(node: RemoteNode, message: NodeMessage): void;
  /** Resolves when the shards have applied everything sent to them so far. */
  settled(): Promise<void>;
}

interface Question {
  readonly peer: Peer;
  readonly ref: number;
  readonly name: string;
  /** The nodes that have answered, and those on which they know rivals. */
  readonly answered: Set<string>;
  readonly rivals: Set<string>;
}

export class Founding {
  readonly #parts: FoundingParts;
  /** The number of mailboxes bounds them, because each asks about once a second. */
  readonly #questions = new PendingRequests<Question>(() => {}, freshRef());

  constructor(parts: FoundingParts) {
    this.#parts = parts;
  }

  /** A home of this node asks for its first placement. */
  ask(peer: Peer, { ref, handle, placement }: ControlMessage & { t: 'first-placement' }): void {
    const { exchange, connected, lists, tell } = this.#parts;
    const notice = lists.noticeOf(handle);
    if (notice === null) return;
    const question = { peer, ref, name: notice.name, answered: new Set<string>(), rivals: new Set<string>() };
    const own = this.#questions.add(peer.slot, question, FOUNDING_LIMIT);
    // The gateway's slot tells the answers from those to a shard's `confirm`.
    const { slot } = exchange.settings;
    for (const node of connected.values())
      if (node.status?.member !== undefined) tell(node, { t: 'confirm', slot, ref: own, placement, notice });
  }

  answered(node: string, { ref, rivals = [] }: VoterMessage & { t: 'confirmed' }): void {
    const { exchange, majority, isDeclaredLost } = this.#parts;
    const question = this.#questions.peek(ref);
    if (question === undefined) return;
    const here = exchange.settings.node;
    question.answered.add(node);
    for (const rival of rivals) question.rivals.add(rival);
    const known = this.#rivalsOf(question.name, here);
    const hasAnswered = (other: string): boolean => question.answered.has(other) || isDeclaredLost(other);
    if (!known?.concat(...question.rivals).every(hasAnswered) || !majority.isMajorityWith(question.answered))
      return;
    this.#questions.take(ref);
    question.peer.tell(encodeControlMessage({ t: 'confirmed', ref: question.ref }));
    exchange.tick();
  }

  /** Another node asks for its home `notice`. Without an answer, it asks again. */
  async asked(node: RemoteNode, slot: number, ref: number, notice: MailboxNotice): Promise<void> {
    const { exchange, table, majority, lists, tell, settled } = this.#parts;
    const handle = lists.knowsAll && majority.hasMajority ? lists.learn(node, notice) : null;
    if (handle === null || !(await lists.secure(handle))) return;
    // The rival here may be taking its placement right now.
    if (table.namedOn(exchange.settings.node, notice.name) !== undefined) await settled();
    const rivals = this.#rivalsOf(notice.name, node.name);
    const first = table.named(notice.name);
    if (rivals !== null) tell(node, { t: 'confirmed', slot, ref, rivals });
    else if (first !== undefined) node.tellManyMailboxes([first.notice.handle].values());
  }

  /** The other nodes with a home of this name. Null unless the one on `node` ranks highest. */
  #rivalsOf(name: string, node: string): string[] | null {
    const first = this.#parts.table.named(name);
    if (first?.node !== node) return null;
    const rivals: string[] = [];
    for (let ref: MailboxRef | null = first; ref !== null; ref = ref.rival)
      if (ref.node !== node) rivals.push(ref.node);
    return rivals;
  }

  /** Called periodically. */
  check(): void {
    this.#questions.check();
  }

  /** The next process of the shard must not get the answers. */
  shardLost(slot: number): void {
    this.#questions.lost(slot);
  }
}
