/**
 * A question, as the person who approves it must see it. The fields come from the JSON's text, because parsing rounds
 * numbers, drops repeated keys and reorders numeric keys.
 */
import type { ComponentChildren } from 'preact';
import { useMemo } from 'preact/hooks';
import { download } from '../api.js';
import { useOnce } from '../hooks.js';
import { Loaded, Note } from '../parts.js';
import { type JsonStep, textOf } from '../task-story.js';

/** Bytes. Laying out a longer text would freeze the page, and so would more tokens and marks than `MAX_PARTS`. */
const MAX_SIZE = 1024 * 1024;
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

function Fields({ json }: { json: string }) {
  return useMemo(
    () => (
      <div class="question">
        {fieldsOf(json) ?? (
          <>
            <Note>It is too large or too deep for fields. This is all of its JSON.</Note>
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

function Downloaded({ address, encoding }: NonNullable<JsonStep['payload']>) {
  const polled = useOnce(async (signal) => {
    const text = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(
      await download(address, signal),
    );
    // The broker does not check a large payload.
    if (encoding === 'json') JSON.parse(text);
    return { json: encoding === 'json' ? text : JSON.stringify(text) };
  });
  return <Loaded polled={polled}>{({ json }) => <Fields json={json} />}</Loaded>;
}

/** `step` must have its `source`. */
export function QuestionText({ step }: { step: JsonStep }) {
  const { payload, source } = step;
  if (payload === undefined) return <Fields json={source!} />;
  if (payload.size <= MAX_SIZE && ['json', 'text'].includes(payload.encoding))
    return <Downloaded {...payload} />;
  return (
    <p class="problem mild">
      {textOf(step)} The dashboard cannot show it. Read it with <code>flowbus task show</code> before you
      answer.
    </p>
  );
}
