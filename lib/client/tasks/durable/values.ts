/**
 * The body of a checkpoint. Bytes stay bytes, and all else is JSON: `{ value }`, or `{ error }` for a step that threw.
 * The Python client uses the same envelope, but only bytes and plain JSON values pass between the two.
 */
import { describe, FlowbusError } from '../../../errors.js';
import { Encoding } from '../../../wire/frame.js';
import { isBytes, utf8 } from '../../../wire/text.js';
import { EncodedPayload } from '../../payload.js';

const DATE = '$flowbusDate';
/** UTF-16 units of each text in an error. */
const MAX_ERROR_TEXT = 2000;

const decoder = new TextDecoder();

/** Throws BAD_OPTION for a value that would come back as another. */
export function encodeValue(name: string, value: unknown): EncodedPayload {
  if (isBytes(value)) return new EncodedPayload(new Uint8Array(value), Encoding.bytes);
  try {
    return new EncodedPayload(utf8(JSON.stringify({ value }, plain)), Encoding.json);
  } catch (cause) {
    throw new FlowbusError(
      'BAD_OPTION',
      `The result of the step ${name} cannot be stored: ${describe(cause)}. Return bytes, or plain objects, arrays, strings, finite numbers, booleans, null and dates.`,
      { cause },
    );
  }
}

/** A replacer. It takes the value from its holder, because `toJSON` has run by then. */
function plain(this: Record<string, unknown>, key: string): unknown {
  const value = this[key];
  if (typeof value === 'number' && !Number.isFinite(value)) throw new TypeError(`${key} is ${value}`);
  if (value === undefined && Array.isArray(this)) throw new TypeError(`item ${key} of an array is undefined`);
  if (typeof value === 'function' || typeof value === 'symbol' || typeof value === 'bigint')
    throw new TypeError(`${key} is a ${typeof value}`);
  if (typeof value !== 'object' || value === null || Array.isArray(value)) return value;
  if (Object.prototype.toString.call(value) === '[object Date]') return { [DATE]: (value as Date).getTime() };
  // Under jest, a plain object may come from another realm.
  const prototype = Object.getPrototypeOf(value);
  if (prototype === null || Object.getPrototypeOf(prototype) === null) return value;
  throw new TypeError(`${key} is of the class ${value.constructor?.name}`);
}

/** Keeps the fields by which programs tell errors apart, such as `code` and `status`. */
export function encodeError(thrown: unknown): EncodedPayload {
  const fields = thrown instanceof Error ? { ...thrown, name: thrown.name, message: thrown.message } : {};
  const simple = Object.entries({ message: describe(thrown), ...fields }).flatMap(([key, value]) => {
    if (typeof value === 'string') return [[key, value.slice(0, MAX_ERROR_TEXT)]];
    return typeof value === 'number' || typeof value === 'boolean' ? [[key, value]] : [];
  });
  return new EncodedPayload(utf8(JSON.stringify({ error: Object.fromEntries(simple) })), Encoding.json);
}

/** Returns the value, or throws the error. Node gives bytes as a Buffer, which also is a Uint8Array. */
export function decodeValue(data: Uint8Array, isJson: boolean): unknown {
  if (!isJson) return globalThis.Buffer?.from(data) ?? data.slice();
  const text = decoder.decode(data);
  const { value, error } = JSON.parse(text, text.includes(DATE) ? revive : undefined);
  if (error !== undefined) throw Object.assign(new Error(), error);
  return value;
}

function revive(_key: string, value: unknown): unknown {
  const time = (value as Record<string, number | null> | null)?.[DATE];
  return time === undefined ? value : new Date(time ?? Number.NaN);
}
