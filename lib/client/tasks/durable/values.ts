/**
 * The body of a checkpoint. Bytes stay bytes, and all else is JSON: `{ value }`, or `{ error }` for a step that threw.
 * The Python client uses the same envelope, but only bytes and JSON values with bytes pass between the two.
 */
import { describe, FlowbusError } from '../../../errors.js';
import { Encoding } from '../../../wire/frame.js';
import { fromBase64, isBytes, toBase64, utf8 } from '../../../wire/text.js';
import { EncodedPayload, isArrayBuffer } from '../../payload.js';
import type { TaskContent } from '../bodies.js';
import { isSecretName } from './secrets.js';
import type { Sketch } from './sketches.js';
import { define, restoreThrown, storedThrown } from './stored-errors.js';

const DATE = '$flowbusDate';
/** Bytes inside a value are stored as Python stores them. Python ignores `type`, and without it they are a Buffer. */
const CLASS = '$flowbusClass';
const BYTES = 'builtins:bytes';
interface StoredBytes {
  readonly value: string;
  readonly [CLASS]: typeof BYTES;
  readonly type?: 'Uint8Array' | 'ArrayBuffer' | undefined;
}

type Path = (string | number)[];
/**
 * What JSON cannot say about the place at `path`. Patches stand beside the value, so that Python still
 * reads the rest. `extra` is a property of an array or a date, and `hidden` one that is not enumerable.
 */
type Patch = [path: Path, kind: 'undefined' | '-0' | 'no prototype' | 'extra' | 'hidden', value?: unknown];

const decoder = new TextDecoder();

/** Throws BAD_OPTION for a value that would come back as another. `input` is that of a tool, and bytes have no room for it. */
export function encodeValue(name: string, value: unknown, input?: Sketch): EncodedPayload {
  if (isBytes(value)) return new EncodedPayload(new Uint8Array(value), Encoding.bytes);
  try {
    const body = value === undefined || typeof value === 'string' ? { value } : new Copier().bodyOf(value);
    return new EncodedPayload(utf8(JSON.stringify(input ? { ...body, input } : body)), Encoding.json);
  } catch (cause) {
    const text = `The result of the step ${name} cannot be stored: ${describe(cause)}. Return plain objects, arrays, strings, finite numbers, booleans, null, dates and bytes.`;
    throw asUnstorable(new FlowbusError('BAD_OPTION', text, { cause }));
  }
}

export function sketchIn({ encoding, payload }: TaskContent): Sketch | undefined {
  return encoding === 'json' ? JSON.parse(decoder.decode(payload)).input : undefined;
}

export function refuseLinks(name: string, { bytes }: EncodedPayload, secrets: ReadonlySet<string>): void {
  const stored = decoder.decode(bytes);
  if (!secrets.values().some((secret) => stored.includes(secret))) return;
  const text = `The result of the step ${name} cannot be stored: it has a link, whose secret admins could then read. Make and send the link in one step, and return something else.`;
  throw asUnstorable(new FlowbusError('BAD_OPTION', text));
}

/** Marks the refusal of a step's result. Another try would repeat the step's effects, and meet the same refusal. */
export function asUnstorable(refusal: FlowbusError): FlowbusError {
  return Object.assign(refusal, { unstorable: true });
}

/** The mark is stored with the error, so it holds in a replay too. */
export function isUnstorable(error: unknown): boolean {
  return Object(error).unstorable === true;
}

/** Copies a value into plain JSON. So no `toJSON` runs, and each getter runs once. */
class Copier {
  private readonly patches: Patch[] = [];
  private readonly path: Path = [];
  private readonly holders: object[] = [];
  private isInHidden = false;

  bodyOf(value: unknown): object {
    return { value: this.copy(value), patches: this.patches.length > 0 ? this.patches : undefined };
  }

  private copy(value: unknown): unknown {
    if (typeof value === 'string' || typeof value === 'boolean' || value === null) return value;
    if (typeof value === 'object') return this.copyObject(value as Record<string, unknown>);
    if (value === undefined) this.patch('undefined');
    else if (typeof value !== 'number') this.refuse(`is a ${typeof value}`);
    else if (!Number.isFinite(value)) this.refuse(`is ${value}`);
    else if (Object.is(value, -0)) this.patch('-0');
    return value;
  }

  private copyAt(key: string | number, value: unknown): unknown {
    this.path.push(key);
    const copy = this.copy(value);
    this.path.pop();
    return copy;
  }

