/**
 * The header of a WebSocket frame (RFC 6455, 5.2). Nearly all traffic is messages of one frame each. The broker
 * and the SDK read those themselves, and write the binary ones. All other frames are left to `ws`.
 */

/** The first byte: FIN, and the opcode "binary". */
export const FIN_BINARY = 0x82;
const FIN_TEXT = 0x81;
/** A client sets this bit of the second byte, and ends its header with a masking key. */
export const MASKED = 0x80;
const KEY_SIZE = 4;
/** These values of the second byte say that 2 or 8 more bytes hold the length. */
export const LENGTH_16 = 126;
export const LENGTH_64 = 127;
/** This holds for a server's frames, and for a client's frames below 64 KiB. */
export const LONGEST_HEADER = 10;

/** The payload length of a server's frame. Null unless the first `size` bytes are the whole header. */
export function payloadLength(header: Buffer, size: number): number | null {
  if (size < 2) return null;
  const length = header[1] & ~MASKED;
  if (length === LENGTH_16) return size === 4 ? header.readUInt16BE(2) : null;
  if (length === LENGTH_64) return size === LONGEST_HEADER ? Number(header.readBigUInt64BE(2)) : null;
  return length;
}

/**
 * Writes the header of a client's message below 64 KiB, with a masking key of zero. Returns where the payload
 * begins.
 */
export function writeClientHeader(bytes: Buffer, length: number): number {
  bytes[0] = FIN_BINARY;
  bytes[1] = MASKED | Math.min(length, LENGTH_16);
  return bytes.writeUInt32BE(0, length < LENGTH_16 ? 2 : bytes.writeUInt16BE(length, 2));
}

/**
 * Returns where the payload begins if `bytes[0, size)` is exactly one message of a client, below 64 KiB.
 * Otherwise returns 0.
 */
export function startOfWholePayload(bytes: Uint8Array, size: number): number {
  const lengthField = bytes[1] - MASKED;
  if (bytes[0] !== FIN_BINARY && bytes[0] !== FIN_TEXT) return 0;
  if (lengthField < 0 || lengthField === LENGTH_64) return 0;
  const length = lengthField === LENGTH_16 ? (bytes[2] << 8) | bytes[3] : lengthField;
  const start = (lengthField === LENGTH_16 ? 4 : 2) + KEY_SIZE;
  return start + length === size ? start : 0;
}

/** Unmasks the payload `bytes[start, end)` in place. Its key becomes zero, so the message stays valid. */
export function unmask(bytes: Uint8Array, start: number, end: number): void {
  const key = start - KEY_SIZE;
  if ((bytes[key] | bytes[key + 1] | bytes[key + 2] | bytes[key + 3]) === 0) return;
  for (let at = start; at < end; at++) bytes[at] ^= bytes[key + ((at - start) & (KEY_SIZE - 1))];
  for (let at = key; at < start; at++) bytes[at] = 0;
}
