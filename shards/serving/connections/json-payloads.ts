/** The large payloads of one JSON connection: `put`, `fetch` and `done`. See "Large payloads" in docs/json.md. */

import { FlowbusError } from '../../../lib/errors.js';
import type { JsonPayload, JsonPut } from '../../../lib/wire/json.js';
import type { Session } from '../../live/routing/session.js';
import { UPLOAD_PAUSE } from '../../stored/payloads/pool.js';
import { clientOfSession } from './client-of.js';
import type { ConnectionContext } from './context.js';
import { openDownload } from './downloads.js';
import type { UnframedMessage } from './framer.js';
import { Pooled, reserve, type Upload } from './uploads.js';

const MAX_UPLOADS = 16;
/** Each holds about 384 KiB. */
const MAX_FETCHES = 16;

interface Arriving extends Upload {
  arrived: number;
  readonly timer: NodeJS.Timeout;
  readonly release: () => void;
}

export class JsonPayloads {
  readonly #context: ConnectionContext;
  readonly #session: Session;
  /** By the name that the client has chosen. */
  readonly #uploads = new Map<string, Arriving>();
  /** The lane and topic of each large message whose receivers are being readied. Their payloads fill the pool. */
  readonly #sharing = new Set<string>();
  #fetches = 0;

  constructor(context: ConnectionContext, session: Session) {
    this.#context = context;
    this.#session = session;
  }

  /** An upload cannot move to another shard. */
  get hasUploads(): boolean {
    return this.#uploads.size > 0;
  }

  get isSharing(): boolean {
    return this.#sharing.size > 0;
  }

  /** Whether a large message with this topic and lane has not left yet. */
  wouldOvertake(topic: string, lane: number): boolean {
    return this.isSharing && this.#sharing.has(`${lane} ${topic}`);
  }

  /** Puts the payload of a message into the pool, and calls `publish` when its receivers can read it. */
  async share(message: UnframedMessage, upload: Upload, publish: (pooled: Pooled) => void): Promise<void> {
    if (message.retain)
      throw new FlowbusError(
        'PAYLOAD_TOO_LARGE',
        'A last value must fit into one frame, and its upload must not be packed.',
      );
    const pooled = new Pooled(this.#context, clientOfSession(this.#session), upload);
    const line = `${message.lane} ${message.topic}`;
    this.#sharing.add(line);
    try {
      await pooled.share(message);
      this.#context.exchange.tick();
      publish(pooled);
    } catch (error) {
      pooled.free();
      throw error;
    } finally {
      this.#sharing.delete(line);
    }
  }

  /** Any error ends the upload, so that the parts behind a refused one cannot make a payload with a hole. */
  put({ upload: name, begin, data }: JsonPut): void {
    if (begin !== null) this.#begin(name, begin);
    const upload = this.#find(name);
    if (upload.arrived + data.length > upload.bytes.length) {
      this.#forget(name);
      throw new FlowbusError(
        'BAD_JSON',
        `The upload has more than the ${upload.bytes.length} bytes of its first put.`,
      );
    }
    upload.bytes.set(data, upload.arrived);
    upload.arrived += data.length;
    upload.timer.refresh();
  }

  /** A string names an upload, which then ends. Throws PAYLOAD_GONE, or BAD_JSON if the upload is not whole. */
  uploadOf(payload: JsonPayload | string): Upload {
    if (typeof payload !== 'string') return payload;
    const upload = this.#find(payload);
    this.#forget(payload);
    const { arrived, bytes } = upload;
    if (arrived === bytes.length) return upload;
    throw new FlowbusError('BAD_JSON', `The upload has only ${arrived} of its ${bytes.length} bytes.`);
  }

  forgetAll(): void {
    for (const name of this.#uploads.keys()) this.#forget(name);
  }

  /** `send` resolves when the socket has taken the part, with false if the connection has ended. */
  async fetch(address: string, send: (data: Uint8Array, isLast: boolean) => Promise<boolean>): Promise<void> {
    if (this.#fetches >= MAX_FETCHES)
      throw new FlowbusError(
        'LIMIT_REACHED',
        `A connection may have ${MAX_FETCHES} fetches open. Repeat this one later.`,
      );
    const client = clientOfSession(this.#session);
    this.#fetches++;
    try {
      for await (const { data, isLast } of (await openDownload(this.#context, client, address)).pieces) {
        if (isLast) this.#context.payloads.done(client, address);
        if (!(await send(data, isLast))) return;
      }
    } finally {
      this.#fetches--;
    }
  }

  #begin(name: string, { encoding, size, packedSize }: NonNullable<JsonPut['begin']>): void {
    this.#forget(name);
    if (this.#uploads.size >= MAX_UPLOADS)
      throw new FlowbusError('LIMIT_REACHED', `A connection may have ${MAX_UPLOADS} uploads open.`);
    const length = packedSize ?? size;
    // A payload that fits into a frame after all needs no space in the pool.
    const isSmall = packedSize === null && size < this.#context.maxPayload;
    if (!isSmall) this.#context.payloads.check(size);
    const release = isSmall ? () => {} : reserve(this.#context, clientOfSession(this.#session), length);
    const timer = setTimeout(() => this.#forget(name), UPLOAD_PAUSE).unref();
    const unpackedSize = packedSize === null ? undefined : size;
    this.#uploads.set(name, {
      encoding,
      unpackedSize,
      bytes: Buffer.allocUnsafeSlow(length),
      arrived: 0,
      timer,
      release,
    });
  }

  #find(name: string): Arriving {
    const upload = this.#uploads.get(name);
    if (upload !== undefined) return upload;
    throw new FlowbusError(
      'PAYLOAD_GONE',
      'This connection has no such upload. Begin it with a put that has a size.',
    );
  }

  #forget(name: string): void {
    const upload = this.#uploads.get(name);
    clearTimeout(upload?.timer);
    upload?.release();
    this.#uploads.delete(name);
  }
}
