/**
 * Reads the extensions of a frame, which lie between topic and payload. Each is a type (u8), a size (u16) and
 * a value, and each type may appear once. Unknown types from 128 on are ignored, and other unknown types are
 * refused. See "Extensions" in docs/implementers/protocol.md. Browsers load this file, so it must not import from Node.
 */
import type { ErrorCode } from '../errors.js';
import { MAX_TOPIC_BYTES } from '../topics/topic.js';
import {
  Flag,
  HEADER_SIZE,
  OFFSET_PAYLOAD_SIZE,
  OFFSET_TOPIC_LENGTH,
  OFFSET_TOTAL,
  readU32,
} from './frame.js';
import { isRetry, RETRY_SIZE, type Retry, readRetry } from './retry.js';
import { isUtf8, readUtf8, toHex } from './text.js';

export const Extension = {
  replyTo: 1,
  correlation: 2,
  messageId: 3,
  ttl: 4,
  key: 5,
  traceparent: 6,
  signature: 7,
  headers: 8,
  retry: 9,
  delay: 10,
} as const;
export type Extension = (typeof Extension)[keyof typeof Extension];

const KNOWN_TYPES = 11;
const FIRST_IGNORABLE = 128;
/** The bytes of type and size that precede each value. */
export const EXTENSION_PREFIX = 3;

/** Size limits of the values, in bytes. */
export const MAX_CORRELATION = 64;
export const MAX_MESSAGE_ID = 64;
export const MAX_KEY = 255;
const TRACEPARENT_SIZE = 55;
const MAX_SIGNATURE = 1024;
/** The most user headers, and the longest name in bytes. All headers share the extension's 65,535 bytes. */
export const MAX_HEADERS = 64;
export const MAX_HEADER_NAME = 255;
export const MAX_EXTENSION_SIZE = 0xffff;
/** The user header of a reply that says why the request could not be served. */
export const ERROR_HEADER = 'flowbus-error';
/** The user header of a reply that the SDK sends in place of a handler. Its value is a `ReplyNote`. */
export const NOTE_HEADER = 'flowbus-note';
export const ReplyNote = {
  /** The agent has not started the request, and accepts no new ones. */
  draining: 'draining',
  /** The handler has ended without a reply. The reply may still follow. */
  unanswered: 'unanswered',
} as const;
/** A requester that understands the note `unanswered` begins the last level of its reply address with this text. */
export const TAKES_NOTES = 'sdk-';
/**
 * The longest time to live (a day) and delay (a week), in milliseconds. The minimum of both is 1, since an
 * already expired message need not be sent.
 */
export const MAX_TTL = 86_400_000;
export const MAX_DELAY = 604_800_000;

/** Each of these flags must be set if and only if its extension is present. */
export const EXTENSION_FLAGS = Flag.expires | Flag.wantsReply | Flag.signed;

// Indexed by type: the minimum and maximum size of a value, and whether it is text.
export const LEAST_SIZE: Uint16Array = Uint16Array.of(
  0,
  1,
  1,
  1,
  4,
  1,
  TRACEPARENT_SIZE,
  1,
  0,
  RETRY_SIZE,
  4,
);
export const GREATEST_SIZE: Uint16Array = Uint16Array.of(
  0,
  MAX_TOPIC_BYTES,
  MAX_CORRELATION,
  MAX_MESSAGE_ID,
  4,
  MAX_KEY,
  TRACEPARENT_SIZE,
  MAX_SIGNATURE,
  MAX_EXTENSION_SIZE,
  RETRY_SIZE,
  4,
);
const IS_TEXT = Uint8Array.of(0, 1, 0, 0, 0, 1, 1, 0, 0, 0, 0);

export function isTtl(ttl: number): boolean {
  return Number.isInteger(ttl) && ttl >= 1 && ttl <= MAX_TTL;
}

export function isDelay(delay: number): boolean {
  return Number.isInteger(delay) && delay >= 1 && delay <= MAX_DELAY;
}

/** Checks the pairs of a user-headers value. */
function checkHeaders(b: Uint8Array, start: number, end: number): ErrorCode | null {
  let i = start;
  for (let count = 0; i < end; count++) {
    const name = i + 1;
    const size = name + b[i];
    if (count === MAX_HEADERS || b[i] === 0 || size + 2 > end) return 'BAD_EXTENSION';
    const value = size + 2;
    i = value + (b[size] | (b[size + 1] << 8));
    if (i > end) return 'BAD_EXTENSION';
    if (!isUtf8(b, name, size) || !isUtf8(b, value, i)) return 'BAD_UTF8';
  }
  return null;
}

/**
 * Parses the extensions of a frame. Reuse one instance for many frames. Every Uint8Array that it returns is a
 * view into the bytes of the last `read`, and is valid only as long as they are.
 */
export class Extensions {
  #bytes: Uint8Array = new Uint8Array(0);
  /** Bit n: type n is present. */
  #present = 0;
  readonly #starts = new Uint32Array(KNOWN_TYPES);
  readonly #ends = new Uint32Array(KNOWN_TYPES);

  /**
   * Validates `b[start, end)` and records where each value lies. Returns null on success. Otherwise it
   * returns BAD_EXTENSION, UNKNOWN_EXTENSION or BAD_UTF8, and holds no extensions. Never throws.
   */
  read(b: Uint8Array, start: number, end: number): ErrorCode | null {
    const code = this.#scan(b, start, end);
    if (code !== null) this.#present = 0;
    return code;
  }

