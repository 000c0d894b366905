/**
 * The format of a journal, version 1. A segment is a file of blocks. A block holds records that one cycle of
 * the event loop wrote. The numbers below are byte offsets.
 *
 *   block    0 length of the records (u32) · 4 their CRC-32 (u32) · 8 records
 *   record   0 total length (u32) · 4 type (u8), one of the following
 *
 *   message  5 lane · 6 sender length · 7 topic length (0: the topic is in the frame) · 8 id length · 9 zero
 *            12 mailbox (u32) · 16 offset (u64) · 24 stored at (u64, ms since the epoch)
 *            32 deadline (u64, ms since the epoch; 0: none) · 40 sender · topic · id · frame
 *   gone     8 count (u32) · 12 mailbox (u32) · 16 first offset (u64). These messages have left.
 *   failed   8 failures (u32) · 12 mailbox (u32) · 16 offset (u64) · 24 the last failure, as JSON
 *   lives    12 mailbox (u32) · 16 offset (u64) · 24 the earlier lives of a replayed message, as JSON
 *   taken    5 is 1 if tasks among them may have begun without an event. Only releases up to 0.5.0 set it.
 *            8 count (u32) · 12 mailbox (u32) · 16 first offset (u64) · 24 agentId of the consumer that got
 *            these messages (empty: they were given back).
 *   mailbox  12 mailbox (u32) · 16 its description, as JSON
 *   closed   12 mailbox (u32). The mailbox was removed.
 *
 * A bad block with no valid block after it is a torn write, and ends the segment. A bad block before a valid
 * one is disk damage, unless a sector of it is still padding (padding.ts). From a damaged block, the reader salvages
 * the messages and mailbox records that still look intact. A node with copies salvages nothing, because a changed epoch or
 * deadline would spread to the other nodes.
 */
import { crc32OfBytes } from '../../../lib/wire/checksum.js';
import {
  copyBytes,
  HEADER_SIZE,
  LANE_COUNT,
  readU32,
  readU64,
  writeU32,
  writeU64,
} from '../../../lib/wire/frame.js';
import { writeUtf8 } from '../../../lib/wire/text.js';
import { hasUnwrittenSector, isPadding } from './padding.js';

export const BLOCK_HEADER = 8;
/** The largest valid block, in bytes. */
export const MAX_BLOCK = 256 * 1024;
export const RecordType = {
  message: 1,
  gone: 2,
  failed: 3,
  mailbox: 4,
  closed: 5,
  lives: 6,
  taken: 7,
} as const;
const LAST_TYPE = Math.max(...Object.values(RecordType));

const MESSAGE_HEADER = 40;
/**
 * No mailbox ever reaches this offset. A larger one is damaged, and the offsets after it would lose
 * precision.
 */
const MAX_OFFSET = 2 ** 50;
export const SHORT_RECORD = 24;
/** In a `taken` record. */
const OFFSET_BEGUN = 5;
/** The size of the shortest record, `closed`, and of the header of `mailbox`. */
export const MAILBOX_RECORD = 16;
/** The position of the mailbox number in every record. */
export const OFFSET_MAILBOX = 12;
/** The position of the offset in the record of a message. */
export const OFFSET_OFFSET = 16;

/** Receives the record `bytes[start, end)`. */
export type OnRecord = (bytes: Buffer, start: number, end: number) => void;

export interface StoredMessage {
  mailbox: number;
  offset: number;
  lane: number;
  from: string;
  /** Empty if the frame contains the topic. */
  topic: string;
  storedAt: number;
  deadline: number;
  /**
   * The frame is `bytes[start, end)`. The message id, used to detect duplicates, is `bytes[idStart, idEnd)`.
   */
  bytes: Uint8Array;
  start: number;
  end: number;
  idStart: number;
  idEnd: number;
}

/** A message read from a journal. */
export interface ReadMessage extends StoredMessage {
  /** Bytes of its record. */
  stored: number;
}

/** Receives the records of a journal, in order. */
export interface JournalVisitor {
  onMessage(message: ReadMessage): void;
  onGone(mailbox: number, first: number, count: number): void;
  /** `text` is empty in journals of older brokers. */
  onFailed(mailbox: number, offset: number, failures: number, text: string): void;
  onLives(mailbox: number, offset: number, text: string): void;
  /** `consumer` is empty if the messages were given back. */
  onTaken(mailbox: number, first: number, count: number, consumer: string, hasBegun: boolean): void;
  onMailbox(mailbox: number, text: string): void;
  onClosed(mailbox: number): void;
}

export function messageSize(from: string, topic: string, id: number, frame: number): number {
  // An upper bound: a UTF-16 unit takes up to three bytes.
  return MESSAGE_HEADER + 3 * (from.length + topic.length) + id + frame;
}

