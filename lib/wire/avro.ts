/** Avro codecs for control and user payloads. Node only: avsc needs Buffer and `new Function`. */

// `#avsc` is the part of avsc that has the types. It loads faster than the whole package.
import avsc from '#avsc';
import { FlowbusError } from '../errors.js';
import { SCHEMAS } from './avro-schemas.js';
import { avroCheck, exactLong } from './avro-walk.js';
import type { ControlCodec, ControlKind, ControlPayloads } from './control.js';
import { checkControl } from './control-shapes.js';
import { Encoding } from './frame.js';
import { isBytes } from './text.js';

/** An Avro schema: the parsed JSON of an `.avsc` file. */
export type AvroSchema = Parameters<typeof avsc.Type.forSchema>[0];

/**
 * Encodes and decodes values of one Avro schema. Use it for payloads: `publish(topic, order.encode(value), {
 * encoding: 'avro' })`.
 */
export interface AvroPayload {
  /** Throws BAD_OPTION when `value` does not match the schema. */
  encode(value: unknown): Uint8Array;
  /**
   * Throws BAD_CONTROL unless `bytes` are exactly one value of the schema. Longs must be exact in a double.
   * Values may nest 64 levels deep. An array may not have more items than bytes.
   */
  decode(bytes: Uint8Array): unknown;
}

class AvroSchemaPayload implements AvroPayload {
  readonly #type: avsc.Type;
  readonly #check: (bytes: Buffer) => void;

  constructor(schema: AvroSchema) {
    try {
      this.#type = avsc.Type.forSchema(schema, { registry: { long: exactLong } });
    } catch (cause) {
      throw new FlowbusError('BAD_OPTION', `The Avro schema is invalid: ${(cause as Error).message}.`, {
        cause,
      });
    }
    this.#check = avroCheck(this.#type);
  }

  encode(value: unknown): Uint8Array {
    try {
      return this.#type.toBuffer(value);
    } catch (cause) {
      throw new FlowbusError(
        'BAD_OPTION',
        `The value does not match the schema: ${(cause as Error).message}.`,
        {
          cause,
        },
      );
    }
  }

  decode(bytes: Uint8Array): unknown {
    const buffer = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
    this.#check(buffer);
    try {
      return this.#type.fromBuffer(buffer);
    } catch (cause) {
      throw new FlowbusError('BAD_CONTROL', `The Avro payload is malformed: ${(cause as Error).message}.`, {
        cause,
      });
    }
  }
}

/**
 * Compiles a schema. Call it once and keep the result. The broker never decodes these payloads. Throws
 * BAD_OPTION.
 */
export function avroPayload(schema: AvroSchema): AvroPayload {
  return new AvroSchemaPayload(schema);
}

function load(name: string): AvroPayload {
  return avroPayload(SCHEMAS[name] as AvroSchema);
}

const patterns = load('patterns');
const PAYLOADS: Readonly<Record<ControlKind, AvroPayload>> = {
  hello: load('hello'),
  welcome: load('welcome'),
  subscribe: patterns,
  unsubscribe: patterns,
  query: load('query'),
  result: load('result'),
  error: load('error'),
  goaway: load('goaway'),
  gap: load('gap'),
  consume: load('consume'),
  consuming: load('consuming'),
  breaker: load('breaker'),
  pressure: load('pressure'),
  replay: load('replay'),
  subscribeAs: load('subscribe-as'),
};

/** avsc takes bytes only as Buffer. */
function asBuffer(value: unknown): unknown {
  return isBytes(value) ? Buffer.from(value.buffer, value.byteOffset, value.length) : value;
}

class AvroControl implements ControlCodec {
  readonly encoding = Encoding.avro;

  encode<K extends ControlKind>(kind: K, value: ControlPayloads[K]): Uint8Array {
    const checked: object = checkControl(kind, value);
    if ('correlation' in checked) checked.correlation = asBuffer(checked.correlation);
    if ('cursor' in checked && kind === 'replay') checked.cursor = asBuffer(checked.cursor);
    return PAYLOADS[kind].encode(checked);
  }

  decode<K extends ControlKind>(kind: K, b: Uint8Array, start: number, end: number): ControlPayloads[K] {
    return checkControl(kind, PAYLOADS[kind].decode(b.subarray(start, end)));
  }
}

/** Control payloads as Avro. */
export const avroControl: ControlCodec = new AvroControl();
