/**
 * Parses the requests of one conversation. Each repeats the messages of the one before, so only the new ones are parsed.
 * The results share their earlier items, so nobody may change them.
 */
import { type Json, parseJson } from './json.js';

/** The common start is compared in blocks of so many UTF-16 units. */
const BLOCK = 1024;

/** A comma between two items of a list, which is a field of the outermost object. */
interface Cut {
  readonly at: number;
  /** The fields up to that list, and the number of its items before the comma. */
  readonly fields: readonly string[];
  readonly items: number;
}

export class GrowingJson {
  #text = '';
  #json: Json;
  /** A place in `#text`. */
  #cut: Cut | undefined;

  /** Undefined if the text is no JSON. */
  parse(text: string): Json {
    const cut = this.#json === undefined ? undefined : this.#lastCommonCut(text);
    const json = cut ? this.#parseFrom(cut, text) : parseJson(text);
    [this.#text, this.#json, this.#cut] = [text, json, cut];
    return json;
  }

  #lastCommonCut(text: string): Cut | undefined {
    const isCommon = (from: number, to: number): boolean =>
      text.slice(from, to) === this.#text.slice(from, to);
    const known = this.#cut && isCommon(0, this.#cut.at + 1) ? this.#cut : undefined;
    let end = known?.at ?? 0;
    while (end + BLOCK < text.length && isCommon(end, end + BLOCK)) end += BLOCK;
    return text[0] === '{' ? lastCut(text, known, end) : undefined;
  }

  #parseFrom({ at, fields, items }: Cut, text: string): Json {
    const list = fields.at(-1)!;
    // The 0 stands for the earlier items.
    const rest = parseJson(`{${JSON.stringify(list)}:[0${text.slice(at)}`);
    const earlier = this.#json[list];
    // A field may stand twice in an object.
    if (!Array.isArray(rest?.[list]) || !Array.isArray(earlier)) return parseJson(text);
    const before = Object.fromEntries(fields.map((field) => [field, this.#json[field]]));
    return { ...before, ...rest, [list]: earlier.slice(0, items).concat(rest[list].slice(1)) };
  }
}

/** Goes on from the cut `from`. Up to `end`, the text must be the start of a valid object. */
function lastCut(text: string, from: Cut | undefined, end: number): Cut | undefined {
  let cut = from;
  let { fields = [], items = 0 } = from ?? {};
  let depth = from ? 2 : 0;
  let isInList = from !== undefined;
  let expectsField = from === undefined;
  for (let at = from ? from.at + 1 : 0; at < end; at++) {
    const char = text[at];
    if (char === '"') {
      const close = endOfString(text, at);
      if (close >= end) break;
      if (expectsField) fields = [...fields, JSON.parse(text.slice(at, close + 1))];
      [at, expectsField] = [close, false];
    } else if (char === '{' || char === '[') {
      if (++depth === 2) [isInList, items] = [char === '[', 0];
    } else if (char === '}' || char === ']') depth--;
    else if (char === ',' && depth === 1) expectsField = true;
    else if (char === ',' && depth === 2 && isInList) cut = { at, fields, items: ++items };
  }
  return cut;
}

function endOfString(text: string, open: number): number {
  for (let at = text.indexOf('"', open + 1); at >= 0; at = text.indexOf('"', at + 1)) {
    let backslashes = 0;
    while (text[at - 1 - backslashes] === '\\') backslashes++;
    if (backslashes % 2 === 0) return at;
  }
  return text.length;
}
