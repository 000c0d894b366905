/**
 * What a journal is made of. A segment is a file of blocks; a block is what one turn of the event loop has written:
 *
 *   block    0 length of the records (u32) · 4 CRC-32 of them (u32) · 8 records
 *   record   0 length, all of it (u32) · 4 kind (u8)
 *   message  5 lane · 6 size of the sender · 7 of the topic (0: in the frame) · 8 of the id · 9 zero · 12 mailbox (u32) · 16 offset (u64)
 *            24 stored at · 32 deadline (u64, ms since the epoch; 0: none) · 40 sender · topic · id · frame
 *   gone     8 count (u32) · 12 mailbox (u32) · 16 first offset (u64): so many messages from there on have left
 *   failed   8 failures (u32) · 12 mailbox (u32) · 16 offset (u64) · 24 the last of them, as JSON
 *   lives    12 mailbox (u32) · 16 offset (u64) · 24 what became of the message before it was replayed, as JSON
 *   taken    8 count (u32) · 12 mailbox (u32) · 16 first offset (u64) · 24 agentId of the consumer that got so many messages from there on; none: nobody
 *            has them any more. The first release skips it.
 *   mailbox  12 mailbox (u32) · 16 what it is, as JSON
 *   closed   12 mailbox (u32): it is no more
 *
 * A torn last write ends a segment: no whole block follows it. Where one follows, the disk has lost what lies before it, and each record there that
 * still looks like one is taken.
 */
import zlib from 'node:zlib';
import {
  copyBytes,
  HEADER_SIZE,
  LANE_COUNT,
  readU32,
  readU64,
  writeU32,
  writeU64,
} from '../../lib/wire/frame.js';
import { writeUtf8 } from '../../lib/wire/text.js';

// Missing in the types for Node 20, there since 20.15.
export const crc32 = (zlib as unknown as { crc32(data: Uint8Array): number }).crc32;

export const BLOCK_HEADER = 8;
/** Bytes of a block, at most: a larger one in a file is none. */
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
/** More than anybody will ever store: one that is larger was damaged, and those that follow it would not be numbers any more. */
const MAX_OFFSET = 2 ** 50;
export const SHORT_RECORD = 24;
/** The shortest of all: that a mailbox is closed. */
export const MAILBOX_RECORD = 16;
/** Every record names its mailbox here. */
export const OFFSET_MAILBOX = 12;

/** Takes the record `bytes[start, end)`. */
export type OnRecord = (bytes: Buffer, start: number, end: number) => void;

export interface StoredMessage {
  mailbox: number;
  offset: number;
  lane: number;
  from: string;
  /** '' when the frame spells it out. */
  topic: string;
  storedAt: number;
  deadline: number;
  /** The frame is `bytes[start, end)`, the id by which it is known when it is repeated `bytes[idStart, idEnd)`. */
  bytes: Uint8Array;
  start: number;
  end: number;
  idStart: number;
  idEnd: number;
}

/** One that was read. */
export interface ReadMessage extends StoredMessage {
  /** Bytes of its record. */
  stored: number;
}

/** Whoever reads a journal from its beginning. */
export interface JournalVisitor {
  onMessage(message: ReadMessage): void;
  onGone(mailbox: number, first: number, count: number): void;
  /** `text`: '' in journals of older brokers. */
  onFailed(mailbox: number, offset: number, failures: number, text: string): void;
  onLives(mailbox: number, offset: number, text: string): void;
  /** `consumer`: '' when nobody has them any more. */
  onTaken(mailbox: number, first: number, count: number, consumer: string): void;
  onMailbox(mailbox: number, text: string): void;
  onClosed(mailbox: number): void;
}

export function messageSize(from: string, topic: string, id: number, frame: number): number {
  // At most: UTF-16 units take up to three bytes.
  return MESSAGE_HEADER + 3 * (from.length + topic.length) + id + frame;
}

/** Writes the record at `o`; returns where its frame begins. The record ends with the frame. */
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

