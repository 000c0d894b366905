/**
 * The extension that goes with a `messageId` which a user has chosen. A mailbox cannot read a large or an encrypted
 * payload, so the sender or its door tells it what the id stands for. Browsers load this file.
 *
 *    0  4  the digest of the topic and the payload
 *    4  1  1 if nobody has chosen the sender's name, see `ownerOfMessageIds`
 */
import { seedOn } from './checksum.js';
import { type Extension, endOfExtension, findExtension } from './extensions.js';
import { writeU32 } from './frame.js';
import { isGeneratedId } from './task-ids.js';
import { utf8 } from './text.js';

export const NAMING_EXTENSION = 131 as Extension;
export const OFFSET_IS_UNNAMED = 4;
const SIZE = 5;

export function isChosenMessageId(id: string | Uint8Array | null | undefined): boolean {
  return id != null && !(typeof id === 'string' && isGeneratedId(id));
}

/** The value of the extension. `digest` is that of the payload. */
export function namingOf(topic: string, digest: number, hasChosenName: boolean): Uint8Array {
  const value = new Uint8Array(SIZE);
  writeU32(value, 0, seedOn(digest, utf8(topic)));
  value[OFFSET_IS_UNNAMED] = Number(!hasChosenName);
  return value;
}

/** The start of the value in the frame `b[start, end)`, or -1. */
export function findNaming(b: Uint8Array, start: number, end: number): number {
  const at = findExtension(b, start, end, NAMING_EXTENSION);
  return at >= 0 && endOfExtension(b, at) - at >= SIZE ? at : -1;
}
