/** Messages that a mailbox holds back for now: until a timer fires, or until their ordering key is free. */

import type { TimingWheel } from '../../base/queues/timing-wheel.js';
import { EntryList } from './entry-list.js';
import { KeyOrder } from './key-order.js';
import { EntryState, MailboxEntry } from './mailbox-entry.js';

/** Messages that wait for a timer: delayed and suspended ones, and failed ones that rest before a retry. */
export class Pauses {
  /** How many their publishers have delayed. */
  delayed = 0;
  /** How many are not due yet: the delayed and the suspended ones, and those that a consumer has put off. */
  notDue = 0;
  /** The delayed tasks with a key. Null until the first. */
  delayedKeys: KeyOrder | null = null;
  readonly #notDueList = new EntryList();
  readonly #restingList = new EntryList();
  readonly #wheel: TimingWheel<MailboxEntry>;

  constructor(wheel: TimingWheel<MailboxEntry>) {
    this.#wheel = wheel;
  }

  /** Any of the messages, or null. */
  get any(): MailboxEntry | null {
    return this.#restingList.head ?? this.#notDueList.head;
  }

  /** Of the messages that are due, the one whose pause began first. */
  get firstDue(): MailboxEntry | null {
    return this.#restingList.head;
  }

  begin(
    entry: MailboxEntry,
    state: (typeof EntryState)['delayed' | 'resting' | 'suspended'],
    due: number,
  ): void {
    entry.state = state;
    if (state === EntryState.delayed) {
      this.delayed++;
      if (entry.key !== '' && entry.party !== null) {
        this.delayedKeys ??= new KeyOrder();
        this.delayedKeys.add(entry.key, entry.offset);
      }
    }
    const list = this.#listOf(entry);
    if (list === this.#notDueList) this.notDue++;
    list.append(entry);
    this.#wheel.add(entry, due);
  }

  end(entry: MailboxEntry): void {
    if (entry.state === EntryState.delayed) {
      this.delayed--;
      this.delayedKeys?.remove(entry);
    }
    const list = this.#listOf(entry);
    if (list === this.#notDueList) this.notDue--;
    list.remove(entry);
    entry.state = EntryState.ready;
    this.#wheel.cancel(entry);
  }

  #listOf({ state, attempts }: MailboxEntry): EntryList {
    return state !== EntryState.resting || attempts?.at(-1)?.putOff ? this.#notDueList : this.#restingList;
  }
}

/** Holds a key in the place of a message. */
export function placeholderOf({
  offset,
  key,
  mailbox,
}: Pick<MailboxEntry, 'offset' | 'key' | 'mailbox'>): MailboxEntry {
  return Object.assign(new MailboxEntry(), { offset, key, mailbox, state: EntryState.gone });
}

/** The messages that are parked behind the holder of a key. */
class Parked extends EntryList {
  holder: MailboxEntry;

  constructor(holder: MailboxEntry) {
    super();
    this.holder = holder;
  }
}

/**
 * The ordering keys of a mailbox. One message holds a key from its first delivery until it leaves. Later
 * messages with that key are parked behind it, in order.
 */
export class OrderingKeys {
  /** How many messages are parked. */
  blocked = 0;
  /**
   * For each held key, the messages parked behind its holder. There is at most one list for each message.
   * Null until the first key.
   */
  #parked: Map<string, Parked> | null = null;

  isHeld(key: string): boolean {
    return this.#parked?.has(key) ?? false;
  }

  holderOf(key: string): MailboxEntry | undefined {
    return this.#parked?.get(key)?.holder;
  }

  /** The holder of the key, and the messages that are parked behind it. */
  *offsetsOf(key: string): Generator<number> {
    const parked = this.#parked?.get(key);
    if (parked === undefined) return;
    yield parked.holder.offset;
    for (let entry = parked.head; entry !== null; entry = entry.next) yield entry.offset;
  }

  get holders(): MailboxEntry[] {
    return Array.from(this.#parked?.values() ?? [], ({ holder }) => holder);
  }

  /** Hands the key of `entry` to a placeholder, which holds it after `entry` has left. */
  handToPlaceholder(entry: MailboxEntry): MailboxEntry {
    const placeholder = placeholderOf(entry);
    this.handTo(placeholder);
    return placeholder;
  }

  /** Gives the key to `entry`, which must not be parked, whoever holds it. */
  handTo(entry: MailboxEntry): void {
    const parked = this.#parked!.get(entry.key)!;
    parked.holder.holdsKey = false;
    parked.holder = entry;
    entry.holdsKey = true;
  }

  /** Gives the key to `entry` and returns true if it was free. Otherwise parks `entry`. */
  hold(entry: MailboxEntry): boolean {
    this.#parked ??= new Map();
    const parked = this.#parked.get(entry.key);
    if (parked === undefined) {
      this.#parked.set(entry.key, new Parked(entry));
      entry.holdsKey = true;
      return true;
    }
    parked.append(entry);
    this.blocked++;
    return false;
  }

  /** Removes a parked message. */
  remove(entry: MailboxEntry): void {
    this.#parked!.get(entry.key)!.remove(entry);
    this.blocked--;
  }

  /** Passes the key from `entry` to the first parked message, and returns that message or null. */
  pass(entry: MailboxEntry): MailboxEntry | null {
    const parked = this.#parked!.get(entry.key)!;
    const next = parked.head;
    if (next === null) {
      this.#parked!.delete(entry.key);
      return null;
    }
    parked.remove(next);
    this.blocked--;
    next.holdsKey = true;
    parked.holder = next;
    return next;
  }
}
