/** The mailboxes of a slot as part of a cluster. This class connects the parts that README.md lists. Each part declares the members that it needs as its host. */

import type { ErrorCode } from '../../../lib/errors.js';
import type { IdAllowance } from '../../base/queues/recent-ids.js';
import { C } from '../../base/telemetry/counters.js';
import type { HomeRecord } from '../../live/control/consume-spec.js';
import type { MailboxNotice } from '../../live/control/mailbox-notice.js';
import { type ControlMessage, encodeControlMessage } from '../../live/control/messages.js';
import { NO_REACH, type Placement, type Reach, supersedes } from '../../live/control/placement.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Peer } from '../../live/routing/peer.js';
import type { MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import type { Assured } from '../mailboxes/assured.js';
import { rejectChange, type StageChange } from '../mailboxes/copy-stage.js';
import type { Home } from '../mailboxes/home.js';
import type { Homes } from '../mailboxes/homes.js';
import type { MailboxRef } from '../mailboxes/mailbox-ref.js';
import type { MailboxTable } from '../mailboxes/mailbox-table.js';
import type { Integrity } from '../mailboxes/mailbox-writer.js';
import type { Mailboxes } from '../mailboxes/mailboxes.js';
import type { PendingWrite } from '../mailboxes/pending-write.js';
import type { ReplicationHooks } from '../mailboxes/replication-hooks.js';
import { Role } from '../mailboxes/role.js';
import type { ArchiveHooks } from '../mailboxes/task-hooks.js';
import { Copies } from './copies.js';
import { Hurrying } from './hurrying.js';
import { Mover } from './moving.js';
import { Placements } from './placements.js';
import { Replication } from './replication.js';
import type { Refusal } from './requests.js';
import { Retiring } from './retiring.js';
import { Spreading } from './spreading.js';
import { Feeds, type StandbyNodes } from './standby/feeds.js';
import { Standbys } from './standby/standbys.js';
import { Succession } from './succession.js';
import { Transfers } from './transfers.js';

export class Relocation implements ReplicationHooks {
  onRefusal: (refusal: Refusal) => void = () => {};
  onImpossibleStage: (change: StageChange) => void = rejectChange;
  readonly copies: Copies;
  readonly standbys: Standbys;
  readonly placements: Placements;
  readonly succession: Succession;
  /** Null outside a cluster. */
  replication: Replication | null = null;
  feeds: Feeds | null = null;
  retiring: Retiring | null = null;
  transfers: Transfers | null = null;
  readonly #hurrying: Hurrying;
  #mover: Mover | null = null;
  #spreading: Spreading | null = null;
  /** Every message here must also be on another node (`replicas: 2`). */
  #isReplicated = false;
  #toldCounts = '';
  readonly #exchange: Exchange;
  readonly #table: MailboxTable;
  readonly #homes: Homes;
  readonly #mailboxes: Mailboxes;

  constructor(
    exchange: Exchange,
    table: MailboxTable,
    homes: Homes,
    integrity: Integrity,
    ids: IdAllowance,
    mailboxes: Mailboxes,
  ) {
    this.#exchange = exchange;
    this.#table = table;
    this.#homes = homes;
    this.#mailboxes = mailboxes;
    this.copies = new Copies(exchange, table, ids, this);
    this.standbys = new Standbys(exchange, this);
    this.placements = new Placements(exchange, table);
    this.#hurrying = new Hurrying(exchange, table, this.placements);
    this.succession = new Succession(exchange, table, homes, integrity, mailboxes, this);
  }

  /**
   * Call this once, before the journal is read. Even a single node can have two homes of a mailbox, if it was
   * killed while one was closing.
   */
  begin(assured: Assured): void {
    this.#mover = new Mover(this.#exchange.chores, this.#table, assured, this);
  }

  /** Call this after `begin` if the node is part of a cluster. */
  beginCluster(assured: Assured, isReplicated: boolean, nodes: StandbyNodes): void {
    this.#isReplicated = isReplicated;
    this.replication = new Replication(this.#exchange, this.#table, assured, this, nodes.ask);
    this.feeds = new Feeds(this.#exchange, this.#table, assured, this, nodes);
    this.transfers = new Transfers(
      this.#exchange,
      this.#homes,
      this.replication,
      this.feeds,
      this.#mailboxes,
      isReplicated,
    );
    const { placements, replication, transfers, feeds } = this;
    const parts = { exchange: this.#exchange, homes: this.#homes, placements, replication, transfers, feeds };
    if (isReplicated) this.#spreading = new Spreading(parts);
    this.retiring = new Retiring(
      this.#exchange,
      this.#table,
      this.#homes,
      this.copies,
      this.transfers,
      isReplicated,
    );
  }

  /** Tells a new engine whether the node is retiring. A new gateway also gets the counts. */
  sync(peer: Peer): void {
    if (this.retiring === null) return;
    peer.tell(encodeControlMessage({ t: 'retire', round: this.retiring.round }));
    if (peer === this.#exchange.gateway) this.#tellCounts(true);
  }

  /** Whether a home here lacks a whole copy, and another node could keep one. */
  get isFillingCopies(): boolean {
    if (!this.#isReplicated || this.placements.reach.hosts.length === 0) return false;
    return this.replication!.lacking > 0 || this.#exchange.counters[C.archiveUncopied] > 0;
  }

  #tellCounts(isForNewGateway: boolean): void {
    const counts = {
      mailboxes: this.#homes.size,
      copies: this.copies.size,
      uncopied: this.#isReplicated ? this.replication!.lacking : 0,
      archiveUncopied: this.#exchange.counters[C.archiveUncopied],
      cold: this.feeds!.count('cold'),
    };
    this.#exchange.counters[C.mailboxesUncopied] = counts.uncopied;
    this.#exchange.counters[C.standbysCold] = counts.cold;
    this.#exchange.counters[C.standbysRefused] = this.feeds!.count('refused');
    const text = Object.values(counts).join();
    if (text === this.#toldCounts && !isForNewGateway) return;
    this.#toldCounts = text;
    this.#exchange.gateway?.tell(encodeControlMessage({ t: 'counts', counts }));
  }

  /** Handles the gateway's messages about votes, and ignores all others. */
  heard(message: ControlMessage): void {
    if (message.t === 'reach') this.#setReach(message.reach);
    else if (message.t === 'connected-nodes') this.copies.unplaced.connected = message.nodes;
    else if (message.t === 'hurry') for (const name of message.mailboxes) this.#hurry(name);
    else if (message.t === 'confirmed') this.placements.confirmed(message.ref);
    else if (message.t === 'placed' && this.#mailboxes.isOpen) this.succession.placed(message.placement);
  }

  /** See hurrying.ts. */
  #hurry(mailbox: string): void {
    if (!this.#mailboxes.isOpen) return;
    this.copies.hurry(mailbox);
    for (const { replica } of this.succession.candidates.get(mailbox))
      if (replica !== null) this.replication!.takes(replica);
  }

  #setReach(reach: Reach): void {
    this.placements.reach = reach;
    this.#hurrying.check();
    this.#spreading?.postpone();
    if (!this.#mailboxes.isOpen) return;
    this.retiring?.heardReach(reach);
    this.replication?.reachChanged();
    this.copies.reachChanged();
  }

  /** A node that no longer runs with `replicas: 2` drops its placements for good. What it acks alone is merged later. */
  restored(record: HomeRecord): HomeRecord {
    return this.#isReplicated ? record : { ...record, placement: undefined, store: undefined };
  }

  /** Only a node with `replicas: 2` may store a placement. */
  get takesPlacements(): boolean {
    return this.#isReplicated;
  }

  get archive(): ArchiveHooks {
    return this.#mailboxes.tasks.archive;
  }

  has(home: Home): boolean {
    return this.#homes.find(home.number) === home;
  }

  /** Whether a mailbox of this name may exist. */
  knows(name: string): boolean {
    return !this.#table.isComplete || this.#table.named(name) !== undefined;
  }

  /** Starts replication if this home ranks highest, or is a candidate. `wasThere`: an unknown copy from earlier may exist. */
  replicate(home: Home, wasThere = false): void {
    if (home.role === Role.restoring) this.succession.candidates.add(home.notice.name, home);
    if (
      this.#isReplicated &&
      (home.role === Role.restoring || this.#table.named(home.notice.name)?.home === home)
    )
      this.replication?.begin(home, wasThere);
  }

  /** Whether the home accepts assured messages. */
  takes({ role, replica }: Home): boolean {
    return role.takesWrites && (replica === null || this.replication!.takes(replica));
  }

  /** Handles the announcement of the highest-ranking home of a mailbox. */
  announced(first: MailboxRef): void {
    if (first.home?.role.isOutranked) {
      // Some messages that the copy took over may still be here.
      if (first.home.takenOverBy !== null) first.home.mailbox.markAllRepeated();
      first.home.takenOverBy = null;
      first.home.become(
        first.home.role.hasSuccessor ? Role.handingOver : Role.serving,
        'the higher home is gone',
      );
      this.#mailboxes.tasks.reopen(first.home);
      this.replicate(first.home, true);
    }
    for (let ref: MailboxRef | null = first; ref !== null; ref = ref.rival)
      if (ref.notice.placement !== undefined) this.succession.placed(ref.notice.placement);
    this.replication?.announced(first);
    this.copies.announced(first);
    for (let { rival } = first; rival !== null; rival = rival.rival)
      if (rival.home?.role.isClosed === false) this.#outranked(rival.home);
  }

  /**
   * The next home in rank below the one with this handle, or null. Consumers must send their acks there too,
   * because it may still have their running jobs. Its offsets differ from those of other messages.
   */
  nextLowerHome(handle: number): number | null {
    return this.#table.find(handle)?.rival?.notice.handle ?? null;
  }

  /**
   * Whether another node's home has reached the epoch for which this one asks for a copy. A home that returns
   * from a partition may not know of the takeover yet. With a new copy it would serve again, and could win.
   */
  isSuperseded({ name, copyOf, epoch, placement }: HomeRecord): boolean {
    if (placement !== undefined) return this.#hasSuccessor(placement);
    const first = this.#table.named(name)?.notice;
    return first !== undefined && first.node !== copyOf && first.epoch >= epoch;
  }

  #hasSuccessor(placement: Placement): boolean {
    for (let ref = this.#table.named(placement.name) ?? null; ref !== null; ref = ref.rival)
      if (supersedes(ref.notice.placement, placement)) return true;
    return false;
  }

  gatewayLost(): void {
    this.placements.reach = NO_REACH;
    this.copies.gatewayLost(this.#exchange.clock);
    this.replication?.gatewayLost();
  }

  /** Called periodically. */
  check(): void {
    this.#hurrying.check();
    this.copies.check(this.#exchange.clock);
    this.replication?.check();
    this.standbys.check();
    this.feeds?.check();
    this.placements.check();
    this.succession.check();
    this.#mover?.check();
    this.transfers?.check();
    this.#spreading?.check();
    if (this.retiring !== null) this.#tellCounts(false);
  }

  /** Moves the messages of an outranked home, unless a vote has given them to a successor. */
  #outranked(home: Home): void {
    const { placement } = home.notice;
    if (placement !== undefined && !home.role.hasSuccessor && this.#hasSuccessor(placement))
      this.discard(home);
    else {
      const { node } = this.#table.named(home.notice.name)!.notice;
      if (home.role.hasSuccessor) this.#stop(home, Role.superseded, `node ${node} has taken over`);
      else this.#stop(home, Role.merging, `node ${node} has a higher home`);
      this.#mover?.begin(home);
    }
  }

  /** Deletes a home or candidate that has lost a vote. The winner has all its acked messages. */
  discard(home: Home, cause = 'it has lost a vote'): void {
    this.#stop(home, Role.superseded, cause);
    // The announcement of the winner ends its copies. Without one, `movedAway` must do that.
    if (this.#hasSuccessor(home.notice.placement!)) home.replica = null;
    // If it was merging, consumers may still hold jobs.
    this.#mailboxes.vacate(home);
    this.movedAway(home);
    this.#exchange.chores.start('deleting an outdated home', home.purge());
  }

  /** Stops deliveries and new messages. */
  #stop(home: Home, role: Role, cause: string): void {
    const before = home.role;
    home.become(role, cause);
    if (before.isOutranked) return;
    this.#mailboxes.tasks.close(home);
    // The copy stays until this home is empty.
    this.replication?.release(home);
    this.#mailboxes.vacate(home);
    if (before === Role.handingOver) {
      home.takenOverBy = home.replica;
      home.replica = null;
    }
    this.#mailboxes.writer.fanOut.finishFor(home.number);
  }

  /** Returns a number for a new mailbox or copy. Throws LIMIT_REACHED. */
  allot(): number {
    let number = this.#homes.allot();
    while ((this.copies.find(number) ?? this.standbys.find(number)) !== undefined)
      number = this.#homes.allot();
    return number;
  }

  announce(add: MailboxNotice[], remove: number[]): void {
    this.#mailboxes.host.announce(add, remove);
  }

  /** See `Mailboxes.secure`. */
  secure(done: (isSafe: boolean) => void): void {
    this.#mailboxes.secure(done);
  }

  /** The message need not wait for its copy any longer, and may be delivered. */
  hasCopy(home: Home, entry: MailboxEntry): void {
    home.put(entry, this.#exchange.wall.now());
    this.#mailboxes.touch(home);
  }

  release(pendingWrite: PendingWrite, code: ErrorCode | null): void {
    this.#mailboxes.writer.release(pendingWrite, code);
  }

  /** Raises the epoch of a mailbox, and announces it. See `MailboxNotice` for `copyOn`. */
  raise(home: Home, by = 1, copyOn?: string): void {
    home.notice = { ...home.notice, epoch: home.notice.epoch + by, copyOn };
    home.write();
    this.#mailboxes.host.announce([home.notice], []);
    this.#table.add(home.notice, home);
  }

  /** Removes a message that the other home has stored. */
  passedOn(home: Home, entry: MailboxEntry): void {
    home.mailbox.withdraw(entry);
    home.left(entry);
    this.#homes.wake(home);
    this.#exchange.cycle.unsettle();
  }

  /** Unlists a home that is about to be closed. Its remaining messages need no copy. */
  shut(home: Home, cause: string): void {
    this.#mailboxes.writer.fanOut.finishFor(home.number);
    this.replication?.end(home);
    this.#homes.shut(home, cause);
  }

  /** Removes a home that has no messages left. */
  movedAway(home: Home): void {
    this.replication?.end(home);
    this.#homes.remove(home);
  }
}
