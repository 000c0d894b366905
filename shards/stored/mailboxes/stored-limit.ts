/**
 * The limit `stored`: counts the bytes that each sender has in the mailboxes of this shard, and refuses more.
 * The events of a task count for its asker. tasks/space/asker-portions.ts deals with finished tasks.
 * This object exists only while the rights file has such a limit.
 *
 * At the end of a cycle each shard writes its sums to a shared table of its own, and a check adds up all tables.
 * The table of a killed shard stands until its next process has counted, because the journal still has those bytes.
 */

import { FlowbusError } from '../../../lib/errors.js';
import type { Account } from '../../../lib/security/limits.js';
import type { TaskEventKind } from '../../../lib/wire/task.js';
import { keptMarkOf } from '../../../lib/wire/task-mark.js';
import type { Strides } from '../../base/queues/chores.js';
import { keyOf, type SharedNumbers } from '../../base/runtime/shared-numbers.js';
import { C } from '../../base/telemetry/counters.js';
import type { Exchange } from '../../live/routing/exchange.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import type { MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import { readMark } from '../marks/mark.js';
import type { Home } from './home.js';
import { inPartsOf } from './part-frames.js';

/** The text of the refusal. Its code is MAILBOX_FULL, which all nodes pass on and no SDK repeats. */
export const STORED_REFUSAL =
  'The message would exceed the limit `stored` that the rights file sets for its sender, or for the type of its sender. Acks of earlier messages make room. If this one alone exceeds the limit, raise it.';

/**
 * Waiting tasks may fill the limit, and the running ones must still end. So events may use multiples of the limit.
 * Beyond this one, old text is dropped.
 */
const FOR_OLD_TEXT = 1.25;
/** Beyond this multiple, `LASTING` events are refused. They are never dropped. */
const FOR_LASTING = 1.5;
/** Beyond this multiple, `OUTPUT` is refused too, and large results wait for other tasks to end. */
const FOR_OUTPUT = 2;
const LASTING: ReadonlySet<TaskEventKind> = new Set(['question', 'answer', 'note', 'child', 'checkpoint']);
const OUTPUT: ReadonlySet<TaskEventKind> = new Set(['text', 'progress']);

/** Within a cycle, a shard compares notes with the others whenever it has taken this fraction of a limit. */
const UNTOLD_FRACTION = 1 / 64;

type Sent = Pick<MailboxEntry, 'from' | 'bytes' | 'start' | 'end'>;

/** Says which limits apply to a sender. */
export interface SenderAccounts {
  /** The result may change with the sender's record, and with the rights file. */
  accountsOf(sender: string): Account[];
  recordOf(sender: string): object | null;
}

/** The bytes of one agent or type. */
class Tally {
  readonly key: number;
  senders = 0;
  /** In this shard, and as last written to its table. */
  bytes = 0;
  written = 0;
  /** In the other shards. Null if they have not been read in this cycle. */
  others: number | null = null;

  constructor(key: number) {
    this.key = key;
  }
}

class Sender {
  bytes = 0;
  limits: { tally: Tally; most: number }[] = [];
  /** `limits` follow from these two. */
  accounts: SenderAccounts | null = null;
  record: object | null = null;
}

export class StoredLimit {
  /** After a change, `check` moves the stored bytes to their new accounts. */
  accounts: SenderAccounts;
  readonly #exchange: Exchange;
  readonly #numbers: SharedNumbers;
  readonly #firstTable: number;
  /** The table of this shard. */
  readonly #table: number;
  /** The stored messages bound both maps, because `check` forgets a sender that has none. */
  readonly #senders = new Map<string, Sender>();
  readonly #tallies = new Map<number, Tally>();
  readonly #usedInCycle = new Set<Tally>();
  /** The mailboxes that are older than this object, with the offset that the first count has reached in each. */
  readonly #uncounted = new Map<Home, number>();
  #isClosed = false;

  /** The shards use the tables of `numbers` from `firstTable` on. */
  constructor(exchange: Exchange, accounts: SenderAccounts, numbers: SharedNumbers, firstTable: number) {
    this.accounts = accounts;
    this.#exchange = exchange;
    this.#numbers = numbers;
    this.#firstTable = firstTable;
    this.#table = firstTable + exchange.settings.slot;
  }

