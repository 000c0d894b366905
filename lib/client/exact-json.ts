/** Parses the JSON of a payload. Other languages write integers that a number cannot hold, such as ids of 64 bits. */

/** The deepest level to search. */
const MAX_DEPTH = 512;
const INTEGER = /^-?\d+$/;

/** Throws for an integer that `JSON.parse` would round. */
export function parseExactly(text: string): unknown {
  const value = JSON.parse(text);
  // A reviver makes the parser several times slower.
  return hasHugeNumber(value, 0) ? JSON.parse(text, refuseRounding) : value;
}

function hasHugeNumber(value: unknown, depth: number): boolean {
  if (typeof value === 'number') return Math.abs(value) > Number.MAX_SAFE_INTEGER;
  if (typeof value !== 'object' || value === null || depth === MAX_DEPTH) return false;
  if (Array.isArray(value)) return value.some((item) => hasHugeNumber(item, depth + 1));
  for (const key in value) if (hasHugeNumber((value as Record<string, unknown>)[key], depth + 1)) return true;
  return false;
}

/** JavaScript writes its own large numbers with the fewest digits that give the same number again. */
function refuseRounding(key: string, value: unknown, { source = '' }: { source?: string } = {}): unknown {
  if (
    typeof value !== 'number' ||
    Number.isSafeInteger(value) ||
    !INTEGER.test(source) ||
    `${value}` === source
  )
    return value;
  const where = key === '' ? '' : ` at ${JSON.stringify(key)}`;
  throw new RangeError(
    `The integer ${source}${where} would be rounded. Send it as a string, or read the payload with text().`,
  );
}
