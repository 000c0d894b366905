/** Guesses at tokens, for a call that has not ended or whose answer has no counts. */

export const CHARS_PER_TOKEN = 4;
/** An image costs by its pixels, and not by its bytes. */
export const FILE_TOKENS = 1500;
/** Stands for the limit of output tokens in a request that has none. */
export const USUAL_OUTPUT = 2000;

const BASE64 = /^(data:[^,]{0,200},)?[\w+/-]{1000}/;

/** The characters of base64 in a value of JSON that cost no tokens. */
export function excessOfFiles(value: unknown): number {
  if (typeof value === 'string')
    return BASE64.test(value) ? Math.max(value.length - FILE_TOKENS * CHARS_PER_TOKEN, 0) : 0;
  return Object.values(value ?? {}).reduce((sum: number, inner) => sum + excessOfFiles(inner), 0);
}

/** The characters of the texts in a value of JSON, in the fields that `counts` accepts. */
export function textLengthOf(value: unknown, counts: (field: string) => boolean, field = ''): number {
  if (typeof value === 'string') return counts(field) ? value.length - excessOfFiles(value) : 0;
  if (typeof value !== 'object' || value === null || field.startsWith('embedding')) return 0;
  return Object.entries(value).reduce((sum, [name, inner]) => sum + textLengthOf(inner, counts, name), 0);
}
