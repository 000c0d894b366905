/**
 * Seals and opens the records of a TLS connection after its handshake (RFC 8446, 5 and RFC 5246, 6.2). OpenSSL
 * cannot pass a connection to another process, but this state is plain data. The ciphers are still OpenSSL's.
 */
import {
  type Aead,
  type AeadWithKey,
  NONCE_BYTES,
  nodeAead,
  probeOpenSsl,
  TAG_BYTES,
} from '../../../lib/aead.js';
import { explicitBytes, type Keys, nextKeys, type Suite } from './tls-keys.js';

export const RecordType = { alert: 21, handshake: 22, data: 23 } as const;
export const RECORD_HEADER = 5;
/** The most plaintext in one record, and the most that may follow a header. */
export const MAX_PLAIN = 16 * 1024;
const MAX_SEALED = MAX_PLAIN + 256;
/** Both versions write the number of TLS 1.2 into their records. */
const VERSION = 0x0303;

const Alert = { closeNotify: 0, userCanceled: 90 } as const;
const CLOSE_NOTIFY = Uint8Array.of(1, Alert.closeNotify);
/** A KeyUpdate that asks for none in return. One that does ends with 1. */
const KEY_UPDATE = Buffer.of(24, 0, 0, 1, 0);
/** AES-GCM is safe for 2^24.5 records under one key (RFC 8446, 5.5). */
export const RECORDS_PER_KEY = 2 ** 24;
/** More records without data in one read end the connection. They would cost time that no limit counts. */
const MAX_IDLE_RECORDS = 32;
const NOTHING = new Uint8Array(0);

export interface TlsState {
  readonly suite: Suite;
  reading: Keys;
  writing: Keys;
  /** The most plaintext that the client takes in one record (RFC 6066, 4). */
  readonly maxPlain: number;
  /** The start of a record whose rest has not come yet. */
  unfinished: Uint8Array;
  /** The client has asked for new keys. They are due before the next data. */
  owesUpdate: boolean;
  /** Further input is ignored, unless this is `open`. */
  input: 'open' | 'ended' | 'broken';
}

let withKey: AeadWithKey | undefined;
// One record is handled at a time, so all connections share these.
const nonce = Buffer.allocUnsafeSlow(NONCE_BYTES);
const header12 = Buffer.allocUnsafeSlow(13);
let input = Buffer.alloc(0);

/** The size of the record at `at`, whose header must be whole. */
export function recordSize(bytes: Buffer, at: number): number {
  return RECORD_HEADER + bytes.readUInt16BE(at + 3);
}

/** A copy with memory of its own. The bytes of a received state are views, which keep their whole message alive. */
export function copyOfState(state: TlsState): TlsState {
  const [reading, writing] = [state.reading, state.writing].map(({ secret, key, iv, count }) => ({
    secret: new Uint8Array(secret),
    key: new Uint8Array(key),
    iv: new Uint8Array(iv),
    count,
  }));
  return { ...state, reading, writing, unfinished: new Uint8Array(state.unfinished) };
}

/** The cipher of one direction. Each record advances `keys.count`. */
export class RecordCipher {
  /** A record has this many bytes besides its plaintext. */
  readonly overhead: number;
  /** The plaintext begins this far into its record. */
  readonly offset: number;
  readonly #isTls13: boolean;
  readonly #keys: Keys;
  readonly #aead: Aead;

  constructor(suite: Suite, keys: Keys) {
    withKey ??= probeOpenSsl() ?? nodeAead;
    this.offset = RECORD_HEADER + explicitBytes(suite);
    this.overhead = this.offset + Number(suite.isTls13) + TAG_BYTES;
    this.#isTls13 = suite.isTls13;
    this.#keys = keys;
    this.#aead = withKey(keys.key, suite.algorithm);
  }

