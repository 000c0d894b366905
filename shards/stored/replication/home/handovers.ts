/** What a home does around its request to take over: it passes on the leases, and waits for the outcome. */

import type { Exchange } from '../../../live/routing/exchange.js';
import { LEASES_PER_REQUEST, leasesOf } from '../../mailboxes/passed-leases.js';
import type { MailboxReplica } from '../../mailboxes/replica.js';
import { Role } from '../../mailboxes/role.js';
import type { Placements } from '../placements.js';
import { KEEPS_ALL } from '../requests.js';
import type { Messenger } from './messenger.js';
import type { Replicas } from './replicas.js';

/** A restarted gateway has this long (ms) to bring the news that a handover has worked. */
const RELINK_WAIT = 5000;
/** A damaged home does not know how much its copy has to fill in, so it waits this long (ms) at least. */
const YIELD_WAIT = 60_000;
/** A copy that takes over fills a copy of its own first. Its old home expects at least this many bytes per ms. */
const SLOWEST_FILL = 2000;

interface Parts {
  readonly exchange: Pick<Exchange, 'clock'>;
  readonly placements: Pick<Placements, 'isGone'>;
  readonly replicas: Replicas;
  readonly messenger: Messenger;
}

export class Handovers {
  readonly #parts: Parts;
  /**
   * The handovers whose outcome is unknown, each with the end of its wait. Until then nobody is served here. The copy may
   * change its stage meanwhile.
   */
  readonly #unsettled = new Map<MailboxReplica, number>();

  constructor(parts: Parts) {
    this.#parts = parts;
  }

  /** Sends at most `most` requests, and returns their number. See passed-leases.ts. */
  passLeases(replica: MailboxReplica, most: number): number {
    const { messenger } = this.#parts;
    const { home, isWhole } = replica;
    if (!isWhole || home.mailbox.inFlight === 0) return 0;
    const request = { kind: 'passLeases', record: messenger.recordOf(home), keeps: replica.keeps() } as const;
    let sent = 0;
    for (const leases = leasesOf(home.mailbox); leases.length > 0 && sent < most; sent++)
      messenger.tell(0, { ...request, leases: leases.splice(0, LEASES_PER_REQUEST) });
    return sent;
  }

  /**
   * A damaged home has added its messages to those of its damaged copy. Only that copy has all that is left, so it is to
   * take over, and the home proposes nothing meanwhile.
   */
  leaveToCopy(replica: MailboxReplica): void {
    const { exchange, messenger } = this.#parts;
    const { home, place } = replica;
    replica.yieldsUntil = exchange.clock + YIELD_WAIT + home.mailbox.bytes / SLOWEST_FILL;
    replica.isInDoubt = true;
    const { epoch: whole, node: prefer } = place!.notice;
    const record = messenger.recordOf(home);
    messenger.tell(0, {
      kind: 'takeOver',
      record,
      keeps: KEEPS_ALL,
      avoid: null,
      prefer,
      whole,
      isFresh: false,
    });
  }

  /** A copy that has taken over announces itself. A candidate may die or be cut off before that. */
  answered(replica: MailboxReplica, code: string | null): void {
    const { notice, mailbox } = replica.home;
    if (code !== null) this.#keep(replica, `its handover was refused with ${code}`);
    else if (notice.placement !== undefined)
      this.#unsettled.set(replica, this.#parts.exchange.clock + RELINK_WAIT + mailbox.bytes / SLOWEST_FILL);
  }

  /** The gateway was lost before it answered. */
  unanswered(replica: MailboxReplica): void {
    this.#unsettled.set(replica, this.#parts.exchange.clock + RELINK_WAIT);
  }

  isUnsettled(replica: MailboxReplica): boolean {
    return this.#unsettled.has(replica);
  }

  forget(replica: MailboxReplica): void {
    this.#unsettled.delete(replica);
  }

  /** Called periodically. */
  check(clock: number): void {
    for (const [replica, until] of this.#unsettled) {
      const { placement } = replica.home.notice;
      if (clock < until && !(placement && this.#parts.placements.isGone(placement.copy))) continue;
      this.#unsettled.delete(replica);
      if (replica.home.role === Role.handingOver && !replica.stage.hasRequest)
        this.#keep(replica, 'its copy has not taken over in time');
    }
  }

  /** Keeps the mailbox here after a handover that seems to have failed. */
  #keep(replica: MailboxReplica, cause: string): void {
    const { home } = replica;
    if (!home.role.isClosed) home.become(home.role.isOutranked ? Role.merging : Role.draining, cause);
    this.#unsettled.delete(replica);
    home.mailbox.markAllRepeated();
    this.#parts.replicas.broken(replica);
  }
}