  /** Counts the messages that are stored already. */
  *open(homes: Iterable<Home>): Strides {
    for (const home of homes) this.#uncounted.set(home, 0);
    for (const home of this.#uncounted.keys()) {
      for (const entry of home.mailbox.entries()) {
        this.#uncounted.set(home, entry.offset + 1);
        if (!home.dormant?.has(entry.offset)) this.count(home, entry, 1);
        yield;
      }
      this.#uncounted.delete(home);
    }
    if (this.#isClosed) return;
    this.#numbers.clear(this.#table, this.#tallies);
    for (const tally of this.#tallies.values()) {
      this.#numbers.set(this.#table, tally.key, tally.bytes);
      tally.written = tally.bytes;
    }
  }

  /** From now on it writes nothing to the shared table. */
  close(): void {
    this.#isClosed = true;
  }

  /** A message has entered (1) or left (-1) its mailbox. */
  count(home: Home, entry: MailboxEntry, change: 1 | -1): void {
    if (entry.offset >= (this.#uncounted.get(home) ?? Number.POSITIVE_INFINITY)) return;
    const payer = payerOf(entry);
    if (payer !== BUS_NAME) this.add(payer, change * storedSizeOf(entry));
  }

  add(sender: string, bytes: number): void {
    this.#add(this.#senderOf(sender), bytes);
  }

  limitsOf(sender: string): Readonly<Sender['limits']> {
    return this.#senderOf(sender).limits;
  }

  /** Whether the sender may store this message. Its parts may count already. A refusal is counted. */
  admits({ payloads }: Home, message: Sent): boolean {
    const { from, start, end } = message;
    const standIn = inPartsOf(message);
    const isReserved = standIn === null || payloads?.isReserved(standIn, from);
    return from === BUS_NAME || this.#hasRoom(from, end - start + (isReserved ? 0 : standIn.length));
  }

  /** Like `reserve`, for the parts of a job or of a `event`. Throws like `checkEvent` if they exceed a limit. */
  reserveParts(from: string, size: number, event?: TaskEventKind): () => void {
    if (event !== undefined) this.checkEvent(from, event, size, true);
    else if (!this.#hasRoom(from, size)) throw new FlowbusError('MAILBOX_FULL', STORED_REFUSAL);
    return this.reserve(from, size);
  }

  /**
   * Throws MAILBOX_FULL if a task of `asker` may not have this event. A result gets JOURNAL_FULL instead, because
   * workers repeat their call after that error.
   */
  checkEvent(asker: string, kind: TaskEventKind, size: number, isInParts = false): void {
    const isLasting = LASTING.has(kind);
    if (!isLasting && !isInParts && !OUTPUT.has(kind)) return;
    // The size of a result is left out, so that a task can end with one that is larger than the limit.
    if (isLasting ? this.#hasRoom(asker, size, FOR_LASTING) : this.#hasRoom(asker, 0, FOR_OUTPUT)) return;
    throw new FlowbusError(
      kind === 'done' ? 'JOURNAL_FULL' : 'MAILBOX_FULL',
      `The events of the open tasks of ${asker} exceed the limit \`stored\` that the rights file sets for it, or for its type. End some tasks, or raise the limit.`,
    );
  }

  /** Whether the tasks of `asker` must drop all but their latest text. */
  isCramped(asker: string): boolean {
    return !this.#fits(asker, 0, FOR_OLD_TEXT);
  }

  #hasRoom(from: string, size: number, times = 1): boolean {
    const fits = this.#fits(from, size, times);
    if (!fits) this.#exchange.counters[C.limitedStored]++;
    return fits;
  }

  #fits(from: string, size: number, times: number): boolean {
    for (const { tally, most } of this.#senderOf(from).limits) {
      if (tally.others === null || tally.bytes - tally.written + size > most * UNTOLD_FRACTION) {
        this.#write(tally);
        tally.others = this.#othersOf(tally);
        this.#use(tally);
      }
      if (tally.others + tally.bytes + size > times * most) return false;
    }
    return true;
  }

  /** Counts bytes that are on their way into a mailbox. Call the result once, when they have arrived or are gone. */
  reserve(from: string, size: number): () => void {
    this.add(from, size);
    return () => this.add(from, -size);
  }

  /** Ends a cycle. Call it before publishers get their acks, so that every shard knows of an acked message. */
  settle(): void {
    for (const tally of this.#usedInCycle) {
      this.#write(tally);
      tally.others = null;
      if (tally.senders === 0) this.#tallies.delete(tally.key);
    }
    this.#usedInCycle.clear();
  }

  /** Forgets the senders that have nothing stored, and gives the others their present limits. */
  *check(): Strides {
    for (const [name, sender] of this.#senders) {
      if (sender.bytes !== 0) this.#senderOf(name);
      else {
        this.#setLimits(sender, []);
        this.#senders.delete(name);
      }
      yield;
    }
  }

  #senderOf(name: string): Sender {
    let sender = this.#senders.get(name);
    if (sender === undefined) {
      sender = new Sender();
      this.#senders.set(name, sender);
    }
    const { accounts } = this;
    const record = accounts.recordOf(name);
    if (sender.accounts !== accounts || sender.record !== record) {
      Object.assign(sender, { accounts, record });
      this.#setLimits(sender, accounts.accountsOf(name));
    }
    return sender;
  }

  /** The sender's bytes move from its former accounts to these. */
  #setLimits(sender: Sender, accounts: readonly Account[]): void {
    const { bytes } = sender;
    this.#add(sender, -bytes);
    for (const { tally } of sender.limits) tally.senders--;
    sender.limits = accounts.flatMap(({ kind, name, limits: { stored: most } }) => {
      if (most === undefined) return [];
      const key = keyOf(`${kind} ${name}`);
      const tally = this.#tallies.get(key) ?? new Tally(key);
      this.#tallies.set(key, tally);
      tally.senders++;
      return { tally, most };
    });
    this.#add(sender, bytes);
  }

  #add(sender: Sender, bytes: number): void {
    sender.bytes += bytes;
    for (const { tally } of sender.limits) {
      tally.bytes += bytes;
      this.#use(tally);
    }
  }

