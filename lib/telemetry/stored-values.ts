/** Shows the value in a checkpoint without the markers by which the SDKs restore it. Browsers load this file. */
import { counted, showDuration } from './format.js';

const DATE = '$flowbusDate';
const CLASS = '$flowbusClass';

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
