/**
 * A name stands for one content, for as long as its record is kept. This file says what one content is, and how another
 * is refused. docs/guides/idempotency.md lists the names. Browsers load this file, so it must not import from Node.
 */
import { ERRORS, FlowbusError } from '../errors.js';
import { crc32OfBytes } from './checksum.js';
import { Encoding } from './frame.js';
import type { Body, TaskRecord } from './task.js';
import { equals, utf8 } from './text.js';

const decoder = new TextDecoder('utf-8', { fatal: true });
const LONG_INTEGER = /\d{16}/;
export const MAX_DIGEST = 0xffff_ffff;
/** The most JSON that a shard parses at once (bytes). Parsing it takes up to 15 ms. */
export const MAX_PARSED = 512 * 1024;

/** Doors and languages write one JSON value in different ways, so JSON is compared by its value. */
export function isSameContent(a: Body, b: Body): boolean {
  if (equals(a.data, b.data, 0, b.data.length)) return true;
  if (a.encoding !== Encoding.json && b.encoding !== Encoding.json) return false;
  const [one, other] = [a, b].map(canonical);
  return equals(one, other, 0, other.length);
}

/**
 * A checksum that replaces a content which the broker no longer has, or cannot read. Of two different contents, one pair
 * in four billion has the same digest.
 */
export function digestOfContent(body: Body): number {
  return crc32OfBytes(body.data.length > MAX_PARSED ? body.data : canonical(body));
}

/** A record without a digest fits any content. Earlier releases have stored none. */
export function isSameDigest(first: number | undefined, again: number | undefined): boolean {
  return first === undefined || again === undefined || first === again;
}

/** A client of the JSON protocol sends a text and a JSON string alike. */
function canonical({ encoding, data }: Body): Uint8Array {
  if (encoding !== Encoding.json) return data;
  try {
    const text = decoder.decode(data);
    const value: unknown = JSON.parse(text, LONG_INTEGER.test(text) ? withExactIntegers : undefined);
    return utf8(typeof value === 'string' ? value : withSortedKeys(value));
  } catch {
    // It is no JSON, or nests too deeply.
    return data;
  }
}

/** Two long ids may round to the same double. */
function withExactIntegers(_key: string, value: unknown, context?: { source?: string }): unknown {
  const isRounded = Number.isInteger(value) && !Number.isSafeInteger(value);
  if (!isRounded) return value;
  return BigInt(/^-?\d+$/.test(context?.source ?? '') ? context!.source! : (value as number));
}

function withSortedKeys(value: unknown): string {
  if (typeof value === 'string') return JSON.stringify(value);
  if (typeof value !== 'object' || value === null) return `${value}`;
  if (Array.isArray(value)) return `[${value.map(withSortedKeys)}]`;
  const keys = Object.keys(value).sort();
  return `{${keys.map((key) => `${JSON.stringify(key)}:${withSortedKeys(Reflect.get(value, key))}`)}}`;
}

/** `why` completes the sentence "The task exists". */
export function idTaken(
  { id, address }: Pick<TaskRecord, 'id' | 'address'>,
  why = 'with another input',
): FlowbusError {
  const message = `The task ${id} exists ${why}. Its address is ${address}. ${ERRORS.TASK_ID_TAKEN.remedy}`;
  return new FlowbusError('TASK_ID_TAKEN', message, { details: { address } });
}

/** For any name but a task's id. `first` is a sentence that leads to what the name stands for. */
export function nameTaken(first: string): FlowbusError {
  return new FlowbusError('NAME_TAKEN', `${first} ${ERRORS.NAME_TAKEN.remedy}`);
}