/** Writes a record of two numbers and, for `failed`, `lives` and `taken`, a text; returns its size. */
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

/** Writes what a mailbox is, or that it is no more; returns the record's size. */
export function writeMailbox(b: Buffer, o: number, type: number, mailbox: number, text: Uint8Array): number {
  const size = 16 + text.length;
  writeU32(b, o, size);
  writeU32(b, o + 4, type);
  writeU32(b, o + 8, 0);
  writeU32(b, o + 12, mailbox);
  b.set(text, o + 16);
  return size;
}

/** Tells `visitor` of the record `b[o, end)`. */
export function readRecord(b: Buffer, o: number, end: number, visitor: JournalVisitor): void {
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
      visitor.onTaken(mailbox, readU64(b, o + 16), readU32(b, o + 8), textOf(b, o, size));
      break;
    case RecordType.mailbox:
      visitor.onMailbox(mailbox, b.toString('utf8', o + 16, end));
      break;
    case RecordType.closed:
      visitor.onClosed(mailbox);
      break;
  }
}

/** Whether a record may begin at `o` of what ends at `end`, by its size and its kind. */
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
 * Reads what can be read of a part that was damaged. Messages have a checksum of their own, and are looked at by whoever
 * takes them; what says that one has left is not believed: better that it comes twice.
 */
function readDamaged(b: Buffer, start: number, end: number, onRecord: OnRecord): void {
  for (let o = start; o < end; ) {
    const next = o + (looksRight(b, o, end) ? readU32(b, o) : 0);
    // By chance a few bytes look like a record, but hardly with another one behind it.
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
    // Its checksum says nothing of what stands before the frame.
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

/** Where the block at `at` ends; 0: there is none that is whole. */
function endOfBlock(file: Buffer, at: number): number {
  const start = at + BLOCK_HEADER;
  if (start > file.length) return 0;
  const size = readU32(file, at);
  const end = start + size;
  if (size === 0 || size > MAX_BLOCK || end > file.length) return 0;
  return crc32(file.subarray(start, end)) === readU32(file, at + 4) ? end : 0;
}

/** Where the next whole block begins, from `from` on; the end of the file if there is none. Checksums are sums over much: only what looks like records is worth one. */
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

/** A copy: what is taken of it must not keep the whole file in memory. */
function partOf(file: Buffer, start: number, end: number): Buffer {
  const part = Buffer.allocUnsafeSlow(end - start);
  file.copy(part, 0, start, end);
  return part;
}

/** Reads one segment, up to where its last write was torn. Returns how many bytes that are, and how many of them were damaged. */
export function readSegment(file: Buffer, visitor: JournalVisitor): { end: number; damaged: number } {
  return walkSegment(
    file,
    (bytes, start, end) => readRecord(bytes, start, end, visitor),
    (start, end) => partOf(file, start, end),
  );
}

/** As `readSegment`, but the records stay bytes. They lie in the parts of the file that `cut` returns. */
export function walkSegment(
  file: Buffer,
  onRecord: OnRecord,
  cut: (start: number, end: number) => Buffer,
): { end: number; damaged: number } {
  let damaged = 0;
  for (let at = 0; ; ) {
    let end = at;
    // As much as lies in one piece of memory when it is written: a message keeps no more alive than it did before.
    for (let next = endOfBlock(file, at); next > 0 && (end === at || next - at <= MAX_BLOCK); ) {
      end = next;
      next = endOfBlock(file, end);
    }
    if (end > at) {
      const part = cut(at, end);
      for (let o = 0; o < part.length; ) {
        const start = o + BLOCK_HEADER;
        o = start + readU32(part, o);
        for (let record = start; record < o; record += readU32(part, record))
          onRecord(part, record, record + readU32(part, record));
      }
      at = end;
      continue;
    }
    const next = nextBlock(file, at + 1);
    if (next === file.length) return { end: at, damaged };
    const part = cut(at, next);
    readDamaged(part, BLOCK_HEADER, part.length, onRecord);
    damaged += next - at;
    at = next;
  }
}
