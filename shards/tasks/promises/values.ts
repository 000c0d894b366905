/** Keeps the values of promises. Each is one kept message in its mailbox, whose mark has its state. */
import { FlowbusError } from '../../../lib/errors.js';
import { isSameContent, isSameDigest, nameTaken } from '../../../lib/wire/content.js';
import { isEncrypted } from '../../../lib/wire/encrypted.js';
import type { Body } from '../../../lib/wire/task.js';
import { keptMarkOf } from '../../../lib/wire/task-mark.js';
import type { MailboxEntry } from '../../mailbox-queue/mailbox-entry.js';
import { notServedHere } from '../../mailboxes/errors.js';
import type { Home } from '../../mailboxes/home.js';
import { Role } from '../../mailboxes/role.js';
import { DeadlineHeap, type HeapItem } from '../../queues/deadline-heap.js';
import { BUS_NAME } from '../../routing/sender-ids.js';
import type { Kept, KeptWriter } from '../kept-writer.js';
import { bodyOf, NO_BODY, payloadSizeOf } from '../messages.js';

/** The rest of a mailbox's bytes is left for its tasks. */
const MAX_MAILBOX_FRACTION = 1 / 2;
/** The bytes that a value counts for beyond its payload: its mark, and its place in this index. */
const OVERHEAD = 1024;
const EXPIRED_PER_CHECK = 4096;
/** An expired value that must stay is looked at again after this time (ms). */
const PAUSE = 1000;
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

export interface StoredValue {
  readonly state: ValueState;
  readonly entry: MailboxEntry;
  readonly size: number;
}

interface Value extends Kept, HeapItem {
  readonly group: Group;
  readonly name: string;
  stored: StoredValue | null;
  /** Settles when the write under way is over. */
  writing: Promise<unknown> | null;
}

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

export class Values {
  readonly #shelves = new Map<Home, Shelf>();
  readonly #expiries = new DeadlineHeap<Value>();
  readonly #writer: KeptWriter;
  readonly #listener: ValueListener;

  constructor(writer: KeptWriter, listener: ValueListener) {
    this.#writer = writer;
    this.#listener = listener;
  }

  /** The value may have expired. */
  find(home: Home, group: string, name: string): StoredValue | null {
    return this.#shelves.get(home)?.groups.get(group)?.values.get(name)?.stored ?? null;
  }

