/**
 * Measures, checks and writes the extensions of an outgoing frame. Browsers load this file, so it must not
 * import from Node.
 */
import { FlowbusError } from '../errors.js';
import {
  EXTENSION_PREFIX,
  Extension,
  GREATEST_SIZE,
  isDelay,
  isTtl,
  LEAST_SIZE,
  MAX_DELAY,
  MAX_EXTENSION_SIZE,
  MAX_HEADER_NAME,
  MAX_HEADERS,
  MAX_TTL,
} from './extensions.js';
import { Flag, writeU32 } from './frame.js';
import { NAMING_EXTENSION } from './message-naming.js';
import { checkRetry, RETRY_SIZE, type Retry, writeRetry } from './retry.js';
import { STAND_IN_EXTENSION } from './stand-in.js';
import { isBytes, utf8Size, writeUtf8 } from './text.js';

/** The extensions of an outgoing frame. Absent and undefined mean the same. */
export interface OutgoingExtensions {
  /** The topic for replies, 1..255 bytes. Bytes are assumed to be UTF-8, without a check. */
  replyTo?: string | Uint8Array;
  /** 1..64 bytes that the answer repeats. */
  correlation?: Uint8Array;
  /** 1..64 bytes. A string is written as UTF-8. */
  messageId?: string | Uint8Array;
  /** Time to live, whole milliseconds, 1..86,400,000. */
  ttl?: number;
  /** Messages with the same key stay in order, 1..255 bytes. */
  key?: string;
  /** W3C trace context, 55 bytes. */
  traceparent?: string;
  /** 1..1024 bytes. */
  signature?: Uint8Array;
  /** At most 64, names of 1..255 bytes, 65,535 bytes in all. */
  headers?: Readonly<Record<string, string>>;
  /** Delays delivery from a mailbox. Whole milliseconds, 1..604,800,000, and less than `ttl`. */
  delay?: number;
  /** Overrides the mailbox's retry settings. */
  retry?: Retry | undefined;
  /** The value from `standInValue`. */
  standIn?: Uint8Array | undefined;
  /** The value from `namingOf`. It goes only with a `messageId`. */
  naming?: Uint8Array | undefined;
}

export const TTL_RULE = `ttl must be whole milliseconds, 1 to ${MAX_TTL}.`;
export const DELAY_RULE = `delay must be whole milliseconds, 1 to ${MAX_DELAY}.`;

function refuse(name: string, least: number, greatest: number): never {
  throw new FlowbusError(
    'BAD_OPTION',
    `${name} must be ${least} to ${greatest} bytes of valid text or data.`,
  );
}

function sizeOf(value: string | Uint8Array | undefined, name: string, type: Extension): number {
  if (value === undefined) return 0;
  // Untyped callers can pass anything, and a size of NaN would corrupt the whole send buffer.
  const size = typeof value === 'string' ? utf8Size(value) : isBytes(value) ? value.length : -1;
  if (size < LEAST_SIZE[type] || size > GREATEST_SIZE[type])
    refuse(name, LEAST_SIZE[type], GREATEST_SIZE[type]);
  return EXTENSION_PREFIX + size;
}

function headersSize(headers: Readonly<Record<string, string>>): number {
  if (typeof headers !== 'object' || headers === null)
    throw new FlowbusError('BAD_OPTION', 'headers must be an object of texts.');
  let size = 0;
  let count = 0;
  for (const name of Object.keys(headers)) {
    const nameSize = utf8Size(name);
    const value: unknown = headers[name];
    const valueSize = typeof value === 'string' ? utf8Size(value) : -1;
    if (++count > MAX_HEADERS) throw new FlowbusError('BAD_OPTION', `More than ${MAX_HEADERS} headers.`);
    if (nameSize < 1 || nameSize > MAX_HEADER_NAME) refuse('A header name', 1, MAX_HEADER_NAME);
    if (valueSize < 0 || valueSize > MAX_EXTENSION_SIZE) refuse(`Header ${name}`, 0, MAX_EXTENSION_SIZE);
    size += 1 + nameSize + 2 + valueSize;
  }
  if (size > MAX_EXTENSION_SIZE) refuse('All headers', 0, MAX_EXTENSION_SIZE);
  return size;
}

