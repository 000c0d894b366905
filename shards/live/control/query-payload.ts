/**
 * A few queries and answers carry a payload: archived tasks, a part of a large message, a dead letter, or the value of a state. In a record
 * it follows the JSON as plain bytes, behind a zero byte, which no JSON contains.
 */
import { Packer } from '../../../lib/wire/packing.js';
import type { Answer, Query, QueryBody } from './query.js';

type Path = readonly string[];

/** Where each query and answer has its payload. */
const PATHS = new Map<Query['op'] | Answer['op'] | undefined, Path>([
  ['archive-piece', ['ask', 'data']],
  ['archive-references', ['ask', 'data']],
  ['put', ['ask', 'letter', 'frame']],
  ['state', ['ask', 'value']],
  ['part', ['answer', 'part', 'data']],
  ['show', ['answer', 'letter', 'frame']],
]);
const END_OF_JSON = 0;
const packer = new Packer();

/** Returns a copy of `body` whose payload is replaced. `body` may have any shape, and need not have a payload. */
function mapPayload<Body extends QueryBody>(body: Body, map: (payload: unknown) => unknown): Body {
  const path = PATHS.get((body?.ask ?? body?.answer)?.op);
  return path === undefined ? body : (mapAt(body, path, map) as Body);
}

function mapAt(value: unknown, [field, ...rest]: Path, map: (payload: unknown) => unknown): unknown {
  if (field === undefined) return map(value);
  if (typeof value !== 'object' || value === null) return value;
  return { ...value, [field]: mapAt(Reflect.get(value, field), rest, map) };
}

/** A record with a payload is valid until the next call. */
export function encodeWithPayload(message: { readonly envelope: QueryBody }): Uint8Array {
  let payload: Uint8Array | undefined;
  const envelope = mapPayload(message.envelope, (bytes) => {
    payload = bytes as Uint8Array;
    return undefined;
  });
  const json = Buffer.from(JSON.stringify({ ...message, envelope }));
  if (payload === undefined) return json;
  const out = packer.reset();
  out.append(json);
  out.byte(END_OF_JSON);
  out.append(payload);
  return out.packed;
}

/** Also reads plain JSON. Keeps no reference to `bytes`, and throws if the JSON is malformed. */
export function decodeWithPayload(bytes: Uint8Array, start: number, end: number): unknown {
  const record = Buffer.from(bytes.buffer, bytes.byteOffset + start, end - start);
  const jsonEnd = record.indexOf(END_OF_JSON);
  if (jsonEnd < 0) return JSON.parse(record.toString());
  const message = JSON.parse(record.toString('utf8', 0, jsonEnd));
  return {
    ...message,
    envelope: mapPayload(message.envelope, () => Buffer.from(record.subarray(jsonEnd + 1))),
  };
}
