/** Encrypts and decrypts payloads with an agent's `encryptionKey`. docs/implementers/protocol.md has the format. */
import { FlowbusError } from '../../errors.js';
import { REPLY_PREFIX } from '../../topics/topic.js';
import { RESOLVED } from '../../wire/checkpoint-names.js';
import { digestOfContent } from '../../wire/content.js';
import { ENCRYPTION_MARK, ENCRYPTION_OVERHEAD } from '../../wire/encrypted.js';
import { Encoding } from '../../wire/frame.js';
import { shortNameIn } from '../../wire/promise-waits.js';
import type { Body } from '../../wire/task.js';
import { equals, toHex, utf8 } from '../../wire/text.js';

/** AES-256-GCM and HMAC-SHA-256 with synchronous calls. Node and browsers each have their own. */
export interface Ciphers {
  hmac(key: Uint8Array, data: Uint8Array): Uint8Array;
  /** Returns the ciphertext and its tag. */
  encrypt(key: Uint8Array, nonce: Uint8Array, context: Uint8Array, plain: Uint8Array): Uint8Array;
  /** Throws if the tag does not match. */
  decrypt(key: Uint8Array, nonce: Uint8Array, context: Uint8Array, sealed: Uint8Array): Uint8Array;
}

const VALUE_KIND = `checkpoint ${RESOLVED}`;
const ID_AT = ENCRYPTION_MARK.length;
const SALT_AT = 12;
const NONCE_AT = 20;
const SEALED_AT = 32;
const NONCE_SIZE = SEALED_AT - NONCE_AT;
export const TAG_SIZE = 16;

/** GCM allows 2³² random nonces for one key. A fleet could use them up in an hour, so each salt makes a new key. */
const USES_OF_SALT = 2 ** 24;
/** Nonces are drawn this many at a time, because each call for random bytes takes microseconds. */
const NONCES = 256;
/** A receiver remembers the subkeys of this many salts. */
const MAX_SUBKEYS = 4096;

/** These texts quote nothing, so they may travel unencrypted to an operator or an asker. */
export const REFUSALS = {
  noKey: 'The payload is encrypted, but this agent has no encryptionKey.',
  otherKey: 'The payload is encrypted with a key that this agent lacks. Add that key to its encryptionKey.',
  changed: 'The encrypted payload was changed, or was made for another sender, topic or task.',
};

/** A client of the JSON protocol never sees the address of its replies, so that address is left out. */
export function contextOfMessage(from: string, topic: string): string {
  return `${from} ${topic.startsWith(REPLY_PREFIX) ? '_reply' : topic}`;
}

export function contextOfEvent(from: string, kind: string, address: string): string {
  if (!kind.startsWith(VALUE_KIND)) return `${from} ${kind} ${address}`;
  const shortName = shortNameIn(kind.slice(kind.indexOf(' ') + 1));
  return contextOfValue(from, shortName, address.slice(address.indexOf('@') + 1));
}

/** The value of a promise is encrypted once for all tasks of the mailbox `to`. */
export function contextOfValue(from: string, shortName: string, to: string): string {
  return `${from} promise ${shortName} ${to}`;
}

/** Many agents write one entry, and a handler does not know the mailbox of its state. */
export function contextOfEntry(state: string, key: string): string {
  return `state\n${state}\n${key}`;
}

/** The keys are in private fields, so that `console.log(agent)` cannot show them. */
export class Encryption {
  /** False for an agent that sends plain payloads. It may still have keys to read with. */
  readonly encrypts: boolean;
  readonly #ciphers: Ciphers | null;
  readonly #keys: readonly { readonly key: Uint8Array; readonly id: Uint8Array }[];
  /** By key id and salt. */
  readonly #subkeys = new Map<string, Uint8Array>();
  /** The mark, the key id and the salt of the next payload. */
  readonly #head = new Uint8Array(NONCE_AT);
  #subkey: Uint8Array = new Uint8Array(0);
  #nonces = new Uint8Array(0);
  #uses = 0;

