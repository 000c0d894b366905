/** Bounds the JSON that a door parses. A few megabytes of brackets would fill the heap, or overflow the stack. */

const MAX_DEPTH = 512;
const MAX_PIECES = 1_000_000;

export const JSON_LIMITS = `JSON may nest ${MAX_DEPTH} levels deep, and have a million objects, arrays and members.`;

const [QUOTE, BACKSLASH, COLON, OPEN_ARRAY, CLOSE_ARRAY, OPEN_OBJECT, CLOSE_OBJECT] = Buffer.from('"\\:[]{}');

/** Looks at the bytes without parsing them, so they need not be valid JSON. */
export function exceedsJsonLimits(json: Uint8Array): boolean {
  let depth = 0;
  let pieces = 0;
  let isInString = false;
  for (let i = 0; i < json.length && depth <= MAX_DEPTH; i++) {
    const byte = json[i];
    if (byte === QUOTE) isInString = !isInString;
    else if (isInString) i += Number(byte === BACKSLASH);
    else if (byte === CLOSE_ARRAY || byte === CLOSE_OBJECT) depth--;
    else if (byte === COLON) pieces++;
    else if (byte === OPEN_ARRAY || byte === OPEN_OBJECT) {
      depth++;
      pieces++;
    }
  }
  return depth > MAX_DEPTH || pieces > MAX_PIECES;
}
