/** The labels of a task, by which lists find it. Browsers load this file, so it must not import from Node. */
import { isObject, isText, type Optional } from './calls/kinds.js';
import type { Fields } from './fields.js';
import { utf8Size } from './text.js';

export type Labels = Readonly<Record<string, string>>;

const MAX_LABELS = 8;
/** The job and each answer have the labels, within `TASK_MARGIN`. */
const MAX_JSON = 512;
const NAME = /^[A-Za-z0-9][\w.-]{0,62}$/;
const VALUE = /^[^\p{Cc}\p{Cs}]+$/u;

export const LABELS_LIMIT = `at most ${MAX_LABELS} labels, of ${MAX_JSON} bytes as JSON`;

export function exceedsLabelsLimit(labels: Labels): boolean {
  return Object.keys(labels).length > MAX_LABELS || utf8Size(JSON.stringify(labels)) > MAX_JSON;
}

/** Null if there are none. */
export function showLabels(labels: Labels = {}): string | null {
  const pairs = Object.entries(labels).map(([name, value]) => `${name}=${value}`);
  return pairs.join(', ') || null;
}

/** Undefined if there are none. */
function labelsFrom(f: Fields): Labels | undefined {
  const given = f.any('labels');
  if (!isObject(given) || Symbol.iterator in given) f.refuse('labels', 'an object of texts');
  const entries = Object.entries(given);
  for (const [name, value] of entries) {
    if (!NAME.test(name))
      f.refuse('labels', 'named with a letter or digit, then up to 62 of these and "_", "-" or "."');
    if (typeof value !== 'string' || !VALUE.test(value))
      f.refuse('labels', `texts: the value of "${name}" is no text, is empty or has a control character`);
  }
  const labels = Object.fromEntries(entries) as Labels;
  if (exceedsLabelsLimit(labels)) f.refuse('labels', LABELS_LIMIT);
  return entries.length === 0 ? undefined : labels;
}

export const LABELS: Optional<Labels> = {
  read: labelsFrom,
  holds: (value) => isObject(value) && Object.values(value).every(isText),
};
