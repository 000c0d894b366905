/** Shows the value in a checkpoint without the markers by which the SDKs restore it. Browsers load this file. */
import { STATE } from '../wire/checkpoint-names.js';
import { isEncrypted } from '../wire/encrypted.js';
import { Encoding } from '../wire/frame.js';
import { asWritten } from '../wire/json-text.js';
import type { StoredEntry } from '../wire/state.js';
import { fromBase64, readUtf8 } from '../wire/text.js';
import { counted, showDuration } from './format.js';

const DATE = '$flowbusDate';
const CLASS = '$flowbusClass';

/** The SDKs wrap a checkpoint's JSON in an object, as its field `value` or `error`. */
export function outcomeIn(name: string, wrapper: unknown): { value?: unknown; error?: unknown } {
  const { value, error } = Object(withoutMarkers(wrapper));
  if (!name.startsWith(STATE) || !(value instanceof Object)) return { value, error };
  if (!Array.isArray(value)) return { value: valueOfEntry(value) };
  return { value: Object.fromEntries(value.map((entry) => [entry?.key, valueOfEntry(entry)])) };
}

/** A call to a state stores its entries as the broker has sent them. Any other value stays as it is. */
function valueOfEntry(entry: StoredEntry | null): unknown {
  const bytes = typeof entry?.base64 === 'string' ? fromBase64(entry.base64) : null;
  if (entry?.encoding === undefined || bytes === null) return entry;
  if (isEncrypted(entry.encoding, bytes)) return '(encrypted)';
  if (entry.encoding !== Encoding.text && entry.encoding !== Encoding.json)
    return `(${counted(bytes.length, 'byte')})`;
  const text = readUtf8(bytes, 0, bytes.length);
  try {
    return entry.encoding === Encoding.json ? JSON.parse(text, asWritten) : text;
  } catch {
    return text;
  }
}

export function withoutMarkers(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(withoutMarkers);
  // An exact number is an object without a prototype.
  if (!(value instanceof Object)) return value;
  const stored = value as Record<string, unknown>;
  if (DATE in stored) return new Date(Number(stored[DATE] ?? Number.NaN)).toJSON() ?? 'Invalid Date';
  if (!(CLASS in stored))
    return Object.fromEntries(Object.entries(stored).map(([key, each]) => [key, withoutMarkers(each)]));
  const { [CLASS]: kind, value: content, fields, extra } = stored;
  if (fields !== undefined) return withoutMarkers({ ...Object(fields), ...Object(extra) });
  if (kind === 'builtins:bytes')
    return `(${counted((String(content).replaceAll('=', '').length * 3) >> 2, 'byte')})`;
  if (kind !== 'datetime:timedelta' || !Array.isArray(content)) return withoutMarkers(content);
  const ms = content[0] * 86_400_000 + content[1] * 1000 + content[2] / 1000;
  return `${ms < 0 ? '-' : ''}${showDuration(Math.abs(ms))}`;
}