  #scan(b: Uint8Array, start: number, end: number): ErrorCode | null {
    this.#bytes = b;
    this.#present = 0;
    let i = start;
    while (i < end) {
      if (end - i < EXTENSION_PREFIX) return 'BAD_EXTENSION';
      const type = b[i];
      const size = b[i + 1] | (b[i + 2] << 8);
      const value = i + EXTENSION_PREFIX;
      i = value + size;
      if (i > end) return 'BAD_EXTENSION';
      if (type >= FIRST_IGNORABLE) continue;
      if (type === 0 || type >= KNOWN_TYPES) return 'UNKNOWN_EXTENSION';
      const bit = 1 << type;
      if ((this.#present & bit) !== 0 || size < LEAST_SIZE[type] || size > GREATEST_SIZE[type])
        return 'BAD_EXTENSION';
      if (IS_TEXT[type] === 1 && !isUtf8(b, value, i)) return 'BAD_UTF8';
      if (type === Extension.ttl && !isTtl(readU32(b, value))) return 'BAD_EXTENSION';
      if (type === Extension.delay && !isDelay(readU32(b, value))) return 'BAD_EXTENSION';
      if (type === Extension.retry && !isRetry(b, value)) return 'BAD_EXTENSION';
      if (type === Extension.headers) {
        const code = checkHeaders(b, value, i);
        if (code !== null) return code;
      }
      this.#present |= bit;
      this.#starts[type] = value;
      this.#ends[type] = i;
    }
    return null;
  }

  /** Forgets the last read, for frames without extensions. */
  clear(): void {
    this.#present = 0;
  }

  has(type: Extension): boolean {
    return (this.#present & (1 << type)) !== 0;
  }

  /** Where the value of `type` begins and ends in the bytes that were read. Meaningful only if `has(type)`. */
  startOf(type: Extension): number {
    return this.#starts[type];
  }

  endOf(type: Extension): number {
    return this.#ends[type];
  }

  /** The EXTENSION_FLAGS that the frame must have. Any difference is BAD_FLAGS. */
  get flags(): number {
    return (
      (this.has(Extension.ttl) ? Flag.expires : 0) |
      (this.has(Extension.replyTo) ? Flag.wantsReply : 0) |
      (this.has(Extension.signature) ? Flag.signed : 0)
    );
  }

  #text(type: Extension): string | null {
    return this.has(type) ? readUtf8(this.#bytes, this.#starts[type], this.#ends[type]) : null;
  }

  #view(type: Extension): Uint8Array | null {
    return this.has(type) ? this.#bytes.subarray(this.#starts[type], this.#ends[type]) : null;
  }

  #number(type: Extension): number | null {
    return this.has(type) ? readU32(this.#bytes, this.#starts[type]) : null;
  }

  get replyTo(): string | null {
    return this.#text(Extension.replyTo);
  }

  get correlation(): Uint8Array | null {
    return this.#view(Extension.correlation);
  }

  /** The correlation as a key for maps. */
  get correlationHex(): string | null {
    const type = Extension.correlation;
    return this.has(type) ? toHex(this.#bytes, this.#starts[type], this.#ends[type]) : null;
  }

  get messageId(): Uint8Array | null {
    return this.#view(Extension.messageId);
  }

  /** Time to live, milliseconds from the arrival at a node. */
  get ttl(): number | null {
    return this.#number(Extension.ttl);
  }

  /** How long a mailbox waits before delivering the message, in milliseconds from its arrival. */
  get delay(): number | null {
    return this.#number(Extension.delay);
  }

  get key(): string | null {
    return this.#text(Extension.key);
  }

  get traceparent(): string | null {
    return this.#text(Extension.traceparent);
  }

  get signature(): Uint8Array | null {
    return this.#view(Extension.signature);
  }

  get retry(): Retry | null {
    return this.has(Extension.retry) ? readRetry(this.#bytes, this.#starts[Extension.retry]) : null;
  }

  /** The user headers, as a new object on each call. If a name is repeated, the last value wins. */
  get headers(): Record<string, string> | null {
    if (!this.has(Extension.headers)) return null;
    const b = this.#bytes;
    const end = this.#ends[Extension.headers];
    const pairs: [string, string][] = [];
    for (let i = this.#starts[Extension.headers]; i < end;) {
      const size = i + 1 + b[i];
      const next = size + 2 + (b[size] | (b[size + 1] << 8));
      pairs.push([readUtf8(b, i + 1, size), readUtf8(b, size + 2, next)]);
      i = next;
    }
    // Defines own properties: a header named "__proto__" is just a header.
    return Object.fromEntries(pairs);
  }
}

/** The start of the value of `type` in the validated frame `b[start, end)`, or -1 if it is absent. */
export function findExtension(b: Uint8Array, start: number, end: number, type: Extension): number {
  const payload = end - readU32(b, start + OFFSET_PAYLOAD_SIZE);
  let i = start + HEADER_SIZE + b[start + OFFSET_TOPIC_LENGTH];
  for (; i < payload; i = endOfExtension(b, i + EXTENSION_PREFIX))
    if (b[i] === type) return i + EXTENSION_PREFIX;
  return -1;
}

/** The end of the extension value that starts at `value`. */
export function endOfExtension(b: Uint8Array, value: number): number {
  return value + (b[value - 2] | (b[value - 1] << 8));
}

/** The time to live of the validated frame at `o` in milliseconds, or Infinity if it has none. */
export function readTimeToLive(b: Uint8Array, o: number): number {
  const ttl = findExtension(b, o, o + readU32(b, o + OFFSET_TOTAL), Extension.ttl);
  return ttl < 0 ? Number.POSITIVE_INFINITY : readU32(b, ttl);
}

/** A frame with any of these flags must be handled on its own, not as part of a run. */
export const SINGLE = Flag.extensions | Flag.assured | Flag.retain | EXTENSION_FLAGS;
