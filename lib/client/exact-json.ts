/** Parses the JSON of a payload. Other languages write integers that a number cannot hold, such as ids of 64 bits. */

/** The deepest level to search. */
const MAX_DEPTH = 512;
const INTEGER = /^-?\d+$/;

/** An integer that `JSON.parse` would round becomes what `onLong` makes of it. By default that throws. */
export function parseExactly(
  text: string,
  onLong: (digits: string, key: string) => unknown = refuse,
): unknown {
  const value = JSON.parse(text);
  // A reviver makes the parser several times slower.
  if (!hasHugeNumber(value, 0)) return value;
  return JSON.parse(text, (key, each: unknown, { source = '' }: { source?: string } = {}) =>
    isRounded(each, source) ? onLong(source, key) : each,
  );
}

function hasHugeNumber(value: unknown, depth: number): boolean {
  if (typeof value === 'number') return Math.abs(value) > Number.MAX_SAFE_INTEGER;
  if (typeof value !== 'object' || value === null || depth === MAX_DEPTH) return false;
  if (Array.isArray(value)) return value.some((item) => hasHugeNumber(item, depth + 1));
  for (const key in value) if (hasHugeNumber((value as Record<string, unknown>)[key], depth + 1)) return true;
  return false;
}

/** JavaScript writes its own large numbers with the fewest digits that give the same number again. */
function isRounded(value: unknown, source: string): boolean {
  return (
    typeof value === 'number' && !Number.isSafeInteger(value) && INTEGER.test(source) && `${value}` !== source
  );
}

function refuse(source: string, key: string): never {
  const where = key === '' ? '' : ` at ${JSON.stringify(key)}`;
  throw new RangeError(
    `The integer ${source}${where} would be rounded. Send it as a string, or read the payload with text().`,
  );
}
