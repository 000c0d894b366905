/**
 * The dead letters of a slot: messages taken out of delivery. This is an index of the letter boxes that live here, see
 * sheets.ts. So letters are journaled, copied and moved like all messages. mailboxes/letter-writer.ts writes them.
 *
 * A letter stays until it is replayed, purged or too old. Until then it counts towards the limits of the mailbox that
 * it came from. Only letters that no publisher has an ack for are dropped for lack of room.
 */

import { LETTER_KINDS, type LetterFilter, type LetterKind } from '../../../lib/dead-letter.js';
import { LargeMap } from '../../../lib/large-map.js';
import type { Strides } from '../../base/queues/chores.js';
import { C } from '../../base/telemetry/counters.js';
import type { MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import { DeadLetter, type LetterBox } from './dead-letter.js';
import { LetterList } from './letter-list.js';
import { sheetOf } from './sheets.js';

/** One search looks at no more letters than this, even if few match its filter. */
const MAX_LOOKS = 100_000;
/** On a busy shard a search returns its cursor after this time (ms), before the asking shard gives up. */
const LONGEST_SEARCH = 1000;
/** The most mailboxes that one log line names. */
const MAX_NAMED = 10;

export interface LetterLimits {
  /** This shard's bytes for letters that are not confirmed. */
  readonly unconfirmedBytes: number;
  /** Milliseconds. */
  readonly maxAge: number;
}

/** The confirmed letters from one mailbox. */
export interface LetterPortion {
  readonly mailbox: string;
  count: number;
  bytes: number;
}

export class DeadLetters {
  readonly limits: LetterLimits;
  readonly #counters: Float64Array;
  /** By key, including letters that lack sheets. The limits of the mailboxes and of the journal bound them. */
  readonly #byBox = new WeakMap<LetterBox, LargeMap<number, DeadLetter>>();
  readonly #all = new LetterList();
  readonly #unconfirmed = new LetterList();
  readonly #portions = new Map<string, LetterPortion>();
  #last = 0;
  /** New letters by kind, since the last `takeReport`. */
  readonly #unreported = new Map<LetterKind, number>();
  /** The mailboxes of these letters, at most `MAX_NAMED`. */
  readonly #unreportedMailboxes = new Set<string>();

  constructor(counters: Float64Array, limits: LetterLimits) {
    this.#counters = counters;
    this.limits = limits;
  }

  get size(): number {
    return this.#all.size;
  }

  portionOf(mailbox: string): Readonly<LetterPortion> | undefined {
    return this.#portions.size === 0 ? undefined : this.#portions.get(mailbox);
  }

  /** Numbers rise with the time of death, so the oldest letters come first. */
  nextNumber(wall: number): number {
    this.#last = Math.max(this.#last + 1, wall);
    return this.#last;
  }

  /** Counts a death, for the metrics and the log. */
  died(mailbox: string, kind: LetterKind): void {
    this.#counters[C.diedNetworkTimeout + LETTER_KINDS.indexOf(kind)]++;
    this.#unreported.set(kind, (this.#unreported.get(kind) ?? 0) + 1);
    if (this.#unreportedMailboxes.size < MAX_NAMED) this.#unreportedMailboxes.add(mailbox);
  }

  /** A message has entered a box. A sheet comes twice if its write was repeated, or two homes merge. */
  entered(box: LetterBox, entry: MailboxEntry): void {
    const sheet = sheetOf(entry);
    if (sheet === null) return;
    const letters = this.#byBox.get(box) ?? new LargeMap<number, DeadLetter>();
    this.#byBox.set(box, letters);
    const letter = letters.get(sheet.key) ?? new DeadLetter(box, sheet.key, sheet.count);
    letters.set(sheet.key, letter);
    if (letter.sheets[sheet.index] !== 0) {
      box.removeAt(entry.offset);
      return;
    }
    letter.sheets[sheet.index] = entry.offset;
    letter.bytes += entry.size;
    if (++letter.present === letter.sheets.length) this.#list(letter);
  }

  /** A message has left a box, for any reason. */
  left(box: LetterBox, entry: MailboxEntry): void {
    const sheet = sheetOf(entry);
    const letter = sheet && this.#byBox.get(box)?.get(sheet.key);
    if (!letter || letter.sheets[sheet.index] !== entry.offset) return;
    if (letter.number !== 0) this.#unlist(letter);
    letter.sheets[sheet.index] = 0;
    letter.bytes -= entry.size;
    if (--letter.present === 0) this.#byBox.get(box)!.delete(sheet.key);
  }

  /** A message has left a box after `maxAge`. */
  expired(entry: MailboxEntry): void {
    if (sheetOf(entry)?.index === 0) this.#counters[C.deadLettersTooOld]++;
  }

  #list(letter: DeadLetter): void {
    const number = letter.open();
    // A box from another shard brings the numbers of that shard.
    letter.number = this.#all.below(number + 1)?.number === number ? this.#last + 1 : number;
    this.#last = Math.max(this.#last, letter.number);
    this.#all.add(letter);
    if (letter.isConfirmed) this.#count(letter, 1);
    else this.#unconfirmed.add(letter);
  }

  #unlist(letter: DeadLetter): void {
    this.#all.delete(letter);
    if (letter.isConfirmed) this.#count(letter, -1);
    else this.#unconfirmed.delete(letter);
    letter.number = 0;
  }

  #count(letter: DeadLetter, change: 1 | -1): void {
    const { mailbox } = letter;
    const portion = this.#portions.get(mailbox) ?? { mailbox, count: 0, bytes: 0 };
    // All letters of a mailbox share one string, which saves memory.
    letter.mailbox = portion.mailbox;
    portion.count += change;
    portion.bytes += change * letter.bytes;
    if (portion.count > 0) this.#portions.set(mailbox, portion);
    else this.#portions.delete(mailbox);
  }

  find(number: number): DeadLetter | null {
    const letter = this.#all.below(number + 1);
    return letter?.number === number && letter.box.isCurrent ? letter : null;
  }

  findByKey(box: LetterBox, key: number): DeadLetter | undefined {
    return this.#byBox.get(box)?.get(key);
  }

  has(letter: DeadLetter): boolean {
    return letter.number !== 0 && letter.box.isCurrent;
  }

  /**
   * Passes matching letters numbered below `before` to `take`, newest first, until it returns false. Returns
   * the `before` for the next page, or 0 if the search reached the end.
   */
  *select(filter: LetterFilter, before: number, take: (letter: DeadLetter) => boolean): Strides<number> {
    const until = performance.now() + LONGEST_SEARCH;
    let looks = 0;
    for (let letter = this.#all.below(before); letter !== null;) {
      const { number } = letter;
      const isOver = ++looks > MAX_LOOKS || (looks % 1024 === 0 && performance.now() > until);
      if (isOver || (letter.box.isCurrent && letter.matches(filter) && !take(letter))) return number + 1;
      yield;
      letter = this.#all.below(number);
    }
    return 0;
  }

  /** Takes the sheets of a letter out of its box. Returns false if the letter was already gone. */
  remove(letter: DeadLetter): boolean {
    if (letter.number === 0) return false;
    for (const offset of letter.sheets) letter.box.removeAt(offset);
    return true;
  }

  /** Drops at most `most` of the oldest unconfirmed letters, if they take too much room. The newest always stays. */
  trim(most: number): void {
    const letters = this.#unconfirmed;
    for (let i = 0; i < most && letters.size > 1 && letters.bytes > this.limits.unconfirmedBytes; i++) {
      this.remove(letters.oldest!);
      this.#counters[C.deadLettersTooMany]++;
    }
  }

  /** Called periodically. */
  gauge(): void {
    this.#counters[C.deadLetters] = this.size;
    this.#counters[C.deadLetterBytes] = this.#all.bytes;
  }

  /**
   * Returns the new letters since the last call, for the log: counts by kind, and mailboxes. Null if there
   * are none.
   */
  takeReport(): Record<string, number | string[]> | null {
    if (this.#unreported.size === 0) return null;
    const report = { ...Object.fromEntries(this.#unreported), mailboxes: [...this.#unreportedMailboxes] };
    this.#unreported.clear();
    this.#unreportedMailboxes.clear();
    return report;
  }
}