/** Writes the record at `o` and returns where its frame begins. The record ends with the frame. */
export function writeMessage(b: Buffer, o: number, message: StoredMessage): number {
  let at = o + MESSAGE_HEADER;
  const from = writeUtf8(b, at, message.from) - at;
  at += from;
  const topic = writeUtf8(b, at, message.topic) - at;
  at += topic;
  const id = message.idEnd - message.idStart;
  for (let i = 0; i < id; i++) b[at + i] = message.bytes[message.idStart + i];
  at += id;
  copyBytes(message.bytes, message.start, message.end, b, at);
  writeU32(b, o, at + message.end - message.start - o);
  b[o + 4] = RecordType.message;
  b[o + 5] = message.lane;
  b[o + 6] = from;
  b[o + 7] = topic;
  b[o + 8] = id;
  b[o + 9] = 0;
  b[o + 10] = 0;
  b[o + 11] = 0;
  writeU32(b, o + 12, message.mailbox);
  writeU64(b, o + 16, message.offset);
  writeU64(b, o + 24, message.storedAt);
  writeU64(b, o + 32, Number.isFinite(message.deadline) ? message.deadline : 0);
  return at;
}

/** Writes a `gone`, `failed`, `lives` or `taken` record and returns its size. */
export function writeShort(
  b: Buffer,
  o: number,
  type: number,
  mailbox: number,
  offset: number,
  n: number,
  text: Uint8Array | null = null,
): number {
  const size = SHORT_RECORD + (text?.length ?? 0);
  writeU32(b, o, size);
  writeU32(b, o + 4, type);
  writeU32(b, o + 8, n);
  writeU32(b, o + 12, mailbox);
  writeU64(b, o + 16, offset);
  if (text !== null) b.set(text, o + SHORT_RECORD);
  return size;
}

/** Writes a `mailbox` or `closed` record and returns its size. */
export function writeMailbox(b: Buffer, o: number, type: number, mailbox: number, text: Uint8Array): number {
  const size = 16 + text.length;
  writeU32(b, o, size);
  writeU32(b, o + 4, type);
  writeU32(b, o + 8, 0);
  writeU32(b, o + 12, mailbox);
  b.set(text, o + 16);
  return size;
}

/** Passes the record `b[o, end)` to `visitor`. */
function readRecord(b: Buffer, o: number, end: number, visitor: JournalVisitor): void {
  const size = end - o;
  const mailbox = readU32(b, o + OFFSET_MAILBOX);
  switch (b[o + 4]) {
    case RecordType.message:
      readMessage(b, o, end, mailbox, visitor);
      break;
    case RecordType.gone:
      visitor.onGone(mailbox, readU64(b, o + 16), readU32(b, o + 8));
      break;
    case RecordType.failed:
      visitor.onFailed(mailbox, readU64(b, o + 16), readU32(b, o + 8), textOf(b, o, size));
      break;
    case RecordType.lives:
      visitor.onLives(mailbox, readU64(b, o + 16), textOf(b, o, size));
      break;
    case RecordType.taken:
      visitor.onTaken(
        mailbox,
        readU64(b, o + 16),
        readU32(b, o + 8),
        textOf(b, o, size),
        b[o + OFFSET_BEGUN] === 1,
      );
      break;
    case RecordType.mailbox:
      visitor.onMailbox(mailbox, b.toString('utf8', o + 16, end));
      break;
    case RecordType.closed:
      visitor.onClosed(mailbox);
      break;
  }
}

/** Whether the size and type at `o` are plausible for a record that ends by `end`. */
function looksRight(b: Buffer, o: number, end: number): boolean {
  if (o + MAILBOX_RECORD > end) return false;
  const size = readU32(b, o);
  const type = b[o + 4];
  if (size < MAILBOX_RECORD || o + size > end || type < RecordType.message || type > LAST_TYPE) return false;
  if (type !== RecordType.message) return b[o + 5] === 0 && b[o + 6] === 0 && b[o + 7] === 0;
  return (
    b[o + 9] === 0 &&
    b[o + 10] === 0 &&
    b[o + 11] === 0 &&
    MESSAGE_HEADER + b[o + 6] + b[o + 7] + b[o + 8] <= size &&
    readU64(b, o + 16) <= MAX_OFFSET
  );
}

/**
 * Salvages messages and mailbox records from a damaged part. Each message has its own checksum, which
 * a restore verifies. A `gone` record here is ignored, because delivering a message twice is better than
 * losing it.
 */
function readDamaged(b: Buffer, start: number, end: number, onRecord: OnRecord): void {
  for (let o = start; o < end;) {
    const next = o + (looksRight(b, o, end) ? readU32(b, o) : 0);
    // Random bytes can look like one record, but hardly like two in a row.
    if (
      next === o ||
      !(next === end || looksRight(b, next, end) || looksRight(b, next + BLOCK_HEADER, end))
    ) {
      o++;
      continue;
    }
    const names = MESSAGE_HEADER + b[o + 6] + b[o + 7] + b[o + 8];
    const isMessage = b[o + 4] === RecordType.message && o + names + HEADER_SIZE <= next;
    if ((isMessage || b[o + 4] === RecordType.mailbox) && next - o <= MAX_BLOCK) onRecord(b, o, next);
    o = next;
  }
}

