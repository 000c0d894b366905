/** Declares the writes of shared states as a table of kept messages, and keeps each within the room of its tenant. */
import { FlowbusError } from '../../../lib/errors.js';
import type { Writable } from '../../../lib/wire/fields.js';
import type { Body } from '../../../lib/wire/task.js';
import { ignoreRefusal } from '../../live/control/task-query.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import type { Home } from '../../stored/mailboxes/home.js';
import { type Forward, recordOf } from '../forward.js';
import { KeptTable } from '../kept/kept-table.js';
import type { KeptServices } from '../kept/kept-writer.js';
import { isDone } from '../life/life.js';
import { NO_BODY, payloadSizeOf } from '../life/messages.js';
import { isListOfCopies } from './fork-names.js';
import { NamedMaps } from './named-maps.js';
import { Past } from './past.js';
import { Receipts } from './receipts.js';
import { type MapName, Slot, StateMap } from './state-map.js';
import { PAST_AGE, Write, type WriteState } from './write.js';

/** The rest of a mailbox's bytes is left for its tasks. */
const MAX_MAILBOX_FRACTION = 1 / 4;
/** Retired writes may have this fraction of a mailbox's room for states, and of a shard's number of kept messages, on top. */
const PAST_FRACTION = 1 / 4;
/** The bytes that a write counts for beyond its key and its value. */
const OVERHEAD = 256;
/** A watched map keeps this many writes for its watchers. */
const MAX_RECENT = 1000;
/** How long (ms) it keeps such a write, and how long it counts as watched after a read. */
const RECENT_AGE = 15_000;
const MAX_WATCHED = 100_000;
/** No client has this holder. Its writes mark the erasure of a tenant, so that a node that returns cannot bring entries back. */
const ERASURE = '';

/** The maps of one tenant in one mailbox, or those of one holder without a tenant. */
interface Group {
  /** By holder and name. */
  readonly maps: Map<string, NamedMaps<StateMap<Write>>>;
  /** Includes the writes under way, as do the bytes of the shelf. */
  bytes: number;
  /** The version of the latest erasure. */
  erased: number;
}

/** The maps of one mailbox. */
class Shelf {
  readonly byTenant = new Map<string, Group>();
  readonly byHolder = new Map<string, Group>();
  readonly receipts = new Receipts();
  bytes = 0;
  version = 0;
  /** The version of the latest deletion by a task that has left for lack of room. No trace of its key remains. */
  horizon = 0;

  groupsFor({ tenant }: MapName): Map<string, Group> {
    return tenant === undefined ? this.byHolder : this.byTenant;
  }

  groupOf(name: MapName): Group | undefined {
    return this.groupsFor(name).get(name.tenant ?? name.holder);
  }
}

type Name = Pick<WriteState, 'holder' | 'token'>;
type Draft = Writable<WriteState>;

export class StateStore extends KeptTable<Name, WriteState, Write> {
  readonly #shelves = new WeakMap<Home, Shelf>();
  readonly #watched = new Map<StateMap<Write>, Home>();
  /** By the address of a task that is being asked for: its receipts. */
  readonly #asked = new Map<string, Set<Write>>();
  readonly #past = new Past();
  readonly #tasks: KeptServices;
  readonly #forward: Forward;

  constructor(tasks: KeptServices, forward: Forward) {
    super('state', tasks);
    this.#tasks = tasks;
    this.#forward = forward;
  }

  protected keyOf({ holder, token }: Name): string {
    return holder + token;
  }

  protected create(home: Home, key: string, state: WriteState): Write {
    const map = this.#openMap(home, state);
    const slot = map.slots.getOrInsertComputed(state.key, (key) => new Slot(map, key));
    const write = new Write(home, key, slot, state);
    slot.writes.add(write);
    slot.count++;
    this.#shelfOf(home).receipts.add(write);
    return write;
  }