  /** Makes a record at `at` from the `size` bytes at `at + offset`. Returns its end. */
  seal(type: number, out: Buffer, at: number, size: number): number {
    const record = out.subarray(at, at + size + this.overhead);
    record[0] = this.#isTls13 ? RecordType.data : type;
    record.writeUInt16BE(VERSION, 1);
    record.writeUInt16BE(record.length - RECORD_HEADER, 3);
    if (this.#isTls13) record[this.offset + size] = type;
    else if (this.offset > RECORD_HEADER) writeCount(record, RECORD_HEADER, this.#keys.count);
    const body = record.subarray(this.offset);
    this.#aead.seal(nonce, body.subarray(0, -TAG_BYTES), body, this.#begin(record));
    return at + record.length;
  }

  /** Returns null unless the record is the peer's next one, unchanged. It may overwrite the record. */
  open(record: Buffer): { type: number; plain: Uint8Array } | null {
    if (record.length < this.overhead) return null;
    const plain = this.#aead.open(nonce, record, this.offset, record.length, this.#begin(record));
    if (plain === null) return null;
    if (!this.#isTls13) return { type: record[0], plain };
    // The true type is the last byte before the padding.
    const end = plain.findLastIndex((byte) => byte !== 0);
    return end < 0 ? null : { type: plain[end], plain: plain.subarray(0, end) };
  }

  /** Sets the nonce for the record, and returns the header that its tag covers. */
  #begin(record: Buffer): Uint8Array {
    const { iv } = this.#keys;
    const count = this.#keys.count++;
    nonce.writeUInt32BE(0, 0);
    if (this.offset > RECORD_HEADER) record.copy(nonce, 4, RECORD_HEADER, this.offset);
    else writeCount(nonce, 4, count);
    for (let i = 0; i < iv.length; i++) nonce[i] ^= iv[i];
    if (this.#isTls13) return record.subarray(0, RECORD_HEADER);
    writeCount(header12, 0, count);
    record.copy(header12, 8, 0, 3);
    header12.writeUInt16BE(record.length - this.overhead, 11);
    return header12;
  }
}

export class TlsRecords {
  readonly #state: TlsState;
  #reader: RecordCipher;
  /** Null once the state has left. Another process then uses the next numbers. */
  #writer: RecordCipher | null;

  constructor(state: TlsState) {
    this.#state = state;
    this.#reader = new RecordCipher(state.suite, state.reading);
    this.#writer = new RecordCipher(state.suite, state.writing);
  }

  get input(): TlsState['input'] {
    return this.#state.input;
  }

  /** Gives the state up, for another process. This one seals nothing more. */
  leave(): TlsState {
    this.#writer = null;
    return this.#state;
  }

  /**
   * Takes the next bytes of the connection. Writes the data of all whole records to `out`, and returns its size.
   * `out` may overlap `bytes`, and needs room for MAX_PLAIN more.
   */
  open(bytes: Uint8Array, out: Uint8Array): number {
    const state = this.#state;
    const end = state.unfinished.length + bytes.length;
    if (input.length < end) input = Buffer.allocUnsafeSlow(2 * end);
    input.set(state.unfinished);
    input.set(bytes, state.unfinished.length);
    let at = 0;
    let size = 0;
    let idle = 0;
    while (state.input === 'open' && end - at >= RECORD_HEADER) {
      const next = at + recordSize(input, at);
      if (next - at > RECORD_HEADER + MAX_SEALED) state.input = 'broken';
      else if (next > end) break;
      else {
        const data = this.#take(input.subarray(at, next));
        if (data.length === 0 && ++idle > MAX_IDLE_RECORDS) state.input = 'broken';
        out.set(data, size);
        size += data.length;
        at = next;
      }
    }
    state.unfinished = state.input === 'open' && at < end ? new Uint8Array(input.subarray(at, end)) : NOTHING;
    return size;
  }

  /** Returns the record's data, if it has any. */
  #take(record: Buffer): Uint8Array {
    const state = this.#state;
    const { type, plain } = this.#reader.open(record) ?? { type: null, plain: NOTHING };
    if (plain.length > MAX_PLAIN) state.input = 'broken';
    else if (type === RecordType.data) return plain;
    else if (type === RecordType.alert && isGoodbye(plain)) state.input = 'ended';
    else if (type === RecordType.handshake && state.suite.isTls13 && isKeyUpdate(plain)) {
      state.owesUpdate ||= plain[4] === 1;
      state.reading = nextKeys(state.suite, state.reading);
      this.#reader = new RecordCipher(state.suite, state.reading);
    }
    // A renegotiation ends here too. It would be a handshake outside the portion of a cycle.
    else state.input = 'broken';
    return NOTHING;
  }

  /** The room that `seal` needs for `size` bytes. */
  roomFor(size: number): number {
    return size + KEY_UPDATE.length + (Math.ceil(size / this.#state.maxPlain) + 1) * this.#reader.overhead;
  }

  /** Writes records with all pieces to `out`, and returns the part of it that they fill. */
  seal(pieces: readonly Uint8Array[], out: Buffer): Buffer {
    const state = this.#state;
    if (this.#writer === null) return out.subarray(0, 0);
    let at = 0;
    if (state.owesUpdate || (state.suite.isTls13 && state.writing.count >= RECORDS_PER_KEY)) {
      out.set(KEY_UPDATE, this.#writer.offset);
      at = this.#writer.seal(RecordType.handshake, out, 0, KEY_UPDATE.length);
      state.owesUpdate = false;
      state.writing = nextKeys(state.suite, state.writing);
      this.#writer = new RecordCipher(state.suite, state.writing);
    }
    const writer = this.#writer;
    let size = 0;
    for (let piece of pieces) {
      while (size + piece.length > state.maxPlain) {
        out.set(piece.subarray(0, state.maxPlain - size), at + writer.offset + size);
        piece = piece.subarray(state.maxPlain - size);
        at = writer.seal(RecordType.data, out, at, state.maxPlain);
        size = 0;
      }
      out.set(piece, at + writer.offset + size);
      size += piece.length;
    }
    return out.subarray(0, size === 0 ? at : writer.seal(RecordType.data, out, at, size));
  }

  /** The record that tells the client that no data was cut off. */
  goodbye(): Buffer {
    const writer = this.#writer;
    if (writer === null) return Buffer.alloc(0);
    const out = Buffer.alloc(writer.overhead + CLOSE_NOTIFY.length);
    out.set(CLOSE_NOTIFY, writer.offset);
    writer.seal(RecordType.alert, out, 0, CLOSE_NOTIFY.length);
    return out;
  }
}

/** Java sends `userCanceled` before its `closeNotify`. */
function isGoodbye(alert: Uint8Array): boolean {
  return alert.length === 2 && (alert[1] === Alert.closeNotify || alert[1] === Alert.userCanceled);
}

function isKeyUpdate(message: Uint8Array): boolean {
  return (
    message.length === KEY_UPDATE.length && KEY_UPDATE.compare(message, 0, 4, 0, 4) === 0 && message[4] <= 1
  );
}

function writeCount(bytes: Buffer, at: number, count: number): void {
  bytes.writeUInt32BE(Math.floor(count / 2 ** 32), at);
  bytes.writeUInt32BE(count >>> 0, at + 4);
}
