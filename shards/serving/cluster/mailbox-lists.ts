/** Tells the shards and the other nodes where each mailbox lives, and keeps `table` up to date with their lists. */

import { atOnce, inPieces, type Strides } from '../../base/queues/chores.js';
import { type MailboxNotice, slotOfHandle } from '../../live/control/mailbox-notice.js';
import { type ControlMessage, encodeControlMessage, mailboxMessages } from '../../live/control/messages.js';
import { supersedes } from '../../live/control/placement.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Peer } from '../../live/routing/peer.js';
import type { MailboxTable } from '../../stored/mailboxes/mailbox-table.js';
import { AbsentMailboxes } from './absent-mailboxes.js';
import {
  type ForeignLocation,
  type ForeignMailboxes,
  MAX_KNOWN,
  type Unlisted,
} from './foreign-mailboxes.js';
import { LostMailboxes } from './lost-mailboxes.js';
import type { AbsentNotice, NodeMessage } from './node-messages.js';
import type { RemoteNode } from './remote-node.js';
import { Tombstones } from './tombstones.js';
import type { Membership } from './voting/membership.js';

/**
 * A gateway waits at least this long after its start (ms) before it declares its mailbox list complete. The
 * shards then forget the mailboxes that only an earlier gateway process reported.
 */
const SETTLED_AFTER = 10_000;
/** A node connected for less than this (ms) may not have heard directly from a node that now falls silent. */
const NEW_LINK_AGE = 10_000;

interface Parts {
  readonly exchange: Exchange;
  readonly table: MailboxTable;
  readonly foreign: ForeignMailboxes;
  readonly connected: ReadonlyMap<string, RemoteNode>;
  readonly membership: Membership | null;
  readonly knowsCluster: () => boolean;
}

export class MailboxLists {
  /** Whether the shards have been told that their list of remote mailboxes is complete. */
  isSettled = false;
  readonly #exchange: Exchange;
  readonly #table: MailboxTable;
  readonly #foreign: ForeignMailboxes;
  readonly #connectedNodes: ReadonlyMap<string, RemoteNode>;
  readonly #membership: Membership | null;
  readonly #knowsCluster: () => boolean;
  /** The shards that have reported all their mailboxes since this process started, or slept then. */
  readonly #heard: Set<number>;
  /** The shards that have received all remote mailboxes known to the gateway. */
  readonly #synced = new Set<Peer>();
  readonly #since: number;
  readonly #tombstones: Tombstones;
  readonly #lost = new LostMailboxes();
  readonly #absent: AbsentMailboxes;
  /** The new mailboxes that this node has just confirmed, oldest first, each with the time (monotonic ms). */
  readonly #secured = new Map<number, number>();

  constructor(
    { exchange, table, foreign, connected, membership, knowsCluster }: Parts,
    dataDir: string | undefined,
  ) {
    this.#exchange = exchange;
    this.#table = table;
    this.#foreign = foreign;
    this.#connectedNodes = connected;
    this.#membership = membership;
    this.#knowsCluster = knowsCluster;
    this.#heard = new Set(exchange.settings.asleep);
    this.#since = exchange.clock;
    this.#tombstones = new Tombstones(table);
    this.#absent = new AbsentMailboxes(table, foreign, dataDir);
    table.onRemoved = ({ handle }) => {
      if (slotOfHandle(handle) !== exchange.settings.slot) this.#changed([handle]);
    };
    this.#learnAbsent(this.#absent.read());
  }

  /** Whether all mailboxes of this node are known. */
  get knowsAll(): boolean {
    return this.#heard.size === this.#exchange.settings.shards;
  }

