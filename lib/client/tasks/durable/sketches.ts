/**
 * Says how a request or an input differs from an earlier one. The asker, lists and logs get the error of a stop, so this
 * names the parts that differ and quotes none. For that, a *sketch* is stored beside each answer and each tool's result.
 */
import { digestOf, withSortedKeys } from '../digest.js';

/** The name of each part, with a digest and the length of its JSON. */
export type Sketch = readonly (readonly [part: string, digest: string, length: number])[];
export type Part = readonly [name: string, value: unknown];

/** Any other key may be data, such as an id or an address. */
const PLAIN_KEY = /^[a-z][a-zA-Z_]{0,31}$/;
const MAX_FIELDS = 16;
const MAX_NAMED = 3;
/** The length of a shorter value would be of no use, or would give the value away. */
const LONG_VALUE = 40;

const isRecord = (value: unknown): value is object =>
  typeof value === 'object' && value !== null && !Array.isArray(value);

export function sketchOf(parts: readonly Part[]): Sketch {
  return parts.map(([name, value]) => {
    const text = JSON.stringify(value, (_key, each) => (isRecord(each) ? withSortedKeys(each) : each)) ?? '';
    return [name, digestOf(text).slice(0, 6), text.length];
  });
}

export function partsOfFields(fields: readonly Part[]): Part[] {
  const sorted = fields.toSorted(([a], [b]) => (a < b ? -1 : 1));
  const named = new Set(sorted.filter(([key]) => PLAIN_KEY.test(key)).slice(0, MAX_FIELDS));
  const others = sorted.filter((field) => !named.has(field));
  const parts = Array.from(named, ([key, value]): Part => [`the field ${key}`, value]);
  return others.length === 0 ? parts : [...parts, ['another field', others]];
}

/** `input` has come from JSON. */
export function sketchOfInput(input: unknown): Sketch {
  return sketchOf(isRecord(input) ? partsOfFields(Object.entries(input)) : [['the input', input]]);
}

/** Such as "the field amount has changed". Empty if the sketches are equal. */
export function differencesOf(before: Sketch, after: Sketch): string[] {
  const earlier = new Map(before.map((part) => [part[0], part]));
  const differences = after.flatMap(([name, digest, length]) => {
    const [, digestThen, lengthThen = 0] = earlier.get(name) ?? [];
    if (!earlier.delete(name)) return `${name} is new`;
    if (digest === digestThen) return [];
    const growth = length - lengthThen;
    if (growth === 0 || Math.min(length, lengthThen) < LONG_VALUE) return `${name} has changed`;
    const count = Math.abs(growth);
    return `${name} is ${count} character${count === 1 ? '' : 's'} ${growth > 0 ? 'longer' : 'shorter'}`;
  });
  return [...differences, ...earlier.keys().map((name) => `${name} is gone`)];
}

export function showDifferences(differences: readonly string[]): string {
  const rest = differences.length - MAX_NAMED;
  return differences.slice(0, MAX_NAMED).join(', ') + (rest > 0 ? `, and ${rest} more` : '');
}

/** A sentence about the inputs of two tools or subtasks. `otherwise` is what must differ if they are equal. */
export function compareInputs(before: Sketch, after: Sketch, otherwise: string): string {
  const differences = showDifferences(differencesOf(before, after));
  return differences ? `Since then, ${differences}.` : `That had the same input, but ${otherwise}.`;
}
