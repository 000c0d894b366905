/**
 * A shard's part in the votes on its mailboxes. Why no partition undoes an ack:
 *
 * 1. An ack needs the home and the copy that the placement names.
 * 2. Only those two propose a successor, each with itself as the home. The proposer first stops acking in this epoch,
 *    for good. So it has every message that the epoch will ever ack. A copy stops by turning into a *candidate*: a home
 *    that no table lists.
 * 3. The proposer fills its new copy before it proposes. So whichever proposal wins, two nodes have those messages.
 * 4. One proposal wins, see cluster/voting/ballots.ts. A home or copy that it leaves out is deleted, never merged.
 *
 * Rule 2 fails for a keeper whose disk has lost data. So a damaged keeper does not propose, see yielding.ts. The first
 * placement has no members before it, so it needs a majority of all nodes, see cluster/voting/founding.ts.
 *
 * The journal does not say whether a home has stopped. So a restarted home acks nothing before the next vote.
 */

import { isCandidate, type MailboxNotice } from '../../live/control/mailbox-notice.js';
import { type ControlMessage, encodeControlMessage } from '../../live/control/messages.js';
import { freshRef, PendingRequests } from '../../live/control/pending-requests.js';
import {
  damagedAt,
  diskIn,
  FOUNDING_LIMIT,
  hasQuorum,
  isAmong,
  isDamaged,
  type Member,
  memberOf,
  membersOf,
  NO_REACH,
  nodeOf,
  type Placement,
  type Reach,
} from '../../live/control/placement.js';
import { heaviest } from '../../live/control/rendezvous.js';
import { farthest, type Site } from '../../live/control/sites.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Home } from '../mailboxes/home.js';
import type { MailboxTable } from '../mailboxes/mailbox-table.js';
import type { MailboxReplica } from '../mailboxes/replica.js';
import { Yielding } from './yielding.js';

/** About two seconds. */
const CONFIRM_LIMIT = { checks: 8 };

export class Placements {
  readonly #exchange: Exchange;
  readonly #yielding: Yielding;
  #reach = NO_REACH;
  /** The damage that this shard knew when it started. The gateway may not have heard of it yet. */
  #own: { readonly member: Member; readonly damagedAt: number } | null = null;
  /** The limits on open calls and on mailboxes bound these. */
  readonly #questions = new PendingRequests<(isCurrent: boolean) => void>((done) => done(false), freshRef());

  constructor(exchange: Exchange, table: MailboxTable) {
    this.#exchange = exchange;
    this.#yielding = new Yielding(table);
  }

  get reach(): Reach {
    return this.#reach;
  }

  set reach(reach: Reach) {
    const own = this.#own;
    this.#reach =
      own === null || own.damagedAt <= damagedAt(own.member, reach)
        ? reach
        : { ...reach, damagedAt: { ...reach.damagedAt, [diskIn(own.member)]: own.damagedAt } };
  }

  /** Call this before any mailbox is restored. */
  open(disk: string, foundDamageAt: number): void {
    this.#own = { member: memberOf(this.#exchange.settings.node, disk), damagedAt: foundDamageAt };
    this.reach = this.#reach;
  }

  /** The member is away and not expected back soon, or it is sick. */
  isGone(member: Member): boolean {
    const { present, awaited, sick } = this.reach;
    if (sick.includes(member)) return true;
    return !present.includes(member) && awaited?.includes(nodeOf(member)) === false;
  }

  /** See yielding.ts. */
  yields(home: Home): boolean {
    return (
      this.#yielding.applies(home, this.reach) || this.#exchange.clock < (home.replica?.yieldsUntil ?? 0)
    );
  }

  /** Whether the home and its copy are both damaged, so that each may have messages that the other lacks. */
  sharesDamage({ notice }: Home): boolean {
    const { placement } = notice;
    if (placement === undefined || isCandidate(notice)) return false;
    return isDamaged(placement, 'home', this.reach) && isDamaged(placement, 'copy', this.reach);
  }

  /** An older snapshot has mailboxes that were removed since. See yielding.ts. */
  wasRemoved(home: Home): boolean {
    return this.#yielding.wasRemoved(home, this.reach, this.#exchange.clock);
  }

  /** A home on a sick node acts as if it were cut off. Otherwise it would compete with its copy, which takes over. */
  cannotPropose(home: Home): boolean {
    const { placement } = home.notice;
    if (placement === undefined) return false;
    const { present, sick } = this.reach;
    const isSick = sick.includes(present[0]) && !this.isGone(placement.copy);
    return this.yields(home) || isSick || !hasQuorum(placement, this.reach);
  }

  /** Whether a home should get its first placement, a better witness, or one that trusts a damaged keeper again. */
  needsNew({ placement }: MailboxNotice): boolean {
    const { allVote, hosts, present } = this.reach;
    if (placement === undefined) return allVote;
    if (isDamaged(placement, 'home', this.reach) || isDamaged(placement, 'copy', this.reach)) return true;
    const { home, copy, witness } = placement;
    const isUnfit =
      witness === null || (present.includes(witness) ? !hosts.includes(witness) : this.isGone(witness));
    if (isUnfit) return hosts.some((host) => host !== copy);
    return this.#betterThan(witness, [home, copy]).length > 0;
  }