  #use(tally: Tally): void {
    this.#usedInCycle.add(tally);
    this.#exchange.cycle.unsettle();
  }

  #write(tally: Tally): void {
    if (tally.bytes === tally.written || this.#uncounted.size > 0 || this.#isClosed) return;
    this.#numbers.set(this.#table, tally.key, tally.bytes);
    tally.written = tally.bytes;
  }

  #othersOf({ key }: Tally): number {
    const { slot: own, shards } = this.#exchange.settings;
    let total = 0;
    for (let slot = 0; slot < shards; slot++)
      if (slot !== own) total += this.#numbers.get(this.#firstTable + slot, key);
    return total;
  }
}

/**
 * The agent whose limit a message counts for: its sender, the asker of an event's task, or the owner of a schedule, a link, a value, an entry or a budget.
 * A part stays with the bus, because its stand-in counts for it.
 */
export function payerOf({ from, bytes, start, end }: Sent): string {
  if (from !== BUS_NAME) return from;
  const schedule = keptMarkOf<{ owner: string; status: string }>('schedule', bytes, start, end);
  if (schedule !== null) return schedule.status === 'removed' ? from : schedule.owner;
  const budget = keptMarkOf<{ totals: { owner: string } }>('budget', bytes, start, end);
  if (budget !== null) return budget.totals.owner || from;
  const kept =
    keptMarkOf<{ owner: string }>('link', bytes, start, end) ??
    keptMarkOf<{ owner: string }>('promise', bytes, start, end) ??
    keptMarkOf<{ owner: string }>('state', bytes, start, end);
  return kept?.owner ?? readMark({ bytes, start, end })?.task.asker ?? from;
}

/** A stand-in counts with its parts. */
export function storedSizeOf(message: Sent): number {
  return message.end - message.start + (inPartsOf(message)?.length ?? 0);
}
