/** Turns a copy into the home of its mailbox, and lets homes follow the outcome of a vote. placements.ts has the rules. */

import { MAX_PREFETCH } from '../../../lib/wire/control.js';
import { isOfTask } from '../../../lib/wire/task-mark.js';
import type { Strides } from '../../base/queues/chores.js';
import { noteBatch } from '../../base/runtime/collector.js';
import { nameOfCopy } from '../../live/control/consume-spec.js';
import { isCandidate, type MailboxNotice } from '../../live/control/mailbox-notice.js';
import { nodeOf, type Placement, supersedes } from '../../live/control/placement.js';
import type { Exchange } from '../../live/routing/exchange.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import type { Copy } from '../mailboxes/copy.js';
import type { Home } from '../mailboxes/home.js';
import type { Homes } from '../mailboxes/homes.js';
import type { MailboxRef } from '../mailboxes/mailbox-ref.js';
import type { MailboxTable } from '../mailboxes/mailbox-table.js';
import type { Integrity } from '../mailboxes/mailbox-writer.js';
import type { Mailboxes } from '../mailboxes/mailboxes.js';
import { Role } from '../mailboxes/role.js';
import { ByName } from './by-name.js';
import type { Copies } from './copies.js';
import type { Placements } from './placements.js';
import type { Replication } from './replication.js';
import { keeperOf } from './yielding.js';

/** If no node announces the successor of a home for this long (ms), the mailbox was removed. */
const SUCCESSOR_WAIT = 60_000;
/** If the winner's two nodes are present, and list neither it nor its copy, this wait (ms) is enough. */
const REMOVAL_WAIT = 2000;

/** `Relocation` describes each member. */
interface SuccessionHost {
  readonly placements: Placements;
  readonly copies: Pick<Copies, 'placed'>;
  readonly replication: Pick<Replication, 'placed'> | null;
  readonly takesPlacements: boolean;
  replicate(home: Home, wasThere?: boolean): void;
  announced(first: MailboxRef): void;
  discard(home: Home, cause?: string): void;
}

export class Succession {
  readonly #exchange: Exchange;
  readonly #table: MailboxTable;
  readonly #homes: Homes;
  readonly #integrity: Integrity;
  readonly #mailboxes: Mailboxes;
  readonly #host: SuccessionHost;
  /** A partition can give two mailboxes one name. */
  readonly candidates = new ByName<Home>();
  readonly #formerCopies = new WeakMap<Home, Copy>();
  /**
   * Homes that have lost a vote, each with the winner, and the starts of its two waits (monotonic ms). They stay listed until the winner is,
   * or somebody would create the mailbox again.
   */
  readonly #outvoted = new Map<Home, { winner: Placement; since: number; goneSince: number }>();

  constructor(
    exchange: Exchange,
    table: MailboxTable,
    homes: Homes,
    integrity: Integrity,
    mailboxes: Mailboxes,
    host: SuccessionHost,
  ) {
    this.#exchange = exchange;
    this.#table = table;
    this.#homes = homes;
    this.#integrity = integrity;
    this.#mailboxes = mailboxes;
    this.#host = host;
  }

  /** `isFresh`: no consumer has seen any of the copy's messages. */
  promote(copy: Copy, isFresh: boolean, cause: string): void {
    this.#exchange.chores.start('takeover of a mailbox', this.#restore(copy, isFresh, cause));
  }

  *#restore(copy: Copy, isFresh: boolean, cause: string): Strides {
    const { number, recordAsHome: record, recent } = copy;
    this.#mailboxes.tasks.archive.findNewFile();
    const home = this.#homes.addUnlisted(number, record, record.epoch, recent);
    home.become(Role.restoring, cause, 'copy');
    home.write();
    if (record.placement !== undefined) home.archiveHolders = [record.placement.home];
    this.#formerCopies.set(home, copy);
    yield* copy.trim();
    const entries = yield* home.inherit(copy);
    if (!isFresh && home.dormant !== null) home.mailbox.markAllRepeated();
    for (const entry of entries) {
      // The old home may have delivered it.
      if (!isFresh) entry.repeated = true;
      entry.heir = copy.leases?.holderOf(entry.offset) ?? null;
      home.takeBack(entry, this.#exchange.wall.now(), copy.isVerified ? null : this.#integrity);
      this.#mailboxes.touch(home);
      yield;
    }
    if (isCandidate(home.notice)) this.#host.replicate(home, true);
    else yield* this.#open(home);
  }