  protected takes({ home, slot, stored, draft }: Write, state: WriteState, isRestored: boolean): boolean {
    if (stored !== null || state.version < this.#shelfOf(home).groupOf(state)!.erased) return false;
    // An outdated write from another home has had no effect here, so it is no receipt either.
    return draft !== null || isRestored || state.version > (slot.head?.state.version ?? 0);
  }

  protected index(write: Write, before: Write['stored']): number {
    if (before === null && write.stored !== null) this.#add(write);
    return Math.min(write.leavesAt, write.asksAt);
  }

  protected override forget(write: Write): void {
    const { home, slot } = write;
    this.#settle(write);
    this.#resize(write, 0);
    if (slot.current === write) {
      this.#setCurrent(slot, null);
      slot.map.lose(write);
    }
    slot.writes.delete(write);
    this.#shelfOf(home).receipts.delete(write);
    if (slot.writes.size === 0) {
      slot.map.slots.delete(slot.key);
      this.#releaseMap(home, slot.map);
    }
    if (write.retiredAt > 0) this.#past.delete(write);
    else this.#uncount(slot);
  }

  protected override expire(write: Write, now: number): void {
    if (write.slot.current === write && write.hasValue(0) && !write.hasValue(now)) {
      write.hasExpired = true;
      write.slot.map.entries--;
      this.#log(write);
    }
    if (write.asksAt <= now) void this.#askForTask(write, now);
    if (write.leavesAt <= now) this.#leave(write);
    else this.set(write, write.stored);
  }

  /** A task that is done, or gone, has no replay. */
  async #askForTask(write: Write, now: number): Promise<void> {
    const address = write.state.task!;
    write.taskOpenAt = now;
    if (this.#asked.get(address)?.add(write)) return;
    const writes = this.#asked.set(address, new Set([write])).get(address)!;
    const task = await recordOf(this.#forward, address).catch(ignoreRefusal);
    this.#asked.delete(address);
    if (task === undefined || (task !== null && !isDone(task))) return;
    for (const one of writes) {
      if (!one.isListed || one.stored === null) continue;
      this.#markForgotten(one);
      this.#review(one);
    }
  }

  override check(now: number): void {
    super.check(now);
    for (const [map, home] of this.#watched) {
      map.wake(now);
      if (map.watchedUntil <= now) this.#unwatch(map, home);
      while ((map.recent.first()?.at ?? now) < now - RECENT_AGE) this.#dropRecent(map);
    }
  }

  override close(home: Home): void {
    // The messages stay, because the home may rank highest again.
    for (const write of this.byHome.get(home)?.values() ?? []) {
      write.isListed = false;
      this.expiries.delete(write);
      this.#past.delete(write);
    }
    this.byHome.delete(home);
    this.#shelves.delete(home);
    for (const [map, mapHome] of this.#watched)
      if (mapHome === home && this.#watched.delete(map)) map.wake(Number.POSITIVE_INFINITY);
  }

  mapsOf(home: Home, name: MapName): NamedMaps<StateMap<Write>> | undefined {
    return this.#shelves.get(home)?.groupOf(name)?.maps.get(name.holder);
  }

  *allMaps(): Generator<StateMap<Write>> {
    for (const home of this.byHome.keys()) {
      const { byTenant, byHolder } = this.#shelfOf(home);
      for (const { maps } of [...byTenant.values(), ...byHolder.values()])
        for (const ofHolder of maps.values()) yield* ofHolder.values();
    }
  }

  /** A key that a task has deleted before this time may have left no trace. */
  horizonOf(home: Home, now: number): number {
    return Math.max(now - PAST_AGE, this.#shelfOf(home).horizon / 1000);
  }

  /** Removes a map that nobody can reach. */
  discard({ slots }: StateMap<Write>): void {
    for (const { writes } of slots.values())
      for (const write of writes) if (write.isListed && write.stored !== null) this.drop(write);
  }

  slotOf(home: Home, name: MapName, key: string): Slot<Write> | undefined {
    return this.mapsOf(home, name)?.get(name.name)?.slots.get(key);
  }

  /** A watched map exists even without entries, and keeps its recent writes. */
  watch(home: Home, name: MapName, now: number): StateMap<Write> {
    if (this.#watched.size >= MAX_WATCHED && !this.mapsOf(home, name)?.get(name.name)?.waiting)
      throw new FlowbusError(
        'LIMIT_REACHED',
        `${MAX_WATCHED} states are watched on this shard. Watch fewer.`,
      );
    const map = this.#openMap(home, name);
    map.waiting ??= new Map();
    map.watchedUntil = now + RECENT_AGE;
    this.#watched.set(map, home);
    return map;
  }

  /** Gives the write its version, and begins to store it. See `Write.written`. Without a `payer`, even a full mailbox takes it. */
  write(home: Home, state: Draft, body: Body, payer: string | null, now: number): Write {
    const shelf = this.#shelfOf(home);
    state.version = shelf.version = Math.max(shelf.version + 1, now * 1000);
    if (state.by !== undefined && shelf.horizon > 0) state.by.horizon = shelf.horizon;
    if (state.task !== undefined) state.receipts = shelf.receipts.versionsOf(state.task);
    const write = this.open(home, state);
    try {
      const size = sizeOf(state, body.data.length);
      if (!state.isDeleted) checkRoom(home, shelf, shelf.groupOf(state)!, size);
      write.written = this.put(write, state, body, payer).catch((error: unknown) => {
        this.release(write);
        throw error;
      });
      write.draft = body;
      write.taskOpenAt = now;
      write.slot.pending.push(write);
      this.#resize(write, size);
      return write;
    } finally {
      this.release(write);
    }
  }

  forgetReceipt(home: Home, receipt: string, from: string): void {
    const write = this.byHome.get(home)?.get(receipt);
    if (write?.from !== from || write.stored === null) return;
    this.#markForgotten(write);
    this.#review(write);
  }

  erasures(tenant: string): Map<Home, (now: number) => Promise<number>> {
    const homes = this.byHome.keys().filter((home) => this.#shelves.get(home)?.byTenant.has(tenant));
    return new Map(homes.map((home) => [home, (now) => this.#erase(home, tenant, now)]));
  }

  async #erase(home: Home, tenant: string, now: number): Promise<number> {
    let count = 0;
    for (const maps of this.#shelfOf(home).byTenant.get(tenant)?.maps.values() ?? [])
      for (const { name, entries } of maps.values()) if (!isListOfCopies(name.name)) count += entries;
    const names = { holder: ERASURE, tenant, name: '', key: '', token: crypto.randomUUID(), owner: BUS_NAME };
    await this.write(home, { ...names, version: 0, isDeleted: true, isDurable: true }, NO_BODY, null, now)
      .written;
    return count;
  }

  #add(write: Write): void {
    const { home, slot, state } = write;
    const [shelf, former] = [this.#shelfOf(home), slot.current];
    this.#settle(write);
    this.#resize(write, sizeOf(state, payloadSizeOf(write.stored!.entry)));
    shelf.version = Math.max(shelf.version, state.version);
    shelf.horizon = Math.max(shelf.horizon, state.by?.horizon ?? 0);
    for (const other of shelf.receipts.forgottenBefore(write)) {
      this.#markForgotten(other);
      // It leaves with the next check, because the mailbox may still be loading.
      if (other.stored !== null) this.set(other, other.stored);
    }
    if (former !== null && former.state.version > state.version) {
      this.#review(former);
      return;
    }
    this.#setCurrent(slot, write);
    this.#log(write);
    if (former !== null) this.#review(former);
    // No fork undoes the write of an asker, so none needs the earlier values.
    if (state.by === undefined) this.#dropRetired(slot);
    if (state.holder !== ERASURE) return;
    shelf.groupOf(state)!.erased = state.version;
    for (const other of this.byHome.get(home)!.values()) {
      if (other.stored === null || other.state.tenant !== state.tenant) continue;
      if (other.state.version < state.version) this.drop(other);
    }
  }

  #setCurrent(slot: Slot<Write>, write: Write | null): void {
    const counts = (one: Write | null): number => Number(one?.hasValue(0) ?? false);
    slot.map.entries += counts(write) - counts(slot.current);
    slot.current = write;
  }

  #log(write: Write): void {
    const { map } = write.slot;
    map.add(write);
    if (map.waiting === null || write.isRecent) return;
    write.isRecent = true;
    map.recent.push(write);
    if (map.recent.length > MAX_RECENT) this.#dropRecent(map);
  }

  #dropRecent(map: StateMap<Write>): void {
    const write = map.recent.shift()!;
    write.isRecent = false;
    if (write.stored !== null) this.#review(write);
  }

  #unwatch(map: StateMap<Write>, home: Home): void {
    map.wake(Number.POSITIVE_INFINITY);
    while (map.recent.length > 0) this.#dropRecent(map);
    map.waiting = null;
    this.#watched.delete(map);
    this.#releaseMap(home, map);
  }

  /** A forgotten write leaves at once, because the periodic check could not keep up with the writers. */
  #review(write: Write): void {
    if (write.leavesAt === 0) this.#leave(write);
    else this.set(write, write.stored);
  }

  #markForgotten(write: Write): void {
    write.isForgotten = true;
    this.#shelfOf(write.home).receipts.delete(write);
  }

  #leave(write: Write): void {
    const { current } = write.slot;
    const isNeeded = current === write ? write.state.holder !== ERASURE : current?.state.by !== undefined;
    if (write.retiredAt > 0) this.#evict(write);
    else if (isNeeded) this.#retire(write);
    else this.drop(write);
  }

  #retire(write: Write): void {
    const { home, slot, size, stored } = write;
    const { exchange, keptMemory } = this.#tasks;
    write.retiredAt = slot.current!.at;
    this.#past.add(write, size);
    this.#resize(write, 0);
    keptMemory.free(home, stored!.entry.offset);
    this.set(write, stored);
    this.#uncount(slot);
    const maxBytes = capacityOf(home) * PAST_FRACTION;
    const maxCount = (exchange.settings.keptMessages ?? Number.POSITIVE_INFINITY) * PAST_FRACTION;
    for (const old of this.#past.surplus(home, maxBytes, maxCount)) this.#evict(old);
  }

  #evict(write: Write): void {
    const { home, slot, state } = write;
    if (slot.current === write) {
      const shelf = this.#shelfOf(home);
      if (state.by?.follows) shelf.horizon = Math.max(shelf.horizon, state.version);
      // The older writes go first, or a restart would take one of them for the entry.
      this.#dropRetired(slot);
    }
    this.drop(write);
  }

  /** Spares the latest write. */
  #dropRetired({ writes, count, current }: Slot<Write>): void {
    if (writes.size === count) return;
    for (const write of writes) if (write.retiredAt > 0 && write !== current) this.drop(write);
  }

  #uncount(slot: Slot<Write>): void {
    if (--slot.count === 1 && slot.current?.stored) this.#review(slot.current);
  }

