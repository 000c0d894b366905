/** Windows programs begin text with a byte order mark, and often save it as UTF-16. Receivers expect plain UTF-8. */
import { isUtf8 } from 'node:buffer';
import { textOfFile } from './text.js';

/** Matches malformed bytes, and all control characters but white space, ESC, and the Ctrl-Z that ends old files. */
// biome-ignore lint/suspicious/noControlCharactersInRegex: it looks for them
const BINARY = /[\0-\x08\x0e-\x19\x1c-\x1f\ufffd]/;

/** Returns text as plain UTF-8, and binary data as it is. */
export function plainText(bytes: Uint8Array): Uint8Array {
  const text = textOfFile(bytes);
  // UTF-8 can only have lost its mark, so it needs no copy.
  if (isUtf8(bytes)) return bytes.subarray(bytes.length - Buffer.byteLength(text));
  return BINARY.test(text) ? bytes : Buffer.from(text);
}