  private copyObject(value: Record<string, unknown>): unknown {
    // Hidden bytes are a library's workings, and may be a key.
    if ((isBytes(value) || isArrayBuffer(value)) && !this.isInHidden) return storedBytes(value);
    if (this.holders.includes(value)) this.refuse('refers to an object that contains it');
    this.holders.push(value);
    const prototype = Object.getPrototypeOf(value);
    const names = Object.getOwnPropertyNames(value);
    let copy: Record<string, unknown> | unknown[] = {};
    let others = names;
    if (Array.isArray(value)) {
      if (names[value.length] !== 'length') this.refuse('is an array with holes');
      copy = [];
      for (let i = 0; i < value.length; i++) copy.push(this.copyAt(i, value[i]));
      others = names.slice(value.length + 1);
      if (prototype !== Array.prototype) this.checkSubclass(value);
    } else if (prototype !== Object.prototype && Object.prototype.toString.call(value) === '[object Date]') {
      copy[DATE] = Date.prototype.getTime.call(value);
      if (prototype !== Date.prototype) this.checkSubclass(value);
    } else {
      if (prototype === null) this.patch('no prototype');
      // Under jest, a plain object may come from another realm.
      else if (Object.getPrototypeOf(prototype) !== null) this.refuseClass(value);
      const keys = Object.keys(value);
      for (const key of keys) {
        if (key === DATE) this.refuse(`has the key ${DATE}, which flowbus uses for dates`);
        if (key === CLASS && value[key] === BYTES) this.refuse(`has the key ${CLASS}, which flowbus uses`);
        if (key === '__proto__') define(copy, key, this.copyAt(key, value[key]), true);
        else copy[key] = this.copyAt(key, value[key]);
      }
      others = names.length === keys.length ? [] : names.filter((name) => !Object.hasOwn(copy, name));
    }
    for (const name of others) this.patchProperty(value, name);
    this.holders.pop();
    return copy;
  }

  /** Vendors hide data in their results, such as `_request_id`. Libraries also hide their workings and secrets so. */
  private patchProperty(holder: Record<string, unknown>, name: string): void {
    const { enumerable, value } = Object.getOwnPropertyDescriptor(holder, name)!;
    if (!enumerable && (value === undefined || this.isInHidden || isSecretName(name))) return;
    const { patches, path, holders, isInHidden } = this;
    const lengths = [patches.length, path.length, holders.length];
    const patch: Patch = [[...path, name], enumerable ? 'extra' : 'hidden'];
    patches.push(patch);
    this.isInHidden ||= !enumerable;
    try {
      patch[2] = this.copyAt(name, holder[name]);
    } catch (error) {
      if (enumerable) throw error;
      [patches.length, path.length, holders.length] = lengths;
    }
    this.isInHidden = isInHidden;
  }

  /** Database clients return rows in a subclass of Array that has no methods. Only its name is lost. */
  private checkSubclass(value: object): void {
    // The last two prototypes are those of Array or Date, and of Object, in whatever realm.
    const above = Object.getPrototypeOf;
    for (let each = above(value); each && above(each) && above(above(each)); each = above(each))
      if (Reflect.ownKeys(each).length > 1) this.refuseClass(value);
  }

  private patch(kind: Patch[1]): void {
    this.patches.push([[...this.path], kind]);
  }

  private refuseClass(value: object): never {
    this.refuse(`is of the class ${value.constructor?.name}`);
  }

  private refuse(problem: string): never {
    throw new TypeError(`${this.path.join('.') || 'it'} ${problem}`);
  }
}

function storedBytes(bytes: Uint8Array | ArrayBuffer): StoredBytes {
  if (!isBytes(bytes)) return { value: toBase64(new Uint8Array(bytes)), [CLASS]: BYTES, type: 'ArrayBuffer' };
  const type = globalThis.Buffer?.isBuffer(bytes) ? undefined : 'Uint8Array';
  return { value: toBase64(bytes), [CLASS]: BYTES, type };
}

function restoredBytes({ value, type }: StoredBytes): Uint8Array | ArrayBufferLike {
  const bytes = fromBase64(value)!;
  if (type === undefined) return globalThis.Buffer?.from(bytes.buffer) ?? bytes;
  return type === 'ArrayBuffer' ? bytes.buffer : bytes;
}

export function encodeError(thrown: unknown): EncodedPayload {
  return new EncodedPayload(utf8(JSON.stringify(storedThrown(thrown))), Encoding.json);
}

/** Returns the value, or throws the error. Node gives bytes as a Buffer, which also is a Uint8Array. */
export function decodeValue(data: Uint8Array, isJson: boolean): unknown {
  if (!isJson) return globalThis.Buffer?.from(data) ?? data.slice();
  const text = decoder.decode(data);
  const body = JSON.parse(text, text.includes(DATE) || text.includes(BYTES) ? revive : undefined);
  if (body.error !== undefined) throw restoreThrown(body);
  if (body.patches !== undefined) for (const patch of body.patches) apply(body, patch);
  return body.value;
}

function revive(_key: string, value: unknown): unknown {
  if ((value as StoredBytes | null)?.[CLASS] === BYTES) return restoredBytes(value as StoredBytes);
  const time = (value as Record<string, number | null> | null)?.[DATE];
  return time === undefined ? value : new Date(time ?? Number.NaN);
}

function apply(body: Record<string, unknown>, [path, kind, value]: Patch): void {
  let holder = body;
  let key: string | number = 'value';
  // Only own properties are followed, so that stored data cannot reach a shared prototype.
  const own = () => Object.getOwnPropertyDescriptor(holder, key)?.value;
  for (const next of path) [holder, key] = [own(), next];
  if (kind === 'no prototype') Object.setPrototypeOf(own(), null);
  else define(holder, key, kind === '-0' ? -0 : value, kind !== 'hidden');
}
