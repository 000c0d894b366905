/**
 * The signature of a publish frame, and the bytes that it covers. See "Signatures" in docs/implementers/protocol.md.
 * Browsers load this file, so it must not import from Node.
 */
import { EXTENSION_PREFIX, Extension, endOfExtension, findExtension } from './extensions.js';
import { Flag, OFFSET_LANE, OFFSET_PAYLOAD_SIZE, readU32 } from './frame.js';
import { writePrefix } from './outgoing-extensions.js';
import type { Body } from './task.js';
import { utf8 } from './text.js';

/** The size of an Ed25519 signature in bytes. */
export const SIGNATURE_SIZE = 64;
/** A signature adds these bytes and flags to a frame. */
export const SIGNED_EXTRA = EXTENSION_PREFIX + SIGNATURE_SIZE;
export const SIGNED_FLAGS = Flag.signed | Flag.extensions;

/** Keeps a signature that the same key made for another purpose from passing as that of a message. */
const LABEL = utf8('flowbus-message-v1');
const EVENT_LABEL = utf8('flowbus-step-v1');
const NONE = new Uint8Array(0);

/** Returns the Ed25519 signature of `data`. */
export type Sign = (data: Uint8Array) => Uint8Array;
/** Whether one key made `signature` for `data`. The signature has 64 bytes. */
export type Verify = (data: Uint8Array, signature: Uint8Array) => boolean;

/**
 * Signs `frame`, which must be complete but for a gap of SIGNED_EXTRA bytes before its payload. The frame may
 * hold only numbers for its sender and topic, so the caller names both.
 */
export function signFrame(frame: Uint8Array, from: string, topic: string, sign: Sign): void {
  const value = writePrefix(frame, payloadStart(frame) - SIGNED_EXTRA, Extension.signature, SIGNATURE_SIZE);
  frame.set(sign(signedBytes(frame, from, topic)), value);
}

/** Whether one of `keys` signed the validated `frame` for this sender and topic. */
export function isSignedBy(frame: Uint8Array, from: string, topic: string, keys: readonly Verify[]): boolean {
  const signature = extensionOf(frame, Extension.signature);
  if (signature.length !== SIGNATURE_SIZE || keys.length === 0) return false;
  const data = signedBytes(frame, from, topic);
  return keys.some((verify) => verify(data, signature));
}

/**
 * The correlation is signed, so that a reply cannot pass as the answer to another request. The reply address
 * is not, because the SDK replaces it in waiting requests when it gets a new session.
 */
function signedBytes(frame: Uint8Array, from: string, topic: string): Uint8Array {
  const fields = [LABEL, utf8(from), utf8(topic), extensionOf(frame, Extension.correlation)];
  // The upper bits of the lane byte hold the encoding.
  return joined(fields, frame[OFFSET_LANE] >>> 3, frame.subarray(payloadStart(frame)));
}

/** An ask is signed like a message on the topic of its mailbox, because the worker gets it as one. */
export function signedBytesOfAsk(from: string, topic: string, body: Body): Uint8Array {
  return signedBytesOfMessage(from, topic, undefined, body);
}

/** For a stand-in, whose signature covers the real payload. */
export function signedBytesOfMessage(
  from: string,
  topic: string,
  correlation: Uint8Array | undefined,
  { encoding, data }: Body,
): Uint8Array {
  return joined([LABEL, utf8(from), utf8(topic), correlation ?? NONE], encoding, data);
}

/** The address and the kind are signed, so that an event cannot pass as a result, or as an event of another task. */
export function signedBytesOfEvent(from: string, address: string, kind: string, body: Body): Uint8Array {
  return joined([EVENT_LABEL, utf8(from), utf8(address), utf8(kind)], body.encoding, body.data);
}

function joined(fields: readonly Uint8Array[], encoding: number, payload: Uint8Array): Uint8Array {
  const data = new Uint8Array(fields.reduce((size, field) => size + 1 + field.length, 1 + payload.length));
  let at = 0;
  for (const field of fields) {
    data[at] = field.length;
    data.set(field, at + 1);
    at += 1 + field.length;
  }
  data[at] = encoding;
  data.set(payload, at + 1);
  return data;
}

function payloadStart(frame: Uint8Array): number {
  return frame.length - readU32(frame, OFFSET_PAYLOAD_SIZE);
}

/** The value of an extension. It is empty if the frame has none. */
function extensionOf(frame: Uint8Array, type: Extension): Uint8Array {
  const start = findExtension(frame, 0, frame.length, type);
  return start < 0 ? NONE : frame.subarray(start, endOfExtension(frame, start));
}
