/**
 * The `abilities` frame, with which each side of a connection introduces itself. Browsers load this file.
 *
 *  offset size
 *    0     4   bits
 *    4     4   a broker's `maxMessage`
 *    8     4   the highest `replicas` in a broker's cluster
 *   12     4   the protocol number
 *
 * A side may omit words at the end, or add more.
 */
import { Encoding, FrameType, HEADER_SIZE, OFFSET_TOTAL, OFFSET_TYPE, readU32, writeU32 } from './frame.js';
import { OLDEST_PROTOCOL, PROTOCOL } from './protocol.js';
import { controlFrame } from './writer.js';

/** The optional features of a client. No bit is free, so a new feature raises PROTOCOL. */
export const Ability = {
  /** The publisher can be held by topic. */
  topicHolds: 1,
  /** The consumer obeys `recall`. */
  recalls: 8,
  /** The publisher wants to know which assured messages were duplicates. */
  duplicates: 16,
  /** The consumer confirms when it starts a retry, and runs a suspect alone. */
  confirms: 32,
  /** The client accepts `clock` frames, and sends them ahead of messages with a time to live. */
  clocks: 64,
  /** After a resume, the client wants to know how many of its messages the broker received. */
  taken: 128,
  /** The client reads `expiring`. */
  renewal: 512,
  /** The client reads `paced`. */
  pace: 2048,
  /** The client answers `checkup`. */
  checkups: 16_384,
  /** The client reads stand-ins. */
  payloads: 67_108_864,
  /** The client reads `addresses` and answers `move`. */
  addresses: 134_217_728,
  /** The worker can tell a first attempt from the mark of its job, so the home need not rewrite the mark. */
  compactTasks: 1_073_741_824,
} as const;

/** A broker always sends these bits. The SDK of 0.5.0 refuses a broker without the highest one. */
export const BROKER_BITS = 0xf5f7_434b;

/** Every SDK before 0.5.0 has these bits, and no others but `LATER_SDK_BITS`. */
const OLD_SDK_BITS = 0x4af9;
const LATER_SDK_BITS = Ability.payloads | Ability.addresses | Ability.compactTasks;

export interface Abilities {
  readonly bits: number;
  /** These two are 0 unless a broker has sent them. */
  readonly maxMessage: number;
  readonly replicas: number;
  /** 0 if the side has sent none. */
  readonly protocol: number;
}

export function abilitiesPayload(bits: number, maxMessage = 0, replicas = 0): Uint8Array {
  const payload = new Uint8Array(16);
  for (const [i, word] of [bits, maxMessage, replicas, PROTOCOL].entries()) writeU32(payload, 4 * i, word);
  return payload;
}

export function abilitiesFrame(...words: Parameters<typeof abilitiesPayload>): Uint8Array {
  return controlFrame(FrameType.abilities, 0, Encoding.bytes, abilitiesPayload(...words));
}

/** Reads the payload `b[start, end)`. */
export function readAbilities(b: Uint8Array, start: number, end: number): Abilities {
  const word = (i: number): number => (start + 4 * i + 4 <= end ? readU32(b, start + 4 * i) : 0);
  return { bits: word(0), maxMessage: word(1), replicas: word(2), protocol: word(3) };
}

/** The abilities in the frame at `at`. Null if that is no `abilities` frame. */
export function abilitiesAt(b: Uint8Array, at: number): Abilities | null {
  if (b.length < at + HEADER_SIZE || b[at + OFFSET_TYPE] !== FrameType.abilities) return null;
  return readAbilities(b, at + HEADER_SIZE, Math.min(b.length, at + readU32(b, at + OFFSET_TOTAL)));
}

/** A hand-written client may omit the protocol number too, so only the bits tell that the client is an SDK. */
export function isOldSdk({ bits, protocol }: Abilities): boolean {
  return protocol < OLDEST_PROTOCOL && (bits & ~LATER_SDK_BITS) === OLD_SDK_BITS;
}
