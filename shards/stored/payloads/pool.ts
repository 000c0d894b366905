/**
 * The large payloads that this shard holds in memory: from their upload until their readers have them. All shards of
 * a node share one limit, and each client has a portion of it. So a slow reader slows its publisher down.
 */
import { randomBytes } from 'node:crypto';
import { FlowbusError } from '../../../lib/errors.js';
import { MAX_CARRIED, partSizeOf } from '../../../lib/wire/payload-calls.js';
import { giveBack, lendBytes } from '../../../lib/wire/slab.js';
import {
  addressInPool,
  type InParts,
  infoOf,
  type PayloadInfo,
  SECRET_SIZE,
  secretOf,
} from '../../../lib/wire/stand-in.js';
import type { Strides } from '../../base/queues/chores.js';
import { C } from '../../base/telemetry/counters.js';
import { type Part, UNKNOWN_READER } from '../../live/control/queries/payloads.js';
import type { Directory } from '../../live/directory.js';
import type { Exchange } from '../../live/routing/exchange.js';
import { BUS_NAME } from '../../live/routing/sender-ids.js';
import type { PoolRoom } from './pool-room.js';

/** A reader must begin within this time after the message was sent (ms). */
const READ_TIME = 60_000;
/** A reader that has begun may go on while its pauses are shorter than the first, up to the second (ms). */
const READ_PAUSE = 10_000;
const LONGEST_READ = 600_000;
/** An upload that nobody touches for this long is forgotten (ms). */
export const UPLOAD_PAUSE = 30_000;
/** By then the directory knows whether an agent of another node has come back (ms). */
const DIRECTORY_DELAY = 5000;

/** Only the asker learns the address of a reply, so whoever has read it was the one reader. */
export const ANY_READER = null;

/** The message that stands for a payload. */
interface Sent {
  readonly at: number;
  readonly topic: string | null;
  /** The subscribers that have not read it yet. */
  readonly awaited: Set<string> | typeof ANY_READER;
  readonly isEchoed: boolean;
}

interface UploadOptions {
  /** It may exceed its owner's portion. */
  readonly isUrgent?: boolean | undefined;
  /** It ends with the call of its task, so its memory is worth reusing. */
  readonly isBrief?: boolean;
}

interface Payload {
  readonly secret: string;
  readonly owner: string;
  readonly info: PayloadInfo;
  readonly bytes: Uint8Array;
  /** The offsets of the parts that have not arrived. Their bytes are whatever the memory held. */
  readonly missing: Set<number>;
  /** False once the connection that uploads it has ended. */
  readonly isWanted: () => boolean;
  readonly release: () => void;
  usedAt: number;
  sent: Sent | null;
}

export class PayloadPool {
  readonly #exchange: Exchange;
  readonly #directory: Directory;
  readonly #room: PoolRoom;
  /** By secret. The room bounds it. */
  readonly #payloads = new Map<string, Payload>();

  constructor(exchange: Exchange, directory: Directory, room: PoolRoom) {
    this.#exchange = exchange;
    this.#directory = directory;
    this.#room = room;
  }

  /** Holds room for a body that is still arriving, until the result is called. Throws POOL_FULL. */
  reserve(owner: string, bytes: number): () => void {
    return this.#room.take(owner, bytes);
  }

  /** Begins an upload in parts, and returns its address. Throws POOL_FULL. */
  open(
    owner: string,
    info: PayloadInfo,
    isWanted: () => boolean,
    { isUrgent, isBrief }: UploadOptions = {},
  ): string {
    const giveRoom = this.#room.take(owner, info.length, isUrgent);
    const missing = new Set<number>();
    for (let at = 0; at < info.length; at += this.#partSize) missing.add(at);
    const isLent = isBrief && info.length <= MAX_CARRIED;
    const bytes = isLent ? lendBytes(info.length) : Buffer.allocUnsafeSlow(info.length);
    const release = (): void => {
      giveRoom();
      if (isLent) giveBack(bytes);
    };
    return this.#insert({ owner, info, bytes, missing, isWanted, release });
  }

  /** Adds a whole payload, and returns its address. Throws POOL_FULL. */
  add(owner: string, info: PayloadInfo, bytes: Uint8Array): string {
    const release = this.reserve(owner, info.length);
    return this.#insert({ owner, info, bytes, missing: new Set(), isWanted: () => true, release });
  }

  /** Gives an address to the payload of a dead letter, and reserves no room for it. `topic` decides who may read. */
  lend(info: PayloadInfo, bytes: Uint8Array, topic: string | null): string {
    const unowned = { owner: BUS_NAME, missing: new Set<number>(), isWanted: () => true, release: () => {} };
    const address = this.#insert({ ...unowned, info, bytes });
    this.send(BUS_NAME, address, topic, [UNKNOWN_READER]);
    return address;
  }

  #insert(payload: Omit<Payload, 'secret' | 'usedAt' | 'sent'>): string {
    const { settings, clock } = this.#exchange;
    const secret = randomBytes(SECRET_SIZE / 2).toString('hex');
    this.#payloads.set(secret, { ...payload, info: infoOf(payload.info), secret, usedAt: clock, sent: null });
    return addressInPool(secret, settings.slot, settings.node);
  }