  constructor(ciphers: Ciphers | null, keys: readonly Uint8Array[], encrypts: boolean) {
    this.encrypts = encrypts;
    this.#ciphers = ciphers;
    this.#keys = keys.map((key) => ({
      key,
      id: this.#hmac(key, 'flowbus key id').slice(0, SALT_AT - ID_AT),
    }));
  }

  /** Returns `body` itself if the agent sends plain payloads. */
  encrypt(body: Body, context: string): Body {
    if (!this.encrypts) return body;
    if (this.#uses % USES_OF_SALT === 0) this.#drawSalt();
    const at = (this.#uses++ % NONCES) * NONCE_SIZE;
    if (at === 0) this.#nonces = crypto.getRandomValues(new Uint8Array(NONCES * NONCE_SIZE));
    const nonce = this.#nonces.subarray(at, at + NONCE_SIZE);
    const data = new Uint8Array(body.data.length + ENCRYPTION_OVERHEAD);
    data.set(this.#head);
    data.set(nonce, NONCE_AT);
    // The ciphertext then overwrites the plain bytes, which saves a buffer.
    const plain = data.subarray(SEALED_AT, -TAG_SIZE);
    plain[0] = body.encoding;
    plain.set(body.data, 1);
    data.set(this.#ciphers!.encrypt(this.#subkey, nonce, utf8(context), plain), SEALED_AT);
    return { encoding: Encoding.bytes, data };
  }

  /** `data` has the mark. Throws CANNOT_DECRYPT. */
  decrypt(data: Uint8Array, context: string): Body {
    if (this.#ciphers === null) throw new FlowbusError('CANNOT_DECRYPT', REFUSALS.noKey);
    if (data.length < ENCRYPTION_OVERHEAD) throw new FlowbusError('CANNOT_DECRYPT', REFUSALS.changed);
    const subkey = this.#subkeyOf(data);
    try {
      const nonce = data.subarray(NONCE_AT, SEALED_AT);
      const plain = this.#ciphers.decrypt(subkey, nonce, utf8(context), data.subarray(SEALED_AT));
      if (plain[0] <= Encoding.avro) return { encoding: plain[0] as Encoding, data: plain.subarray(1) };
    } catch {
      // The cipher says no more than the error below.
    }
    throw new FlowbusError('CANNOT_DECRYPT', REFUSALS.changed);
  }

  /** The bytes from which a subtask gets its id. A digest of the payload itself would let the broker test guesses. */
  disguise(payload: Uint8Array, key = 0): Uint8Array {
    return this.encrypts ? this.#hmac(this.#keys[key].key, 'flowbus subtask', payload) : payload;
  }

  /** See `digestOfContent`. Encrypted payloads have the same one only if their bytes and the first key are the same. */
  digestOf({ bytes, encoding }: { readonly bytes: Uint8Array; readonly encoding: Encoding }): number {
    return digestOfContent({
      data: this.disguise(bytes),
      encoding: this.encrypts ? Encoding.bytes : encoding,
    });
  }

  countKeys(): number {
    return this.#keys.length;
  }

  #drawSalt(): void {
    this.#head.set(ENCRYPTION_MARK);
    this.#head.set(this.#keys[0].id, ID_AT);
    crypto.getRandomValues(this.#head.subarray(SALT_AT));
    this.#subkey = this.#subkeyOf(this.#head);
  }

  #subkeyOf(data: Uint8Array): Uint8Array {
    const name = toHex(data, ID_AT, NONCE_AT);
    let subkey = this.#subkeys.get(name);
    if (subkey !== undefined) return subkey;
    const found = this.#keys.find(({ id }) => equals(id, data, ID_AT, SALT_AT));
    if (found === undefined) throw new FlowbusError('CANNOT_DECRYPT', REFUSALS.otherKey);
    subkey = this.#hmac(found.key, 'flowbus subkey', data.subarray(SALT_AT, NONCE_AT));
    if (this.#subkeys.size === MAX_SUBKEYS) this.#subkeys.clear();
    this.#subkeys.set(name, subkey);
    return subkey;
  }

  #hmac(key: Uint8Array, label: string, more: Uint8Array = new Uint8Array(0)): Uint8Array {
    const data = new Uint8Array(label.length + more.length);
    data.set(utf8(label));
    data.set(more, label.length);
    return this.#ciphers!.hmac(key, data);
  }
}

export const NO_ENCRYPTION = new Encryption(null, [], false);
