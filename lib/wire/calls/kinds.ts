/**
 * The kinds of fields that calls have, and the functions that read a table of them. A field is optional unless its row
 * says `required`, and null counts as absent. Browsers load this file, so it must not import from Node.
 */
import type { Fields } from '../fields.js';

/** One field of a call. `T` includes undefined if the field may be absent. */
export interface Row<T> {
  /** Checks the value that a client has given. Throws the error of `f`. */
  readonly read: (f: Fields, name: string) => T;
  /** Checks the value that another node has sent. It tests no ranges, because a later release may widen them. */
  readonly holds: (value: unknown) => boolean;
  /** How a parameter of HTTP spells the value. A row without `url` and `fields` has no parameter. */
  readonly url?: 'text' | 'number' | 'flag' | undefined;
  /** The rows of an object. Each has a parameter of its own, such as `budgetTokens`. */
  readonly fields?: Rows;
  /** The name of the parameter, if the field's name does not give it. */
  readonly parameter?: string;
  readonly isRequired?: true;
  readonly isNullable?: true;
  readonly isInternal?: true;
  readonly fallback?: T;
  /** See the function `on`. */
  readonly on?: readonly string[];
}

export type Optional<T> = Row<T | undefined>;
export type Rows = Readonly<Record<string, Row<unknown>>>;
/** A row for each field of a type that is declared elsewhere, because users see it. */
export type RowsOf<T> = { readonly [Name in keyof Required<T>]: Row<T[Name]> };

type ValueOf<R> = R extends Row<infer T> ? T : never;
/** The type of the objects that the table `R` describes. */
export type Values<R> = {
  readonly [Name in keyof R as undefined extends ValueOf<R[Name]> ? never : Name]: ValueOf<R[Name]>;
} & {
  readonly [Name in keyof R as undefined extends ValueOf<R[Name]> ? Name : never]?: ValueOf<R[Name]>;
};

/** The longest text that a node accepts from another, in UTF-16 units. */
const MAX_TEXT = 1024;

export const isObject = (value: unknown): value is Record<string, unknown> =>
  typeof value === 'object' && value !== null;
export const isText = (value: unknown): value is string =>
  typeof value === 'string' && value.length <= MAX_TEXT;

// Kinds.

/** False becomes undefined. */
export const trueOrAbsent: Optional<true> = {
  read: (f, name) => f.boolean(name) || undefined,
  holds: (value) => typeof value === 'boolean',
  url: 'flag',
};
/** Like `trueOrAbsent`, but its type also allows false. */
export const flag: Optional<boolean> = trueOrAbsent;

export function count(least = 0, greatest = Number.MAX_SAFE_INTEGER): Optional<number> {
  return {
    read: (f, name) => f.integer(name, least, greatest),
    holds: (value) => Number.isSafeInteger(value) && (value as number) >= 0,
    url: 'number',
  };
}

/** `read` checks the text. For most names that is `nameFrom` in task-parser.ts. */
export function text(read: (f: Fields, name: string) => string): Optional<string> {
  return { read, holds: isText, url: 'text' };
}

export function choice<T extends string>(choices: readonly T[]): Optional<T> {
  return {
    read: (f, name) => f.oneOf(name, choices),
    holds: (value) => choices.includes(value as T),
    url: 'text',
  };
}

/** An array. The result has no repeats, and has the order of `all`. */
export function choices<T extends string>(all: readonly T[]): Optional<readonly T[]> {
  return {
    read(f: Fields, name) {
      const value = f.any(name);
      if (!Array.isArray(value) || !value.every((item) => all.includes(item)))
        f.refuse(name, `an array with some of ${all.join(', ')}`);
      return all.filter((one) => value.includes(one));
    },
    holds: (value) => Array.isArray(value) && value.every(isText),
  };
}

/** An object. Its other fields are ignored. */
export function record<T>(rows: RowsOf<T>): Optional<T> {
  const fields = rows as Rows;
  const read = readerOf(fields);
  return {
    read: (f, name) => read(f.object(name) ?? f.refuse(name, 'an object'), {}) as T,
    holds: checkOf(fields),
    fields,
  };
}

/** Like `record`, but refuses other fields. A mistyped limit would limit nothing. */
export function closedRecord<T>(rows: RowsOf<T>): Optional<T> {
  const names = Object.keys(rows);
  return refined(record(rows), (value, f, name) => {
    if (Object.keys(f.any(name) as object).some((given) => !names.includes(given)))
      f.refuse(name, `an object with no fields but ${names.slice(0, -1).join(', ')} and ${names.at(-1)}`);
    return value;
  });
}

