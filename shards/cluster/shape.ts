/** Small validators for the JSON that other nodes send. Code behind them can trust the types. */
import { patternProblem } from '../../lib/topics/topic.js';
import { parseAddress } from '../../lib/wire/addresses.js';

export type Check = (value: unknown) => boolean;

/** A validator for each field of T. A missing field is a type error. */
export type Shape<T> = { readonly [K in keyof Required<T>]: Check };

const MAX_TEXT = 1024;

export const count: Check = (value) => Number.isSafeInteger(value) && (value as number) >= 0;
export const whole: Check = (value) => Number.isSafeInteger(value);
export const flag: Check = (value) => typeof value === 'boolean';
export const text: Check = (value) => typeof value === 'string' && value.length <= MAX_TEXT;
export const long: Check = (value) => typeof value === 'string';
export const pattern: Check = (value) => typeof value === 'string' && patternProblem(value) === null;
export const address: Check = (value) => typeof value === 'string' && parseAddress(value) !== null;
export const oneOf =
  (...values: readonly (string | null)[]): Check =>
  (value) =>
    values.includes(value as string | null);
export const orNull =
  (check: Check): Check =>
  (value) =>
    value === null || check(value);
export const orNothing =
  (check: Check): Check =>
  (value) =>
    value === undefined || check(value);
export const list =
  (check: Check): Check =>
  (value) =>
    Array.isArray(value) && value.every(check);

export function shape<T>(fields: Shape<T>): Check {
  const checks = Object.entries(fields) as [string, Check][];
  return (value) =>
    typeof value === 'object' &&
    value !== null &&
    checks.every(([name, check]) => check((value as Record<string, unknown>)[name]));
}

/** The value of the field `name` picks the check. */
export function byField(name: string, checks: Readonly<Record<string, Check>>): Check {
  const isKnown = shape({ [name]: oneOf(...Object.keys(checks)) });
  return (value) => isKnown(value) && checks[(value as Record<string, string>)[name]](value);
}
