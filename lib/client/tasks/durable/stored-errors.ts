/**
 * What a checkpoint keeps of an error: the fields by which programs tell errors apart, its stack and its causes.
 * Of other objects in it only `response.status` is kept, because HTTP clients put headers and keys into them.
 */
import { describe, FlowbusError } from '../../../errors.js';
import { masked } from '../../masking.js';
import { isSecretName } from './secrets.js';

/** UTF-16 units of each text. A stack may have twice as many, because it begins with the message. */
const MAX_TEXT = 2000;
/** An error with all its causes, and the members of an AggregateError. */
const MAX_ERRORS = 12;
/** Marks an object that is no Error. */
const PLAIN = '$flowbusPlain';
/** The field of an error that is stored whole. Its writer must bound and mask it. */
export const VERBATIM = '$flowbusVerbatim';
/** These may be getters of the class, or not enumerable. */
const USUAL = ['name', 'message', 'stack', 'code', 'status', 'statusCode'];
const HIDDEN = ['message', 'stack', 'cause', 'errors'];

/** Other classes are not known in a replay. They live on in the `name` of the error. */
const CLASSES = new Map<unknown, new (...args: never[]) => Error>(
  [AggregateError, EvalError, RangeError, ReferenceError, SyntaxError, TypeError, URIError].map((one) => [
    one.name,
    one,
  ]),
).set('FlowbusError', FlowbusError);

type Fields = Record<string, unknown>;

/** Unlike an assignment, this also works for the key `__proto__`. */
export function define(holder: object, key: string | number, value: unknown, enumerable: boolean): void {
  Object.defineProperty(holder, key, { value, enumerable, writable: true, configurable: true });
}

/** Readers know a step that threw by `error`. So a thrown string or number stands beside it. */
export function storedThrown(thrown: unknown): object {
  const error = kept(thrown, { left: MAX_ERRORS });
  return error instanceof Object
    ? { error }
    : { error: { message: describe(error) }, thrown: { value: error } };
}

export function restoreThrown({ error, thrown }: { error?: Fields; thrown?: { value: unknown } }): unknown {
  return thrown ? thrown.value : restored(error);
}

function kept(thrown: unknown, budget: { left: number }): unknown {
  if (Object(thrown) !== thrown) return thrown === null ? null : simple(thrown);
  if (budget.left-- <= 0) return undefined;
  // Under jest, the errors of Node come from another realm.
  const isError = thrown instanceof Error || Object.prototype.toString.call(thrown) === '[object Error]';
  const fields: Fields = isError ? {} : { [PLAIN]: true };
  for (const name of [...USUAL, ...Object.keys(thrown as object)]) {
    const value = read(thrown, name);
    if (name === VERBATIM) fields[name] = value;
    else if (typeof value === 'boolean' || !isSecretName(name))
      fields[name] = value === null ? null : simple(value);
  }
  if (isError && fields.name === 'Error')
    fields.name = simple(read(read(thrown, 'constructor'), 'name')) || 'Error';
  if (typeof fields.stack === 'string') {
    const message = String(read(thrown, 'message'));
    const stack = String(read(thrown, 'stack')).replace(message, () => message.slice(0, MAX_TEXT));
    fields.stack = simple(stack, 2 * MAX_TEXT);
  }
  const [response, errors] = [read(thrown, 'response'), read(thrown, 'errors')];
  const [status, statusCode] = [simple(read(response, 'status')), simple(read(response, 'statusCode'))];
  if ((status ?? statusCode) !== undefined) fields.response = { status, statusCode };
  fields.cause = kept(read(thrown, 'cause'), budget);
  if (Array.isArray(errors))
    fields.errors = errors.slice(0, MAX_ERRORS).flatMap((each) => kept(each, budget) ?? []);
  return fields;
}

/** A getter may throw, and the step's error must be stored all the same. */
function read(holder: unknown, name: string): unknown {
  try {
    return (holder as Fields | undefined)?.[name];
  } catch {
    return undefined;
  }
}

function simple(value: unknown, most = MAX_TEXT): unknown {
  // A secret that the cut would halve must be masked first.
  if (typeof value === 'string') return masked(value.slice(0, most + MAX_TEXT)).slice(0, most);
  return typeof value === 'number' || typeof value === 'boolean' ? value : undefined;
}

function restored(stored: unknown): unknown {
  if (typeof stored !== 'object' || stored === null) return stored;
  const { [PLAIN]: isPlain, ...fields } = stored as Fields;
  if ('cause' in fields) fields.cause = restored(fields.cause);
  if (Array.isArray(fields.errors)) fields.errors = fields.errors.map(restored);
  if (isPlain) return fields;
  const error = Reflect.construct(Error, [], CLASSES.get(fields.name) ?? Error);
  for (const [name, value] of Object.entries(fields)) define(error, name, value, !HIDDEN.includes(name));
  return error;
}
