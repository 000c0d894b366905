/** What can be seen of an encrypted payload without its key. lib/client/encryption/ has the format. Browsers load this file. */
import { Encoding } from './frame.js';
import type { Body } from './task.js';
import { equals } from './text.js';

/** No text begins with 0xf5, and the last byte is the version. */
export const ENCRYPTION_MARK = Uint8Array.of(0xf5, 0x66, 0x62, 0x65, 0x6e, 0x63, 0x00, 0x01);
/** An encrypted payload is longer by its head, the byte of its encoding, and its tag. */
export const ENCRYPTION_OVERHEAD = 32 + 1 + 16;

/** Whether the payload `bytes[start, end)` has the mark. Only decrypting shows that a holder of the key made it. */
export function isEncrypted(encoding: number, bytes: Uint8Array, start = 0, end = bytes.length): boolean {
  const markEnd = start + ENCRYPTION_MARK.length;
  return encoding === Encoding.bytes && markEnd <= end && equals(ENCRYPTION_MARK, bytes, start, markEnd);
}

/** The bytes that the payload has when it is decrypted. */
export function plainSizeOf({ encoding, data }: Body): number {
  return isEncrypted(encoding, data) ? Math.max(data.length - ENCRYPTION_OVERHEAD, 0) : data.length;
}