function textOf(b: Buffer, o: number, size: number): string {
  return b.toString('utf8', o + SHORT_RECORD, o + size);
}

function readMessage(b: Buffer, o: number, end: number, mailbox: number, visitor: JournalVisitor): void {
  const from = o + MESSAGE_HEADER;
  const topic = from + b[o + 6];
  const id = topic + b[o + 7];
  const start = id + b[o + 8];
  visitor.onMessage({
    mailbox,
    offset: readU64(b, o + 16),
    // The frame's checksum does not cover these fields, so clamp them.
    lane: Math.min(b[o + 5], LANE_COUNT - 1),
    from: b.toString('utf8', from, topic),
    topic: b.toString('utf8', topic, id),
    storedAt: Math.min(readU64(b, o + 24), Number.MAX_SAFE_INTEGER),
    deadline: readU64(b, o + 32) || Number.POSITIVE_INFINITY,
    bytes: b,
    start,
    end,
    idStart: id,
    idEnd: start,
    stored: end - o,
  });
}

/** Returns the end of the block at `at`, or 0 if there is no valid block. */
function endOfBlock(file: Buffer, at: number): number {
  const start = at + BLOCK_HEADER;
  if (start > file.length) return 0;
  const size = readU32(file, at);
  const end = start + size;
  if (size === 0 || size > MAX_BLOCK || end > file.length) return 0;
  return crc32OfBytes(file.subarray(start, end)) === readU32(file, at + 4) ? end : 0;
}

/**
 * Returns the start of the next valid block from `from` on, or the end of the file. A checksum is expensive,
 * so it is computed only for bytes that look like records.
 */
function nextBlock(file: Buffer, from: number): number {
  for (let at = from; at + BLOCK_HEADER + MAILBOX_RECORD <= file.length; at++) {
    const size = readU32(file, at);
    if (size < MAILBOX_RECORD || size > MAX_BLOCK) continue;
    const end = at + BLOCK_HEADER + size;
    let o = at + BLOCK_HEADER;
    while (o < end && looksRight(file, o, end)) o += readU32(file, o);
    if (o === end && endOfBlock(file, at) > 0) return at;
  }
  return file.length;
}

/** Returns a copy, so that a restored message does not keep the whole file in memory. */
function partOf(file: Buffer, start: number, end: number): Buffer {
  const part = Buffer.allocUnsafeSlow(end - start);
  file.copy(part, 0, start, end);
  return part;
}

/** The positions of the records of messages. It checks no checksum, and ends at the first record that looks wrong. */
export function* messagesIn(file: Buffer): Generator<number> {
  for (let block = 0; block + BLOCK_HEADER < file.length;) {
    const end = Math.min(file.length, block + BLOCK_HEADER + readU32(file, block));
    for (let o = block + BLOCK_HEADER; o < end; o += readU32(file, o)) {
      const size = readU32(file, o);
      if (!(size >= MAILBOX_RECORD && o + size <= end)) return;
      if (file[o + 4] === RecordType.message) yield o;
    }
    block = end;
  }
}

export interface SegmentRead {
  /** The end of the last block that counts. */
  readonly end: number;
  /** The unreadable bytes before `end`. */
  readonly damaged: number;
  /** The bytes behind `end`, unless all are padding. */
  readonly torn: number;
}

/** Reads one segment, up to a torn write. The messages lie in `mapped`, if that is a mapping of the same file. */
export function readSegment(
  file: Buffer,
  visitor: JournalVisitor,
  mapped: Buffer | null = null,
  salvages = true,
): SegmentRead {
  return walkSegment(
    file,
    (bytes, start, end) => readRecord(bytes, start, end, visitor),
    (start, end) => mapped?.subarray(start, end) ?? partOf(file, start, end),
    salvages,
  );
}

/** Like `readSegment`, but passes records as bytes. They lie in the buffers that `cut` returns. */
export function walkSegment(
  file: Buffer,
  onRecord: OnRecord,
  cut: (start: number, end: number) => Buffer,
  salvages = true,
): SegmentRead {
  let damaged = 0;
  for (let at = 0; ;) {
    let end = at;
    // A part is no larger than a write buffer, so a message pins no more memory than before the restart.
    for (let next = endOfBlock(file, at); next > 0 && (end === at || next - at <= MAX_BLOCK);) {
      end = next;
      next = endOfBlock(file, end);
    }
    if (end > at) {
      const part = cut(at, end);
      for (let o = 0; o < part.length;) {
        const start = o + BLOCK_HEADER;
        o = start + readU32(part, o);
        for (let record = start; record < o; record += readU32(part, record))
          onRecord(part, record, record + readU32(part, record));
      }
      at = end;
      continue;
    }
    if (isPadding(file.subarray(at))) return { end: at, damaged, torn: 0 };
    const next = nextBlock(file, at + 1);
    if (next === file.length || hasUnwrittenSector(file, at, next))
      return { end: at, damaged, torn: file.length - at };
    if (salvages) readDamaged(cut(at, next), BLOCK_HEADER, next - at, onRecord);
    damaged += next - at;
    at = next;
  }
}
