/** Says whether a task is submitted again with its own input. lib/python/flowbus/_same_input.py has the same rule. */
import { ERRORS, FlowbusError } from '../errors.js';
import { Encoding } from './frame.js';
import type { Body, TaskRecord } from './task.js';
import { equals } from './text.js';

const decoder = new TextDecoder('utf-8', { fatal: true });
const LONG_INTEGER = /\d{16}/;

/** Doors and languages write one JSON value in different ways, so JSON is compared by its value. */
export function isSameInput(a: Body, b: Body): boolean {
  if (equals(a.data, b.data, 0, b.data.length)) return true;
  if (a.encoding !== Encoding.json && b.encoding !== Encoding.json) return false;
  try {
    return isSameValue(parsed(a), parsed(b));
  } catch {
    // One is no JSON, or nests too deeply.
    return false;
  }
}

/** A client of the JSON protocol sends a text and a JSON string alike. */
function parsed({ encoding, data }: Body): unknown {
  const text = decoder.decode(data);
  if (encoding === Encoding.text) return text;
  return JSON.parse(text, LONG_INTEGER.test(text) ? withExactIntegers : undefined);
}

/** Two long ids may round to the same double. */
function withExactIntegers(_key: string, value: unknown, context?: { source?: string }): unknown {
  const isRounded = Number.isInteger(value) && !Number.isSafeInteger(value);
  if (!isRounded) return value;
  return BigInt(/^-?\d+$/.test(context?.source ?? '') ? context!.source! : (value as number));
}

function isSameValue(a: unknown, b: unknown): boolean {
  if (typeof a !== 'object' || typeof b !== 'object' || a === null || b === null) return a === b;
  const keys = Object.keys(a);
  return (
    Array.isArray(a) === Array.isArray(b) &&
    keys.length === Object.keys(b).length &&
    keys.every((key) => Object.hasOwn(b, key) && isSameValue(Reflect.get(a, key), Reflect.get(b, key)))
  );
}

/** `why` completes the sentence "The task exists". */
export function idTaken({ id, address }: TaskRecord, why = 'with another input'): FlowbusError {
  const message = `The task ${id} exists ${why}. Its address is ${address}. ${ERRORS.TASK_ID_TAKEN.remedy}`;
  return new FlowbusError('TASK_ID_TAKEN', message, { details: { address } });
}
