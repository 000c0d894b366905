import { checksumSeed, sealFrame } from '../../lib/wire/checksum.js';
import {
  HEADER_SIZE,
  OFFSET_TOPIC_ID,
  OFFSET_TOPIC_LENGTH,
  OFFSET_TOTAL,
  writeU32,
} from '../../lib/wire/frame.js';

/** A copy of a publish frame of the agent `from`, with `id` in place of its topic. */
export function byId(frame: Uint8Array, id: number, from: string): Uint8Array {
  const topicEnd = HEADER_SIZE + frame[OFFSET_TOPIC_LENGTH];
  const topic = Buffer.from(frame.subarray(HEADER_SIZE, topicEnd)).toString();
  const copy = Buffer.concat([frame.subarray(0, HEADER_SIZE), frame.subarray(topicEnd)]);
  writeU32(copy, OFFSET_TOTAL, copy.length);
  writeU32(copy, OFFSET_TOPIC_ID, id);
  copy[OFFSET_TOPIC_LENGTH] = 0;
  sealFrame(copy, 0, copy.length, checksumSeed(from, topic));
  return copy;
}
