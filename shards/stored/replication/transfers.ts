/**
 * Moves mailboxes to other nodes: all of them while the node retires, and single ones for a rebalance. Each
 * mailbox gets a whole copy there, and the copy takes over. Just before that the mailbox stops delivering. Jobs
 * that still run then stay with their consumers, see passed-leases.ts.
 *
 * A stuck transfer must not stop publishing, so a mailbox drops a transfer that makes no progress.
 */

import type { Strides } from '../../base/queues/chores.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Home } from '../mailboxes/home.js';
import type { Homes } from '../mailboxes/homes.js';
import type { Mailboxes } from '../mailboxes/mailboxes.js';
import { canPassLeases } from '../mailboxes/passed-leases.js';
import { Role } from '../mailboxes/role.js';
import type { Replication } from './replication.js';
import type { Feeds } from './standby/feeds.js';

/**
 * How long a mailbox waits for its consumers' acks (ms). If jobs are in flight when it moves, its next home
 * must flag all messages as repeats.
 */
const ACK_WAIT = 5000;
/**
 * A handover needs a moment in which the copy has confirmed every message. A busy mailbox has none, and would hold its
 * jobs back for as long as the load lasts. So after this time (ms) it refuses new messages.
 */
const LULL_WAIT = 400;
/**
 * A transfer that no node accepts is dropped after this time (ms), before publishes would be refused. It is
 * tried again after `RETRY`.
 */
const STANDSTILL = 2500;
const RETRY = 10_000;
const MAX_TRANSFERS = 64;
const MOVABLE: readonly Role[] = [Role.serving, Role.draining, Role.awaitingCopy, Role.handingOver];
/** A request lapses unless it is repeated within this time (ms). So a rebalance needs no cancellation. */
const REQUEST_LIFE = 15_000;

/** Times are monotonic milliseconds. */
interface Transfer {
  /** When the mailbox stopped delivering, or null. */
  suspendedSince: number | null;
  retryAt: number;
  /** The node that the last request named, or null. */
  to: string | null;
  requestedAt: number;
}

export class Transfers {
  /** All mailboxes leave, each to any node that takes it. */
  movesAll = false;
  readonly #exchange: Exchange;
  readonly #mailboxes: Mailboxes;
  readonly #homes: Homes;
  readonly #replication: Replication;
  readonly #feeds: Feeds;
  /** With `replicas: 2` a mailbox keeps its copy when it stays. */
  readonly #isReplicated: boolean;
  /** Bounded by the mailboxes that live here. */
  readonly #transfers = new Map<Home, Transfer>();

  constructor(
    exchange: Exchange,
    homes: Homes,
    replication: Replication,
    feeds: Feeds,
    mailboxes: Mailboxes,
    isReplicated: boolean,
  ) {
    this.#exchange = exchange;
    this.#mailboxes = mailboxes;
    this.#homes = homes;
    this.#replication = replication;
    this.#feeds = feeds;
    this.#isReplicated = isReplicated;
  }

  /** Begins or continues to move one mailbox to the node `to`. */
  request(home: Home, to: string): void {
    const transfer = this.#transferOf(home);
    transfer.to = to;
    transfer.requestedAt = this.#exchange.clock;
  }

  /** The node to which a rebalance moves the mailbox, or null. */
  targetOf(home: Home): string | null {
    return this.movesAll ? null : (this.#transfers.get(home)?.to ?? null);
  }

  /** Whether the mailbox is to move. */
  has(home: Home): boolean {
    return this.movesAll || this.#transfers.has(home);
  }

  /** Called periodically. */
  check(): void {
    if (this.movesAll || this.#transfers.size > 0)
      this.#exchange.chores.background('transfers of mailboxes', this.#moveSome());
  }

  #transferOf(home: Home): Transfer {
    const { clock } = this.#exchange;
    const transfer = this.#transfers.getOrInsert(home, {
      suspendedSince: null,
      retryAt: clock,
      to: null,
      requestedAt: clock,
    });
    return transfer;
  }

  *#moveSome(): Strides {
    for (const [home, { to, requestedAt }] of this.#transfers) {
      const isLeaving = home.role.isOutranked || (home.role.hasSuccessor && home.replica !== null);
      const isRequested = to !== null && this.#exchange.clock - requestedAt < REQUEST_LIFE;
      if (home.role.isClosed) this.#transfers.delete(home);
      else if (!this.movesAll && !isRequested && !isLeaving) {
        this.#keep(home);
        this.#transfers.delete(home);
      }
      yield;
    }
    const { movesAll } = this;
    let left = MAX_TRANSFERS;
    for (const home of movesAll ? this.#homes.all() : this.#transfers.keys()) {
      if (movesAll !== this.movesAll) return;
      if (MOVABLE.includes(home.role)) {
        this.#stride(home);
        if (--left === 0) return;
      }
      yield;
    }
  }

  #stride(home: Home): void {
    const { replica, mailbox } = home;
    const { clock } = this.#exchange;
    const transfer = this.#transferOf(home);
    const to = this.targetOf(home);
    if (replica === null && clock >= transfer.retryAt) this.#replication.begin(home, false, to);
    if (replica === null || home.role.hasSuccessor) return;
    // Both a new copy and the handover stop the acks until a copy is filled.
    if (replica.isWhole && home.role === Role.serving && this.#feeds.isFilling(home)) return;
    if (replica.isWhole && (to === null || replica.place?.notice.node === to)) {
      // The next home would run the id of an archived task again, if that task were still on its way.
      if (!this.#mailboxes.tasks.archive.mayHandOver(home)) {
        this.#deliverAgain(home, 'its copy lacks archived tasks');
        return;
      }
      transfer.suspendedSince ??= clock;
      if (home.role === Role.serving)
        home.become(Role.draining, to === null ? 'its node retires' : `a rebalance moves it to node ${to}`);
      const hasWaited = clock - transfer.suspendedSince > ACK_WAIT;
      if (mailbox.inFlight === 0 || (hasWaited && canPassLeases(mailbox))) {
        this.#mailboxes.writer.fanOut.finishFor(home.number);
        if (replica.held.size === 0) this.#replication.handOver(replica);
        else if (clock - transfer.suspendedSince > LULL_WAIT)
          home.become(Role.awaitingCopy, 'new messages keep its copy from catching up');
      } else if (home.role === Role.awaitingCopy) home.become(Role.draining, 'a consumer has a job again');
      return;
    }
    transfer.suspendedSince = null;
    this.#deliverAgain(home, 'the next node has no whole copy');
    if (replica.isWhole && this.#isReplicated) {
      // The copy is on another node than `to`. If `to` does not take the next one, that also goes elsewhere.
      if (clock < transfer.retryAt) return;
      transfer.retryAt = clock + RETRY;
      this.#replication.replace(replica, to);
    } else if (replica.isWhole || (!replica.stage.hasStream && clock - replica.brokenSince >= STANDSTILL)) {
      transfer.retryAt = clock + RETRY;
      this.#keep(home);
    }
  }

  /** Cancels a transfer. The mailbox continues here as before. */
  #keep(home: Home): void {
    this.#deliverAgain(home, 'its move was called off');
    if (!this.#isReplicated) this.#replication.end(home);
  }

  #deliverAgain(home: Home, cause: string): void {
    if (!home.role.holdsJobs) return;
    home.become(Role.serving, cause);
    this.#mailboxes.touch(home);
  }
}
