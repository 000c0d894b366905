/**
 * All mailboxes that this engine knows, by name and by handle. The table also keeps their routes up to date.
 *
 * A mailbox can briefly have several homes, for example after a partition. Only the highest-ranking home gets
 * messages, and the others move their messages there (see replication/).
 */

import { LargeMap } from '../../../lib/large-map.js';
import { mailboxName } from '../../../lib/mailbox.js';
import type { Strides } from '../../base/queues/chores.js';
import { byText, SortedList } from '../../base/queues/sorted-list.js';
import { type MailboxNotice, slotOfHandle } from '../../live/control/mailbox-notice.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Home } from './home.js';
import { MailboxRef } from './mailbox-ref.js';

/**
 * The most mailboxes that a node can know, copies included. With `replicas: 2` that leaves room for half as
 * many.
 */
export const MAX_MAILBOXES = 131_072;
/** The error text for a request that is refused until `isComplete`. */
export const TABLE_INCOMPLETE =
  'A shard or the mesh of this node has not listed its mailboxes yet. It is down, reading its journal, or joining the cluster.';

/** The mailboxes of one engine. */
interface Slot {
  readonly byHandle: LargeMap<number, MailboxRef>;
  /** How many syncs the engine has begun, and whether one is running. */
  round: number;
  isSyncing: boolean;
}

export class MailboxTable {
  onRemoved: (notice: MailboxNotice) => void = () => {};
  /** The homes and copies of this engine, in the order of their names. */
  readonly own = new SortedList(byText<MailboxRef>(({ notice }) => notice.name));
  readonly #exchange: Exchange;
  /** The highest-ranking home of each name. The others follow through `MailboxRef.rival`. */
  readonly #byName = new LargeMap<string, MailboxRef>();
  readonly #slots: readonly Slot[];
  /** Engines that may have mailboxes, and have not sent their full list since this process began. */
  readonly #unheard: Set<number>;
  readonly #onAnnounced: (ref: MailboxRef) => void;
  readonly #called: MailboxRef[] = [];

