/**
 * The binary records that engines exchange for each assured message. Rarer messages are JSON, see
 * control/messages.ts. The numbers below are byte offsets.
 *
 *   assured   0 token (u32) · 4 number of mailboxes (u8) · 5 sender length
 *             6 topic length (0: the topic is in the frame) · 7 flags (1: a consumer may have got it, 2: for a standby)
 *             8 time to live (u32, ms; 0: none) · 12 time spent in another mailbox (u32, ms; 0: it was in none)
 *             16 offset to store it at (u64; 0: the next) · 24 mailbox numbers (u32 each) · sender · topic
 *             one or more frames, which are stored one by one
 *   stored    12 bytes for each answer: 0 token (u32) · 4 mailboxes that hold the message (u16)
 *             6 index of the error (u8) · 7 mailboxes that had it before (u8), or `OVER_LIMIT`
 *             8 first frame that the answer covers (u16) · 10 number of frames (u16)
 *   deliver   0 sender number of the session (u32) · 4 deliver frames of one mailbox and lane · round (u32)
 *   giveBack  0 sender number of the session (u32) · 4 mailbox (u32) · 8 offset (u64)
 *             16 repeat flag of the delivery (u8) · 17 round of the delivery (u32)
 *   acks      0 sender number of the session (u32) · 4 the payload of an ack frame
 *   nack      0 sender number of the session (u32) · 4 the payload of a nack frame
 */
import type { ErrorCode } from '../../../lib/errors.js';
import { copyBytes, readU32, readU64, writeU32, writeU64 } from '../../../lib/wire/frame.js';
import { LastText, writeUtf8 } from '../../../lib/wire/text.js';

export const STORED_SIZE = 12;
export const SESSION_PREFIX = 4;
/** Bytes of the round at the end of a `deliver` record. */
export const ROUND_SIZE = 4;
export const GIVE_BACK_SIZE = 21;
const ASSURED_HEADER = 24;
const REPEATED = 1;
const FOR_STANDBY = 2;
/** Bytes of answers in one `stored` record. */
const ANSWER_BYTES = 8 * 1024;
/**
 * The most mailboxes in one record, whose count is a byte. More mailboxes on one engine take several records.
 */
export const MAX_TARGETS = 255;

/**
 * A `stored` number holds two counts. Each mailbox that has the message adds 1, and adds `KNOWN` too if it
 * knew the id already.
 */
export const KNOWN = 0x1_0000;

/** How many mailboxes have the message. */
export function mailboxCount(stored: number): number {
  return stored % KNOWN;
}

/** How many mailboxes knew its id already. */
function knownCount(stored: number): number {
  return Math.floor(stored / KNOWN);
}

/** Whether all mailboxes knew its id already. */
export function isDuplicate(stored: number): boolean {
  return stored > 0 && knownCount(stored) === mailboxCount(stored);
}

/** The errors of a `stored` record, by index. */
const CODES: readonly (ErrorCode | null)[] = [
  null,
  'NO_MAILBOX',
  'MAILBOX_FULL',
  'JOURNAL_FULL',
  'MAILBOX_UNAVAILABLE',
  'CHECKSUM_MISMATCH',
  'PAYLOAD_TOO_LARGE',
  'MEMORY_FULL',
  'NAME_TAKEN',
];
/** The index for any other error, also from a later release. An unknown error must never read as an ack. */
const UNAVAILABLE = 4;
const FULL = 2;
/**
 * The limit `stored` refuses with LIMIT_REACHED, which has no index. Nodes of 0.5.0 send and read that error as
 * MAILBOX_FULL with this count of mailboxes.
 */
const OVER_LIMIT = 0xff;

/** Writes an `assured` record up to its frames into `b`. Returns the position for the frames. */
export function writeAssuredHeader(
  b: Uint8Array,
  token: number,
  numbers: readonly number[],
  from: string,
  topic: string,
  ttl: number,
): number {
  let at = ASSURED_HEADER;
  for (const number of numbers) {
    writeU32(b, at, number);
    at += 4;
  }
  const fromStart = at;
  at = writeUtf8(b, at, from);
  const topicStart = at;
  at = writeUtf8(b, at, topic);
  writeU32(b, 0, token);
  b[4] = numbers.length;
  b[5] = topicStart - fromStart;
  b[6] = at - topicStart;
  writeU32(b, 8, ttl);
  writeOrigin(b, false, 0, 0);
  return at;
}

/** Marks the record at the start of `b` as carrying a message from another home of its mailbox. */
export function writeOrigin(
  b: Uint8Array,
  repeated: boolean,
  age: number,
  offset: number,
  isForStandby = false,
): void {
  b[7] = (repeated ? REPEATED : 0) | (isForStandby ? FOR_STANDBY : 0);
  writeU32(b, 12, age);
  writeU64(b, 16, offset);
}

/** Writes a `giveBack` record into `b`. */
export function writeGiveBack(
  b: Uint8Array,
  session: number,
  mailbox: number,
  offset: number,
  repeated: boolean,
  round: number,
): void {
  writeU32(b, 0, session);
  writeU32(b, 4, mailbox);
  writeU64(b, 8, offset);
  b[16] = repeated ? 1 : 0;
  writeU32(b, 17, round);
}

/** The number of mailboxes in an `assured` record. */
export function mailboxesOfAssured(src: Uint8Array, start: number): number {
  return src[start + 4];
}

export function mailboxOfAssured(src: Uint8Array, start: number, index: number): number {
  return readU32(src, start + ASSURED_HEADER + 4 * index);
}

