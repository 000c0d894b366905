/** Keeps the values of promises. Each is one kept message in its mailbox, whose mark has its state. */
import { FlowbusError } from '../../../lib/errors.js';
import { isSameContent, isSameDigest, nameTaken } from '../../../lib/wire/content.js';
import { isEncrypted } from '../../../lib/wire/encrypted.js';
import type { Body } from '../../../lib/wire/task.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import type { Home } from '../../stored/mailboxes/home.js';
import { groupOf } from '../index/promise-waits.js';
import { EXPIRY_PAUSE, KeptTable, Row } from '../kept/kept-table.js';
import type { KeptServices } from '../kept/kept-writer.js';
import { bodyOf, NO_BODY, payloadSizeOf } from '../life/messages.js';

/** The rest of a mailbox's bytes is left for its tasks. */
const MAX_MAILBOX_FRACTION = 1 / 2;
/** The bytes that a value counts for beyond its payload: its mark, and its place in this index. */
const OVERHEAD = 1024;
/** No promise has this name. It marks the deletion of a tenant's values, so that a node that returns cannot bring them back. */
const TOMBSTONE = '';

export interface ValueState {
  /** See `groupOf`. */
  readonly group: string;
  readonly name: string;
  /** The agent that has resolved the promise. */
  readonly owner: string;
  readonly token?: string | undefined;
  /** Only tasks without a tenant get it. Up to 0.5.0, each value without a tenant was for all. */
  readonly excludesTenants?: boolean | undefined;
  /** For an encrypted value. */
  readonly digest?: number | undefined;
  readonly at: number;
  readonly expiresAt: number;
}

type Name = Pick<ValueState, 'group' | 'name'>;

interface Value extends Row<ValueState> {
  readonly group: Group;
  readonly name: string;
  size: number;
}

export type StoredValue = NonNullable<Value['stored']>;

/** The values of one tenant in one mailbox, or those without a tenant. */
interface Group {
  readonly key: string;
  readonly shelf: Shelf;
  readonly values: Map<string, Value>;
  /** Includes the writes under way, as do the bytes of the shelf. */
  bytes: number;
}

/** The values of one mailbox. */
interface Shelf {
  readonly groups: Map<string, Group>;
  bytes: number;
}

export interface ValueListener {
  /** A value is safe. */
  onValue(home: Home, state: ValueState): void;
  /** Whether an open task has yet to get this value. */
  isOwed(home: Home, state: ValueState): boolean;
}

export class Values extends KeptTable<Name, ValueState, Value> {
  readonly #shelves = new WeakMap<Home, Shelf>();
  readonly #listener: ValueListener;

  constructor(tasks: KeptServices, listener: ValueListener) {
    super('promise', tasks);
    this.#listener = listener;
  }

  protected keyOf({ group, name }: Name): string {
    return `${group.length} ${group}${name}`;
  }

  protected create(home: Home, rowKey: string, { group: key, name }: Name): Value {
    const shelf = this.#shelves.getOrInsertComputed(home, () => ({ groups: new Map(), bytes: 0 }));
    const group = shelf.groups.getOrInsertComputed(key, () => ({ key, shelf, values: new Map(), bytes: 0 }));
    return group.values.getOrInsert(
      name,
      Object.assign(new Row<ValueState>(home, rowKey), { group, name, size: 0 }),
    );
  }

  protected takes({ group, stored }: Value, state: ValueState): boolean {
    return state.at > deletedAt(group) && outranks(state, stored?.state);
  }

  protected index(value: Value): number {
    const { home, group, stored } = value;
    addBytes(group, -value.size);
    value.size = stored === null ? 0 : payloadSizeOf(stored.entry) + OVERHEAD;
    addBytes(group, value.size);
    if (stored === null) return 0;
    if (value.name !== TOMBSTONE) this.#listener.onValue(home, stored.state);
    else
      for (const other of group.values.values())
        if (other.stored !== null && other !== value && other.stored.state.at <= stored.state.at)
          this.drop(other);
    return stored.state.expiresAt;
  }

  protected override forget({ group, name }: Value): void {
    group.values.delete(name);
    if (group.values.size === 0) group.shelf.groups.delete(group.key);
  }