  homesWith(group: string): Home[] {
    return [...this.#shelves].flatMap(([home, { groups }]) => (groups.has(group) ? home : []));
  }

  /** Stores the value unless the promise has it. Resolves with the state of the first, once that is safe. Rejects with NAME_TAKEN. */
  async add(home: Home, given: ValueState, body: Body): Promise<ValueState> {
    const value = this.#open(home, given);
    if (value.writing !== null) return this.#afterWrite(value).then(() => this.add(home, given, body));
    try {
      if (value.stored !== null && !this.#hasExpired(home, value.stored.state, given.at)) {
        checkSameValue(value.stored, given, body);
        return value.stored.state;
      }
      const size = body.data.length + OVERHEAD;
      checkRoom(home, value.group, size);
      // A clock that was set back must not put the value before a deletion.
      const state = { ...given, at: Math.max(given.at, deletedAt(value.group) + 1) };
      // Even a full mailbox takes an awaited value, because the tasks that fill it may need their values to end.
      await this.#write(value, state, body, this.#listener.isOwed(home, state) ? null : state.owner, size);
      return state;
    } finally {
      this.#release(value);
    }
  }

  /** Deletes the values of a group. Resolves with their number, once the deletion is safe. */
  async deleteGroup(home: Home, group: string, now: number): Promise<number> {
    const tombstone = this.#open(home, { group, name: TOMBSTONE });
    if (tombstone.writing !== null)
      return this.#afterWrite(tombstone).then(() => this.deleteGroup(home, group, now));
    let [count, at, expiresAt] = [0, now, now];
    for (const { stored, name } of tombstone.group.values.values()) {
      if (stored === null) continue;
      count += Number(name !== TOMBSTONE);
      at = Math.max(at, stored.state.at + 1);
      expiresAt = Math.max(expiresAt, stored.state.expiresAt);
    }
    const state = { group, name: TOMBSTONE, owner: BUS_NAME, at, expiresAt };
    try {
      await this.#write(tombstone, state, NO_BODY, null, 0);
      return count;
    } finally {
      this.#release(tombstone);
    }
  }

  entered(home: Home, entry: MailboxEntry): boolean {
    const state = keptMarkOf<ValueState>('promise', entry.bytes, entry.start, entry.end);
    if (state === null) return false;
    const value = this.#open(home, state);
    // The journal may yet refuse this message.
    if (value.pendingWrite?.offset === entry.offset) value.pendingWrite.entry = entry;
    else if (state.at <= deletedAt(value.group) || !outranks(state, value.stored?.state)) home.remove(entry);
    else {
      this.#replace(value, { state, entry, size: payloadSizeOf(entry) + OVERHEAD });
      if (state.name !== TOMBSTONE) this.#listener.onValue(home, state);
      else
        for (const other of value.group.values.values())
          if (other.stored !== null && other !== value && other.stored.state.at <= state.at)
            this.#drop(other);
    }
    this.#release(value);
    return true;
  }

  close(home: Home): void {
    for (const { values } of this.#shelves.get(home)?.groups.values() ?? [])
      for (const value of values.values()) this.#expiries.delete(value);
    this.#shelves.delete(home);
  }

  /** Call this periodically. */
  check(now: number): void {
    for (let left = EXPIRED_PER_CHECK; left > 0; left--) {
      const value = this.#expiries.pop(now);
      if (value === null) return;
      const { home, stored } = value;
      // A home that still loads its messages does not know all tasks that wait.
      const isLoaded = home.role !== Role.restoring && home.dormant === null;
      if (isLoaded && this.#hasExpired(home, stored!.state, now)) this.#drop(value);
      else this.#expiries.push(value, now + PAUSE);
    }
  }

  /** A value outlasts its ttl until it has reached the tasks that waited in time. */
  #hasExpired(home: Home, state: ValueState, now: number): boolean {
    return state.expiresAt <= now && !this.#listener.isOwed(home, state);
  }

  /** Rejects if the mailbox has moved meanwhile. */
  async #afterWrite({ writing, home, group }: Value): Promise<void> {
    await writing;
    if (this.#shelves.get(home) !== group.shelf) throw notServedHere(home.notice.name);
  }

  async #write(
    value: Value,
    state: ValueState,
    body: Body,
    payer: string | null,
    size: number,
  ): Promise<void> {
    const { home, group } = value;
    const written = this.#writer.write(value, { promise: state }, body, payer, (entry) => {
      addBytes(group, -size);
      if (entry !== null && this.#shelves.get(home) === group.shelf) this.entered(home, entry);
      value.writing = null;
    });
    addBytes(group, size);
    value.writing = written.catch(() => undefined);
    await written;
  }

  #open(home: Home, { group: key, name }: Pick<ValueState, 'group' | 'name'>): Value {
    const shelf = this.#shelves.getOrInsertComputed(home, () => ({ groups: new Map(), bytes: 0 }));
    const group = shelf.groups.getOrInsertComputed(key, () => ({ key, shelf, values: new Map(), bytes: 0 }));
    return group.values.getOrInsertComputed(name, () => ({
      home,
      group,
      name,
      stored: null,
      pendingWrite: null,
      writing: null,
      heapAt: -1,
    }));
  }

  #replace(value: Value, stored: StoredValue | null): void {
    addBytes(value.group, (stored?.size ?? 0) - (value.stored?.size ?? 0));
    if (value.stored !== null) value.home.remove(value.stored.entry);
    value.stored = stored;
    this.#expiries.delete(value);
    if (stored !== null) this.#expiries.push(value, stored.state.expiresAt);
  }

  #drop(value: Value): void {
    this.#replace(value, null);
    this.#release(value);
  }

  /** Forgets a value without a message. */
  #release(value: Value): void {
    const { group, name } = value;
    if (value.stored !== null || value.pendingWrite !== null || group.values.get(name) !== value) return;
    group.values.delete(name);
    if (group.values.size === 0) group.shelf.groups.delete(group.key);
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
