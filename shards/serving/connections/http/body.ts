/** Reads request bodies, with limits on their size, their pace and their number. */
import type { IncomingHttpHeaders } from 'node:http';
import { createUnzip } from 'node:zlib';
import { FlowbusError } from '../../../../lib/errors.js';
import type { HttpCall } from './answer.js';

/** Each time this many bytes have come, the time for a body starts again. A trickle must not keep its room for ever. */
const PROGRESS = 4096;

export interface BodyLimits {
  /** Milliseconds for the next 4 KiB of a body to arrive; default 5,000. */
  bodyTime?: number;
  /** Bodies that are read at a time; default 512. They take 32 MiB apart from their room in the pool. */
  maxBodies?: number;
}

/** The sizes that one request allows, in bytes after unpacking. */
interface BodyRoom {
  /** A body up to this size fits into a frame. */
  readonly small: number;
  readonly limit: number;
  /** Makes room for a larger body, and returns the function that releases it. Throws if the body is refused. */
  reserve(bytes: number): () => void;
}

export class BodyReader {
  readonly #time: number;
  readonly #maxBodies: number;
  #reading = 0;

  constructor({ bodyTime = 5000, maxBodies = 512 }: BodyLimits) {
    this.#time = bodyTime;
    this.#maxBodies = maxBodies;
  }

  /**
   * The unpacked body. Its room is released, so put a large one into the pool in the same cycle. Rejects with
   * OVERLOADED if too many bodies are being read.
   */
  async read(call: HttpCall, room: BodyRoom): Promise<Uint8Array> {
    if (this.#reading >= this.#maxBodies) throw new FlowbusError('OVERLOADED');
    const body = new GrowingBody(room);
    this.#reading++;
    try {
      await readBody(call, body, this.#time);
      return body.whole();
    } finally {
      this.#reading--;
      body.release();
    }
  }
}

class GrowingBody {
  readonly #room: BodyRoom;
  #bytes = Buffer.alloc(0);
  #size = 0;
  #release: (() => void) | null = null;

  constructor(room: BodyRoom) {
    this.#room = room;
  }

  /** Throws PAYLOAD_TOO_LARGE. */
  check(size: number): void {
    const { small, limit } = this.#room;
    if (size <= limit) return;
    const why = limit === small ? 'a last value, with topic and options, is one frame' : 'that is maxMessage';
    throw new FlowbusError('PAYLOAD_TOO_LARGE', `The body may have ${limit} bytes at most: ${why}.`);
  }

  /** Makes room for `size` bytes in all. It doubles, so that a body of unknown size is copied only a few times. */
  grow(size: number): void {
    if (size <= this.#bytes.length) return;
    this.check(size);
    const { small, limit } = this.#room;
    const capacity = Math.min(Math.max(size, 2 * this.#bytes.length), size <= small ? small : limit);
    this.release();
    if (capacity > small) this.#release = this.#room.reserve(capacity);
    const grown = Buffer.allocUnsafe(capacity);
    this.#bytes.copy(grown, 0, 0, this.#size);
    this.#bytes = grown;
  }

  add(chunk: Buffer): void {
    this.grow(this.#size + chunk.length);
    this.#size += chunk.copy(this.#bytes, this.#size);
  }

  /** The pool counts only the length of a payload, so the spare room must not stay attached to it. */
  whole(): Uint8Array {
    return this.#size === this.#bytes.length ? this.#bytes : Buffer.from(this.#bytes.subarray(0, this.#size));
  }

  release(): void {
    this.#release?.();
    this.#release = null;
  }
}

/** Rejects with TIMEOUT, DISCONNECTED, BAD_CONTENT_ENCODING or an error of `body`, and leaves the rest unread. */
function readBody({ req, res }: HttpCall, body: GrowingBody, time: number): Promise<void> {
  const coding = codingOf(req.headers);
  const declared = Number(req.headers['content-length'] ?? 0);
  body.grow(declared);
  // The client may have left during the token check. No event would fire then.
  if (req.destroyed) throw new FlowbusError('DISCONNECTED');
  // Node has refused every expectation but `100-continue`.
  if (req.headers.expect !== undefined && req.httpVersion === '1.1') res.writeContinue();
  return new Promise((resolve, reject) => {
    const unzip = coding === null ? null : createUnzip();
    const source = unzip ?? req;
    let arrived = 0;

    const end = (error?: unknown): void => {
      clearTimeout(timer);
      req.off('data', onArrival).off('close', onGone).off('error', onGone);
      source.off('data', onData).off('end', end);
      if (unzip !== null) req.unpipe(unzip);
      unzip?.destroy();
      if (error === undefined) resolve();
      else {
        req.pause();
        reject(error);
      }
    };
    const guarded = (take: (chunk: Buffer) => void) => (chunk: Buffer) => {
      try {
        take(chunk);
      } catch (error) {
        end(error);
      }
    };
    const onData = guarded((chunk) => body.add(chunk));
    const onArrival = guarded(({ length }) => {
      if ((arrived % PROGRESS) + length >= PROGRESS) timer.refresh();
      arrived += length;
      // Packed bytes that unpack to nothing must end too.
      body.check(arrived);
    });
    // A whole request closes while its last bytes are still being unpacked.
    const onGone = (): void => (req.readableEnded ? undefined : end(new FlowbusError('DISCONNECTED')));
    const timer = setTimeout(() => {
      end(new FlowbusError('TIMEOUT', `The body made no progress for ${time} ms. Send it without a pause.`));
    }, time);
    source.on('data', onData).on('end', end);
    req.on('data', onArrival).on('close', onGone).on('error', onGone);
    if (unzip === null) return;
    req.pipe(unzip).on('error', ({ message }) => {
      const advice = 'Compress it again, or leave Content-Encoding out.';
      end(new FlowbusError('BAD_CONTENT_ENCODING', `The body is not valid ${coding}: ${message}. ${advice}`));
    });
  });
}

/** The `Content-Encoding`, or null for none. Throws BAD_CONTENT_ENCODING. */
function codingOf(headers: IncomingHttpHeaders): string | null {
  // Node accepts `Transfer-Encoding: gzip, chunked`, but undoes only the chunking.
  if (headers['transfer-encoding']?.includes(',')) throw new FlowbusError('BAD_CONTENT_ENCODING');
  const coding = headers['content-encoding']?.trim().toLowerCase() || 'identity';
  if (coding === 'identity') return null;
  if (!['gzip', 'x-gzip', 'deflate'].includes(coding)) throw new FlowbusError('BAD_CONTENT_ENCODING');
  return coding;
}
