/**
 * The stand-in: a small message in place of a large or packed payload. An extension describes the real payload. The
 * frame's own payload is a notice for clients that ignore that extension. See "Large and packed payloads" in
 * docs/implementers/protocol.md. Browsers load this file, so it must not import from Node.
 *
 * The value of the extension:
 *
 *    0  1  encoding of the real payload
 *    1  1  flags: 1 packed, 2 in parts
 *    2  4  size
 *    6  4  length
 *   10     in parts: the address, as UTF-8. Otherwise the packed bytes.
 */
import { type Extension, endOfExtension, findExtension } from './extensions.js';
import { DEFAULT_MAX_PAYLOAD, Encoding, readU32, writeU32 } from './frame.js';
import { isUtf8, readUtf8, utf8 } from './text.js';

export const STAND_IN_EXTENSION = 129 as Extension;
/** A body of a task with this encoding holds the value of the extension. No frame has this encoding. */
export const STAND_IN_BODY = 4 as Encoding;

const PACKED = 1;
const IN_PARTS = 2;
const FIXED = 10;

/** A larger payload travels in parts however small it packs. So no frame unpacks to more than a frame. */
export const MAX_INLINE_SIZE = DEFAULT_MAX_PAYLOAD;
/** The highest value of the setting `maxMessage`. */
export const LARGEST_MESSAGE = 64 * 1024 * 1024;

export interface PayloadInfo {
  readonly encoding: Encoding;
  /** The bytes that the receiver gets. */
  readonly size: number;
  /** The bytes that travel. They differ from `size` only if the payload is packed. */
  readonly length: number;
  /** Packed in the zlib format, which browsers call `deflate`. */
  readonly isPacked: boolean;
}

/** Only the fields of `PayloadInfo`, for a value that is sent or kept. */
export function infoOf({ encoding, size, length, isPacked }: PayloadInfo): PayloadInfo {
  return { encoding, size, length, isPacked };
}

export interface InParts extends PayloadInfo {
  /** See `readAddress`. */
  readonly address: string;
}

interface Inline extends PayloadInfo {
  readonly address?: undefined;
  readonly packed: Uint8Array;
}

export type StandIn = InParts | Inline;

/** The value of the extension. */
export function standInValue(standIn: StandIn): Uint8Array {
  const { encoding, size, length, isPacked, address } = standIn;
  const rest = address === undefined ? standIn.packed : utf8(address);
  const value = new Uint8Array(FIXED + rest.length);
  value[0] = encoding;
  value[1] = (isPacked ? PACKED : 0) | (address === undefined ? 0 : IN_PARTS);
  writeU32(value, 2, size);
  writeU32(value, 6, length);
  value.set(rest, FIXED);
  return value;
}

/** Reads the value of the extension. `packed` is a view of it. Null if it is malformed. */
export function readStandIn(value: Uint8Array): StandIn | null {
  const flags = value[1];
  if (value.length <= FIXED || value[0] > Encoding.avro || flags === 0 || flags > (PACKED | IN_PARTS))
    return null;
  const isPacked = (flags & PACKED) !== 0;
  const info = {
    encoding: value[0] as Encoding,
    size: readU32(value, 2),
    length: readU32(value, 6),
    isPacked,
  };
  if (info.length === 0 || (!isPacked && info.length !== info.size)) return null;
  if ((flags & IN_PARTS) === 0)
    return info.length === value.length - FIXED ? { ...info, packed: value.subarray(FIXED) } : null;
  const address = isUtf8(value, FIXED, value.length) ? readUtf8(value, FIXED, value.length) : '';
  return readAddress(address) === null ? null : { ...info, address };
}

/** A view of the extension's value in the validated publish frame `b[start, end)`, or null. */
export function standInValueOf(b: Uint8Array, start: number, end: number): Uint8Array | null {
  const value = findExtension(b, start, end, STAND_IN_EXTENSION);
  return value < 0 ? null : b.subarray(value, endOfExtension(b, value));
}

/** Null if the validated publish frame `b[start, end)` stands for nothing. That answer allocates nothing. */
export function standInOf(b: Uint8Array, start: number, end: number): StandIn | null {
  const value = standInValueOf(b, start, end);
  return value === null ? null : readStandIn(value);
}

/** Null if the body of an ask or an event is its own payload, or is malformed. */
export function standInOfBody(body: { encoding: Encoding; data: Uint8Array }): StandIn | null {
  return body.encoding === STAND_IN_BODY ? readStandIn(body.data) : null;
}

/** The JSON that a stand-in has as its own payload. It omits the address, because taps and lists show payloads. */
export function noticeOf({ size, isPacked }: PayloadInfo): Uint8Array {
  const flowbus = isPacked ? 'packed payload' : 'large payload';
  return utf8(JSON.stringify({ flowbus, size, note: 'Fetch payload.url, or upgrade this client.' }));
}

// Addresses.

/** Where the parts of a payload lie. Only the sender and the receivers of its message learn the secret. */
export type Place = { readonly secret: string } & (
  | { readonly mailbox: string }
  | { readonly mailbox?: undefined; readonly shard: number; readonly node: string }
);

/** Hexadecimal digits. */
export const SECRET_SIZE = 32;
/** Bytes. The name of a mailbox has at most half as many. */
export const MAX_ADDRESS = 1024;

const ADDRESS = /^([0-9a-f]{32})@(?:pool:(\d{1,4}):(.+)|((?:agent|capability|group):.+))$/;

/** An address is `<secret>@pool:<shard>:<node>`, or `<secret>@<mailbox>`. Null if the text is neither. */
export function readAddress(address: string): Place | null {
  const found = address.length > MAX_ADDRESS ? null : ADDRESS.exec(address);
  if (found === null) return null;
  const [, secret, shard, node, mailbox] = found;
  return mailbox === undefined ? { secret, shard: Number(shard), node } : { secret, mailbox };
}

export function secretOf(address: string): string {
  return address.slice(0, SECRET_SIZE);
}

export function addressInPool(secret: string, shard: number, node: string): string {
  return `${secret}@pool:${shard}:${node}`;
}

/** A stand-in names the pool of its sender. The receiver of a job or an event reads the parts in the mailbox instead. */
export function addressInMailbox(address: string, mailbox: string): string {
  return `${secretOf(address)}@${mailbox}`;
}