/** The size of the extensions in bytes. Throws BAD_OPTION if one exceeds its limits. */
export function extensionsSize(e: OutgoingExtensions): number {
  let size =
    sizeOf(e.replyTo, 'replyTo', Extension.replyTo) +
    sizeOf(e.correlation, 'correlation', Extension.correlation) +
    sizeOf(e.messageId, 'messageId', Extension.messageId) +
    sizeOf(e.key, 'key', Extension.key) +
    sizeOf(e.traceparent, 'traceparent', Extension.traceparent) +
    sizeOf(e.signature, 'signature', Extension.signature);
  if (e.ttl !== undefined) {
    if (!isTtl(e.ttl)) throw new FlowbusError('BAD_OPTION', TTL_RULE);
    size += EXTENSION_PREFIX + 4;
  }
  if (e.headers !== undefined) size += EXTENSION_PREFIX + headersSize(e.headers);
  if (e.retry !== undefined) {
    checkRetry(e.retry);
    size += EXTENSION_PREFIX + RETRY_SIZE;
  }
  if (e.delay !== undefined) {
    if (!isDelay(e.delay)) throw new FlowbusError('BAD_OPTION', DELAY_RULE);
    if (e.ttl !== undefined && e.ttl <= e.delay)
      throw new FlowbusError(
        'BAD_OPTION',
        'ttl must be longer than delay: both begin when the message arrives.',
      );
    size += EXTENSION_PREFIX + 4;
  }
  if (e.naming !== undefined) size += EXTENSION_PREFIX + e.naming.length;
  return e.standIn === undefined ? size : size + EXTENSION_PREFIX + e.standIn.length;
}

/** The flags that go with the extensions, Flag.extensions included. */
export function extensionFlags(e: OutgoingExtensions): number {
  const flags =
    (e.ttl === undefined ? 0 : Flag.expires | Flag.extensions) |
    (e.replyTo === undefined ? 0 : Flag.wantsReply | Flag.extensions) |
    (e.signature === undefined ? 0 : Flag.signed | Flag.extensions);
  const others =
    e.correlation ?? e.messageId ?? e.key ?? e.traceparent ?? e.headers ?? e.retry ?? e.delay ?? e.standIn;
  return others === undefined ? flags : flags | Flag.extensions;
}

function writeSize(b: Uint8Array, o: number, size: number): void {
  b[o] = size;
  b[o + 1] = size >>> 8;
}

/** Returns where the value begins. */
export function writePrefix(b: Uint8Array, o: number, type: Extension, size: number): number {
  b[o] = type;
  writeSize(b, o + 1, size);
  return o + EXTENSION_PREFIX;
}

function writeValue(
  b: Uint8Array,
  o: number,
  type: Extension,
  value: string | Uint8Array | undefined,
): number {
  if (value === undefined) return o;
  let end = o + EXTENSION_PREFIX;
  if (typeof value === 'string') end = writeUtf8(b, end, value);
  else {
    b.set(value, end);
    end += value.length;
  }
  writePrefix(b, o, type, end - o - EXTENSION_PREFIX);
  return end;
}

function writeNumber(b: Uint8Array, o: number, type: Extension, value: number): number {
  writeU32(b, writePrefix(b, o, type, 4), value);
  return o + EXTENSION_PREFIX + 4;
}

function writeHeaders(b: Uint8Array, o: number, headers: Readonly<Record<string, string>>): number {
  let end = o + EXTENSION_PREFIX;
  for (const name of Object.keys(headers)) {
    const size = writeUtf8(b, end + 1, name);
    b[end] = size - end - 1;
    end = writeUtf8(b, size + 2, headers[name]);
    writeSize(b, size, end - size - 2);
  }
  writePrefix(b, o, Extension.headers, end - o - EXTENSION_PREFIX);
  return end;
}

/**
 * Writes extensions that `extensionsSize` has accepted, and returns their end. Types are written in ascending
 * order, so equal extensions produce equal bytes.
 */
export function writeExtensions(b: Uint8Array, o: number, e: OutgoingExtensions): number {
  let end = writeValue(b, o, Extension.replyTo, e.replyTo);
  end = writeValue(b, end, Extension.correlation, e.correlation);
  end = writeValue(b, end, Extension.messageId, e.messageId);
  if (e.ttl !== undefined) end = writeNumber(b, end, Extension.ttl, e.ttl);
  end = writeValue(b, end, Extension.key, e.key);
  end = writeValue(b, end, Extension.traceparent, e.traceparent);
  end = writeValue(b, end, Extension.signature, e.signature);
  if (e.headers !== undefined) end = writeHeaders(b, end, e.headers);
  if (e.retry !== undefined) {
    writeRetry(b, writePrefix(b, end, Extension.retry, RETRY_SIZE), e.retry);
    end += EXTENSION_PREFIX + RETRY_SIZE;
  }
  if (e.delay !== undefined) end = writeNumber(b, end, Extension.delay, e.delay);
  end = writeValue(b, end, STAND_IN_EXTENSION, e.standIn);
  return writeValue(b, end, NAMING_EXTENSION, e.naming);
}
