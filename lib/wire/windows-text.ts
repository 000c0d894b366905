/** Windows programs begin text with a byte order mark, and often save it as UTF-16. Receivers expect plain UTF-8. */
import { isUtf8, utf8, utf16Of, withoutBom } from './text.js';

/** Matches the control characters that text lacks: all but white space, ESC, and the Ctrl-Z that ends old files. */
// biome-ignore lint/suspicious/noControlCharactersInRegex: it looks for them
const BINARY = /[\0-\x08\x0e-\x19\x1c-\x1f]/;

/** Turns text with a byte order mark into plain UTF-8. Binary data that begins alike stays as it is. */
export function plainText(bytes: Uint8Array): Uint8Array {
  const utf16 = utf16Of(bytes);
  if (utf16 === null) {
    const rest = withoutBom(bytes);
    return rest !== bytes && isUtf8(rest, 0, rest.length) ? rest : bytes;
  }
  try {
    const text = new TextDecoder(utf16, { fatal: true }).decode(bytes);
    return BINARY.test(text) ? bytes : utf8(text);
  } catch {
    return bytes;
  }
}
