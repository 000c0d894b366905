/**
 * Moves the messages of an outranked home to the highest-ranking one. A second home arises when a mailbox
 * moves, or when two nodes create it.
 *
 * Each message leaves this home once the other has journaled it. The empty home is closed.
 *
 * A running job stays here until its consumer settles it or its lease ends. The other home would give it to a
 * second consumer. Later messages with its key stay too.
 */

import { isOfTask } from '../../../lib/wire/task-mark.js';
import type { Chores, Strides } from '../../base/queues/chores.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import type { MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import { EntryState } from '../mailbox-queue/mailbox-entry.js';
import type { Assured } from '../mailboxes/assured.js';
import type { Home } from '../mailboxes/home.js';
import type { MailboxRef } from '../mailboxes/mailbox-ref.js';
import type { MailboxTable } from '../mailboxes/mailbox-table.js';

/** Messages in transit: the limit for all mailboxes together, and the least that each may have. */
const WINDOW = 1024;
const LEAST_WINDOW = 4;
/** An older mailbox of the same name may turn out to have been removed. So the younger one stays for this many checks. */
const LINGER_CHECKS = 12;

interface Move {
  readonly home: Home;
  /** The messages that were not sent yet. */
  entries: Iterator<MailboxEntry>;
  /** The keys of the jobs that were running when `entries` began. A key that is freed meanwhile keeps its order. */
  heldKeys: ReadonlySet<string>;
  inTransit: number;
  /** A message was refused or a job is running, so the rest waits for the next check. */
  waits: boolean;
  /** The checks that must pass before the empty home closes. */
  lingers: number;
  /** Events and parts move first. A task whose job came before its events would begin with an outdated record. */
  movesJobs: boolean;
}

/** `Relocation` describes each member. */
interface MoverHost {
  has(home: Home): boolean;
  passedOn(home: Home, entry: MailboxEntry): void;
  movedAway(home: Home): void;
}

export class Mover {
  readonly #table: MailboxTable;
  readonly #assured: Assured;
  readonly #host: MoverHost;
  /** Bounded by the mailboxes that live here. */
  readonly #moves = new Map<Home, Move>();
  /** Moves that may have a message to send. */
  readonly #ready = new Set<Move>();
  #isSending = false;
  readonly #chores: Chores;

  constructor(chores: Chores, table: MailboxTable, assured: Assured, host: MoverHost) {
    this.#table = table;
    this.#assured = assured;
    this.#host = host;
    this.#chores = chores;
  }

  /** Begins to move the messages of an outranked home. */
  begin(home: Home): void {
    if (this.#moves.has(home)) return;
    home.mailbox.watch();
    const lingers = home.notice.placement !== undefined && !home.role.hasSuccessor ? LINGER_CHECKS : 0;
    const move: Move = {
      home,
      ...startOf(home),
      inTransit: 0,
      waits: false,
      lingers,
      movesJobs: home.role.hasSuccessor,
    };
    this.#moves.set(home, move);
    this.#goOn(move);
  }

  /** Called periodically. Retries the messages that were refused or had to stay. */
  check(): void {
    this.#chores.background('the check of moving mailboxes', this.#retry());
  }

  *#retry(): Strides {
    for (const move of this.#moves.values()) {
      if (move.inTransit === 0) move.waits = false;
      move.lingers--;
      this.#goOn(move);
      yield;
    }
  }

  #goOn(move: Move): void {
    this.#ready.add(move);
    if (!this.#isSending) this.#chores.start('moving mailboxes', this.#sendAll());
  }

  *#sendAll(): Strides {
    this.#isSending = true;
    for (const move of this.#ready) {
      while (this.#event(move)) yield;
      this.#ready.delete(move);
      yield;
    }
    this.#isSending = false;
  }

  /** Moves one message. Returns false if there is nothing to do until an answer or the next check. */
  #event(move: Move): boolean {
    const { home } = move;
    const to = this.#table.named(home.notice.name);
    if (to === undefined || to.home === home || !this.#host.has(home)) {
      // This home ranks highest again, or was deleted.
      if (move.inTransit === 0) this.#moves.delete(home);
      return false;
    }
    if (move.waits || home.dormant !== null) return false;
    if (move.inTransit >= Math.max(LEAST_WINDOW, WINDOW / this.#moves.size)) return false;
    const next = move.entries.next();
    if (next.done) return move.inTransit === 0 && this.#beginAgain(move);
    const entry = next.value;
    if (!move.movesJobs && entry.from !== BUS_NAME) return true;
    if (stays(entry) || move.heldKeys.has(entry.key)) return true;
    if (home.takenOverBy?.isCopied(entry)) this.#host.passedOn(home, entry);
    else this.#send(move, entry, to);
    return true;
  }

  /** Starts over with the remaining messages. If there are none, closes the home and returns false. */
  #beginAgain(move: Move): boolean {
    const { home } = move;
    Object.assign(move, startOf(home));
    move.waits = move.movesJobs && home.mailbox.inFlight > 0;
    move.movesJobs = true;
    if (home.mailbox.messages > 0) return true;
    if (move.lingers > 0) return false;
    this.#moves.delete(home);
    this.#host.movedAway(home);
    return false;
  }

  #send(move: Move, entry: MailboxEntry, to: MailboxRef): void {
    const { home } = move;
    move.inTransit++;
    home.pager.verify(entry);
    this.#assured.pass(entry, to, 0, (_stored, code) => {
      move.inTransit--;
      if (code !== null) {
        // Start over, so that this message and the later ones keep their order.
        move.waits = true;
        Object.assign(move, startOf(home));
        // The other home may have stored it, so a delivery from here would be a repeat.
        if (code === 'MAILBOX_UNAVAILABLE') home.mailbox.markRepeated(entry);
        return;
      }
      if (entry.state !== EntryState.gone) this.#host.passedOn(home, entry);
      // Continue later, because the journal may be in the middle of a flush.
      if (!move.waits) queueMicrotask(() => this.#goOn(move));
    });
  }
}

/** The job of a task moves although it runs. Its worker never acks it, and sends its events to the other home. */
function stays({ state, bytes, start, end }: MailboxEntry): boolean {
  return state === EntryState.leased && !isOfTask(bytes, start, end);
}

/** The state with which a walk through all messages of a home begins. */
function startOf({ mailbox }: Home): Pick<Move, 'entries' | 'heldKeys'> {
  const heldKeys = new Set<string>();
  for (const { leases } of mailbox.knownConsumers)
    for (let entry = leases.head; entry !== null; entry = entry.next)
      if (entry.key !== '' && stays(entry)) heldKeys.add(entry.key);
  return { entries: mailbox.entries(), heldKeys };
}
