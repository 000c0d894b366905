/** Vendors' JSON. */

// biome-ignore lint/suspicious/noExplicitAny: the formats belong to the vendors, so every field is optional
export type Json = any;

export function parseJson(text: string): Json {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

/** A vendor's number of tokens, or 0 for anything else. A sum of several stays below `MAX_CALL_TOKENS`. */
export function countOf(value: unknown): number {
  return typeof value === 'number' && value > 0 ? Math.min(Math.ceil(value), 100_000_000) : 0;
}
