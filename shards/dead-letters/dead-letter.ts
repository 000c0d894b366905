/**
 * One dead letter: its form in memory, in the journal and between workers, and its way back into a mailbox.
 */

import type { Attempt, LetterFilter, LetterKind, Life } from '../../lib/dead-letter.js';
import { decodeTopic, matches } from '../../lib/topics/topic.js';
import { delayOfFrame, keyOfFrame } from '../../lib/wire/delivery.js';
import { HEADER_SIZE, OFFSET_TOPIC_LENGTH, readU32, writeU32 } from '../../lib/wire/frame.js';
import { type StandIn, standInOf } from '../../lib/wire/stand-in.js';
import type { LetterNote, PackedLetter } from '../control/queries/letters.js';
import { letterNote } from '../control/queries/letters.js';
import type { KeptMessage } from '../journal/compaction.js';
import { MAX_LIVES_KEPT } from '../mailbox-queue/attempts.js';
import { MailboxEntry } from '../mailbox-queue/mailbox-entry.js';
import type { ClockChange } from '../runtime/wall-clock.js';
import { joinParts, type LetterPart, NO_PARTS } from './letter-parts.js';

/** The fields of a message that its letter keeps. */
interface DeadMessage {
  from: string;
  /** Empty if the frame contains the topic. */
  topic: string;
  lane: number;
  storedAt: number;
  bytes: Uint8Array;
  start: number;
  end: number;
}

export interface StoredNote extends LetterNote {
  /** The CRC-32 of the payload of a large letter. */
  partsChecksum?: number;
}

/** A letter in memory. The rest of its note is parsed from its bytes on demand. */
export class DeadLetter implements KeptMessage {
  readonly offset: number;
  readonly from: string;
  readonly topic: string;
  readonly lane: number;
  readonly storedAt: number;
  readonly kind: LetterKind;
  readonly mailbox: string;
  diedAt: number;
  /** The note and the frame are `bytes[start, end)`. They move when the letter is rewritten. */
  bytes: Uint8Array;
  start: number;
  end: number;
  segment = 0;
  stored = 0;
  /** Bytes that count towards `deadLetterSize`, its parts included. Unlike `stored`, they never change. */
  weight = 0;
  /** A clock change has moved `diedAt`, so the time in its bytes is out of date. */
  hasMoved = false;
  /** Its message was in parts. It has none if there was no room for them, or the journal has lost one. */
  readonly isLarge: boolean;
  parts: readonly LetterPart[] = NO_PARTS;

  constructor(
    number: number,
    { from, topic, lane, storedAt, bytes, start, end }: DeadMessage,
    note: StoredNote,
  ) {
    this.offset = number;
    this.from = from;
    this.topic = topic;
    this.lane = lane;
    this.storedAt = storedAt;
    this.kind = note.kind;
    this.mailbox = note.mailbox;
    this.diedAt = note.diedAt;
    this.isLarge = note.partsChecksum !== undefined;
    this.bytes = bytes;
    this.start = start;
    this.end = end;
  }

  get note(): StoredNote {
    const from = this.start + 4;
    const text = Buffer.from(this.bytes.buffer, this.bytes.byteOffset + from, this.frameStart - from);
    return { ...(JSON.parse(text.toString()) as StoredNote), diedAt: this.diedAt };
  }

  /** Applies a clock change. The bytes keep the old time until they are rewritten. */
  moveTimes({ before, by }: ClockChange): void {
    if (this.diedAt > before) return;
    this.diedAt += by;
    this.hasMoved = true;
  }

  /** Puts the current `diedAt` into the bytes. Call this before rewriting the letter. */
  updateBytes(): void {
    if (!this.hasMoved) return;
    this.bytes = bytesOf(this.note, this.bytes.subarray(this.frameStart, this.end));
    this.start = 0;
    this.end = this.bytes.length;
  }

  get frameStart(): number {
    return this.start + 4 + readU32(this.bytes, this.start);
  }

  get standIn(): StandIn | null {
    return standInOf(this.bytes, this.frameStart, this.end);
  }

  /** A copy of the bytes of its parts. Null if it has none, or they are damaged. */
  joinParts(): Uint8Array | null {
    return joinParts(this.parts, this.note.partsChecksum);
  }

  /** The topic, from the record or from the frame. */
  get topicText(): string {
    if (this.topic !== '') return this.topic;
    const at = this.frameStart + HEADER_SIZE;
    return decodeTopic(this.bytes, at, at + this.bytes[this.frameStart + OFFSET_TOPIC_LENGTH]) ?? '';
  }

  matches({ mailbox, kind, pattern, since }: LetterFilter): boolean {
    return (
      (mailbox === null || this.mailbox === mailbox) &&
      (kind === null || this.kind === kind) &&
      (since === null || this.diedAt >= since) &&
      (pattern === null || matches(pattern, this.topicText))
    );
  }
}

/** The bytes of a letter in the journal. */
export function bytesOf(note: LetterNote, frame: Uint8Array): Uint8Array {
  const text = JSON.stringify(note);
  const size = Buffer.byteLength(text);
  const bytes = Buffer.allocUnsafe(4 + size + frame.length);
  writeU32(bytes, 0, size);
  bytes.write(text, 4);
  bytes.set(frame, 4 + size);
  return bytes;
}

/** Returns null for an invalid note. Disk damage can change any byte, even in the name of a field. */
export function readLetterNote(text: string): LetterNote | null {
  try {
    const note: unknown = JSON.parse(text);
    return letterNote(note) ? (note as LetterNote) : null;
  } catch {
    return null;
  }
}

export function packed(letter: DeadLetter): PackedLetter {
  const { from, topic, lane, storedAt, note, bytes, frameStart, end } = letter;
  const frame = Buffer.from(bytes.subarray(frameStart, end));
  return { from, topic, lane, storedAt, note, frame };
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
  // Backdate the message by its delay, so that recovery does not start the delay again.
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