  /** Whether some hosts are farther from this node than others. If not, no copy has a better node. */
  get hasChoiceOfSites(): boolean {
    const { hosts, present } = this.reach;
    return this.#farthestFrom(present.slice(0, 1)).length < hosts.length;
  }

  /** A node that is farther from the home than its copy is, or null. Among equals the witness comes first. */
  betterCopyNode({ name, placement }: MailboxNotice): string | null {
    if (placement === undefined) return null;
    const better = this.#betterThan(placement.copy, [placement.home]);
    if (better.length === 0) return null;
    return nodeOf(better.find((host) => host === placement.witness) ?? heaviest(name, better));
  }

  /** The best hosts to replace `member`, if they are farther from the `others`. An unknown site is no reason to move. */
  #betterThan(member: Member, others: readonly Member[]): Member[] {
    const { hosts, sites } = this.reach;
    if (!hosts.includes(member) || [member, ...others].some((one) => !sites?.[one])) return [];
    const best = this.#farthestFrom(others);
    return best.includes(member) ? [] : best;
  }

  #farthestFrom(members: readonly Member[]): Member[] {
    const { hosts, sites } = this.reach;
    const locate = (member: Member): Site | undefined => sites?.[member];
    const free = hosts.filter((host) => !isAmong(host, members));
    return farthest(free, members.map(locate), locate);
  }

  /** The placement for a home and the copy that it has filled. The witness stays unless another host is farther from both. */
  plan(home: MailboxNotice, copy: MailboxNotice, epoch: number): Placement {
    const { name, placement } = home;
    const pair = [home, copy].map(({ node, disk }) => memberOf(node, disk!));
    const isThird = (member: Member): boolean => !isAmong(member, [...pair, ...this.reach.lost]);
    const former = placement === undefined ? [] : membersOf(placement).filter(isThird);
    const hosts = this.#farthestFrom(pair);
    // Of three nodes, the absent one becomes the witness. It can vote as soon as it is back.
    const witness =
      hosts.find((host) => host === placement?.witness) ??
      former.find((member) => hosts.includes(member)) ??
      hosts[Math.floor(Math.random() * hosts.length)] ??
      former[0] ??
      null;
    const id = placement?.id ?? `${Date.now().toString(36).padStart(9, '0')}${randomId()}`;
    const wholeAt = { home: damagedAt(pair[0], this.reach), copy: damagedAt(pair[1], this.reach) };
    return {
      name,
      id,
      epoch,
      home: pair[0],
      copy: pair[1],
      witness,
      homeStore: home.store ?? '',
      copyStore: copy.store!,
      ...(wholeAt.home + wholeAt.copy > 0 && { wholeAt }),
    };
  }

  /** The winner comes as the control message `placed`. It may be another proposal. */
  propose(placement: Placement, wish: Placement): void {
    this.#tell({ t: 'propose', placement, wish });
  }

  /** Calls back if a majority of all nodes lets the home take `wish` as its first placement. */
  askForFirst({ notice: { handle } }: Home, wish: Placement, onConfirmed: () => void): void {
    const ref = this.#questions.add(0, (isConfirmed) => isConfirmed && onConfirmed(), FOUNDING_LIMIT);
    this.#tell({ t: 'first-placement', ref, handle, placement: wish });
  }

  /** If a member knows a successor of the placement, that comes as `placed`. */
  askForSuccessor(placement: Placement): void {
    this.#tell({ t: 'confirm', ref: 0, placement });
  }

  /** Like `askForSuccessor`, and calls back with true if the mailbox had no other home at the time of this call. */
  confirm(home: Home, done: (isCurrent: boolean) => void): void {
    const placement = home.notice.placement!;
    const answered = (isCurrent: boolean): void => {
      // The question may have crossed a vote that this home has won.
      if (!isCurrent && home.notice.placement !== placement) this.confirm(home, done);
      else done(isCurrent);
    };
    if (placement.witness === null ? this.yields(home) : this.cannotPropose(home)) done(false);
    else this.#tell({ t: 'confirm', ref: this.#questions.add(0, answered, CONFIRM_LIMIT), placement });
  }

  /** A home without a whole copy hands out jobs again once a majority has confirmed it. */
  resolveDoubt(replica: MailboxReplica): void {
    const { home } = replica;
    if (home.notice.placement === undefined) return;
    this.confirm(home, (isCurrent) => {
      if (isCurrent && home.replica === replica) replica.endDoubt();
    });
  }

  confirmed(ref: number): void {
    this.#questions.take(ref)?.(true);
  }

  /** Called periodically. */
  check(): void {
    this.#questions.check();
  }

  #tell(message: ControlMessage): void {
    this.#exchange.gateway?.tell(encodeControlMessage(message));
    this.#exchange.tick();
  }
}

export function randomId(): string {
  return Math.floor(Math.random() * 36 ** 8).toString(36);
}
