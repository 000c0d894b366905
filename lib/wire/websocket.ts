/**
 * The header of a binary WebSocket message in one frame (RFC 6455, 5.2). Nearly all traffic has this form, so
 * the broker and the SDK write and read it themselves. All other frames are left to `ws`.
 */

/** The first byte: FIN, and the opcode "binary". */
export const FIN_BINARY = 0x82;
/** A client sets this bit of the second byte, and ends its header with a masking key. */
export const MASKED = 0x80;
export const MASK_SIZE = 4;
/** These values of the second byte say that 2 or 8 more bytes hold the length. */
export const LENGTH_16 = 126;
export const LENGTH_64 = 127;

/**
 * If `bytes[0, size)` is exactly one message of a client, with a masking key of zero and less than 64 KiB,
 * returns where its payload begins. Otherwise returns 0.
 */
export function startOfSolePayload(bytes: Uint8Array, size: number): number {
  const field = bytes[1] - MASKED;
  if (bytes[0] !== FIN_BINARY || field < 0 || field === LENGTH_64) return 0;
  const key = field === LENGTH_16 ? 4 : 2;
  const length = field === LENGTH_16 ? (bytes[2] << 8) | bytes[3] : field;
  const isUnmasked = (bytes[key] | bytes[key + 1] | bytes[key + 2] | bytes[key + 3]) === 0;
  return isUnmasked && key + MASK_SIZE + length === size ? key + MASK_SIZE : 0;
}