  #settle(write: Write): void {
    if (write.draft !== null) write.slot.pending.splice(write.slot.pending.indexOf(write), 1);
    write.draft = write.written = null;
  }

  #resize(write: Write, size: number): void {
    if (size === write.size) return;
    const shelf = this.#shelfOf(write.home);
    shelf.groupOf(write.state)!.bytes += size - write.size;
    shelf.bytes += size - write.size;
    write.size = size;
  }

  #shelfOf(home: Home): Shelf {
    return this.#shelves.getOrInsertComputed(home, () => new Shelf());
  }

  #openMap(home: Home, name: MapName): StateMap<Write> {
    return this.#shelfOf(home)
      .groupsFor(name)
      .getOrInsertComputed(name.tenant ?? name.holder, () => ({ maps: new Map(), bytes: 0, erased: 0 }))
      .maps.getOrInsertComputed(name.holder, () => new NamedMaps())
      .open(name.name, () => new StateMap(name));
  }

  #releaseMap(home: Home, { name, slots, waiting }: StateMap<Write>): void {
    if (slots.size > 0 || waiting !== null) return;
    const shelf = this.#shelfOf(home);
    const { maps } = shelf.groupOf(name)!;
    const ofHolder = maps.get(name.holder)!;
    if (ofHolder.delete(name.name) && ofHolder.size === 0) maps.delete(name.holder);
    if (maps.size === 0) shelf.groupsFor(name).delete(name.tenant ?? name.holder);
  }
}

function sizeOf({ key }: WriteState, valueSize: number): number {
  return OVERHEAD + key.length + valueSize;
}

/** The bytes that the states of a mailbox may have. */
function capacityOf({ mailbox, room }: Home): number {
  return Math.min(mailbox.policy.maxBytes, mailbox.bytes + room) * MAX_MAILBOX_FRACTION;
}

/** A tenant's entries may take only as many bytes as they leave free, so other tenants always find room. */
function checkRoom(home: Home, shelf: Shelf, group: Group, size: number): void {
  if (group.bytes + size > capacityOf(home) - shelf.bytes) throw new FlowbusError('STATE_FULL');
}
