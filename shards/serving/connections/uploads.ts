/** Takes in the payloads of HTTP and JSON clients. The broker makes the stand-ins for them, as the SDK does itself. */
import type { Identity } from '../../../lib/security/identity.js';
import { derivedNameOf } from '../../../lib/security/names.js';
import { digestOfContent } from '../../../lib/wire/content.js';
import { DELIVERY_MARGIN } from '../../../lib/wire/delivery.js';
import { isEncrypted } from '../../../lib/wire/encrypted.js';
import { Encoding, HEADER_SIZE } from '../../../lib/wire/frame.js';
import { namingOf } from '../../../lib/wire/message-naming.js';
import { extensionsSize } from '../../../lib/wire/outgoing-extensions.js';
import { noticeOf, type PayloadInfo, STAND_IN_BODY, standInValue } from '../../../lib/wire/stand-in.js';
import { type Body, TASK_MARGIN } from '../../../lib/wire/task.js';
import type { PayloadClient, Payloads } from '../../stored/payloads/payloads.js';
import type { ConnectionContext } from './context.js';
import type { UnframedMessage } from './framer.js';

/** A payload that has arrived whole. */
export interface Upload {
  readonly encoding: Encoding;
  readonly bytes: Uint8Array;
  /** Given if the bytes are packed. */
  readonly unpackedSize?: number | undefined;
}

/** Undefined if the door cannot read the payload. Its sender may then pass a digest of its own. */
export function digestOfUpload({ encoding, bytes, unpackedSize }: Upload): number | undefined {
  const isUnreadable = unpackedSize !== undefined || isEncrypted(encoding, bytes);
  return isUnreadable ? undefined : digestOfContent({ encoding, data: bytes });
}

/** The extension for a message whose id its sender has chosen. */
export function namingFor(
  { name, owner, subject }: Identity,
  topic: string,
  digest: number | undefined,
): Uint8Array | undefined {
  const isOfSubject = owner !== undefined || (subject !== undefined && name === derivedNameOf(subject));
  return digest === undefined ? undefined : namingOf(topic, digest, !isOfSubject);
}

/** The largest payload that travels in the frame of this message. */
export function roomFor(
  { topic, extensions }: Pick<UnframedMessage, 'topic' | 'extensions'>,
  maxPayload: number,
): number {
  const margin = extensions.messageId === undefined ? 0 : DELIVERY_MARGIN;
  return maxPayload - margin - HEADER_SIZE - Buffer.byteLength(topic) - extensionsSize(extensions);
}

/** Options that leave no room are refused later, as for any message. */
export function fits({ bytes, unpackedSize }: Upload, room: number): boolean {
  return unpackedSize === undefined && bytes.length <= Math.max(room, 0);
}

/**
 * Reserves room for a payload that is about to arrive, and returns the function that releases it. Throws
 * PAYLOAD_TOO_LARGE or POOL_FULL, and RATE_LIMITED if the client has not yet paid for its earlier bytes.
 */
export function reserve(
  { payloads, limiter }: ConnectionContext,
  { name, rights }: PayloadClient,
  length: number,
): () => void {
  payloads.check(length);
  if (rights !== undefined) limiter.charge(rights, 'bytes', 0);
  return payloads.pool.reserve(name, length);
}

/** A payload in the pool, and its sender's hold on it. */
export class Pooled {
  /** The value of the extension. */
  readonly standIn: Uint8Array;
  readonly notice: Uint8Array;
  readonly #payloads: Payloads;
  readonly #client: PayloadClient;
  readonly #address: string;

  /** Throws POOL_FULL or PAYLOAD_TOO_LARGE. */
  constructor({ payloads }: ConnectionContext, client: PayloadClient, upload: Upload) {
    const { encoding, bytes, unpackedSize } = upload;
    const { length } = bytes;
    const info: PayloadInfo = { encoding, length, size: unpackedSize ?? length, isPacked: !!unpackedSize };
    payloads.check(info.size);
    this.#payloads = payloads;
    this.#client = client;
    this.#address = payloads.pool.add(client.name, info, bytes);
    this.standIn = standInValue({ ...info, address: this.#address });
    this.notice = noticeOf(info);
  }

  /** Readies the payload for the receivers of a message. Rejects with the errors of an assured publish. */
  share({ topic, lane, extensions }: Pick<UnframedMessage, 'topic' | 'lane' | 'extensions'>): Promise<void> {
    const assured = extensions.messageId !== undefined;
    const audience = { topic, lane, assured, delayed: extensions.delay !== undefined };
    return this.#payloads.share(this.#client, this.#address, audience);
  }

  /** Call it after the call of a task, and after a publish that has failed. */
  readonly free = (): void => {
    this.#payloads.done(this.#client, this.#address);
  };
}

/** The body of an ask or an event. Call `free` when the call has ended. Throws POOL_FULL. */
export function taskBodyOf(
  context: ConnectionContext,
  client: PayloadClient,
  upload: Upload,
): { body: Body; free: () => void } {
  if (fits(upload, context.maxPayload - TASK_MARGIN))
    return { body: { encoding: upload.encoding, data: upload.bytes }, free: () => {} };
  const { standIn, free } = new Pooled(context, client, upload);
  return { body: { encoding: STAND_IN_BODY, data: standIn }, free };
}

/** The message with a stand-in in place of its payload. */
export function withStandIn(message: UnframedMessage, { standIn, notice }: Pooled): UnframedMessage {
  const extensions = { ...message.extensions, standIn };
  return { ...message, encoding: Encoding.json, payload: notice, extensions };
}