export function nameMailbox(src: Uint8Array, start: number, index: number, number: number): void {
  writeU32(src, start + ASSURED_HEADER + 4 * index, number);
}

/** The position of the sender and topic in an `assured` record. */
export function namesOfAssured(src: Uint8Array, start: number): number {
  return start + ASSURED_HEADER + 4 * src[start + 4];
}

export function frameOfAssured(src: Uint8Array, start: number): number {
  return namesOfAssured(src, start) + src[start + 5] + src[start + 6];
}

/**
 * Copies the record at `src[start]`, without its frames, to `b[o]` with a new token and new mailboxes.
 * Returns the position for the frames.
 */
export function copyAssuredHeader(
  b: Uint8Array,
  o: number,
  token: number,
  numbers: readonly number[],
  src: Uint8Array,
  start: number,
): number {
  const names = namesOfAssured(src, start);
  const namesEnd = frameOfAssured(src, start);
  copyBytes(src, start, start + ASSURED_HEADER, b, o);
  writeU32(b, o, token);
  b[o + 4] = numbers.length;
  for (let i = 0; i < numbers.length; i++) nameMailbox(b, o, i, numbers[i]);
  const to = namesOfAssured(b, o);
  copyBytes(src, names, namesEnd, b, to);
  return to + namesEnd - names;
}

/** A reusable reader of `assured` records. */
export class AssuredReader {
  token = 0;
  /** The numbers of its mailboxes. */
  mailboxes: number[] = [];
  from = '';
  topic = '';
  ttl = 0;
  repeated = false;
  isForStandby = false;
  age = 0;
  offset = 0;
  /** The position of the first frame. */
  start = 0;
  readonly #from = new LastText();
  readonly #topic = new LastText();

  /** Trusts `src[start…]` to come from `writeAssuredHeader` of the same build. */
  read(src: Uint8Array, start: number): void {
    this.token = readU32(src, start);
    this.mailboxes = new Array(mailboxesOfAssured(src, start));
    for (let i = 0; i < this.mailboxes.length; i++) this.mailboxes[i] = mailboxOfAssured(src, start, i);
    this.ttl = readU32(src, start + 8);
    this.repeated = (src[start + 7] & REPEATED) !== 0;
    this.isForStandby = (src[start + 7] & FOR_STANDBY) !== 0;
    this.age = readU32(src, start + 12);
    this.offset = readU64(src, start + 16);
    const from = namesOfAssured(src, start);
    const topic = from + src[start + 5];
    this.start = topic + src[start + 6];
    this.from = this.#from.read(src, from, topic)!;
    // An empty topic bypasses the cache, so that it does not evict the last real topic.
    this.topic = topic === this.start ? '' : this.#topic.read(src, topic, this.start)!;
  }
}

/** Answers for one engine or node, gathered until the end of the cycle. */
export class StoredRecords {
  readonly bytes = new Uint8Array(ANSWER_BYTES);
  size = 0;
  /** The last answer, which the next one may extend. */
  #token = 0;
  #stored = 0;
  #code: ErrorCode | null = null;
  #next = 0;
  #count = 0;

  get isFull(): boolean {
    return this.size + STORED_SIZE > ANSWER_BYTES;
  }

  /**
   * Adds an answer for `count` frames from index `first` on. Equal answers for consecutive frames are merged.
   */
  add(token: number, stored: number, code: ErrorCode | null, first = 0, count = 1): void {
    if (
      first === this.#next &&
      first > 0 &&
      this.size > 0 &&
      token === this.#token &&
      stored === this.#stored &&
      code === this.#code
    ) {
      this.#next += count;
      this.#count += count;
      writeU16(this.bytes, this.size - 2, this.#count);
      return;
    }
    writeStoredRecord(this.bytes, this.size, token, stored, code, first, count);
    this.size += STORED_SIZE;
    this.#token = token;
    this.#stored = stored;
    this.#code = code;
    this.#next = first + count;
    this.#count = count;
  }

  clear(): void {
    this.size = 0;
  }
}

function writeStoredRecord(
  b: Uint8Array,
  o: number,
  token: number,
  stored: number,
  code: ErrorCode | null,
  first: number,
  count: number,
): void {
  writeU32(b, o, token);
  writeU16(b, o + 4, stored);
  const isOverLimit = code === 'LIMIT_REACHED';
  const reason = isOverLimit ? FULL : CODES.indexOf(code);
  b[o + 6] = reason < 0 ? UNAVAILABLE : reason;
  b[o + 7] = isOverLimit ? OVER_LIMIT : knownCount(stored);
  writeU16(b, o + 8, first);
  writeU16(b, o + 10, count);
}

export interface StoredRecord {
  token: number;
  /** Mailboxes that have the message, and how many knew its id: see `KNOWN`. */
  stored: number;
  code: ErrorCode | null;
  first: number;
  count: number;
}

export function readStoredRecord(b: Uint8Array, o: number): StoredRecord {
  const isOverLimit = b[o + 6] === FULL && b[o + 7] === OVER_LIMIT;
  return {
    token: readU32(b, o),
    stored: readU16(b, o + 4) + (isOverLimit ? 0 : KNOWN * b[o + 7]),
    code: isOverLimit ? 'LIMIT_REACHED' : CODES[b[o + 6] < CODES.length ? b[o + 6] : UNAVAILABLE],
    first: readU16(b, o + 8),
    count: readU16(b, o + 10),
  };
}

function writeU16(b: Uint8Array, o: number, value: number): void {
  b[o] = value;
  b[o + 1] = value >>> 8;
}

function readU16(b: Uint8Array, o: number): number {
  return b[o] | (b[o + 1] << 8);
}
