/** One dead letter: its entry in the index, how it is read from its box, and its way back into a mailbox. */

import type { Attempt, LetterFilter, LetterKind, Life } from '../../../lib/dead-letter.js';
import { decodeTopic, matches } from '../../../lib/topics/topic.js';
import { delayOfFrame, keyOfFrame } from '../../../lib/wire/delivery.js';
import { Flag, HEADER_SIZE, OFFSET_FLAGS, OFFSET_TOPIC_LENGTH, readU32 } from '../../../lib/wire/frame.js';
import { standInOf } from '../../../lib/wire/stand-in.js';
import type { PackedLetter } from '../../live/control/queries/letters.js';
import { MAX_LIVES_KEPT } from '../mailbox-queue/attempts.js';
import { MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import { type Cover, SHEET_BYTES, sheetOf } from './sheets.js';

/** A sheet is stored a moment after the death, and again on a copy. A larger gap (ms) means that the clock was set. */
const MAX_DRIFT = 5000;

/** The home of a letter box, as its letters see it. */
export interface LetterBox {
  /** False while this home takes the box over, and once another home outranks it. */
  readonly isCurrent: boolean;
  /** The verified message at an offset, with its times up to date. */
  read(offset: number): MailboxEntry;
  removeAt(offset: number): void;
}

/** The memory holds what a search needs. The rest is read from the sheets, so only a listed letter can be read. */
export class DeadLetter {
  readonly box: LetterBox;
  readonly key: number;
  /** The offsets of its sheets in the box. 0: the box lacks that sheet. */
  readonly sheets: number[];
  /** How many of its sheets the box has, and the size of their frames. */
  present = 0;
  bytes = 0;
  /** Its place in the shard's list. 0 unless the box has all its sheets. */
  number = 0;
  kind: LetterKind = 'unknown-error';
  mailbox = '';
  topic = '';
  /** Its message was in parts. */
  isLarge = false;
  isConfirmed = true;

  constructor(box: LetterBox, key: number, sheets: number) {
    this.box = box;
    this.key = key;
    this.sheets = new Array<number>(sheets).fill(0);
  }

  /** Fills in its fields once it has all sheets. Returns the number under which it was written. */
  open(): number {
    const [{ number, note, topic, isConfirmed }, frame] = this.#head();
    this.kind = note.kind;
    this.mailbox = note.mailbox;
    this.topic = topic || (decodeTopic(frame, HEADER_SIZE, HEADER_SIZE + frame[OFFSET_TOPIC_LENGTH]) ?? '');
    this.isLarge = standInOf(frame, 0, frame.length)?.address !== undefined;
    this.isConfirmed = isConfirmed;
    return number;
  }

  /** The time of its first sheet, which follows the changes of the clock. */
  get #writtenAt(): number {
    return this.box.read(this.sheets[0]).storedAt;
  }

  read(): PackedLetter {
    const [{ from, topic, lane, storedAt, note }, frame] = this.#head();
    const diedAt = Math.abs(this.#writtenAt - note.diedAt) < MAX_DRIFT ? note.diedAt : this.#writtenAt;
    return { from, topic, lane, storedAt, note: { ...note, diedAt }, frame };
  }

  /** A copy of the payload of a large letter. Null if it has none. */
  readPayload(): Uint8Array | null {
    const payload = this.#read(this.#head()[2], this.sheets.length * SHEET_BYTES);
    return payload.length > 0 ? payload : null;
  }

  matches({ mailbox, kind, pattern, since }: LetterFilter): boolean {
    return (
      (mailbox === null || this.mailbox === mailbox) &&
      (kind === null || this.kind === kind) &&
      (pattern === null || matches(pattern, this.topic)) &&
      (since === null || this.#writtenAt >= since)
    );
  }

  #head(): [cover: Cover, frame: Buffer, end: number] {
    const first = this.#read(0, SHEET_BYTES);
    const read = (from: number, to: number): Buffer =>
      to <= first.length ? first.subarray(from, to) : this.#read(from, to);
    const frameStart = 4 + readU32(first, 0);
    const cover = JSON.parse(read(4, frameStart).toString()) as Cover;
    const end = frameStart + cover.frameSize;
    return [cover, read(frameStart, end), end];
  }

  /** A copy of the letter's bytes in this range. */
  #read(from: number, to: number): Buffer {
    const sheets = this.sheets.slice(Math.floor(from / SHEET_BYTES), Math.ceil(to / SHEET_BYTES));
    const skipped = from % SHEET_BYTES;
    return Buffer.concat(sheets.map((offset) => sheetOf(this.box.read(offset))!.data)).subarray(
      skipped,
      skipped + to - from,
    );
  }
}

/** False for a live message that a group has stored. Its publisher got no ack. */
export function isAssured(frame: Uint8Array): boolean {
  return (frame[OFFSET_FLAGS] & Flag.assured) !== 0;
}

/**
 * Turns a letter into a new mailbox entry with the bytes `frame`, and keeps its earlier lives. The entry has
 * no time to live, because a replay is a request to deliver it.
 */
export function entryOfLetter(
  letter: PackedLetter,
  frame: Uint8Array,
  offset: number,
  wall: number,
): MailboxEntry {
  const { from, topic, lane } = letter;
  const never = Number.POSITIVE_INFINITY;
  const key = keyOfFrame(frame, 0, frame.length);
  const delay = delayOfFrame(frame, 0, frame.length);
  // Backdate the message by its delay, so that a restore does not start the delay again.
  const storedAt = wall - delay;
  const entry = new MailboxEntry();
  entry.fill(offset, lane, from, topic, key, frame, 0, frame.length, storedAt, never, 0, delay);
  entry.repeated = true;
  entry.lives = livesOf(letter);
  return entry;
}

/** The first line of a stored reason is the reason itself. The other lines are its stack, see `nackReason`. */
export function withoutStack(attempt: Attempt): Attempt {
  return { ...attempt, reason: attempt.reason.split('\n', 1)[0] };
}

/** Earlier lives keep no stack, because a letter must fit into one link record. */
function livesOf({ storedAt, note }: PackedLetter): Life[] {
  const { diedAt, cause, failures, lives } = note;
  const attempts = note.attempts.map(withoutStack);
  return [...lives, { storedAt, diedAt, cause, failures, attempts }].slice(-MAX_LIVES_KEPT);
}
