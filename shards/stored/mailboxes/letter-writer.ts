/**
 * Writes the letters of dead messages into a letter box on this shard, see dead-letters/sheets.ts.
 *
 * A dead message is kept in its mailbox until its letter is as safe as an acked message. The message waits there while
 * the journal is full or the box lacks its copy. A crash between the two steps brings the message back, and loses nothing.
 */

import { randomUUID } from 'node:crypto';
import { type Cause, kindOf } from '../../../lib/dead-letter.js';
import { FlowbusError } from '../../../lib/errors.js';
import { mailboxName } from '../../../lib/mailbox.js';
import { Fifo } from '../../../lib/queues/fifo.js';
import { agentAddress } from '../../../lib/topics/topic.js';
import type { Exchange } from '../../live/routing/exchange.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import { isAssured } from '../dead-letters/dead-letter.js';
import { contentsOf, deleteOlderLetters, readOlderLetters } from '../dead-letters/older-letters.js';
import { BOX_OWNER, bytesOfLetter, type Contents, SHEET_BYTES, sheetFrame } from '../dead-letters/sheets.js';
import type { JournalSettings } from '../journal/journal.js';
import type { MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import type { Home } from './home.js';
import { NO_SETTINGS } from './home-record.js';
import type { Homes } from './homes.js';
import type { Mailboxes } from './mailboxes.js';

/** The limit on the bytes of sheets that are not safe yet. This many fit into the backlog of a link. */
const WINDOW = 256 * 1024;
/** A sheet counts as at least this many bytes, which keeps a cycle short. */
const LEAST_BYTES = 1024;
/** While this many letters wait to be written, no message expires, and a message that is refused on arrival gets no letter. */
const MAX_BACKLOG = 16_384;
/** A box refuses no letter for their number. Its home replaces the limits on age and bytes. */
const BOX_OPTIONS = { ...NO_SETTINGS, maxMessages: 2 ** 30 };

/** Where a letter comes from. */
interface Source {
  /** Null if the message has left its mailbox in another way. */
  read(): Contents | null;
  /** The letter is safe, or not needed. */
  done(): void;
  /** It is a letter of an older release, which has its room on the disk and its time of death already. */
  readonly isOlder?: true;
}

/** A letter on its way into a box. */
export interface Draft {
  readonly key: number;
  readonly number: number;
  /** Null once it is done. */
  source: Source | null;
  box: Home | null;
  isWithdrawn: boolean;
}

/** One try at writing a draft. */
interface Writing {
  readonly draft: Draft;
  readonly bytes: Uint8Array;
  /** Null unless the sheets must be backdated. */
  readonly diedAt: number | null;
  /** The index of the next sheet. */
  next: number;
  /** Sheets without an answer, and 1 until the last is written. */
  open: number;
  hasFailed: boolean;
}

export class LetterWriter {
  /** The boxes that live here. `#findBox` forgets the closed ones. */
  readonly boxes = new Set<Home>();
  readonly #exchange: Exchange;
  readonly #homes: Homes;
  readonly #mailboxes: Mailboxes;
  /** Bounded by the limits of the mailboxes, which keep each dead message until its draft is done. */
  readonly #drafts = new Fifo<Draft>();
  #writing: Writing | null = null;
  #inWindow = 0;
  /** A write has failed, and the next one waits for a check. */
  #isBlocked = false;
  /** Each process begins at random, so that its keys differ from all others in a box. */
  #lastKey = Math.floor(Math.random() * 2 ** 52);

  constructor(exchange: Exchange, homes: Homes, mailboxes: Mailboxes) {
    this.#exchange = exchange;
    this.#homes = homes;
    this.#mailboxes = mailboxes;
  }

  get isBehind(): boolean {
    return this.#drafts.length >= MAX_BACKLOG;
  }

  /** Makes a letter of a message that has just left the queue of `home`. */
  add(home: Home, entry: MailboxEntry, cause: Cause): Draft {
    const { offset } = entry;
    const note = this.#noteOf(home, entry, cause);
    const isKept = (): boolean => home.mailbox.peek(offset) === entry;
    home.mailbox.keep(entry);
    home.dying++;
    return this.#queue({
      read: () => {
        if (!isKept()) return null;
        const { from, topic, lane, storedAt, bytes, start, end } = entry.followClock(home.clockShift);
        const frame = bytes.subarray(start, end);
        const payload = home.payloads?.bytesOf(entry) ?? null;
        // Damage may have hit the flag.
        const isConfirmed = isAssured(frame) || cause === 'checksum';
        return { from, topic, lane, storedAt, note, frame, payload, isConfirmed };
      },
      done: () => {
        home.dying--;
        if (isKept()) home.remove(entry);
      },
    });
  }

  /** Makes a letter of a message that never entered `home`. Its publisher gets no ack before `onSafe`. */
  addRefused(home: Home, entry: MailboxEntry, cause: Cause, onSafe: (() => void) | null): void {
    if (this.isBehind) return;
    const { from, topic, lane, storedAt, bytes, start, end } = entry;
    const frame = Buffer.from(bytes.subarray(start, end));
    const note = this.#noteOf(home, entry, cause);
    const contents = {
      from,
      topic,
      lane,
      storedAt,
      note,
      frame,
      payload: null,
      isConfirmed: onSafe !== null,
    };
    this.#queue({ read: () => contents, done: () => onSafe?.() });
  }

  /** Takes over the letters of an older release. Call this when all mailboxes are restored. */
  addOlder(settings: JournalSettings): void {
    const letters = readOlderLetters(settings.dir, settings.onDamage);
    let left = letters.length + 1;
    const done = (): void => {
      // If that fails, the next start writes the same sheets again, and the box ignores those that it has.
      if (--left === 0) deleteOlderLetters(settings).catch(() => {});
    };
    for (const letter of letters) {
      const { offset } = letter.record;
      this.#queue({ read: () => contentsOf(letter), done, isOlder: true }, offset, offset);
    }
    // The letters had no copy so far. A new box asks for one afterwards, so that they are listed from the start.
    const box = letters.length > 0 && this.#findBox() === null ? this.#createBox() : null;
    this.flush(Number.POSITIVE_INFINITY);
    if (box !== null) this.#mailboxes.relocation.replicate(box);
    done();
  }

  /** Takes a letter back, because its message was finished after all. Returns false if the letter is gone. */
  withdraw(draft: Draft): boolean {
    draft.isWithdrawn = true;
    const { letters } = this.#mailboxes;
    const letter = draft.box && letters.findByKey(draft.box, draft.key);
    return draft.source !== null || (letter != null && letters.remove(letter));
  }

  /** Adds sheets to the journal's open block. */
  flush(window = WINDOW): void {
    while (this.#inWindow < window) {
      if (this.#writing !== null) this.#writeSheet(this.#writing);
      else if (this.#isBlocked || this.#drafts.length === 0) break;
      else this.#begin(this.#drafts.shift()!);
    }
    this.#mailboxes.letters.trim(WINDOW / LEAST_BYTES);
  }

  /** Called periodically. */
  check(): void {
    this.#isBlocked = false;
  }

  #noteOf(home: Home, { failures, attempts, lives }: MailboxEntry, cause: Cause): Contents['note'] {
    const kind = kindOf(cause, attempts, home.breakersOpen);
    const mailbox = home.notice.name;
    this.#mailboxes.letters.died(mailbox, kind);
    const diedAt = this.#exchange.wall.now();
    return { kind, cause, mailbox, diedAt, failures, attempts: attempts ?? [], lives: lives ?? [] };
  }

  #queue(
    source: Source,
    key = ++this.#lastKey,
    number = this.#mailboxes.letters.nextNumber(this.#exchange.wall.now()),
  ): Draft {
    const draft = { key, number, source, box: null, isWithdrawn: false };
    this.#drafts.push(draft);
    this.#exchange.cycle.unsettle();
    return draft;
  }

  #begin(draft: Draft): void {
    const { writer, relocation } = this.#mailboxes;
    const { read, isOlder } = draft.source!;
    const contents = read();
    if (contents === null) {
      this.#finish(draft);
      return;
    }
    let box = this.#findBox();
    if (box === null) {
      box = this.#createBox();
      if (box !== null) relocation.replicate(box);
    }
    // A letter takes the room of its message, so it may exceed the journal's limit for a moment, as a result does.
    const size = contents.frame.length + (contents.payload?.length ?? 0);
    if (
      box === null ||
      (!isOlder && (writer.isCramped || writer.refusalOfOwn(box, size, 'result') !== null))
    ) {
      this.#retry(draft);
      return;
    }
    draft.box = box;
    const bytes = bytesOfLetter(draft.number, contents);
    const diedAt = isOlder ? contents.note.diedAt : null;
    this.#writing = { draft, bytes, diedAt, next: 0, open: 1, hasFailed: false };
  }

  #writeSheet(writing: Writing): void {
    const { writer, relocation } = this.#mailboxes;
    const { draft, bytes, diedAt } = writing;
    const box = draft.box!;
    writing.hasFailed ||= box.role.isClosed || !relocation.takes(box);
    if (!writing.hasFailed) {
      const frame = sheetFrame(draft.key, writing.next++, bytes);
      const size = Math.max(LEAST_BYTES, frame.length);
      this.#inWindow += size;
      writing.open++;
      const onStored = (code: string | null): void => {
        this.#inWindow -= size;
        writing.hasFailed ||= code !== null;
        this.#answered(writing);
        this.#exchange.cycle.unsettle();
      };
      const age = diedAt === null ? 0 : Math.max(0, this.#exchange.wall.now() - diedAt);
      writer.storeOwn(box, BUS_NAME, frame, 0, onStored, age);
    }
    if (!writing.hasFailed && writing.next * SHEET_BYTES < bytes.length) return;
    this.#writing = null;
    this.#answered(writing);
  }

  #answered(writing: Writing): void {
    if (--writing.open > 0) return;
    if (writing.hasFailed) this.#retry(writing.draft);
    else this.#finish(writing.draft);
  }

  #retry(draft: Draft): void {
    this.#drafts.push(draft);
    this.#isBlocked = true;
  }

  #finish(draft: Draft): void {
    draft.source!.done();
    draft.source = null;
    if (draft.isWithdrawn) this.withdraw(draft);
  }

  /** Also returns a box that is about to move, because a repeated write must reach the box that knows its sheets. */
  #findBox(): Home | null {
    for (const box of this.boxes) {
      if (box.role.isClosed) this.boxes.delete(box);
      else if (box.isCurrent) return box;
    }
    return null;
  }

  /** Null if the node may have no further mailbox. */
  #createBox(): Home | null {
    const owner = BOX_OWNER + randomUUID();
    const record = {
      name: mailboxName('agent', owner, ''),
      kind: 'agent',
      pattern: agentAddress(owner),
      wish: BOX_OPTIONS,
      nextOffset: this.#homes.firstOffset(),
    } as const;
    try {
      const box = this.#homes.add(this.#mailboxes.relocation.allot(), record, 1);
      box.write();
      this.#mailboxes.host.announce([box.notice], []);
      return box;
    } catch (error) {
      if (error instanceof FlowbusError) return null;
      throw error;
    }
  }
}