  /** Throws PAYLOAD_GONE, or BAD_CONTROL for a part that does not belong there. */
  put(owner: string, address: string, offset: number, data: Uint8Array): void {
    const { bytes, missing } = this.#own(owner, address);
    const partSize = this.#partSize;
    if (offset % partSize !== 0 || data.length !== Math.min(partSize, bytes.length - offset))
      throw new FlowbusError(
        'BAD_CONTROL',
        `Each part but the last must have ${partSize} bytes, and begin at a multiple of that.`,
      );
    if (missing.delete(offset)) bytes.set(data, offset);
  }

  /** Throws PAYLOAD_GONE unless the owner has uploaded all of this payload. */
  whole(owner: string, address: string): { readonly info: PayloadInfo; readonly isSent: boolean } {
    const { info, missing, sent } = this.#own(owner, address);
    if (missing.size === 0) return { info, isSent: sent !== null };
    throw new FlowbusError('PAYLOAD_GONE', `The upload lacks ${missing.size} parts. Put all of them first.`);
  }

  /** Null unless all parts are here. Use the bytes at once. */
  bytesOf({ address }: InParts): Uint8Array | null {
    const payload = this.#payloads.get(secretOf(address));
    return payload?.missing.size === 0 ? payload.bytes : null;
  }

  /** From now on the payload waits for `readers`, and no longer for its owner. Throws PAYLOAD_GONE. */
  send(owner: string, address: string, topic: string | null, readers: readonly string[] | null): void {
    const payload = this.#own(owner, address);
    const awaited = readers && new Set(readers);
    payload.sent ??= { at: this.#exchange.clock, topic, awaited, isEchoed: awaited?.has(owner) === true };
    if (awaited?.size === 0) this.#drop(payload);
  }

  /** Null if the payload is not here, or the reader comes too late. Use the bytes at once. */
  read(secret: string, offset: number, length: number): Part | null {
    const payload = this.#payloads.get(secret);
    if (payload === undefined || payload.missing.size > 0 || offset >= payload.bytes.length) return null;
    const { info, owner, bytes, sent } = payload;
    const { clock } = this.#exchange;
    if (offset === 0 && sent !== null && clock - sent.at > READ_TIME) return null;
    payload.usedAt = clock;
    return {
      info,
      readers: { topic: sent?.topic ?? null, owner },
      data: bytes.subarray(offset, offset + length),
    };
  }

  /** A reader has read the payload, or its owner takes it back. */
  done(name: string, secret: string): void {
    const payload = this.#payloads.get(secret);
    if (payload === undefined) return;
    const { owner, sent } = payload;
    sent?.awaited?.delete(name);
    const isTakenBack = name === owner && !sent?.isEchoed;
    if (isTakenBack || (sent !== null && !sent.awaited?.size)) this.#drop(payload);
  }

  /** Called periodically. */
  check(): void {
    const { chores, counters } = this.#exchange;
    counters[C.payloadPoolBytes] = this.#room.settle();
    if (this.#payloads.size > 0) chores.background('the check of large payloads', this.#dropUnwanted());
  }

  *#dropUnwanted(): Strides {
    for (const payload of this.#payloads.values()) {
      if (!this.#isWanted(payload)) this.#drop(payload);
      yield;
    }
  }

  #isWanted({ sent, usedAt, isWanted }: Payload): boolean {
    const { clock } = this.#exchange;
    if (sent === null) return isWanted() && clock - usedAt < UPLOAD_PAUSE;
    const age = clock - sent.at;
    if (age > READ_TIME) return clock - usedAt < READ_PAUSE && age < LONGEST_READ;
    if (age < DIRECTORY_DELAY || sent.awaited === ANY_READER) return true;
    for (const name of sent.awaited) if (this.#directory.get(name)?.state !== 'offline') return true;
    return false;
  }

  get #partSize(): number {
    return partSizeOf(this.#exchange.settings.maxPayload);
  }

  #own(owner: string, address: string): Payload {
    const payload = this.#payloads.get(secretOf(address));
    if (payload?.owner !== owner)
      throw new FlowbusError(
        'PAYLOAD_GONE',
        'This shard does not have the upload. Upload the payload again.',
      );
    payload.usedAt = this.#exchange.clock;
    return payload;
  }

  #drop({ secret, release }: Payload): void {
    if (this.#payloads.delete(secret)) release();
  }
}
