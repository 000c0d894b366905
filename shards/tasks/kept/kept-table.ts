/**
 * A table of kept messages. Each row is one message in a mailbox, whose mark has the row's state. So rows are journaled,
 * copied and moved with their mailbox. A subclass declares the key, which of two states wins, and when a row expires.
 */
import { Semaphore } from '../../../lib/queues/semaphore.js';
import type { Body } from '../../../lib/wire/task.js';
import { keptMarkOf } from '../../../lib/wire/task-mark.js';
import { DeadlineHeap, type HeapItem } from '../../base/queues/deadline-heap.js';
import type { MailboxEntry } from '../../stored/mailbox-queue/mailbox-entry.js';
import { notServedHere } from '../../stored/mailboxes/errors.js';
import type { Home } from '../../stored/mailboxes/home.js';
import { Role } from '../../stored/mailboxes/role.js';
import type { KeptMark } from './kept-memory.js';
import { type Kept, type KeptServices, KeptWriter } from './kept-writer.js';
import type { TaskPart } from './parts.js';

const EXPIRED_PER_CHECK = 4096;
/** An expired row that must stay is looked at again after this time (ms). */
export const EXPIRY_PAUSE = 1000;

export class Row<State> implements Kept, HeapItem {
  readonly home: Home;
  readonly key: string;
  /** Null before its first message is safe, and after its last has left. */
  stored: { readonly state: State; readonly entry: MailboxEntry } | null = null;
  pendingWrite: Kept['pendingWrite'] = null;
  /** A write has failed while its message waits for the copy. That message may yet enter. */
  isAwaited = false;
  /** Exists while changes run or wait, see `KeptTable.change`. */
  lock: Semaphore | null = null;
  /** False once it has left the table, or its mailbox has moved. */
  isListed = true;
  heapAt = -1;

  constructor(home: Home, key: string) {
    this.home = home;
    this.key = key;
  }
}

/** `Name` is the part of a state that names its row. */
export abstract class KeptTable<Name, State extends Name, R extends Row<State>> implements TaskPart {
  /** By their key. The bytes of a mailbox bound its map. */
  readonly byHome = new Map<Home, Map<string, R>>();
  protected readonly expiries = new DeadlineHeap<R>();
  readonly #kind: keyof KeptMark;
  readonly #tasks: KeptServices;
  readonly #writer: KeptWriter;
  /** The row of the latest write. Without a copy its message enters at once, and so need not be parsed. */
  #latest: R | null = null;

  constructor(kind: keyof KeptMark, tasks: KeptServices) {
    this.#kind = kind;
    this.#tasks = tasks;
    this.#writer = new KeptWriter(tasks);
    tasks.parts.add(this);
  }

  protected abstract keyOf(name: Name, home: Home): string;
  protected abstract create(home: Home, key: string, name: Name): R;
  /** Whether the row takes this message. Messages come in any order, and a node that returns brings outdated ones. */
  protected abstract takes(row: R, state: State, isRestored: boolean): boolean;
  /** Called when the row has got another message, or has lost its last. Returns the time at which the row expires. */
  protected abstract index(row: R, before: R['stored']): number;
  /** The row has left the table. */
  protected forget(_row: R): void {}

  protected expire(row: R, _now: number): void {
    this.drop(row);
  }

  find(home: Home, name: Name): R | undefined {
    return this.byHome.get(home)?.get(this.keyOf(name, home));
  }

  /** Finds a row, or makes an empty one. `release` must follow. */
  open(home: Home, name: Name): R {
    const rows = this.byHome.getOrInsertComputed(home, () => new Map());
    return rows.getOrInsertComputed(this.keyOf(name, home), (key) => this.create(home, key, name));
  }

  /** Runs the changes of one row one at a time. Rejects if its mailbox has moved meanwhile. */
  async change<T>(row: R, work: (row: R) => Promise<T>): Promise<T> {
    row.lock ??= new Semaphore(1);
    try {
      return await row.lock.run(() => work(this.#checked(row)));
    } finally {
      if (row.lock?.count === 0) row.lock = null;
      this.release(row);
    }
  }

  /** Throws, and resolves, like `KeptWriter.write`. */
  protected put(row: R, state: State, body: Body, payer: string | null): Promise<void> {
    this.#latest = this.#checked(row);
    return this.#writer.write(row, { [this.#kind]: state }, body, payer, (entry, isRefused) => {
      if (entry === null) row.isAwaited ||= !isRefused;
      else if (row.isListed) this.#offer(row, state, entry, false);
    });
  }

  entered(home: Home, entry: MailboxEntry, isRestored: boolean): boolean {
    if (this.#latest?.home === home && this.#isPending(this.#latest, entry)) return true;
    const state = keptMarkOf<State>(this.#kind, entry.bytes, entry.start, entry.end);
    if (state === null) return false;
    const row = this.open(home, state);
    if (!this.#isPending(row, entry)) this.#offer(row, state, entry, isRestored);
    this.release(row);
    return true;
  }

  close(home: Home): void {
    for (const row of this.byHome.get(home)?.values() ?? []) {
      row.isListed = false;
      this.set(row, null);
      this.forget(row);
    }
    this.byHome.delete(home);
    this.#latest = null;
  }

  check(now: number): void {
    if (!this.#tasks.isRestored || !this.#tasks.writer.isOpen) return;
    for (let left = EXPIRED_PER_CHECK; left > 0; left--) {
      const row = this.expiries.pop(now);
      if (row === null) return;
      // A tombstone must meet the messages that it outdates.
      if (row.home.role === Role.restoring) this.expiries.push(row, now + EXPIRY_PAUSE);
      else this.expire(row, now);
    }
  }

  protected drop(row: R): void {
    row.home.remove(row.stored!.entry);
    this.set(row, null);
    this.release(row);
  }

  protected set(row: R, stored: R['stored']): void {
    const before = row.stored;
    row.stored = stored;
    this.expiries.delete(row);
    const expiresAt = this.index(row, before);
    // `index` may have set the row again.
    this.expiries.delete(row);
    if (row.stored !== null) this.expiries.push(row, expiresAt);
  }

  protected release(row: R): void {
    if ((row.stored ?? row.pendingWrite ?? row.lock) !== null || row.isAwaited || !row.isListed) return;
    this.byHome.get(row.home)!.delete(row.key);
    row.isListed = false;
    this.forget(row);
  }

  #offer(row: R, state: State, entry: MailboxEntry, isRestored: boolean): void {
    const isTaken = this.takes(row, state, isRestored);
    row.isAwaited = false;
    const loser = isTaken ? row.stored?.entry : entry;
    if (loser !== undefined) row.home.remove(loser);
    if (isTaken) this.set(row, { state, entry });
  }

  /** The journal may yet refuse such a message, so the one before it must stay. */
  #isPending({ pendingWrite, isListed }: R, entry: MailboxEntry): boolean {
    if (!isListed || pendingWrite?.offset !== entry.offset) return false;
    pendingWrite.entry = entry;
    return true;
  }

  #checked(row: R): R {
    if (!row.isListed) throw notServedHere(row.home.notice.name);
    return row;
  }
}