  protected override expire(value: Value, now: number): void {
    const { home, stored } = value;
    // A home that still loads its messages does not know all tasks that wait.
    if (home.dormant === null && this.#hasExpired(home, stored!.state, now)) this.drop(value);
    else this.expiries.push(value, now + EXPIRY_PAUSE);
  }

  erasures(tenant: string): Map<Home, (now: number) => Promise<number>> {
    const group = groupOf(tenant);
    const homes = this.byHome.keys().filter((home) => this.#shelves.get(home)!.groups.has(group));
    return new Map(homes.map((home) => [home, (now) => this.#deleteGroup(home, group, now)]));
  }

  /** Stores the value unless the promise has it. Resolves with the state of the first, once that is safe. Rejects with NAME_TAKEN. */
  add(home: Home, given: ValueState, body: Body): Promise<ValueState> {
    return this.change(this.open(home, given), async (value) => {
      if (value.stored !== null && !this.#hasExpired(home, value.stored.state, given.at)) {
        checkSameValue(value.stored, given, body);
        return value.stored.state;
      }
      const size = body.data.length + OVERHEAD;
      checkRoom(home, value.group, size);
      // A clock that was set back must not put the value before a deletion.
      const state = { ...given, at: Math.max(given.at, deletedAt(value.group) + 1) };
      // Even a full mailbox takes an awaited value, because the tasks that fill it may need their values to end.
      const written = this.put(value, state, body, this.#listener.isOwed(home, state) ? null : state.owner);
      addBytes(value.group, size);
      await written.finally(() => addBytes(value.group, -size));
      return state;
    });
  }

  /** Deletes the values of a group. Resolves with their number, once the deletion is safe. */
  #deleteGroup(home: Home, group: string, now: number): Promise<number> {
    return this.change(this.open(home, { group, name: TOMBSTONE }), async (tombstone) => {
      let [count, at, expiresAt] = [0, now, now];
      for (const { stored, name } of tombstone.group.values.values()) {
        if (stored === null) continue;
        count += Number(name !== TOMBSTONE);
        at = Math.max(at, stored.state.at + 1);
        expiresAt = Math.max(expiresAt, stored.state.expiresAt);
      }
      await this.put(tombstone, { group, name: TOMBSTONE, owner: BUS_NAME, at, expiresAt }, NO_BODY, null);
      return count;
    });
  }

  /** A value outlasts its ttl until it has reached the tasks that waited in time. */
  #hasExpired(home: Home, state: ValueState, now: number): boolean {
    return state.expiresAt <= now && !this.#listener.isOwed(home, state);
  }
}

function checkSameValue(
  { state, entry }: StoredValue,
  { digest, excludesTenants }: ValueState,
  again: Body,
): void {
  if (state.excludesTenants && !excludesTenants)
    throw nameTaken(
      `The promise ${state.name} has a value that is not for all tenants, from ${state.owner}.`,
    );
  const first = bodyOf(entry);
  const areEncrypted = [first, again].every(({ encoding, data }) => isEncrypted(encoding, data));
  if (areEncrypted ? isSameDigest(state.digest, digest) : isSameContent(first, again)) return;
  const when = new Date(state.at).toISOString();
  throw nameTaken(`The promise ${state.name} has had another value since ${when}, from ${state.owner}.`);
}

function addBytes(group: Group, bytes: number): void {
  group.bytes += bytes;
  group.shelf.bytes += bytes;
}

function deletedAt({ values }: Group): number {
  return values.get(TOMBSTONE)?.stored?.state.at ?? 0;
}

/** Two homes of a mailbox may each have stored a value. The first one wins, unless it had expired before the second came. */
function outranks(state: ValueState, known: ValueState | undefined): boolean {
  if (known === undefined || state.name === TOMBSTONE) return true;
  return state.at < known.at ? state.expiresAt > known.at : known.expiresAt <= state.at;
}

/** A tenant's values may take only as many bytes as they leave free, so other tenants always find room. */
function checkRoom({ mailbox, room }: Home, group: Group, size: number): void {
  const capacity = Math.min(mailbox.policy.maxBytes, mailbox.bytes + room) * MAX_MAILBOX_FRACTION;
  if (group.bytes + size > capacity - group.shelf.bytes) throw new FlowbusError('TOO_MANY_PROMISES');
}
