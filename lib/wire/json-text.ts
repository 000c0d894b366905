/**
 * Passes JSON through as text, to keep its numbers intact. `JSON.parse` turns each number into a double:
 * 1234567890123456789 would arrive as …800, 1e400 as null, and 1.0 as 1. Browsers load this file, so it must
 * not import from Node.
 */

const STRING = /"[^"\\]*(?:\\.[^"\\]*)*"/.source;
const STRING_OR_SPACE = new RegExp(`${STRING}|\\s+`, 'g');
const STRING_OR_MARK = new RegExp(`${STRING}|[{}[\\],:]`, 'g');

/** Valid JSON on one line. `writeJson` copies it as it is. */
export class JsonText {
  readonly text: string;

  /** Throws a SyntaxError when `text` is not JSON. */
  constructor(text: string) {
    JSON.parse(text);
    // In valid JSON, a raw line break can only occur between tokens, never inside a string.
    const hasBreak = text.includes('\n') || text.includes('\r');
    this.text = (hasBreak ? text.replace(/[\r\n]+/g, ' ') : text).trim();
  }
}

/** Like `JSON.stringify`, for plain data that may contain a `JsonText`. */
export function writeJson(value: unknown): string {
  if (typeof value !== 'object' || value === null) return JSON.stringify(value) ?? 'null';
  if (value instanceof JsonText) return value.text;
  if (Array.isArray(value)) return `[${value.map(writeJson).join(',')}]`;
  let members = '';
  for (const [name, member] of Object.entries(value))
    if (member !== undefined) members += `${members && ','}${JSON.stringify(name)}:${writeJson(member)}`;
  return `{${members}}`;
}

/**
 * Returns one member of a valid JSON object as compact text, with its numbers untouched. Returns null if
 * there is no such member.
 */
export function memberText(object: string, name: string): string | null {
  let found: string | null = null;
  let depth = 0;
  let previous = '';
  let start = -1;
  for (const { 0: token, index } of object.matchAll(STRING_OR_MARK)) {
    if (depth === 1 && token === ':') start = JSON.parse(previous) === name ? index + 1 : -1;
    // If a name is repeated, the last member wins, as in `JSON.parse`.
    if (depth === 1 && start >= 0 && (token === ',' || token === '}')) found = object.slice(start, index);
    if (token === '{' || token === '[') depth++;
    else if (token === '}' || token === ']') depth--;
    previous = token;
  }
  return found !== null && /[\s\\]/.test(found) ? found.replace(STRING_OR_SPACE, compacted) : found;
}

/** The items of a valid JSON array, each as its own text. */
export function itemTexts(array: string): string[] {
  const items: string[] = [];
  let depth = 0;
  let start = array.indexOf('[') + 1;
  for (const { 0: token, index } of array.matchAll(STRING_OR_MARK)) {
    if (depth === 1 && (token === ',' || token === ']')) {
      items.push(array.slice(start, index).trim());
      start = index + 1;
    }
    if (token === '{' || token === '[') depth++;
    else if (token === '}' || token === ']') depth--;
  }
  return items.filter((item) => item !== '');
}

function compacted(token: string): string {
  if (token[0] !== '"') return '';
  return token.includes('\\') ? JSON.stringify(JSON.parse(token)) : token;
}

/**
 * Matches an object or an array, even inside the single quotes that cmd.exe leaves. Does not match a log line
 * such as "[info] ready".
 */
const LOOKS_LIKE_JSON = /^\s*'?(?:\{|\[\s*["'{[]|\[[\d\s,.-]*\]'?\s*$)/;
/** A comment, or the first line of a Markdown fence. */
const PREAMBLE = /\s*(?:(?:\/\/|#|```)[^\n]*\n|\/\*[\s\S]*?\*\/)/gy;

/** Explains why a text that looks like JSON is invalid. Returns null for valid JSON and for other text. */
export function nearJsonProblem(text: string): string | null {
  if (!LOOKS_LIKE_JSON.test(text.replace(PREAMBLE, ''))) return null;
  try {
    JSON.parse(text);
    return null;
  } catch (error) {
    return `The payload looks like JSON but is not, so it went out as text: ${(error as Error).message}.`;
  }
}

/** A reviver that keeps a number that parsing would change, such as a 64-bit id. Older browsers lack `rawJSON`, and round it. */
export function asWritten(_key: string, value: unknown, context?: { source: string }): unknown {
  if (typeof value !== 'number' || context === undefined || context.source === `${value}`) return value;
  return (JSON as { rawJSON?: (text: string) => unknown }).rawJSON?.(context.source) ?? value;
}
