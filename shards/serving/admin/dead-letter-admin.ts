/**
 * Lists, shows, replays and purges dead letters. Each shard answers for the letters in its own boxes.
 * `DeadLetterAdmin` asks the whole cluster from any shard, and `LetterAnswers` answers for one shard.
 *
 * A `scope` limits an admin to some topics. A letter outside it is treated as if it did not exist.
 */

import type {
  LetterChoice,
  LetterCount,
  LetterDetail,
  LetterFilter,
  LetterPage,
  LetterSummary,
} from '../../../lib/dead-letter.js';
import { FlowbusError } from '../../../lib/errors.js';
import { type AdminScope, insideOf } from '../../../lib/security/admin-rights.js';
import { LONG_STRIDE, type Strides } from '../../base/queues/chores.js';
import { C } from '../../base/telemetry/counters.js';
import { type LetterLocation, letterId, parseLetterId } from '../../live/control/queries/letters.js';
import type { Answer, Query, QueryTo } from '../../live/control/query.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { DeadLetter } from '../../stored/dead-letters/dead-letter.js';
import { notServedHere } from '../../stored/mailboxes/errors.js';
import type { MailboxRef } from '../../stored/mailboxes/mailbox-ref.js';
import { mailboxesOf } from '../../stored/mailboxes/mailbox-ref.js';
import type { MailboxTable } from '../../stored/mailboxes/mailbox-table.js';
import type { Mailboxes } from '../../stored/mailboxes/mailboxes.js';
import type { Payloads } from '../../stored/payloads/payloads.js';
import { expectAnswer, MAX_REFUSED } from './answers.js';
import type { ClusterQuery } from './cluster-query.js';
import { detailOf, newestFirst, notFound, summaryOf } from './dead-letter-view.js';
import { LetterPayloads } from './letter-payloads.js';
import { PageWriter } from './page-writer.js';

export class DeadLetterAdmin {
  readonly #queries: ClusterQuery;
  /** The name of this node, even outside a cluster. */
  readonly #node: string;

  constructor(queries: ClusterQuery, node: string) {
    this.#queries = queries;
    this.#node = node;
  }

