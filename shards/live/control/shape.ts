/** Small validators for the JSON that other nodes send. Each carries the type that it proves, see `Checked`. */
import { patternProblem } from '../../../lib/topics/topic.js';
import { parseAddress } from '../../../lib/wire/addresses.js';

export type Check<T = unknown> = ((value: unknown) => boolean) & { readonly type?: readonly [T] };

/** The type of the values that pass the check `C`. */
export type Checked<C> = C extends Check<infer T> ? T : never;

/** A validator for each field of T. A missing field is a type error. */
export type Shape<T> = { readonly [K in keyof Required<T>]: Check };

type Fields = Readonly<Record<string, Check>>;
type OptionalIn<F> = { [K in keyof F]: undefined extends Checked<F[K]> ? K : never }[keyof F];
type ObjectOf<F> = { readonly [K in keyof F as Exclude<K, OptionalIn<F>>]: Checked<F[K]> } & {
  readonly [K in keyof F as Extract<K, OptionalIn<F>>]?: Checked<F[K]>;
};

/** The union of the objects that pass `checks`, each with the key of its check in the field `Name`. */
export type Tagged<Name extends string, Checks> = {
  [Key in keyof Checks]: { readonly [N in Name]: Key } & Checked<Checks[Key]>;
}[keyof Checks];

const MAX_TEXT = 1024;

export const count: Check<number> = (value) => Number.isSafeInteger(value) && (value as number) >= 0;
export const whole: Check<number> = (value) => Number.isSafeInteger(value);
export const finite: Check<number> = (value) => Number.isFinite(value);
export const flag: Check<boolean> = (value) => typeof value === 'boolean';
export const text: Check<string> = (value) => typeof value === 'string' && value.length <= MAX_TEXT;
export const long: Check<string> = (value) => typeof value === 'string';
export const bytes: Check<Uint8Array> = (value) => value instanceof Uint8Array;
export const pattern: Check<string> = (value) => typeof value === 'string' && patternProblem(value) === null;
export const address: Check<string> = (value) => typeof value === 'string' && parseAddress(value) !== null;
export const nothing: Check<undefined> = (value) => value === undefined;

export function oneOf<const T extends string | null>(...values: readonly T[]): Check<T> {
  return (value) => values.includes(value as T);
}

export function orNull<T>(check: Check<T>): Check<T | null> {
  return (value) => value === null || check(value);
}

export function orNothing<T>(check: Check<T>): Check<T | undefined> {
  return (value) => value === undefined || check(value);
}

export function either<A, B>(a: Check<A>, b: Check<B>): Check<A | B> {
  return (value) => a(value) || b(value);
}

export function where<T>(check: Check<T>, holds: (value: T) => boolean): Check<T> {
  return (value) => check(value) && holds(value as T);
}

export function list<T>(check: Check<T>): Check<readonly T[]> {
  return (value) => Array.isArray(value) && value.every(check);
}

/** An object with at least these fields. Its type comes from them. */
export function object<F extends Fields>(fields: F): Check<ObjectOf<F>> {
  const [names, checks] = [Object.keys(fields), Object.values(fields)];
  // Each call of a task from another node passes this loop, so it allocates nothing.
  return (value) => {
    if (typeof value !== 'object' || value === null) return false;
    for (let i = 0; i < names.length; i++)
      if (!checks[i]((value as Record<string, unknown>)[names[i]])) return false;
    return true;
  };
}

/** An object of a type that is declared elsewhere, such as a public one in `lib/`. */
export function shape<T>(fields: Shape<T>): Check<T> {
  return trusted(object(fields as Fields));
}

/** A value of type T, of which `check` tests only what the broker relies on. The rest is passed on to a client. */
export function trusted<T>(check: (value: unknown) => boolean): Check<T> {
  return check;
}

/** The value of the field `name` picks the check. */
export function byField<Name extends string, F extends Fields>(
  name: Name,
  checks: F,
): Check<Tagged<Name, F>> {
  const isKnown = object({ [name]: oneOf(...Object.keys(checks)) });
  return (value) => isKnown(value) && checks[(value as Record<string, string>)[name]](value);
}