  /** Whether that home is gone, or another one has taken its place. */
  hasMoved({ node, handle }: ForeignLocation): boolean {
    const old = this.#table.find(this.#foreign.known(node, handle) ?? 0)?.notice;
    return old === undefined || supersedes(this.#table.named(old.name)?.notice.placement, old.placement);
  }

  /** Called periodically. */
  check(): void {
    const { clock, chores } = this.#exchange;
    chores.background(
      'mailboxes of long absent nodes',
      inPieces(
        this.#foreign.check(clock, (handle) => this.#membership?.isAwaited(handle) === true),
        (gone) => this.remove(gone),
      ),
    );
    for (const [handle, at] of this.#secured) {
      if (clock - at < NEW_LINK_AGE + this.#exchange.settings.failoverAfter) break;
      this.#secured.delete(handle);
    }
    this.learnLost();
    this.#forget();
  }

  /** Called periodically, unless the disk may hang. */
  save(): void {
    const { clock, chores } = this.#exchange;
    chores.background('saving the mailboxes of other nodes', this.#absent.keep(clock));
  }

  /** Called periodically once this node knows the cluster. */
  settleIfDue(): void {
    if (this.isSettled || this.#exchange.clock - this.#since < SETTLED_AFTER) return;
    this.isSettled = true;
    const last = encodeControlMessage({ t: 'mailboxes', add: [], remove: [], renew: false, last: true });
    for (const peer of this.#synced) peer.tell(last);
  }

  async close(): Promise<void> {
    await this.#absent.saving;
    atOnce(this.#absent.keep(Number.POSITIVE_INFINITY));
    await this.#absent.saving;
  }

  // The shards.

  /** Sends all remote mailboxes to a shard that has just started. */
  *sync(peer: Peer): Strides {
    const tell = (add: MailboxNotice[], { renew = false, last = false } = {}): void =>
      peer.tell(encodeControlMessage({ t: 'mailboxes', add, remove: [], renew, last }));
    this.#synced.delete(peer);
    tell([], { renew: true });
    const foreign = this.#table.inSlot(this.#exchange.settings.slot);
    yield* inPieces(foreign, (some) => tell(some.map(({ notice }) => notice)));
    this.#synced.add(peer);
    tell([], { last: this.isSettled });
  }

  shardLost(peer: Peer): void {
    this.#synced.delete(peer);
  }

  fromShard(peer: Peer, { add, remove, renew, last }: ControlMessage & { t: 'mailboxes' }): void {
    if (renew) this.#table.beginSync(peer.slot);
    for (const notice of add) this.#table.add(notice, null);
    for (const handle of remove) this.#tombstones.leave(handle, this.#exchange.clock);
    if (last) {
      this.#table.endSync(peer.slot);
      this.#heard.add(peer.slot);
      this.learnLost();
    }
    this.#changed([...add.map(({ handle }) => handle), ...remove]);
  }

  #changed(handles: readonly number[]): void {
    this.#membership?.mailboxesChanged();
    for (const node of this.#connectedNodes.values()) node.mailboxesChanged(handles);
  }

  // The other nodes.

  /** Yields the handles to report on a new connection: all local mailboxes, and those of absent nodes. */
  *toTell(): Generator<number> {
    for (let slot = 0; slot < this.#exchange.settings.shards; slot++)
      for (const { notice } of this.#table.inSlot(slot)) yield notice.handle;
    yield* this.#foreign.absent();
  }

  /** Passes the mailboxes of a node that has fallen silent on to those that may not know them. */
  tellAbsent(): void {
    const { clock } = this.#exchange;
    for (const node of this.#connectedNodes.values())
      node.tellManyMailboxes(
        clock - node.begunAt < NEW_LINK_AGE ? this.#foreign.absent() : this.#secured.keys(),
      );
  }

  /** Resolves with whether this node will know a new mailbox of another node even after a power cut. */
  secure(handle: number): Promise<boolean> {
    this.#secured.delete(handle);
    this.#secured.set(handle, this.#exchange.clock);
    this.#exchange.cycle.unsettle();
    return this.#absent.secure(handle);
  }

  /** Called at the end of a cycle, unless the disk may hang. */
  flush(): void {
    if (!this.#absent.needsFlush) return;
    void this.#absent.flush().then(() => {
      this.#exchange.tick();
      this.#exchange.cycle.unsettle();
    });
  }

  /** Describes each of these mailboxes as local, removed, or living on an absent node. */
  listOf(handles: readonly number[]) {
    const remove = handles.filter((handle) => this.#table.find(handle) === undefined);
    return {
      add: handles.flatMap((handle) => this.noticeOf(handle) ?? []),
      remove,
      absent: handles.flatMap((handle) => this.#absent.notice(handle, this.#exchange.clock) ?? []),
      moved: remove.filter((handle) => this.#tombstones.hasMoved(handle)),
    };
  }

  /** The first list of a connection has arrived. */
  begin(node: RemoteNode): void {
    this.#keepThoseOfOldDisk(node);
    this.#foreign.begin(node.name);
  }

  /** Applies a node's list of its own mailboxes and those of absent nodes. */
  fromNode(
    node: RemoteNode,
    { add, remove, last, absent = [], moved = [] }: NodeMessage & { t: 'mailboxes' },
  ): void {
    const here = add.flatMap((notice) => this.#learn(node.name, notice) ?? []);
    here.push(...this.#learnAbsent(absent));
    for (const handle of remove) this.#forgetOne(node.name, handle, moved.includes(handle));
    if (here.length !== 0) this.#tellShards(here, []);
    if (last) this.#exchange.chores.start('forgetting mailboxes', this.#forgetUnnamed(node.name));
    else this.#forget();
  }

  /** Registers a mailbox of `node` and tells the shards. Returns its handle, or null if there is no room. */
  learn(node: RemoteNode, notice: MailboxNotice): number | null {
    const known = this.#foreign.known(node.name, notice.handle);
    if (
      known !== undefined &&
      this.#isNamed(known, notice) &&
      this.#table.find(known)!.notice.store === notice.store
    )
      return known;
    const here = this.#learn(node.name, notice);
    if (here === null) return null;
    this.#tellShards([here], []);
    return here.handle;
  }

  /** Returns null unless the mailbox lives on this node. */
  noticeOf(handle: number): MailboxNotice | null {
    const notice = this.#table.find(handle)?.notice;
    return notice?.node === this.#exchange.settings.node ? notice : null;
  }

  /** Returns the notice for the local shards, or null if the table is full. */
  #learn(node: string, notice: MailboxNotice, isSecondHand = false): MailboxNotice | null {
    let known = this.#foreign.known(node, notice.handle);
    if (known !== undefined && !this.#isNamed(known, notice)) {
      // The node lost its disk and reuses handles. Consumers must still learn that the old mailbox is gone.
      this.#forgetOne(node, notice.handle, this.#foreign.wasGivenUp(node));
      known = undefined;
    }
    if (this.#table.size >= MAX_KNOWN && known === undefined) {
      this.#exchange.countError('LIMIT_REACHED');
      return null;
    }
    const here = this.#foreign.learn(node, notice, isSecondHand);
    this.#table.add(here, null);
    return here;
  }

  #isNamed(handle: number, { name }: MailboxNotice): boolean {
    return this.#table.find(handle)?.notice.name === name;
  }

  /**
   * Registers mailboxes of absent nodes, from another node or the file. Returns the notices for the shards.
   */
  #learnAbsent(notices: readonly AbsentNotice[]): MailboxNotice[] {
    return notices.flatMap(({ away, ...notice }) => {
      // The mailboxes of a replaced disk are kept under its member's name, as those of a node that stays absent.
      const home = notice.placement?.home;
      const node = home !== undefined && this.#membership?.isReplaced(home) ? home : notice.node;
      if (node === this.#exchange.settings.node) this.#lost.doubt({ ...notice, away }, this.#exchange.clock);
      // A connected node reports its own mailboxes.
      if (node === this.#exchange.settings.node || this.#connectedNodes.has(node)) return [];
      this.#foreign.away(node, this.#exchange.clock - away);
      // The other node may have missed the first placement.
      if (notice.placement === undefined && this.#table.namedOn(node, notice.name)?.notice.placement)
        return [];
      return this.#learn(node, notice, true) ?? [];
    });
  }

  /** Registers the mailboxes that a damaged node no longer lists. */
  learnLost(): void {
    if (this.#membership === null || !this.knowsAll) return;
    const lost = this.#lost.take(this.#membership.reach, this.#exchange.clock, (notice) =>
      this.#isListed(notice),
    );
    if (lost.length === 0) return;
    const here = this.#learnAbsent(lost);
    this.#tellShards(here, []);
    this.#changed(here.map(({ handle }) => handle));
  }

  /** Whether a node lists a home of this mailbox. A tombstone does not count. */
  #isListed({ name, placement }: MailboxNotice): boolean {
    for (let ref = this.#table.named(name) ?? null; ref !== null; ref = ref.rival) {
      const isTombstone =
        ref.slot === this.#exchange.settings.slot && !this.#foreign.location(ref.notice.handle);
      if (ref.notice.placement?.id === placement?.id && !isTombstone) return true;
    }
    return false;
  }

  /** A node may return with an empty disk. Its mailboxes still exist until their copies take over, and it must know them. */
  #keepThoseOfOldDisk(node: RemoteNode): void {
    if (this.#membership === null) return;
    const notices: AbsentNotice[] = [];
    for (const [handle, here] of this.#foreign.handlesOf(node.name)) {
      const notice = this.#table.find(here)?.notice;
      if (notice?.placement === undefined) continue;
      if (!this.#membership.isReplaced(notice.placement.home)) break;
      notices.push({ ...notice, handle, away: 0 });
    }
    if (notices.length === 0) return;
    this.#tellShards(this.#learnAbsent(notices), []);
    node.tellManyMailboxes(this.#foreign.absent());
  }

  *#forgetUnnamed(node: string): Strides {
    const wasGivenUp = this.#foreign.wasGivenUp(node);
    for (const unlisted of this.#foreign.end(node)) {
      if (unlisted !== null) this.#bury(unlisted, wasGivenUp);
      yield;
    }
    this.learnLost();
    this.#forget();
  }

  #bury({ there, here }: Unlisted, wasGivenUp: boolean): void {
    const { clock } = this.#exchange;
    const notice = this.#table.find(here)?.notice;
    if (notice !== undefined) this.#lost.doubt({ ...notice, handle: there, away: 0 }, clock);
    // While there was no connection, a vote may have moved the mailbox to a node that has not reported it yet.
    this.#tombstones.told(here, wasGivenUp || notice?.placement !== undefined, clock);
  }

  #forgetOne(node: string, handle: number, hasMoved: boolean): void {
    const known = this.#foreign.forget(node, handle);
    if (known !== undefined) this.#tombstones.told(known, hasMoved, this.#exchange.clock);
  }

  #forget(): void {
    const due = this.#tombstones.due(
      this.#exchange.clock,
      this.#knowsCluster,
      this.#membership?.reach.hearsAll === false,
    );
    this.#exchange.chores.background(
      'mailboxes that left other nodes',
      inPieces(due, (some) => this.remove(some)),
    );
  }

  /** Takes forgotten mailboxes out of the tables of all engines. */
  remove(handles: readonly (number | null)[]): void {
    // Some handles may belong to other mailboxes by now.
    const gone = handles.filter(
      (handle): handle is number => handle !== null && this.#foreign.location(handle) === undefined,
    );
    if (gone.length !== 0) this.#tellShards([], gone);
  }

  #tellShards(add: readonly MailboxNotice[], remove: readonly number[]): void {
    for (const handle of remove) this.#table.remove(handle);
    this.#absent.changed();
    this.#membership?.mailboxesChanged();
    for (const message of mailboxMessages(add, remove)) {
      const bytes = encodeControlMessage(message);
      for (const peer of this.#exchange.peers) peer?.tell(bytes);
    }
    this.#exchange.tick();
  }
}
