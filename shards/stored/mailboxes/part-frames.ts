/** The frame in which a mailbox keeps a part, and the ways to tell parts and stand-ins from other messages. */

import { checksumHolds, Seeds } from '../../../lib/wire/checksum.js';
import { type Extension, findExtension } from '../../../lib/wire/extensions.js';
import {
  Encoding,
  LANE_NORMAL,
  OFFSET_PAYLOAD_SIZE,
  OFFSET_SENDER,
  readU24,
  readU32,
  writeU32,
} from '../../../lib/wire/frame.js';
import { type InParts, SECRET_SIZE, standInOf } from '../../../lib/wire/stand-in.js';
import { isOfTask } from '../../../lib/wire/task-mark.js';
import type { FrameWriter } from '../../../lib/wire/writer.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import type { Frame } from '../marks/mark.js';

/** Its value is the secret, and the offset of the part in its payload (u32). */
const PART_EXTENSION = 130 as Extension;
const PART_TOPIC = 'part';
const seeds = new Seeds();

export function partFrame(writer: FrameWriter, secret: string, offset: number, data: Uint8Array): Uint8Array {
  const value = Buffer.alloc(SECRET_SIZE + 4, secret);
  writeU32(value, SECRET_SIZE, offset);
  return writer.publish({
    topic: PART_TOPIC,
    sender: 0,
    from: BUS_NAME,
    // The events of tasks have this lane too, so none overtakes its parts on the way to another home.
    lane: LANE_NORMAL,
    encoding: Encoding.bytes,
    payload: data,
    assured: true,
    ignorable: { type: PART_EXTENSION, value },
  });
}

export function isIntactPart(frame: Uint8Array): boolean {
  return checksumHolds(frame, 0, frame.length, seeds.of(BUS_NAME, PART_TOPIC));
}

/** The secret of a part's payload, and the part's offset in it. */
export function placeOfPart({ bytes, start, end }: Frame): { secret: string; at: number } {
  const value = findExtension(bytes, start, end, PART_EXTENSION);
  const secret = Buffer.from(bytes.buffer, bytes.byteOffset + value, SECRET_SIZE).toString('latin1');
  return { secret, at: readU32(bytes, value + SECRET_SIZE) };
}

export function dataOfPart({ bytes, start, end }: Frame): Uint8Array {
  return bytes.subarray(end - readU32(bytes, start + OFFSET_PAYLOAD_SIZE), end);
}

/** Only a home writes a part. It has the bus's sender number, which no client can use. */
export function isPart(b: Uint8Array, start: number, end: number): boolean {
  return readU24(b, start + OFFSET_SENDER) === 0 && findExtension(b, start, end, PART_EXTENSION) >= 0;
}

/** Whether the message is neither of a task, nor a stand-in, nor a part. */
export function isPlain(b: Uint8Array, start: number, end: number): boolean {
  return !isOfTask(b, start, end) && !isPart(b, start, end) && standInOf(b, start, end) === null;
}

/** The stand-in of a message whose payload is in parts, or null. */
export function inPartsOf({ bytes, start, end }: Frame): InParts | null {
  const standIn = standInOf(bytes, start, end);
  return standIn?.address === undefined ? null : standIn;
}