/** An array of objects. `rule` checks each as a whole. */
export function records<T>(
  most: number,
  rows: RowsOf<T>,
  rule: (item: T, f: Fields) => T,
): Optional<readonly T[]> {
  const [read, holds] = [readerOf(rows as Rows), checkOf(rows as Rows)];
  return {
    read: (f, name) => f.objects(name, most, (item) => rule(read(item, {}) as T, item)),
    holds: (value) => Array.isArray(value) && value.every(holds),
  };
}

// Variants of a kind.

/** With a `fallback`, a client may leave the field out. */
export function required<T>(row: Optional<T>, fallback?: T): Row<T> {
  return { ...(row as Row<T>), isRequired: true, fallback };
}

/** Null is a value of its own. Over HTTP it is an empty parameter. */
export function nullable<T>(row: Optional<T>): Optional<T | null> {
  return {
    ...row,
    isNullable: true,
    read: (f, name) => (f.any(name) === null ? null : row.read(f, name)),
    holds: (value) => value === null || row.holds(value),
  };
}

/** A client may give true for an empty record, and false for none. */
export function orTrue<T>(row: Optional<T>): Optional<T> {
  const read = (f: Fields, name: string): T | undefined => {
    const value = f.any(name);
    if (typeof value === 'boolean') return value ? ({} as T) : undefined;
    return isObject(value) ? row.read(f, name) : f.refuse(name, 'true, false or an object');
  };
  return { ...row, read, url: 'flag' };
}

/** `rule` gets each checked value. It may refuse the value, or replace it. */
export function refined<T>(
  row: Optional<T>,
  rule: (value: T, f: Fields, name: string) => T | undefined,
): Optional<T> {
  return { ...row, read: (f, name) => rule(row.read(f, name)!, f, name) };
}

/** Only brokers set the field. A client's value is ignored. */
export function internal<T>(row: Row<T>): Row<T> {
  return { ...row, isInternal: true };
}

/** Only these kinds of events have the field. In other events it is ignored. */
export function on<T>(kinds: readonly string[], row: Row<T>): Optional<T> {
  return { ...row, on: kinds };
}

// What follows from a table.

/** The parser of a table. It adds the checked fields to `into`. With a `kind`, it reads the rows of that kind of event. */
export function readerOf(rows: Rows, kind?: string): <Into extends object>(f: Fields, into: Into) => Into {
  const read = Object.entries(rows)
    .filter(([, row]) => !row.isInternal && (kind === undefined || (row.on?.includes(kind) ?? true)))
    // Rows differ in their hidden classes. These copies have one, which keeps the loop quick.
    .map(([name, { read, fallback, isRequired, isNullable }]) => ({
      name,
      read,
      fallback,
      mayLack: !isRequired || fallback !== undefined,
      isNullable,
    }));
  return (f, into) => {
    for (const row of read) {
      const given = f.any(row.name);
      const isAbsent = given === undefined || (given === null && !row.isNullable);
      const value = isAbsent && row.mayLack ? row.fallback : row.read(f, row.name);
      if (value !== undefined) (into as Record<string, unknown>)[row.name] = value;
    }
    return into;
  };
}

/** The check of an object that another node has sent. */
export function checkOf(rows: Rows): (value: unknown) => boolean {
  const checks = Object.entries(rows).map(([name, { holds, isRequired, on }]) => ({
    name,
    holds,
    mayLack: !isRequired || on !== undefined,
  }));
  // Each call of a task from another node passes this loop, and an iterator would allocate.
  return (value) => {
    if (!isObject(value)) return false;
    for (let i = 0; i < checks.length; i++) {
      const { name, holds, mayLack } = checks[i];
      const field = value[name];
      if (field === undefined ? !mayLack : !holds(field)) return false;
    }
    return true;
  };
}

export function namesOf<R extends Rows>(rows: R): (keyof R & string)[] {
  return Object.keys(rows);
}

/** `owner` is the parameter of the record that has the row, if any. */
export function parameterOf(name: string, row: Row<unknown>, owner?: string): string {
  return row.parameter ?? (owner === undefined ? name : owner + name[0].toUpperCase() + name.slice(1));
}

/** The parameters that HTTP and the command line have for these rows. */
export function parametersOf(rows: Rows, owner?: string): string[] {
  return Object.entries(rows).flatMap(([name, row]) => {
    const parameter = parameterOf(name, row, owner);
    return [...(row.url ? [parameter] : []), ...parametersOf(row.fields ?? {}, parameter)];
  });
}
