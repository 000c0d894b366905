/** Chooses the form in which a payload travels, and keeps its parts in the pool until a message claims them. */

import { FlowbusError } from '../../errors.js';
import { isEncrypted } from '../../wire/encrypted.js';
import { MAX_INLINE_SIZE, type PayloadInfo } from '../../wire/stand-in.js';
import type { Body } from '../../wire/task.js';
import { pack } from './packing.js';
import type { PayloadLine } from './payload-line.js';

/** The extension and the notice of a stand-in take less than this (bytes), without packed bytes or an address. */
export const STAND_IN_SIZE = 128;
/** How long a sender waits for a full pool (ms). The pool frees each payload within a minute. */
export const POOL_PATIENCE = 70_000;
/** A payload that is gone this often on one connection is given up. */
const MAX_LOSSES = 5;
/** The pool forgets an upload that waits long for the line. A loss after this wait (ms) does not count. */
const LONG_WAIT = 10_000;

export interface Form extends PayloadInfo {
  /** The bytes that travel. */
  readonly bytes: Uint8Array;
  readonly isInParts: boolean;
}

/** Null if the body travels as it is. `room` is the number of bytes that fit into its frame. Never rejects. */
export async function formOf(
  { encoding, data }: Body,
  room: number,
  compress: boolean,
): Promise<Form | null> {
  const size = data.length;
  // Ciphertext never shrinks. A platform without CompressionStream sends the payload unpacked.
  const packed = compress && !isEncrypted(encoding, data) ? await pack(data).catch(() => data) : data;
  const isPacked = packed.length + STAND_IN_SIZE < size;
  if (!isPacked && size <= room) return null;
  const bytes = isPacked ? packed : data;
  const isInParts = size > MAX_INLINE_SIZE || bytes.length + STAND_IN_SIZE > room;
  return { encoding, size, length: bytes.length, isPacked, bytes, isInParts };
}

/** Throws PAYLOAD_TOO_LARGE if the broker takes a payload of `size` bytes in no form. */
export function checkSize({ maxMessage, maxPayload }: PayloadLine, size: number): void {
  if (size <= Math.max(maxMessage, maxPayload)) return;
  throw new FlowbusError(
    'PAYLOAD_TOO_LARGE',
    `The payload has ${size} bytes, but the broker's maxMessage is ${maxMessage}. Split it, or raise maxMessage.`,
  );
}

export class Upload {
  /** Some part has reached the pool since `begin`. */
  #hasMoved = false;
  readonly #line: PayloadLine;
  readonly #lane: number;
  readonly #isReply: boolean;
  #stop: AbortController | null = null;
  #address: Promise<string> | null = null;
  #connection = 0;
  #began = 0;
  #losses = 0;

  constructor(line: PayloadLine, lane: number, isReply = false) {
    this.#line = line;
    this.#lane = lane;
    this.#isReply = isReply;
  }

  /** Resolves when a message or a call may name the payload. Read it only after `begin`. */
  get address(): Promise<string> {
    return this.#address!;
  }

  /** The broker's refusal, while the upload waits for room. */
  get poolFull(): FlowbusError | null {
    return this.#hasMoved ? null : this.#line.poolFull(this.#lane, this.#isReply);
  }

  /** Starts the upload, and ends an earlier one. For `isAhead`, see `PayloadLine.uploadAhead`. */
  begin(form: Form, isAhead = false): void {
    this.cancel();
    this.#stop = new AbortController();
    this.#began = performance.now();
    this.#connection = this.#line.lostConnections;
    const options = {
      signal: this.#stop.signal,
      onProgress: () => {
        this.#hasMoved = true;
      },
    };
    this.#address = isAhead
      ? this.#line.uploadAhead(form, form.bytes, this.#lane, options)
      : this.#line.upload(form, form.bytes, this.#lane, this.#isReply, options);
    this.#address.catch(() => undefined);
  }

  /** Frees the room in the pool. */
  cancel(): void {
    this.#stop?.abort();
    this.#address?.then((address) => this.#line.done(address)).catch(() => undefined);
    this.#address = null;
    this.#hasMoved = false;
  }

  /** Whether a new `begin` may mend the error. An upload is lost with its connection or its shard. */
  isLostBy(error: unknown): boolean {
    if ((error as FlowbusError).code !== 'PAYLOAD_GONE') return false;
    if (!this.#hasMoved && performance.now() - this.#began > LONG_WAIT) return true;
    return this.#connection !== this.#line.lostConnections || ++this.#losses < MAX_LOSSES;
  }
}
