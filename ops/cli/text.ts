/** How values become text on a terminal. */
import { isUtf8 } from 'node:buffer';
import type { Message } from '../../lib/client/index.js';
import { escapeControl } from '../../lib/telemetry/format.js';
import { JsonText, writeJson } from '../../lib/wire/json-text.js';

export { escapeControl };

/** Like `escapeControl`, for text of several lines. It keeps line ends and tabs. */
export function escapeLines(text: string): string {
  return text.replace(/\r?\n|\t|(\r|[^\r\n\t]+)/g, (kept, rest) => (rest ? escapeControl(rest) : kept));
}

/** Formats a payload as one line of text, or as `base64:…` if it is binary. */
export function showPayload(message: Message): string {
  const { payload } = message;
  return isUtf8(payload)
    ? escapeControl(message.text())
    : `base64:${Buffer.from(payload).toString('base64')}`;
}

/** Puts JSON on one line, and leaves its numbers as written. Returns undefined if `text` is not JSON. */
export function oneLineJson(text: string): string | undefined {
  try {
    return new JsonText(text).text;
  } catch {
    return undefined;
  }
}

/** Formats a message as one JSON object, with the field names of the JSON protocol. */
export function messageLine(message: Message): string {
  const shown = message.toJSON();
  const isJson = message.encoding === 'json' && shown.encoding === undefined;
  return writeJson(isJson ? { ...shown, data: new JsonText(message.text()) } : shown);
}

/** Aligns rows into columns, two spaces apart. The last column is not padded. */
export function columns(rows: readonly (readonly string[])[]): string[] {
  const widths: number[] = [];
  for (const row of rows) {
    row.forEach((cell, i) => {
      widths[i] = Math.max(widths[i] ?? 0, cell.length);
    });
  }
  return rows.map((row) =>
    row
      .map((cell, i) => (i === row.length - 1 ? cell : cell.padEnd(widths[i])))
      .join('  ')
      .trimEnd(),
  );
}

/** Quotes text as one word of a POSIX shell, unless it is one already. It adds no backslash, because fish reads those differently. */
export function shellWord(text: string): string {
  return /^[\w.:/+@-]+$/.test(text) ? text : `'${text.replaceAll("'", `'"'"'`)}'`;
}