  /**
   * Lists at most `limit` matching letters after `cursor`, newest first. A page may be short or empty even
   * though more letters follow. Rejects with BAD_OPTION or NO_JOURNAL.
   */
  async list(
    filter: LetterFilter,
    cursor: string | null,
    limit: number,
    scope?: AdminScope,
  ): Promise<LetterPage> {
    checkCursor(cursor);
    return expectAnswer(await this.#queries.all({ op: 'list', filter, cursor, limit, scope }), 'list').page;
  }

  /** Rejects with NOT_FOUND, NO_JOURNAL or MAILBOX_UNAVAILABLE. */
  async show(id: string, scope?: AdminScope): Promise<LetterDetail> {
    const place = this.#locationOf(id);
    const answer = await this.#queries.one(place.node, { op: 'show', place, scope });
    const { letter, address } = expectAnswer(answer, 'show');
    return detailOf(letterId(place), letter, address);
  }

  /**
   * Puts letters back into their mailboxes. If a mailbox was removed, its letter goes to all mailboxes that
   * match the topic. With a filter, each call replays one page, starting from the newest letters. Rejects
   * like `show`, or with BAD_OPTION.
   */
  replay(choice: LetterChoice, scope?: AdminScope): Promise<LetterCount> {
    return this.#change('replay', choice, scope);
  }

  /** Deletes letters. Rejects like `show`. */
  purge(choice: LetterChoice, scope?: AdminScope): Promise<LetterCount> {
    return this.#change('purge', choice, scope);
  }

  async #change(op: 'replay' | 'purge', choice: LetterChoice, scope?: AdminScope): Promise<LetterCount> {
    if ('filter' in choice) {
      checkCursor(choice.cursor);
      return expectAnswer(await this.#queries.all({ op, ...choice, scope } as Query), 'done').count;
    }
    const place = this.#locationOf(choice.id);
    return expectAnswer(await this.#queries.one(place.node, { op, place, scope } as Query), 'done').count;
  }

  /** An id without a node refers to this node. */
  #locationOf(id: string): LetterLocation {
    const place = parseLetterId(id);
    if (place === null) throw notFound(id);
    const { node } = this.#queries;
    if (place.node === '' || place.node === this.#node) return { ...place, node };
    if (node === '') throw notFound(id);
    return place;
  }
}

function checkCursor(cursor: string | null): void {
  if (cursor !== null && parseLetterId(cursor) === null)
    throw new FlowbusError('BAD_OPTION', 'The cursor is not valid. Use the cursor of an earlier page.');
}

/** One query replays or purges at most this many letters. */
const MAX_DONE = 1000;
/** One query takes no further letter once the payloads that it must restore have this many bytes. */
const MAX_RESTORED = 8 * 1024 * 1024;
/**
 * How long one query sends letters to other shards (ms). The caller waits, so the next query does the rest.
 */
const SEND_TIME = 1500;
/** A search within a scope starts no further round after this time (ms), or its caller would give up. */
const SCOPED_SEARCH_TIME = 2000;
/** One stride replays or purges at most this many letters, and roughly this many bytes. */
const BATCH_LETTERS = 32;
const BATCH_BYTES = 256 * 1024;
const REPLAYING = 'replaying dead letters';

type Refused = { id: string; code: string }[];
/** `code` says why the letter was not replayed. It is null on success. */
type Settle = (letter: DeadLetter, code: string | null) => void;
type Choice = QueryTo<'letters'> & { op: 'replay' | 'purge' };
type Search = Extract<QueryTo<'letters'>, { filter: LetterFilter }>;

/** Asks the home of a mailbox to store a letter. */
export type SendLetter = (mailbox: MailboxRef, letter: DeadLetter) => Promise<Answer | null>;

/** Answers queries about the dead letters of this shard. */
export class LetterAnswers {
  readonly #exchange: Exchange;
  readonly #table: MailboxTable;
  readonly #mailboxes: Mailboxes;
  readonly #payloads: LetterPayloads;
  /** The name of this node as it appears in letter ids. */
  readonly #node: string;
  readonly #send: SendLetter;
  /** Letters that are being replayed. A second replay must skip them, or they would be delivered twice. */
  readonly #replaying = new Set<DeadLetter>();

  constructor(
    exchange: Exchange,
    table: MailboxTable,
    mailboxes: Mailboxes,
    payloads: Payloads,
    node: string,
    send: SendLetter,
  ) {
    this.#exchange = exchange;
    this.#table = table;
    this.#mailboxes = mailboxes;
    this.#payloads = new LetterPayloads(payloads);
    this.#node = node;
    this.#send = send;
  }

  /** Rejects with a FlowbusError if the query cannot be carried out. */
  async answer(query: QueryTo<'letters'>): Promise<Answer> {
    const { chores } = this.#exchange;
    switch (query.op) {
      case 'list':
        return chores.run('listing dead letters', this.#page(query));
      case 'show': {
        const letter = this.#find(query);
        return { op: 'show', letter: letter.read(), address: this.#payloads.lend(letter) };
      }
      case 'put': {
        const home = this.#table.named(query.mailbox)?.home ?? null;
        if (home === null) throw notServedHere(query.mailbox);
        const [code] = await this.#mailboxes.replay([{ home, letter: query.letter }]);
        if (code !== null) throw new FlowbusError(code);
        return done(1, [], 0);
      }
      case 'purge':
        return this.#secured(await chores.run('purging dead letters', this.#purge(query)));
      case 'replay': {
        const { chosen, end } = await chores.run(REPLAYING, this.#chosen(query));
        const free = chosen.filter((letter) => !this.#replaying.has(letter));
        for (const letter of free) this.#replaying.add(letter);
        try {
          return await this.#secured(await this.#replay(free, end));
        } finally {
          for (const letter of free) this.#replaying.delete(letter);
        }
      }
    }
  }

  async #secured(answer: Answer): Promise<Answer> {
    await this.#mailboxes.flushRemovals();
    return answer;
  }

  #idOf({ number }: DeadLetter): string {
    return letterId({ node: this.#node, slot: this.#exchange.settings.slot, number });
  }

  #find({ place, scope }: Extract<QueryTo<'letters'>, { place: LetterLocation }>): DeadLetter {
    const letter = this.#mailboxes.letters.find(place.number);
    if (letter === null || !insideOf(scope)(letter.topic)) throw notFound(letterId(place));
    return letter;
  }

  /** Like `DeadLetters.select`, for the letters inside the query's scope. */
  *#select({ filter, cursor, scope }: Search, take: (letter: DeadLetter) => boolean): Strides<number> {
    const { letters } = this.#mailboxes;
    let end = this.#before(cursor);
    if (scope === undefined) return yield* letters.select(filter, end, take);
    const isInside = insideOf(scope);
    const until = performance.now() + SCOPED_SEARCH_TIME;
    let hasRoom = true;
    // A long search stops at any letter. Go on, because that cursor would reveal a letter of another team.
    do {
      end = yield* letters.select(filter, end, (letter) => {
        if (isInside(letter.topic)) hasRoom = take(letter);
        return hasRoom;
      });
    } while (end !== 0 && hasRoom && performance.now() < until);
    return end;
  }

  *#page(query: QueryTo<'letters'> & { op: 'list' }): Strides<Answer> {
    const page = new PageWriter<LetterSummary>(query.limit);
    const end = yield* this.#select(query, (letter) => {
      if (page.isFull) return false;
      page.add(summaryOf(this.#idOf(letter), letter));
      return true;
    });
    return { op: 'list', page: { letters: page.items, cursor: cursorAt(end), missing: [] } };
  }

  /** Converts a cursor to a letter number. Local letters with a lower number come after the cursor. */
  #before(cursor: string | null): number {
    if (cursor === null) return Number.MAX_SAFE_INTEGER;
    const last = parseLetterId(cursor)!;
    // A local letter from the same millisecond may sort after the cursor.
    const here = { ...last, node: this.#node, slot: this.#exchange.settings.slot };
    return last.number + (newestFirst(here, last) > 0 ? 1 : 0);
  }

  /** Selects letters, newest first. `end` is the result of `DeadLetters.select`. */
  *#chosen(query: Choice): Strides<{ chosen: DeadLetter[]; end: number }> {
    if ('place' in query) return { chosen: [this.#find(query)], end: 0 };
    const chosen: DeadLetter[] = [];
    let restored = 0;
    const end = yield* this.#select(query, (letter) => {
      if (chosen.length === MAX_DONE || restored >= MAX_RESTORED) return false;
      if (letter.isLarge && query.op === 'replay') restored += letter.bytes;
      return chosen.push(letter) > 0;
    });
    return { chosen, end };
  }

  *#purge(query: Choice): Strides<Answer> {
    const { letters } = this.#mailboxes;
    const { chosen, end } = yield* this.#chosen(query);
    let count = 0;
    for (const batch of batchesOf(chosen)) {
      if (count > 0) yield LONG_STRIDE;
      const purged = batch.filter((letter) => letters.has(letter));
      const read = purged.map((letter) => letter.read());
      for (const letter of purged) letters.remove(letter);
      for (const name of new Set(purged.map(({ mailbox }) => mailbox)))
        this.#table.named(name)?.home?.free(read.filter(({ note }) => note.mailbox === name));
      count += purged.length;
    }
    this.#exchange.counters[C.deadLettersPurged] += count;
    return done(count, [], end);
  }

  /**
   * Puts letters back into mailboxes of this shard, oldest first. Returns the letters for other mailboxes,
   * and promises that resolve after the calls of `settle`.
   */
  *#revive(chosen: readonly DeadLetter[], settle: Settle): Strides<[DeadLetter[], Promise<void>[]]> {
    const elsewhere: DeadLetter[] = [];
    const writes: Promise<void>[] = [];
    for (const batch of batchesOf(chosen)) {
      if (writes.length > 0) yield LONG_STRIDE;
      if (!this.#mailboxes.isOpen) throw new FlowbusError('NO_JOURNAL');
      const here = batch.flatMap((letter) => {
        // Another request may have replayed or purged it since it was chosen.
        if (!this.#mailboxes.letters.has(letter)) return [];
        const home = this.#table.named(letter.mailbox)?.home ?? null;
        if (home === null) elsewhere.push(letter);
        return home === null ? [] : [{ home, letter }];
      });
      const stored = this.#mailboxes.replay(
        here.map(({ home, letter }) => ({ home, letter: letter.read() })),
      );
      writes.push(
        stored.then((codes) => {
          for (const [i, { letter }] of here.entries()) settle(letter, codes[i]);
        }),
      );
    }
    return [elsewhere.reverse(), writes];
  }

  /** `end` comes from `#chosen`. */
  async #replay(chosen: readonly DeadLetter[], end: number): Promise<Answer> {
    const { letters } = this.#mailboxes;
    const refused: Refused = [];
    let replayed = 0;
    const settle: Settle = (letter, code) => {
      if (code !== null) {
        if (letters.has(letter)) refused.push({ id: this.#idOf(letter), code });
        return;
      }
      letters.remove(letter);
      replayed++;
    };
    const { chores } = this.#exchange;
    // All parts go first, so that large letters keep their places among the small ones.
    const ready: DeadLetter[] = [];
    for (const letter of chosen) {
      if (!letters.has(letter)) continue;
      const code = letter.isLarge ? await this.#payloads.restore(letter, this.#targetsOf(letter)) : null;
      if (code === null) ready.push(letter);
      else settle(letter, code);
    }
    const [elsewhere, writes] = await chores.run(REPLAYING, this.#revive(ready, settle));
    await Promise.all(writes);
    const left = await this.#sendAll(elsewhere, settle);
    // The next query finds the rest, and the refused letters too. Without progress that would never end.
    if (replayed === 0) for (const letter of left) settle(letter, 'MAILBOX_UNAVAILABLE');
    const next = replayed > 0 && left.length > 0 ? left[0].number + 1 : end;
    this.#exchange.counters[C.deadLettersReplayed] += replayed;
    return done(replayed, refused, next);
  }

  /** Sends letters to other shards, oldest first. Returns those for which the time was too short, newest first. */
  async #sendAll(chosen: readonly DeadLetter[], settle: Settle): Promise<DeadLetter[]> {
    const { letters } = this.#mailboxes;
    const until = performance.now() + SEND_TIME;
    let left = chosen.length;
    for (const batch of batchesOf(chosen)) {
      if (performance.now() >= until) break;
      const sent: Promise<void>[] = [];
      for (const letter of batch) {
        if (!letters.has(letter)) continue;
        sent.push(this.#sendOut(letter).then((code) => settle(letter, code)));
        // A letter without its mailbox may take a query for each of many groups.
        if (this.#table.named(letter.mailbox) === undefined) await Promise.all(sent);
      }
      await Promise.all(sent);
      left -= batch.length;
      // Letters for a local or missing mailbox can settle within one cycle.
      await this.#exchange.chores.nextSlice(REPLAYING);
    }
    return chosen.slice(0, left).filter((letter) => letters.has(letter));
  }

  /** The mailbox of a letter, or else all that match its topic. */
  #targetsOf(letter: DeadLetter): readonly MailboxRef[] {
    const own = this.#table.named(letter.mailbox);
    return own === undefined ? mailboxesOf(this.#exchange.route(letter.topic)) : [own];
  }

  /** Returns an error code or null. */
  async #sendOut(letter: DeadLetter): Promise<string | null> {
    const targets = this.#targetsOf(letter);
    if (targets.length === 0) return 'NO_MAILBOX';
    for (const answer of await Promise.all(targets.map((mailbox) => this.#send(mailbox, letter)))) {
      if (answer === null) return 'MAILBOX_UNAVAILABLE';
      if (answer.op === 'failed') return answer.code;
    }
    return null;
  }
}

/** `chosen` is newest first. The batches, and the letters in them, are oldest first. */
function* batchesOf(chosen: readonly DeadLetter[]): Generator<DeadLetter[]> {
  for (let i = chosen.length - 1; i >= 0;) {
    const batch: DeadLetter[] = [];
    for (let bytes = 0; i >= 0 && batch.length < BATCH_LETTERS && bytes < BATCH_BYTES; i--) {
      batch.push(chosen[i]);
      bytes += chosen[i].bytes;
    }
    yield batch;
  }
}

/** Returns the cursor before the letters numbered below `end`. An `end` of 0 means that none remain. */
function cursorAt(end: number): string | null {
  // This location sorts last among all with the same number.
  return end === 0 ? null : letterId({ node: '', slot: 0, number: end });
}

function done(count: number, refused: Refused, end: number): Answer {
  return {
    op: 'done',
    count: { done: count, refused: refused.slice(0, MAX_REFUSED), cursor: cursorAt(end), missing: [] },
  };
}
