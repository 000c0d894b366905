/**
 * Writes and reads the values of the compact encoding, see "Compact calls" in docs/implementers/protocol.md. Fields have no names,
 * so both sides must agree on their order. A field that is absent takes one zero byte. Browsers load this file, so it
 * must not import from Node.
 */
import { FlowbusError } from '../errors.js';
import { viewOf } from './frame.js';
import { readUtf8, utf8, utf8Size } from './text.js';

type Absent = null | undefined;

/** The most bytes of a number, which has seven bits in each. */
const LONGEST_NUMBER = 8;
/** The size of a text up to this length takes one byte. */
const SHORT_TEXT = 126;
const NOTHING: Uint8Array = new Uint8Array(0);

/** Reuse one packer for many frames. Its buffer grows to the largest, so the caller must bound what it writes. */
export class Packer {
  bytes: Uint8Array = NOTHING;
  view: DataView = viewOf(NOTHING);
  at = 0;
  /** False if a value has no compact form since `reset`: a fraction, a negative number, or half a surrogate pair. */
  isExact = true;

  /** Keeps the first `at` bytes. */
  reset(at = 0): this {
    this.at = at;
    this.isExact = true;
    return this;
  }

  /** The bytes so far. The view is valid until the next write. */
  get packed(): Uint8Array {
    return new Uint8Array(this.view.buffer, 0, this.at);
  }

  /** Leaves `size` bytes for the caller to fill, and returns where they begin. Read `bytes` only afterwards. */
  skip(size: number): number {
    this.reserve(size);
    this.at += size;
    return this.at - size;
  }

  byte(value: number): void {
    this.reserve(1);
    this.bytes[this.at++] = value;
  }

  flag(value: boolean | Absent): void {
    this.byte(value ? 1 : 0);
  }

  number(value: number | Absent): void {
    this.reserve(LONGEST_NUMBER);
    const { bytes } = this;
    let rest = 0;
    if (Number.isSafeInteger(value) && value! >= 0) rest = value! + 1;
    else if (value != null) this.isExact = false;
    while (rest > 127) {
      // A bitwise operator keeps the lowest 32 bits of any safe integer.
      bytes[this.at++] = rest | 128;
      rest = rest > 0xffff_ffff ? Math.floor(rest / 128) : rest >>> 7;
    }
    bytes[this.at++] = rest;
  }

  /** Writes a time as its distance from `origin`, which is shorter. An odd number lies before it: clocks do go back. */
  time(value: number | Absent, origin: number): void {
    if (value == null) this.number(null);
    else this.number(value < origin ? 2 * (origin - value) - 1 : 2 * (value - origin));
  }

  /** Writes the position of the value in `choices`, so new choices must go last. */
  choice<T>(choices: readonly T[], value: T | Absent): void {
    this.number(value == null ? null : choices.indexOf(value));
  }

  text(value: string | Absent): void {
    if (value == null) this.number(null);
    else if (!this.ascii(value)) {
      if (utf8Size(value) < 0) this.isExact = false;
      this.data(utf8(value));
    }
  }

  /** Most texts are short names, and a loop writes them faster than `TextEncoder`. Returns false for other texts. */
  private ascii(value: string): boolean {
    const { length } = value;
    if (length > SHORT_TEXT) return false;
    this.reserve(1 + length);
    const { bytes } = this;
    const start = this.at + 1;
    let bits = 0;
    for (let i = 0; i < length; i++) {
      const code = value.charCodeAt(i);
      bits |= code;
      bytes[start + i] = code;
    }
    if (bits > 127) return false;
    bytes[start - 1] = length + 1;
    this.at = start + length;
    return true;
  }

  texts(value: Readonly<Record<string, string>> | Absent): void {
    const names = value == null ? null : Object.keys(value);
    this.number(names?.length);
    if (names === null) return;
    for (const name of names) {
      this.text(name);
      this.text(value![name]);
    }
  }

  /** For rare fields. A new one can join them without a new format. */
  json(value: object | Absent): void {
    this.text(value && JSON.stringify(value));
  }

  data(value: Uint8Array): void {
    this.number(value.length);
    this.append(value);
  }

  /** Writes bytes without their size. */
  append(value: Uint8Array): void {
    const at = this.skip(value.length);
    this.bytes.set(value, at);
  }

  appendRange(from: Uint8Array, start: number, end: number): void {
    this.append(new Uint8Array(from.buffer, from.byteOffset + start, end - start));
  }

  private reserve(size: number): void {
    if (this.at + size > this.bytes.length) this.grow(this.at + size);
  }

  private grow(least: number): void {
    const larger = new Uint8Array(Math.max(least, 2 * this.bytes.length, 1024));
    larger.set(this.bytes);
    this.bytes = larger;
    this.view = viewOf(larger);
  }
}