  /** `onAnnounced` is called whenever the highest-ranking home of a mailbox changes or is announced again. */
  constructor(exchange: Exchange, onAnnounced: (ref: MailboxRef) => void = () => {}) {
    this.#exchange = exchange;
    const { engines, slot } = exchange.settings;
    this.#slots = Array.from({ length: engines }, () => ({
      byHandle: new LargeMap(),
      round: 0,
      isSyncing: false,
    }));
    this.#unheard = new Set(
      Array.from({ length: engines }, (_, other) => other).filter(
        (other) => other !== slot && !exchange.sleepers.has(other),
      ),
    );
    this.#onAnnounced = onAnnounced;
  }

  get size(): number {
    return this.#slots.reduce((sum, { byHandle }) => sum + byHandle.size, 0);
  }

  /**
   * False while unknown mailboxes may exist. Either a shard has been down or restoring since this process
   * began, or the gateway has not heard from the other nodes yet.
   */
  get isComplete(): boolean {
    return this.#unheard.size === 0;
  }

  /** All homes and copies, outranked ones included. */
  *all(): Generator<MailboxRef> {
    for (const { byHandle } of this.#slots) yield* byHandle.values();
  }

  /** The mailboxes of one engine. The table may change during the iteration. */
  inSlot(slot: number): Iterable<MailboxRef> {
    return this.#slots[slot].byHandle.values();
  }

  /** Whether that engine has listed all its mailboxes since this process began. */
  hasHeard(slot: number): boolean {
    return !this.#unheard.has(slot);
  }

  countIn(slot: number): number {
    return this.#slots[slot].byHandle.size;
  }

  find(handle: number): MailboxRef | undefined {
    return this.#slots[slotOfHandle(handle)]?.byHandle.get(handle);
  }

  named(name: string): MailboxRef | undefined {
    return this.#byName.get(name);
  }

  /** The highest-ranking home or copy of this name on one node. */
  namedOn(node: string, name: string): MailboxRef | undefined {
    let ref = this.#byName.get(name);
    while (ref !== undefined && ref.notice.node !== node) ref = ref.rival ?? undefined;
    return ref;
  }

  /** An agent waits for this mailbox. If its home is lost, it fails over before the idle ones. */
  noteCall(ref: MailboxRef): void {
    if (ref.isCalled || ref.notice.placement === undefined) return;
    ref.isCalled = true;
    this.#called.push(ref);
  }

  /** The mailboxes that were called since the last time. */
  takeCalled(): MailboxRef[] {
    for (const ref of this.#called) ref.isCalled = false;
    return this.#called.splice(0);
  }

  /** The mailbox of an agent or a capability. */
  of(kind: 'agent' | 'capability', name: string): MailboxRef | null {
    return this.#byName.get(mailboxName(kind, name, '')) ?? null;
  }

  /**
   * Adds or updates a home. Homes of one name rank by epoch, then by node name, then by handle. The highest
   * wins.
   */
  add(notice: MailboxNotice, home: Home | null): void {
    const { name, handle } = notice;
    const ref = new MailboxRef(notice, home);
    const { byHandle, round } = this.#slots[ref.slot];
    ref.round = round;
    const before = this.#byName.get(name);
    const known = byHandle.get(handle);
    if (known !== undefined) {
      if (known.notice.name === name) {
        ref.pressure = known.pressure;
        this.#unlink(known);
      }
      // The handle was reused, and the removal of its old mailbox was never announced.
      else this.remove(handle);
    }
    byHandle.set(handle, ref);
    this.#link(ref);
    this.#reroute(notice, before);
    const first = this.#byName.get(name)!;
    if (first === ref || first !== before) this.#onAnnounced(first);
  }

  remove(handle: number): void {
    const ref = this.find(handle);
    if (ref === undefined) return;
    const { notice } = ref;
    const before = this.#byName.get(notice.name);
    this.#slots[ref.slot].byHandle.delete(handle);
    this.#unlink(ref);
    this.#reroute(notice, before);
    this.onRemoved(notice);
    const first = this.#byName.get(notice.name);
    if (first !== undefined && first !== before) this.#onAnnounced(first);
  }

  /** An engine begins to list all its mailboxes again. Its old entries stay until `endSync`. */
  beginSync(slot: number): void {
    this.#slots[slot].round++;
    this.#slots[slot].isSyncing = true;
  }

  /** The engine has listed all its mailboxes. Removes the ones that it left out. */
  endSync(slot: number): void {
    const own = this.#slots[slot];
    if (own.isSyncing) this.#exchange.chores.start('forgetting mailboxes', this.#removeStale(own));
    own.isSyncing = false;
    this.heardAll(slot);
  }

  *#removeStale({ byHandle, round }: Slot): Strides {
    for (const ref of byHandle.values()) {
      if (ref.round < round) this.remove(ref.notice.handle);
      yield;
    }
  }

  /** Stops waiting for the list of that engine. */
  heardAll(slot: number): void {
    this.#unheard.delete(slot);
  }

  #link(ref: MailboxRef): void {
    const { name } = ref.notice;
    let above: MailboxRef | null = null;
    let below = this.#byName.get(name) ?? null;
    while (below !== null && outranks(below.notice, ref.notice)) {
      above = below;
      below = below.rival;
    }
    ref.rival = below;
    if (this.#isOwn(ref)) this.own.add(ref);
    if (above === null) this.#byName.set(name, ref);
    else above.rival = ref;
  }

  #isOwn({ slot }: MailboxRef): boolean {
    return slot === this.#exchange.settings.slot;
  }

  #unlink(ref: MailboxRef): void {
    if (this.#isOwn(ref)) this.own.delete(ref);
    const { name } = ref.notice;
    const first = this.#byName.get(name);
    if (first === ref) {
      if (ref.rival === null) this.#byName.delete(name);
      else this.#byName.set(name, ref.rival);
      return;
    }
    for (let above = first; above !== undefined && above !== null; above = above.rival ?? undefined)
      if (above.rival === ref) above.rival = ref.rival;
  }

  /** Routes messages to the highest-ranking home, if that is no longer `before`. */
  #reroute({ name, kind, pattern }: MailboxNotice, before: MailboxRef | undefined): void {
    const first = this.#byName.get(name);
    if (first === before) {
      first!.rivalChanges++;
      return;
    }
    if (kind === 'group') {
      if (before !== undefined) this.#exchange.trie.remove(pattern, before);
      if (first !== undefined) this.#exchange.trie.add(pattern, first);
    }
    this.#exchange.topics.invalidate(pattern);
  }
}

function outranks(a: MailboxNotice, b: MailboxNotice): boolean {
  // Two mailboxes got one name, and their epochs are unrelated. The older mailbox stays.
  if (a.placement && b.placement && a.placement.id !== b.placement.id) return a.placement.id < b.placement.id;
  if (a.epoch !== b.epoch) return a.epoch > b.epoch;
  return a.node === b.node ? a.handle > b.handle : a.node > b.node;
}
