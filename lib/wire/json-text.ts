/**
 * JSON that passes through flowbus as text. `JSON.parse` makes a double of each number, so 1234567890123456789 would arrive as …800, 1e400 as null, and
 * 1.0 as 1. No Node built-ins here: browsers load it.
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
    // A raw line break in valid JSON stands between tokens, never inside a string.
    this.text = text.replace(/[\r\n]+/g, ' ').trim();
  }
}

/** As `JSON.stringify`, for plain data that may hold a `JsonText`. */
export function writeJson(value: unknown): string {
  if (typeof value !== 'object' || value === null) return JSON.stringify(value) ?? 'null';
  if (value instanceof JsonText) return value.text;
  if (Array.isArray(value)) return `[${value.map(writeJson).join(',')}]`;
  let members = '';
  for (const [name, member] of Object.entries(value))
    if (member !== undefined) members += `${members && ','}${JSON.stringify(name)}:${writeJson(member)}`;
  return `{${members}}`;
}

/** The text of one member of a valid JSON object, written as `JSON.stringify` would, but with the numbers untouched. Null: it has no such member. */
export function memberText(object: string, name: string): string | null {
  let found: string | null = null;
  let depth = 0;
  let previous = '';
  let start = -1;
  for (const { 0: token, index } of object.matchAll(STRING_OR_MARK)) {
    if (depth === 1 && token === ':') start = JSON.parse(previous) === name ? index + 1 : -1;
    // Of two members with one name the last counts, as in `JSON.parse`.
    if (depth === 1 && start >= 0 && (token === ',' || token === '}')) found = object.slice(start, index);
    if (token === '{' || token === '[') depth++;
    else if (token === '}' || token === ']') depth--;
    previous = token;
  }
  return found !== null && /[\s\\]/.test(found) ? found.replace(STRING_OR_SPACE, compacted) : found;
}

function compacted(token: string): string {
  if (token[0] !== '"') return '';
  return token.includes('\\') ? JSON.stringify(JSON.parse(token)) : token;
}

/** An object or a list of texts or objects, also in the single quotes that cmd.exe leaves. A log line such as "[info] ready" is not meant. */
const LOOKS_LIKE_JSON = /^\s*'?(?:\{|\[\s*["'{[]|\[[\d\s,.-]*\]'?\s*$)/;

/** Why a text that looks like JSON is none. Null: it is JSON, or does not look like it. */
export function nearJsonProblem(text: string): string | null {
  if (!LOOKS_LIKE_JSON.test(text)) return null;
  try {
    JSON.parse(text);
    return null;
  } catch (error) {
    return `The payload looks like JSON but is not, so it went out as text: ${(error as Error).message}.`;
  }
}
