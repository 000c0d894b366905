/**
 * The stored form of a dead letter. No frame could hold every letter, so its bytes are cut into *sheets*. Each sheet
 * is a message from the bus in a *letter box*, which is a mailbox that no agent can consume from.
 *
 *   letter  0 size of the cover (u32) · 4 the cover, as JSON · the publisher's frame · the payload, if that is in parts
 *   sheet   0 key of the letter (u64) · 8 index (u32) · 12 number of sheets (u32) · 16 bytes of the letter
 */
import { mailboxName } from '../../../lib/mailbox.js';
import {
  Encoding,
  HEADER_SIZE,
  LANE_NORMAL,
  readU32,
  readU64,
  writeU32,
  writeU64,
} from '../../../lib/wire/frame.js';
import { FrameWriter } from '../../../lib/wire/writer.js';
import type { PackedLetter } from '../../live/control/queries/letters.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import type { MailboxEntry } from '../mailbox-queue/mailbox-entry.js';

/** How the agentId of a box begins. No agent can have such a name. */
export const BOX_OWNER = '_dead-letters-';
const BOX_PREFIX = mailboxName('agent', BOX_OWNER, '');

/** A sheet with this many bytes of its letter fits into the smallest `maxPayload`. */
export const SHEET_BYTES = 15 * 1024;
const TOPIC = 'letter';
const SHEET_START = HEADER_SIZE + TOPIC.length;
const SHEET_HEADER = 16;

/** All that a letter is made of. `payload`: the bytes of a message in parts. */
export interface Contents extends Omit<PackedLetter, 'frame'> {
  readonly frame: Uint8Array;
  readonly payload: Uint8Array | null;
  /** Its publisher may have got an ack. */
  readonly isConfirmed: boolean;
}

export interface Cover extends Omit<Contents, 'frame' | 'payload'> {
  readonly number: number;
  readonly frameSize: number;
}

export interface Sheet {
  /** The same in all sheets of a letter, and unique in their box. */
  readonly key: number;
  readonly index: number;
  readonly count: number;
  readonly data: Uint8Array;
}

let frames: FrameWriter | undefined;

export function isLetterBox(mailbox: string): boolean {
  return mailbox.startsWith(BOX_PREFIX);
}

export function bytesOfLetter(number: number, { frame, payload, ...rest }: Contents): Uint8Array {
  const cover = Buffer.from(`    ${JSON.stringify({ number, frameSize: frame.length, ...rest })}`);
  writeU32(cover, 0, cover.length - 4);
  return Buffer.concat(payload === null ? [cover, frame] : [cover, frame, payload]);
}

/** The frame of one sheet of a letter. It is valid until the next call. */
export function sheetFrame(key: number, index: number, letter: Uint8Array): Uint8Array {
  const data = letter.subarray(index * SHEET_BYTES, (index + 1) * SHEET_BYTES);
  const payload = Buffer.allocUnsafe(SHEET_HEADER + data.length);
  writeU64(payload, 0, key);
  writeU32(payload, 8, index);
  writeU32(payload, 12, Math.ceil(letter.length / SHEET_BYTES));
  payload.set(data, SHEET_HEADER);
  frames ??= new FrameWriter(SHEET_START + SHEET_HEADER + SHEET_BYTES);
  return frames.publish({
    topic: TOPIC,
    sender: 0,
    from: BUS_NAME,
    lane: LANE_NORMAL,
    encoding: Encoding.bytes,
    payload,
    assured: true,
  });
}

/** Null for a client's message. A stored box may have one from the time when a node of 0.4.0 was its home. */
export function sheetOf({ from, bytes, start, end }: MailboxEntry): Sheet | null {
  const at = start + SHEET_START;
  if (from !== BUS_NAME || at + SHEET_HEADER > end) return null;
  return {
    key: readU64(bytes, at),
    index: readU32(bytes, at + 8),
    count: readU32(bytes, at + 12),
    data: bytes.subarray(at + SHEET_HEADER, end),
  };
}
