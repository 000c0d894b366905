/** Turns delivered frames into the JSON objects of the JSON protocol and of event streams. */
import { BatchReader, Found } from '../../../lib/wire/batch.js';
import { DeliveryReader } from '../../../lib/wire/delivery.js';
import { Extensions } from '../../../lib/wire/extensions.js';
import { Flag, LANES } from '../../../lib/wire/frame.js';
import { dataOf, type JsonAnswer, type JsonContent } from '../../../lib/wire/json.js';
import { type Past, PastKind, readPast } from '../../../lib/wire/past.js';
import { standInOf } from '../../../lib/wire/stand-in.js';
import { markOf } from '../../../lib/wire/task-mark.js';
import { readUtf8, textOrHex, toHex } from '../../../lib/wire/text.js';
import type { Exchange } from '../../live/routing/exchange.js';
import { contentOf, unpackedSizeOf } from '../../stored/payloads/json-content.js';

export type JsonMessageOut = Extract<JsonAnswer, { op: 'message' }>;

/** The `ref` field of an answer. It is left out if the operation had none. */
export function refOf(reference: number): { ref?: number } {
  return reference === 0 ? {} : { ref: reference };
}

/** An operation or an answer whose payload follows it as raw bytes. */
export function binaryMessage(text: string, raw: Uint8Array): Buffer {
  return Buffer.concat([Buffer.from(`${text}\n`), raw]);
}

/** Bytes of frames that become JSON for one connection in one cycle. Each message costs a few microseconds. */
export const TEXT_CYCLE_BYTES = 4096;

/** The bytes that messages have unpacked to since the last `cycleBytesAfter`. */
let unpacked = 0;

/**
 * Call it after a chunk of `size` bytes has become JSON. Returns the connection's next `cycleBytes`. That allowance counts
 * frames, and a packed frame can be hundreds of times as much work as its size says.
 */
export function cycleBytesAfter(size: number): number {
  const bytes = Math.ceil((TEXT_CYCLE_BYTES * size) / (size + unpacked));
  unpacked = 0;
  return bytes;
}

const extensions = new Extensions();
/** Reads the message inside a `deliver` or `past` frame. */
const inner = new BatchReader();
const delivery = new DeliveryReader();

/** The message in the `deliver` frame at `reader`, or null if the frame is malformed. */
export function deliveredOf(
  reader: BatchReader,
  nameOf?: (mailbox: number) => string | undefined,
): JsonMessageOut | null {
  const { bytes, payloadStart, end } = reader;
  if (!delivery.read(bytes, payloadStart, end)) return null;
  inner.open(bytes, delivery.start, end, end - delivery.start);
  if (inner.next() !== Found.frame) return null;
  const topic =
    delivery.topic === '' ? readUtf8(bytes, inner.topicStart, inner.extensionsStart) : delivery.topic;
  const { mailbox, offset, attempt, repeated, lease } = delivery;
  const redelivered = Math.max(attempt - 1, repeated ? 1 : 0);
  const message = toJson(topic, delivery.from, inner, nameOf?.(mailbox));
  const mark = markOf(bytes, inner.start, inner.end);
  if (mark !== null) Object.assign(message, { task: mark.task, run: mark.run });
  // A spread of the message would take several times as long.
  return Object.assign(message, { mailbox, offset, attempt, redelivered, lease });
}

/** The live message at `reader`, or null if this shard has forgotten its topic or sender. */
export function messageOf(exchange: Exchange, reader: BatchReader): JsonMessageOut | null {
  const topic = exchange.topicIds.textAt(reader.bytes, reader.start);
  const from = exchange.senderTextOf(reader.bytes, reader.start);
  return topic === null || from === null ? null : toJson(topic, from, reader);
}

/** The content of the `past` frame at `outer`, or null if the frame is malformed. */
export function pastOf(outer: BatchReader): Past | null {
  return readPast(outer.bytes, outer.payloadStart, outer.end);
}

/** The replayed or retained message in `bytes`, or null if it is malformed. */
export function pastMessageOf(bytes: Uint8Array, past: Past | null): JsonMessageOut | null {
  if (past === null) return null;
  inner.open(bytes, past.start, past.end, past.end - past.start);
  if (inner.next() !== Found.frame) return null;
  const message = toJson(past.topic, past.from, inner);
  if (past.kind === PastKind.retained) message.retained = true;
  else message.replayed = true;
  return message;
}

/** `mailbox` is the name of the mailbox that delivers the message, if one does. */
function toJson(topic: string, from: string, reader: BatchReader, mailbox?: string): JsonMessageOut {
  const standIn = standInOf(reader.bytes, reader.start, reader.end);
  unpacked += unpackedSizeOf(standIn);
  const { data, encoding, payload, error }: JsonContent =
    standIn === null
      ? dataOf(reader.encoding, reader.bytes, reader.payloadStart, reader.end)
      : contentOf(standIn, mailbox);
  const message: JsonMessageOut = {
    op: 'message',
    topic,
    from,
    data,
    timestamp: reader.timestamp,
    sequence: reader.sequence,
    priority: LANES[reader.lane],
  };
  if (encoding !== undefined) message.encoding = encoding;
  if (payload !== undefined) message.payload = payload;
  if (error !== undefined) message.error = error;
  if ((reader.flags & Flag.extensions) === 0) return message;
  if (extensions.read(reader.bytes, reader.extensionsStart, reader.payloadStart) !== null) return message;
  const { messageId, key, headers, traceparent, replyTo, correlationHex, signature } = extensions;
  if (messageId !== null) message.id = textOrHex(messageId);
  if (key !== null) message.key = key;
  if (headers !== null) message.headers = headers;
  if (traceparent !== null) message.traceparent = traceparent;
  if (replyTo !== null) message.replyTo = replyTo;
  if (correlationHex !== null) message.correlation = correlationHex;
  if (signature !== null) message.signature = toHex(signature);
  return message;
}
