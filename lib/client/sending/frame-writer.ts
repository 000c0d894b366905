/**
 * Writes one message at a time as a frame: first `measure`, then `write`. Until its batch is sent, a frame carries
 * only the seed of its checksum, which is derived from its sender and topic.
 */
import {
  ANSWERED_FLAGS,
  Flag,
  FrameType,
  HEADER_SIZE,
  OFFSET_CHECKSUM,
  writeHeader,
} from '../../wire/frame.js';
import { extensionFlags, extensionsSize, writeExtensions } from '../../wire/outgoing-extensions.js';
import {
  SIGNED_EXTRA,
  SIGNED_FLAGS,
  type Sign,
  signedBytesOfMessage,
  signFrame,
} from '../../wire/signature.js';
import type { Body as Encoded } from '../../wire/task.js';
import { Clock } from '../clock.js';
import type { Line } from '../connection/line.js';
import { contextOfMessage, type Encryption } from '../encryption/encryption.js';
import type { WriteOptions } from '../message-options.js';
import { Body, encodePayload, type Payload } from '../payload.js';
import type { Keyring } from '../signing/keyring.js';
import type { OutgoingTopic } from './outgoing-topics.js';
import type { OutgoingBatch } from './send-queue.js';

export class FrameWriter {
  /** How many of the written messages await an answer. */
  answered = 0;
  readonly encryption: Encryption;
  /** The age of a frame must be read from the clock that stamped it. */
  readonly clock = new Clock();
  /** These three describe the message that was measured last. */
  payloadSize = 0;
  private extensionSize = 0;
  private flags = 0;
  private timestamp = 0;
  private readonly body = new Body();
  private readonly agentId: string;
  private readonly sign: Sign | null;
  private readonly line: Line;

  constructor(agentId: string, { sign, encryption }: Keyring, line: Line) {
    this.agentId = agentId;
    this.sign = sign;
    this.encryption = encryption;
    this.line = line;
  }

  encrypted(topic: string, payload: Payload, flags: number): Payload {
    const { bytes, encoding } = encodePayload(payload);
    // The broker clears a last value only for an empty payload.
    if (bytes.length === 0 && (flags & Flag.retain) !== 0) return payload;
    const context = contextOfMessage(this.agentId, topic);
    return this.encryption.encrypt({ encoding, data: bytes }, context).data;
  }

  /** Returns the size of the frame without its topic. Throws BAD_OPTION. */
  measure(payload: Payload, flags: number, extensions: WriteOptions | null): number {
    const payloadSize = this.body.measure(payload);
    this.payloadSize = payloadSize;
    this.extensionSize = extensions === null ? 0 : extensionsSize(extensions);
    this.flags = this.extensionSize === 0 ? flags : flags | extensionFlags(extensions!);
    if (this.signs(extensions)) {
      this.extensionSize += SIGNED_EXTRA;
      this.flags |= SIGNED_FLAGS;
    }
    return HEADER_SIZE + this.extensionSize + payloadSize;
  }

  /** The frames that follow get the present time. */
  stamp(): void {
    this.timestamp = this.clock.now();
  }

  /** Appends the measured message to `batch`. With `id` 0, the frame spells out its topic. */
  write(
    batch: OutgoingBatch,
    topic: OutgoingTopic,
    id: number,
    lane: number,
    sequence: number,
    extensions: WriteOptions | null,
  ): void {
    const { body, flags, extensionSize, payloadSize } = this;
    const topicLength = id === 0 ? topic.size : 0;
    const total = HEADER_SIZE + topicLength + extensionSize + payloadSize;
    const b = batch.bytes;
    const o = batch.used;
    let at = o + HEADER_SIZE;
    if (topicLength > 0) {
      const text = topic.bytes;
      for (let i = 0; i < topicLength; i++) b[at + i] = text[i];
      at += topicLength;
    }
    if (extensions !== null && extensionSize > 0) writeExtensions(b, at, extensions);
    body.write(b, at + extensionSize);
    writeHeader(
      batch.view,
      o,
      FrameType.publish,
      flags,
      lane,
      body.encoding,
      total,
      payloadSize,
      this.timestamp,
      sequence,
      id,
      topicLength,
      this.line.sender,
    );
    if (this.signs(extensions)) signFrame(b.subarray(o, o + total), this.agentId, topic.text, this.sign!);
    batch.view.setUint32(o + OFFSET_CHECKSUM, topic.seed, true);
    batch.add(total, flags);
    if ((flags & ANSWERED_FLAGS) !== 0) this.answered++;
  }

  /** Instead of `write`: returns a copy of the measured `payload`. */
  take(payload: Payload): Encoded {
    const data = this.body.take(payload);
    return { encoding: this.body.encoding, data };
  }

  /** The signature of a payload that leaves outside its frame. Undefined if the agent does not sign. */
  signatureOf(topic: string, { correlation }: WriteOptions, body: Encoded): Uint8Array | undefined {
    return this.sign?.(signedBytesOfMessage(this.agentId, topic, correlation, body));
  }

  /** A stand-in brings the signature of its real payload. */
  private signs(extensions: WriteOptions | null): boolean {
    return this.sign !== null && extensions?.standIn === undefined;
  }
}
