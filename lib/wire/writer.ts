/**
 * Builds single frames where speed does not matter: control frames, announcements, and messages from the JSON
 * protocol or the HTTP API.
 */

import { FlowbusError } from '../errors.js';
import { Seeds, sealFrame } from './checksum.js';
import type { ControlCodec, ControlKind, ControlPayloads } from './control.js';
import { EXTENSION_PREFIX, type Extension } from './extensions.js';
import {
  Encoding,
  Flag,
  FrameType,
  HEADER_SIZE,
  OFFSET_TOPIC_ID,
  OFFSET_TOPIC_LENGTH,
  OFFSET_TOTAL,
  viewOf,
  writeHeader,
  writeU32,
} from './frame.js';
import {
  extensionFlags,
  extensionsSize,
  type OutgoingExtensions,
  writeExtensions,
  writePrefix,
} from './outgoing-extensions.js';
import { utf8Size, writeUtf8 } from './text.js';

const encoder = new TextEncoder();
const NOTHING = new Uint8Array(0);

export interface MessageFields {
  /** A valid topic. The frame spells it out. */
  topic: string;
  /** Sender number, and the agentId that it stands for. */
  sender: number;
  from: string;
  lane: number;
  encoding: Encoding;
  payload: Uint8Array;
  sequence?: number;
  extensions?: OutgoingExtensions;
  /** Store the message in mailboxes. `extensions` must then have a message id. */
  assured?: boolean;
  /** Keep the message as the last value of its topic. */
  retain?: boolean;
  /** An extension of a type that readers may ignore. */
  ignorable?: { readonly type: Extension; readonly value: Uint8Array };
}

export class FrameWriter {
  readonly #maxPayload: number;
  readonly #allocate: (size: number) => Uint8Array;
  readonly #seeds = new Seeds();

  /** `maxPayload` is the size limit of a frame, in bytes. `allocate` must return zeros. */
  constructor(maxPayload: number, allocate = (size: number): Uint8Array => new Uint8Array(size)) {
    this.#allocate = allocate;
    this.#maxPayload = maxPayload;
  }

  /** Builds a publish frame. Throws PAYLOAD_TOO_LARGE, or BAD_OPTION for invalid extensions. */
  publish(message: MessageFields): Uint8Array {
    const topicSize = utf8Size(message.topic);
    const { extensions, ignorable } = message;
    const extra = extensions === undefined ? 0 : extensionsSize(extensions);
    const known = HEADER_SIZE + topicSize + extra;
    const total =
      known + (ignorable ? EXTENSION_PREFIX + ignorable.value.length : 0) + message.payload.length;
    if (total > this.#maxPayload)
      throw new FlowbusError(
        'PAYLOAD_TOO_LARGE',
        `The frame would have ${total} bytes; ${this.#maxPayload} are allowed.`,
      );
    const flags =
      (extensions === undefined ? 0 : extensionFlags(extensions)) |
      (ignorable ? Flag.extensions : 0) |
      (message.assured ? Flag.assured : 0) |
      (message.retain ? Flag.retain : 0);
    const frame = this.#allocate(total);
    writeHeader(
      viewOf(frame),
      0,
      FrameType.publish,
      flags,
      message.lane,
      message.encoding,
      total,
      message.payload.length,
      Date.now() * 1000,
      message.sequence ?? 0,
      0,
      topicSize,
      message.sender,
    );
    writeUtf8(frame, HEADER_SIZE, message.topic);
    if (extensions !== undefined && extra > 0) writeExtensions(frame, HEADER_SIZE + topicSize, extensions);
    if (ignorable)
      frame.set(ignorable.value, writePrefix(frame, known, ignorable.type, ignorable.value.length));
    frame.set(message.payload, total - message.payload.length);
    sealFrame(frame, 0, total, this.#seeds.of(message.from, message.topic));
    return frame;
  }
}

/**
 * Copies the message `src[start, end)` to the start of `out`, and replaces its topic id with `topic` (UTF-8).
 * The size changes, so the checksum is computed again from `seed`. Returns the new size, or 0 if `out` is too
 * small.
 */
export function spellOut(
  out: Uint8Array,
  src: Uint8Array,
  start: number,
  end: number,
  topic: Uint8Array,
  seed: number,
): number {
  const total = end - start + topic.length;
  if (total > out.length) return 0;
  out.set(src.subarray(start, start + HEADER_SIZE));
  out.set(topic, HEADER_SIZE);
  out.set(src.subarray(start + HEADER_SIZE, end), HEADER_SIZE + topic.length);
  writeU32(out, OFFSET_TOTAL, total);
  writeU32(out, OFFSET_TOPIC_ID, 0);
  out[OFFSET_TOPIC_LENGTH] = topic.length;
  sealFrame(out, 0, total, seed);
  return total;
}

/** Builds a control frame. `reference` pairs a request with its answer, and 0 means none. */
export function controlFrame(
  type: FrameType,
  reference: number,
  encoding: Encoding,
  payload: Uint8Array = NOTHING,
  flags = 0,
): Uint8Array {
  const frame = new Uint8Array(HEADER_SIZE + payload.length);
  frame.set(payload, HEADER_SIZE);
  return asControlFrame(frame, type, reference, encoding, flags);
}

/** Writes the header in front of a payload that `frame` already holds. */
export function asControlFrame(
  frame: Uint8Array,
  type: FrameType,
  reference: number,
  encoding: Encoding,
  flags = 0,
): Uint8Array {
  const total = frame.length;
  writeHeader(
    viewOf(frame),
    0,
    type,
    flags,
    0,
    encoding,
    total,
    total - HEADER_SIZE,
    Date.now() * 1000,
    reference,
    0,
    0,
    0,
  );
  sealFrame(frame, 0, total, 0);
  return frame;
}

/** A control frame with a structured payload. */
export function encodeControl<K extends ControlKind>(
  codec: ControlCodec,
  kind: K,
  reference: number,
  value: ControlPayloads[K],
): Uint8Array {
  return controlFrame(FrameType[kind], reference, codec.encoding, codec.encode(kind, value));
}

/** Announces that the topic id `id` stands for `topic` (UTF-8). */
export function topicAnnouncement(id: number, topic: Uint8Array): Uint8Array {
  const total = HEADER_SIZE + topic.length;
  const frame = new Uint8Array(total);
  writeHeader(viewOf(frame), 0, FrameType.topic, 0, 0, Encoding.bytes, total, 0, 0, 0, id, topic.length, 0);
  frame.set(topic, HEADER_SIZE);
  sealFrame(frame, 0, total, 0);
  return frame;
}

/** Announces that the sender number `number` stands for `agentId`. */
export function senderAnnouncement(number: number, agentId: string): Uint8Array {
  const text = encoder.encode(agentId);
  const total = HEADER_SIZE + text.length;
  const frame = new Uint8Array(total);
  writeHeader(
    viewOf(frame),
    0,
    FrameType.sender,
    0,
    0,
    Encoding.text,
    total,
    text.length,
    0,
    0,
    0,
    0,
    number,
  );
  frame.set(text, HEADER_SIZE);
  sealFrame(frame, 0, total, 0);
  return frame;
}
