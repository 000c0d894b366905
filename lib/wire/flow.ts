/** Frames of flow control by topic: the abilities of each side, and the topics that are held. PROTOCOL.md, "Credit", has the rules. */
import { sealFrame } from './checksum.js';
import { Encoding, FrameType, HEADER_SIZE, readU32, viewOf, writeHeader, writeU32 } from './frame.js';
import { controlFrame } from './writer.js';

/** Bits of an `abilities` frame. */
export const Ability = {
  /** The publisher can be held by topic. */
  topicHolds: 1,
  /** The broker takes `subscribeAs`. */
  whenSlow: 2,
  /** The node answers the question which of its agents are slow. */
  slowAgents: 4,
  /** The consumer obeys `recall`, and the node passes it on. */
  recalls: 8,
  /** The publisher hears which assured messages were duplicates. */
  duplicates: 16,
  /** The consumer says when it begins a further attempt, and runs a suspect alone. */
  confirms: 32,
  /** This side takes `clock` frames, and sends them ahead of messages with a time to live. */
  clocks: 64,
  /** The client hears after a resume how many of its messages the broker has taken. */
  taken: 128,
  /** The broker takes `draining`. */
  draining: 256,
} as const;

const NO_TOPIC = new Uint8Array(0);

export function abilitiesPayload(abilities: number): Uint8Array {
  const payload = new Uint8Array(4);
  writeU32(payload, 0, abilities);
  return payload;
}

/** Names the abilities that this side of a connection has beyond the first release. */
export function abilitiesFrame(abilities: number): Uint8Array {
  return controlFrame(FrameType.abilities, 0, Encoding.bytes, abilitiesPayload(abilities));
}

/** The bits in the payload `b[start, end)`. A newer side may send more bytes. */
export function readAbilities(b: Uint8Array, start: number, end: number): number {
  return end - start < 4 ? 0 : readU32(b, start);
}

/**
 * Asks for no more messages on `topic` (UTF-8), or ends that. Between nodes `sender` says whose messages, by the number
 * that the receiving node gave; without a topic all of them are meant.
 */
export function holdFrame(held: boolean, topic: Uint8Array = NO_TOPIC, sender = 0): Uint8Array {
  const total = HEADER_SIZE + topic.length + 1;
  const frame = new Uint8Array(total);
  const { bytes } = Encoding;
  writeHeader(viewOf(frame), 0, FrameType.hold, 0, 0, bytes, total, 1, 0, 0, 0, topic.length, sender);
  frame.set(topic, HEADER_SIZE);
  frame[total - 1] = held ? 1 : 0;
  sealFrame(frame, 0, total, 0);
  return frame;
}
