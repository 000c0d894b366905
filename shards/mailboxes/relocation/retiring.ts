/**
 * A node that leaves its cluster for good moves its mailboxes to other nodes. Each mailbox gets a whole copy
 * there, and the copy takes over. Just before that the mailbox stops delivering. Jobs that still run then stay
 * with their consumers, see passed-leases.ts.
 *
 * A stuck retirement must not stop publishing. It pauses while too few nodes can take mailboxes, and a
 * mailbox drops a transfer that makes no progress.
 */

import type { Steps } from '../../../lib/chores.js';
import { FlowbusError } from '../../../lib/errors.js';
import { encodeControlMessage, isRetiringIn } from '../../control/messages.js';
import type { Exchange } from '../../routing/exchange.js';
import type { Home } from '../home.js';
import type { Homes } from '../homes.js';
import type { MailboxTable } from '../mailbox-table.js';
import type { Mailboxes } from '../mailboxes.js';
import type { Copies } from './copies.js';
import { canPassLeases } from './passed-leases.js';
import type { Replication } from './replication.js';

/**
 * How long a mailbox waits for its consumers' acks (ms). If jobs are in flight when it moves, its next home
 * must flag all messages as repeats.
 */
const ACK_WAIT = 5000;
/**
 * A transfer that no node accepts is dropped after this time (ms), before publishes would be refused. It is
 * tried again after `RETRY`.
 */
const STANDSTILL = 2500;
const RETRY = 10_000;
const MAX_TRANSFERS = 64;

/** Times are monotonic milliseconds. */
interface Transfer {
  /** When the mailbox stopped delivering, or null. */
  suspendedSince: number | null;
  retryAt: number;
}

export class Retiring {
  /** See the control message `retire`. */
  round: number;
  readonly #exchange: Exchange;
  readonly #table: MailboxTable;
  readonly #mailboxes: Mailboxes;
  readonly #homes: Homes;
  readonly #copies: Copies;
  readonly #replication: Replication;
  /** With `replicas: 2` a mailbox needs two other nodes, and keeps its copy when it stays. */
  readonly #isReplicated: boolean;
  #otherHosts: number;
  readonly #transfers: Map<Home, Transfer>;

  constructor(
    exchange: Exchange,
    table: MailboxTable,
    homes: Homes,
    copies: Copies,
    replication: Replication,
    mailboxes: Mailboxes,
    isReplicated: boolean,
  ) {
    this.round = 0;
    this.#exchange = exchange;
    this.#table = table;
    this.#mailboxes = mailboxes;
    this.#homes = homes;
    this.#copies = copies;
    this.#replication = replication;
    this.#isReplicated = isReplicated;
    this.#otherHosts = 0;
    this.#transfers = new Map();
  }

  get isOn(): boolean {
    return isRetiringIn(this.round);
  }

  /** The node retires, and too few other nodes can take its mailboxes. */
  get isPaused(): boolean {
    return this.isOn && this.#lacksHosts;
  }

  /**
   * Mailboxes and copies on all shards of this node. A shard that has not listed its own counts as at least
   * 1.
   */
  get left(): number {
    const { slot, shards } = this.#exchange.settings;
    let left = this.#homes.size + this.#copies.size;
    for (let other = 0; other < shards; other++)
      if (other !== slot) left += this.#table.countIn(other) || Number(!this.#table.hasHeard(other));
    return left;
  }

  /** Begins the retirement on all workers of the node, unless it has begun. Throws CANNOT_RETIRE. */
  begin(): void {
    if (this.isOn) return;
    if (this.#otherHosts === 0 && this.left > 0) throw new FlowbusError('CANNOT_RETIRE');
    if (this.#otherHosts > 0 && this.#lacksHosts)
      throw new FlowbusError(
        'CANNOT_RETIRE',
        'With replicas 2 each mailbox needs two other nodes, and only one can take mailboxes.',
      );
    this.#nextRound();
  }

  /** Ends the retirement on all workers of the node. Mailboxes that have moved stay where they are. */
  cancel(): void {
    if (this.isOn) this.#nextRound();
  }

  heardRound(round: number): void {
    this.round = Math.max(this.round, round);
    this.#copies.setRetired(this.#isMoving);
  }

  /** Notes how many other nodes can take mailboxes, as reported by the gateway. */
  heardHosts(count: number): void {
    this.#otherHosts = count;
    this.#copies.setRetired(this.#isMoving);
  }

  /** Called periodically. */
  check(): void {
    if (this.#isMoving || this.#transfers.size > 0)
      this.#exchange.chores.background('retiring', this.#moveSome());
  }

  get #lacksHosts(): boolean {
    return this.#otherHosts < (this.#isReplicated ? 2 : 1);
  }

  get #isMoving(): boolean {
    return this.isOn && !this.#lacksHosts;
  }

  #nextRound(): void {
    const round = this.round + 1;
    const bytes = encodeControlMessage({ t: 'retire', round });
    for (const peer of this.#exchange.peers) peer?.tell(bytes);
    this.heardRound(round);
    this.#exchange.tick();
  }

  *#moveSome(): Steps {
    for (const home of this.#transfers.keys()) {
      const isLeaving = home.isOutranked || (home.isHandedOver && home.replica !== null);
      if (home.isShut) this.#transfers.delete(home);
      else if (!this.#isMoving && !isLeaving) {
        this.#keep(home);
        this.#transfers.delete(home);
      }
      yield;
    }
    let left = MAX_TRANSFERS;
    for (const home of this.#homes.all()) {
      if (!this.#isMoving) return;
      if (!home.isOutranked && !home.isRestoring && !home.isShut) {
        this.#step(home);
        if (--left === 0) return;
      }
      yield;
    }
  }

  #step(home: Home): void {
    const { replica, mailbox } = home;
    const { clock } = this.#exchange;
    const transfer = this.#transfers.get(home) ?? { suspendedSince: null, retryAt: clock };
    this.#transfers.set(home, transfer);
    if (replica === null && clock >= transfer.retryAt) this.#replication.begin(home);
    if (replica === null || home.isHandedOver) return;
    if (replica.isWhole) {
      transfer.suspendedSince ??= clock;
      home.isSuspended = true;
      const hasWaited = clock - transfer.suspendedSince > ACK_WAIT;
      if (mailbox.inFlight === 0 || (hasWaited && canPassLeases(mailbox))) {
        this.#mailboxes.writer.fanOut.finishFor(home.number);
        this.#replication.handOver(replica);
      }
      return;
    }
    transfer.suspendedSince = null;
    this.#deliverAgain(home);
    if (replica.stream !== null || clock - replica.brokenSince < STANDSTILL) return;
    transfer.retryAt = clock + RETRY;
    this.#keep(home);
  }

  /** Cancels a transfer. The mailbox continues here as before. */
  #keep(home: Home): void {
    home.isHandedOver = false;
    this.#deliverAgain(home);
    if (!this.#isReplicated) this.#replication.end(home);
  }

  #deliverAgain(home: Home): void {
    if (home.isSuspended) this.#mailboxes.touch(home);
    home.isSuspended = false;
  }
}
