/**
 * A node that leaves its cluster for good moves its mailboxes to other nodes, see transfers.ts. A stuck
 * retirement must not stop publishing, so it pauses while too few nodes can take mailboxes.
 */

import { FlowbusError } from '../../../lib/errors.js';
import { encodeControlMessage, isRetiringIn } from '../../live/control/messages.js';
import type { Reach } from '../../live/control/placement.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Homes } from '../mailboxes/homes.js';
import type { MailboxTable } from '../mailboxes/mailbox-table.js';
import type { Copies } from './copies.js';
import type { Transfers } from './transfers.js';

export class Retiring {
  /** See the control message `retire`. */
  round = 0;
  readonly #exchange: Exchange;
  readonly #table: MailboxTable;
  readonly #homes: Homes;
  readonly #copies: Copies;
  readonly #transfers: Transfers;
  /** With `replicas: 2` a mailbox needs two other nodes. */
  readonly #isReplicated: boolean;
  #otherHosts = 0;
  #stepsDown = false;

  constructor(
    exchange: Exchange,
    table: MailboxTable,
    homes: Homes,
    copies: Copies,
    transfers: Transfers,
    isReplicated: boolean,
  ) {
    this.#exchange = exchange;
    this.#table = table;
    this.#homes = homes;
    this.#copies = copies;
    this.#transfers = transfers;
    this.#isReplicated = isReplicated;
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

  /** Begins the retirement on all engines of the node, unless it has begun. Throws CANNOT_RETIRE. */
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

  /** Ends the retirement on all engines of the node. Mailboxes that have moved stay where they are. */
  cancel(): void {
    if (this.isOn) this.#nextRound();
  }

  heardRound(round: number): void {
    this.round = Math.max(this.round, round);
    this.#apply();
  }

  /** Notes how many other nodes can take mailboxes, as reported by the gateway. */
  heardHosts(count: number): void {
    this.#otherHosts = count;
    this.#apply();
  }

  /** A node that steps down because of a broken connection moves its mailboxes too, but keeps its copies. */
  heardReach({ stepsDown, hosts }: Reach): void {
    this.#stepsDown = stepsDown && hosts.length > 0;
    this.#apply();
  }

  get #lacksHosts(): boolean {
    return this.#otherHosts < (this.#isReplicated ? 2 : 1);
  }

  #nextRound(): void {
    const round = this.round + 1;
    const bytes = encodeControlMessage({ t: 'retire', round });
    for (const peer of this.#exchange.peers) peer?.tell(bytes);
    this.heardRound(round);
    this.#exchange.tick();
  }

  #apply(): void {
    const isMoving = this.isOn && !this.#lacksHosts;
    this.#copies.setRetired(isMoving);
    this.#transfers.movesAll = isMoving || this.#stepsDown;
  }
}