  /** During a handover, consumers still ack at the old home. Their jobs must not run again here. */
  finished(home: Home, session: number, first: number, count: number): void {
    if (this.#formerCopies.get(home)?.home !== session) return;
    for (let offset = first; offset < first + Math.min(count, MAX_PREFETCH); offset++) {
      const job = home.mailbox.find(offset);
      if (job !== null && job.from !== BUS_NAME && !isOfTask(job.bytes, job.start, job.end)) home.remove(job);
    }
  }

  /** The home has stopped, and has filled `copy`. */
  propose(home: Home, copy: MailboxNotice, rise: number): void {
    const { placement, epoch } = home.notice;
    const wish = this.#host.placements.plan(home.notice, copy, epoch + rise);
    if (placement === undefined) {
      if (this.#host.takesPlacements) this.#askForFirst(home, wish);
      return;
    }
    // The damage may have been found while the copy was filled.
    if (this.#host.placements.yields(home)) return;
    // After a crash, a candidate must not be a copy again, and a home must know the epoch in which it has stopped.
    home.write();
    this.#mailboxes.secure((isSafe) => {
      if (isSafe && !home.role.isClosed) this.#host.placements.propose(placement, wish);
    });
  }

  #askForFirst(home: Home, wish: Placement): void {
    const { replica } = home;
    const { rise } = replica!;
    this.#host.placements.askForFirst(home, wish, () => {
      // Meanwhile the home may have asked for another copy, or have met a rival.
      const isSameCopy = replica!.place?.notice.store === wish.copyStore && replica!.rise === rise;
      if (isSameCopy && home.replica === replica && !home.notice.placement && !home.role.isOutranked)
        this.#adopt(home, wish);
    });
  }

  /** A placement has won. The news may be old. */
  placed(placement: Placement): void {
    const { name, homeStore, copyStore } = placement;
    this.#host.copies.placed(placement);
    const homes = [...this.candidates.get(name)];
    for (let ref = this.#table.named(name) ?? null; ref !== null; ref = ref.rival)
      if (ref.home !== null) homes.push(ref.home);
    for (const home of homes) {
      if (home.role.isClosed || !supersedes(placement, home.notice.placement)) continue;
      // The old home may have won with the copy that this candidate was. It then stands again.
      if ([homeStore, copyStore].includes(home.notice.store ?? '')) this.#adopt(home, placement);
      else if (home.role === Role.restoring) this.drop(home);
      else if (supersedes(placement, this.#outvoted.get(home)?.winner ?? home.notice.placement)) {
        const { clock } = this.#exchange;
        this.#outvoted.set(home, { winner: placement, since: clock, goneSince: clock });
      }
    }
  }

  /** Deletes an outdated home or candidate. */
  drop(home: Home, cause?: string): void {
    this.candidates.delete(home.notice.name, home);
    this.#host.discard(home, cause);
  }

  #adopt(home: Home, placement: Placement): void {
    this.#reportLoss(home.notice, placement);
    home.archiveHolders &&= [...new Set([...home.archiveHolders, placement.copy])];
    home.notice = { ...home.notice, placement, epoch: placement.epoch, copyOn: undefined };
    home.write();
    this.#homes.wake(home);
    this.#exchange.cycle.unsettle();
    if (!home.role.isOutranked && home.replica !== null) this.#host.replication!.placed(home.replica);
    if (home.role !== Role.restoring) this.#announce(home);
    else if (!isCandidate(home.notice)) {
      this.candidates.delete(placement.name, home);
      this.#exchange.chores.start('takeover of a mailbox', this.#open(home));
    }
  }

  /** A damaged keeper proposes only if no whole one is left. */
  #reportLoss(notice: MailboxNotice, { homeStore, wholeAt }: Placement): void {
    if (notice.placement === undefined || homeStore !== (notice.store ?? '')) return;
    const before = notice.placement.wholeAt?.[keeperOf(notice)] ?? 0;
    if ((wholeAt?.home ?? 0) > before) this.#mailboxes.damage!.goesOn(notice.name, before);
  }

  /** Announces the new home only when it has all messages that are due, so that no later message overtakes them. */
  *#open(home: Home): Strides {
    yield* this.#mailboxes.tasks.restore(home);
    noteBatch(home.mailbox.bytes);
    home.become(Role.serving, home.notice.placement ? 'it has won the vote' : 'it has loaded its messages');
    this.#formerCopies.delete(home);
    home.awaitConsumers();
    this.#announce(home);
    this.#mailboxes.touch(home);
    if (home.replica === null) this.#host.replicate(home);
    // Another home may already outrank this one, and will not be announced again.
    this.#host.announced(this.#table.named(home.notice.name)!);
    if (home.dormant !== null) this.#exchange.chores.start('loading dormant tasks', home.dormant.loadAll());
  }

  #announce(home: Home): void {
    this.#mailboxes.host.announce([home.notice], []);
    this.#table.add(home.notice, home);
  }

  /** Called periodically. */
  check(): void {
    if (this.#outvoted.size > 0) this.#exchange.chores.background('outvoted homes', this.#checkOutvoted());
  }

  /** The home outranks a younger mailbox of its name, and would block that. */
  #isCreatedAgain({ notice: { name, placement } }: Home): boolean {
    for (let ref = this.#table.named(name) ?? null; ref !== null; ref = ref.rival)
      if (ref.notice.placement?.id !== placement!.id) return true;
    return false;
  }

  /** A winner that is still loading its messages is not listed, but its copy is. */
  #isGone({ name, home, copy, homeStore }: Placement): boolean {
    const { present } = this.#host.placements.reach;
    const copyName = nameOfCopy({ name, copyOf: nodeOf(home), store: homeStore || undefined });
    return (
      [home, copy].every((member) => present.includes(member)) &&
      this.#table.isComplete &&
      this.#table.named(copyName) === undefined
    );
  }

  *#checkOutvoted(): Strides {
    const { clock } = this.#exchange;
    for (const [home, wait] of this.#outvoted) {
      if (!this.#host.placements.reach.hearsAll) wait.since = clock;
      if (!this.#isGone(wait.winner)) wait.goneSince = clock;
      const isOver = clock - wait.since > SUCCESSOR_WAIT || clock - wait.goneSince > REMOVAL_WAIT;
      if (home.role.isClosed || home.role.isOutranked) this.#outvoted.delete(home);
      else if (isOver || this.#isCreatedAgain(home)) this.#host.discard(home);
      yield;
    }
  }
}
