/** Windows programs begin text with a byte order mark, and often save it as UTF-16. Receivers expect plain UTF-8. */
import { isUtf8 } from 'node:buffer';
import { textOfFile } from './text.js';

/** Matches malformed bytes, and all control characters but white space, ESC, and the Ctrl-Z that ends old files. */
// biome-ignore lint/suspicious/noControlCharactersInRegex: it looks for them
const BINARY = /[\0-\x08\x0e-\x19\x1c-\x1f\ufffd]/;

const UTF8_MARK_SIZE = 3;

/** Returns text as plain UTF-8, and binary data as it is. */
export function plainText(bytes: Uint8Array): Uint8Array {
  // UTF-8 can only lose its mark, so it needs neither decoding nor a copy.
  if (isUtf8(bytes))
    return bytes.subarray(textOfFile(bytes.subarray(0, UTF8_MARK_SIZE)) === '' ? UTF8_MARK_SIZE : 0);
  const text = textOfFile(bytes);
  return BINARY.test(text) ? bytes : Buffer.from(text);
}
