/**
 * Rewrites waiting frames for a new connection. They carry the old connection's topic ids, sender number and
 * reply address, and the old session's sequence numbers. The new frames spell out their topic and are still
 * unsealed.
 */

import { decodeTopic } from '../../topics/topic.js';
import { BatchReader, Found } from '../../wire/batch.js';
import { Extension, Extensions } from '../../wire/extensions.js';
import { Flag, HEADER_SIZE, OFFSET_CHECKSUM, writeHeader } from '../../wire/frame.js';
import type { OutgoingTopic } from './outgoing-topics.js';
import { type Frames, type OutgoingBatch, takeBatch } from './send-queue.js';

export interface Rewriter {
  /** The new sender number. */
  readonly sender: number;
  /** Whether messages get new sequence numbers, in queue order. */
  readonly renumber: boolean;
  /** Microseconds since the Unix epoch. Messages that have expired by then are dropped. */
  readonly now: number;
  /** The reply address to replace and its replacement, or null. */
  readonly oldReply: Uint8Array | null;
  readonly newReply: Uint8Array | null;
  /** The topic that an id in these frames stands for. */
  textOf(id: number): string | null;
  topic(text: string): OutgoingTopic;
  /** Whether the frame is a request that its asker has aborted. It is dropped. */
  isWithdrawn(extensions: Extensions): boolean;
  /** Called for each kept frame that awaits an answer. */
  onKept(extensions: Extensions): void;
  /** Called for each frame that has expired or is too large for the new connection. */
  onDropped(reason: 'expired' | 'oversized', extensions: Extensions): void;
}

const ANY_SIZE = 0xffffffff;

/** Copies the unsent frames of `batches` into new batches of `capacity` bytes. */
export function rewriteFrames(
  batches: readonly Frames[],
  rewriter: Rewriter,
  capacity: number,
): OutgoingBatch[] {
  const reader = new BatchReader();
  const extensions = new Extensions();
  const made: OutgoingBatch[] = [];
  let target: OutgoingBatch | null = null;
  for (const batch of batches) {
    reader.open(batch.bytes, batch.sent, batch.used, ANY_SIZE);
    while (reader.next() === Found.frame) {
      const { bytes } = reader;
      if (reader.flags & Flag.extensions) {
        extensions.read(bytes, reader.extensionsStart, reader.payloadStart);
      } else extensions.clear();
      const ttl = extensions.ttl;
      if (ttl !== null && rewriter.now - reader.timestamp > ttl * 1000) {
        rewriter.onDropped('expired', extensions);
        continue;
      }
      if (reader.flags & Flag.wantsReply && rewriter.isWithdrawn(extensions)) continue;
      const topic = topicOf(reader, rewriter);
      const reply = replaces(bytes, extensions, rewriter.oldReply) ? rewriter.newReply : null;
      const size = sizeOf(reader, extensions, topic, reply);
      if (size > capacity) {
        rewriter.onDropped('oversized', extensions);
        continue;
      }
      if (target === null || target.used + size > capacity) {
        target = takeBatch(capacity);
        made.push(target);
      }
      writeFrame(target, size, reader, extensions, topic, reply, rewriter);
      if (reader.flags & (Flag.wantsReply | Flag.assured)) rewriter.onKept(extensions);
    }
  }
  return made;
}

function topicOf(reader: BatchReader, rewriter: Rewriter): OutgoingTopic {
  const start = reader.topicStart;
  const text =
    reader.topicId === 0
      ? decodeTopic(reader.bytes, start, start + reader.topicLength)
      : rewriter.textOf(reader.topicId);
  // Cannot happen: the SDK spells out waiting frames before it forgets an id.
  if (text === null) throw new RangeError(`topic id ${reader.topicId} has no text`);
  return rewriter.topic(text);
}

function replaces(bytes: Uint8Array, extensions: Extensions, old: Uint8Array | null): boolean {
  if (old === null || !extensions.has(Extension.replyTo)) return false;
  const start = extensions.startOf(Extension.replyTo);
  if (extensions.endOf(Extension.replyTo) - start !== old.length) return false;
  return old.every((byte, i) => bytes[start + i] === byte);
}

function sizeOf(
  reader: BatchReader,
  extensions: Extensions,
  topic: OutgoingTopic,
  reply: Uint8Array | null,
): number {
  const size = reader.end - reader.start - reader.topicLength + topic.bytes.length;
  if (reply === null) return size;
  return size + reply.length - (extensions.endOf(Extension.replyTo) - extensions.startOf(Extension.replyTo));
}

function writeFrame(
  target: OutgoingBatch,
  size: number,
  reader: BatchReader,
  extensions: Extensions,
  topic: OutgoingTopic,
  reply: Uint8Array | null,
  rewriter: Rewriter,
): void {
  const from = reader.bytes;
  const to = target.bytes;
  const o = target.used;
  writeHeader(
    target.view,
    o,
    reader.type,
    reader.flags,
    reader.lane,
    reader.encoding,
    size,
    reader.payloadSize,
    reader.timestamp,
    rewriter.renumber ? topic.next(reader.lane) : reader.sequence,
    0,
    topic.bytes.length,
    rewriter.sender,
  );
  let at = o + HEADER_SIZE;
  to.set(topic.bytes, at);
  at += topic.bytes.length;
  let rest = reader.extensionsStart;
  if (reply !== null) {
    const start = extensions.startOf(Extension.replyTo);
    // Copy up to the value, then overwrite its size field in the two bytes before it.
    to.set(from.subarray(rest, start), at);
    at += start - rest;
    to[at - 2] = reply.length;
    to[at - 1] = reply.length >>> 8;
    to.set(reply, at);
    at += reply.length;
    rest = extensions.endOf(Extension.replyTo);
  }
  to.set(from.subarray(rest, reader.end), at);
  target.view.setUint32(o + OFFSET_CHECKSUM, topic.seed, true);
  target.add(size, reader.flags);
}
