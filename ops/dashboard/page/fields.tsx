/**
 * A question, as the person who approves it must see it, in the dashboard and on the page of a link. The fields come
 * from the JSON's text, because parsing rounds numbers, drops repeated keys and reorders numeric keys.
 */
import type { ComponentChildren } from 'preact';
import { useMemo } from 'preact/hooks';

/** With this content type, the broker takes an object or an array as JSON, and all else as text. So does the command line. */
export const JSON_OR_TEXT = 'application/x-www-form-urlencoded';

/** Laying out more tokens and marks would freeze the page. */
const MAX_PARTS = 5000;
/** Deeper fields would leave no width for their values. */
const MAX_DEPTH = 8;

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\]]|[^\s"{}[\],:]+/g;
/** Characters that show nothing or turn the text around. Line breaks, tabs and an emoji's colour selector are harmless. */
const UNSEEN = /(?!\r?\n|\t|(?<=\p{ExtPict})\ufe0f)([\p{Cc}\p{Cf}\p{Cs}\p{Zl}\p{Zp}\p{DI}])/gu;
/** Without quotes, such a string would pass for another type, or its outer spaces would not show. */
const NEEDS_QUOTES = /^(|true|false|null|-?\d[\d.]*(e[+-]?\d+)?|\{\}|\[\])$|^[\s"]|\s$/;

const hexOf = (character: string): string =>
  character.codePointAt(0)!.toString(16).toUpperCase().padStart(4, '0');

const marked = (text: string): ComponentChildren =>
  text.split(UNSEEN).map((part, i) => (i % 2 ? <mark key={i}>U+{hexOf(part)}</mark> : part));

/** `json` must be valid. Returns null if it is too large or too deep for fields. */
function fieldsOf(json: string): ComponentChildren {
  const tokens = json.match(TOKEN)!;
  let at = 0;
  let room = MAX_PARTS - tokens.length;
  const next = (depth: number): ComponentChildren => {
    const token = tokens[at++];
    if (token[0] === '"') {
      const text: string = JSON.parse(token);
      room -= text.match(UNSEEN)?.length ?? 0;
      return room >= 0 && marked(depth > 0 && NEEDS_QUOTES.test(text) ? `"${text}"` : text);
    }
    if (token !== '{' && token !== '[') return <code>{token}</code>;
    if (depth === MAX_DEPTH) room = -1;
    const fields: ComponentChildren[] = [];
    while (room >= 0 && !'}]'.includes(tokens[at]))
      fields.push(
        <div>
          <dt>{token === '{' ? next(depth + 1) : `${fields.length + 1}.`}</dt>
          <dd>{next(depth + 1)}</dd>
        </div>,
      );
    const end = tokens[at++];
    return fields.length > 0 ? <dl>{fields}</dl> : <code>{token + end}</code>;
  };
  const all = next(0);
  return room >= 0 ? all : null;
}

export function Fields({ json }: { json: string }) {
  return useMemo(
    () => (
      <div class="question">
        {fieldsOf(json) ?? (
          <>
            <p class="note">It is too large or too deep for fields. This is all of its JSON.</p>
            <code>
              {json.replace(UNSEEN, (found) => found.replace(/./gs, (unit) => `\\u${hexOf(unit)}`))}
            </code>
          </>
        )}
      </div>
    ),
    [json],
  );
}