/** By length: an array for the character codes of a short text. */
const CODES: number[][] = [];
/** Recent names, by a hash of their bytes. */
const NAMES: string[] = new Array(256).fill('');

/** Each method throws BAD_CONTROL if the bytes end early, or a text is no UTF-8. It checks nothing else. */
export class Unpacker {
  protected bytes: Uint8Array = NOTHING;
  at = 0;
  private end = 0;

  open(bytes: Uint8Array, start: number, end: number): this {
    this.bytes = bytes;
    this.at = start;
    this.end = end;
    return this;
  }

  flag(): true | undefined {
    return this.bytes[this.skip(1)] === 0 ? undefined : true;
  }

  number(): number | undefined {
    const first = this.bytes[this.skip(1)];
    if (first < 128) return first === 0 ? undefined : first - 1;
    let value = first - 128;
    for (let count = 1, unit = 128; count < LONGEST_NUMBER; count++, unit *= 128) {
      const next = this.bytes[this.skip(1)];
      value += (next & 127) * unit;
      if (next < 128) return value === 0 ? undefined : value - 1;
    }
    throw malformed('a number that is too long');
  }

  time(origin: number): number | undefined {
    const distance = this.number();
    if (distance === undefined) return undefined;
    return distance % 2 === 1 ? origin - (distance + 1) / 2 : origin + distance / 2;
  }

  choice<T>(choices: readonly T[]): T | undefined {
    const index = this.number();
    if (index !== undefined && index >= choices.length) throw malformed(`the unknown choice ${index}`);
    return index === undefined ? undefined : choices[index];
  }

  text(): string | undefined {
    const size = this.number();
    return size === undefined ? undefined : this.textAt(this.skip(size), size);
  }

  /** Like `text`, for one that often repeats. The same string again costs no memory, and V8 has its hash already. */
  name(): string | undefined {
    const size = this.number();
    if (size === undefined) return undefined;
    const { bytes } = this;
    const at = this.skip(size);
    if (size === 0 || size > SHORT_TEXT) return this.textAt(at, size);
    const last = at + size - 1;
    const slot = (size * 97 + bytes[last] * 31 + bytes[at + (size >> 1)] * 7 + bytes[at]) % NAMES.length;
    const known = NAMES[slot];
    let same = 0;
    if (known.length === size) while (same < size && known.charCodeAt(same) === bytes[at + same]) same++;
    if (same === size) return known;
    const text = this.textAt(at, size);
    // Only in ASCII are the characters equal to the bytes.
    if (text.length === size) NAMES[slot] = text;
    return text;
  }

  texts(): Record<string, string> | undefined {
    const count = this.number();
    if (count === undefined) return undefined;
    const pairs: [string, string][] = [];
    while (pairs.length < count) pairs.push([this.name() ?? '', this.text() ?? '']);
    return Object.fromEntries(pairs);
  }

  json<T>(): Partial<T> | undefined {
    const text = this.text();
    if (text === undefined) return undefined;
    try {
      return JSON.parse(text) ?? undefined;
    } catch {
      throw malformed('invalid JSON');
    }
  }

  /** Copies the bytes into memory from `allocate`. */
  data(allocate: (size: number) => Uint8Array): Uint8Array {
    const size = this.number() ?? 0;
    const { buffer, byteOffset } = this.bytes;
    const at = this.skip(size);
    const copy = allocate(size);
    if (size > 0) copy.set(new Uint8Array(buffer, byteOffset + at, size));
    return copy;
  }

  /** Like `data`, but without a copy. */
  view(): Uint8Array {
    const size = this.number() ?? 0;
    const at = this.skip(size);
    return this.bytes.subarray(at, at + size);
  }

  /** A sender that has skipped or added a field would otherwise lose its payload unnoticed. */
  close(): void {
    if (this.at < this.end) throw malformed('further bytes behind the last one');
  }

  protected skip(size: number): number {
    const { at } = this;
    if (at + size > this.end) throw malformed('too few bytes');
    this.at = at + size;
    return at;
  }

  private textAt(at: number, size: number): string {
    if (size > SHORT_TEXT) return this.decode(at, size);
    const { bytes } = this;
    CODES[size] ??= Array.from({ length: size }, () => 0);
    const codes = CODES[size];
    let bits = 0;
    for (let i = 0; i < size; i++) {
      bits |= bytes[at + i];
      codes[i] = bytes[at + i];
    }
    return bits > 127 ? this.decode(at, size) : String.fromCharCode.apply(null, codes);
  }

  private decode(at: number, size: number): string {
    try {
      return readUtf8(this.bytes, at, at + size);
    } catch {
      throw malformed('a text that is no UTF-8');
    }
  }
}

function malformed(what: string): FlowbusError {
  return new FlowbusError('BAD_CONTROL', `The compact fields of a task have ${what}.`);
}
