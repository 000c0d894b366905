/**
 * AES-GCM and ChaCha20-Poly1305, in two ways that give the same bytes. `node:crypto` makes an object and three buffers for each
 * message. Direct calls of the OpenSSL inside Node need neither.
 */
import { type CipherGCMTypes, createCipheriv, createDecipheriv } from 'node:crypto';
import { linuxCall } from './libc.js';

export const KEY_SIZES = { 'aes-128-gcm': 16, 'aes-256-gcm': 32, 'chacha20-poly1305': 32 } as const;
export type Algorithm = keyof typeof KEY_SIZES;
const DEFAULT_ALGORITHM = 'aes-256-gcm';
export const KEY_BYTES: number = KEY_SIZES[DEFAULT_ALGORITHM];
export const NONCE_BYTES = 12;
export const TAG_BYTES = 16;

/** The tag also covers the `header`, which stays as it is. */
export interface Aead {
  /** Writes the ciphertext and then its tag to the start of `out`. `plain` may begin there too. */
  seal(nonce: Uint8Array, plain: Uint8Array, out: Uint8Array, header?: Uint8Array): void;
  /** Returns the plaintext of `sealed[start, end)`, or null if its tag is wrong. May overwrite that range. */
  open(
    nonce: Uint8Array,
    sealed: Uint8Array,
    start: number,
    end: number,
    header?: Uint8Array,
  ): Uint8Array | null;
}

export type AeadWithKey = (key: Uint8Array, algorithm?: Algorithm) => Aead;

export const nodeAead: AeadWithKey = (key, algorithm = DEFAULT_ALGORITHM) => ({
  seal(nonce, plain, out, header) {
    const cipher = createCipheriv(algorithm as CipherGCMTypes, key, nonce);
    if (header) cipher.setAAD(header);
    out.set(cipher.update(plain));
    cipher.final();
    out.set(cipher.getAuthTag(), plain.length);
  },
  open(nonce, sealed, start, end, header) {
    const cipher = createDecipheriv(algorithm as CipherGCMTypes, key, nonce, { authTagLength: TAG_BYTES });
    if (header) cipher.setAAD(header);
    cipher.setAuthTag(sealed.subarray(end - TAG_BYTES, end));
    const plain = cipher.update(sealed.subarray(start, end - TAG_BYTES));
    try {
      cipher.final();
      return plain;
    } catch {
      return null;
    }
  },
});

/** Values of OpenSSL's evp.h. */
const Evp = { ok: 1, decrypt: 0, encrypt: 1, getTag: 0x10, setTag: 0x11 } as const;

/** Returns null if this process does not export OpenSSL's functions. */
function bindOpenSsl(): AeadWithKey | null {
  const byName = linuxCall('void *EVP_get_cipherbyname(const char *name)');
  const create = linuxCall('void *EVP_CIPHER_CTX_new()');
  const free = linuxCall('void EVP_CIPHER_CTX_free(void *context)');
  const init = linuxCall('int EVP_CipherInit_ex(void *, void *type, void *engine, void *key, void *iv, int)');
  const update = linuxCall('int EVP_CipherUpdate(void *, void *out, void *written, void *bytes, int size)');
  const final = linuxCall('int EVP_CipherFinal_ex(void *, void *out, void *written)');
  const control = linuxCall('int EVP_CIPHER_CTX_ctrl(void *, int command, int size, void *bytes)');
  if (!(byName && create && free && init && update && final && control)) return null;
  const contexts = new FinalizationRegistry<unknown>((context) => free(context));
  const written = Buffer.allocUnsafeSlow(4);
  const tag = Buffer.allocUnsafeSlow(TAG_BYTES);

  return (key, algorithm = DEFAULT_ALGORITHM) => {
    requireBytes(key, KEY_SIZES[algorithm]);
    const context: unknown = create();
    if (!context) throw new Error('OpenSSL has no memory for a cipher.');
    const cipher: Aead = {
      seal(nonce, plain, out, header) {
        requireBytes(nonce, NONCE_BYTES);
        requireBytes(out, plain.length + TAG_BYTES);
        check(init(context, null, null, null, nonce, Evp.encrypt));
        if (header) check(update(context, null, written, header, header.length));
        check(update(context, out, written, plain, plain.length));
        check(final(context, tag, written));
        check(control(context, Evp.getTag, TAG_BYTES, tag));
        out.set(tag, plain.length);
      },
      open(nonce, sealed, start, end, header) {
        requireBytes(nonce, NONCE_BYTES);
        const bytes = sealed.subarray(start, end - TAG_BYTES);
        for (let i = 0; i < TAG_BYTES; i++) tag[i] = sealed[end - TAG_BYTES + i];
        check(init(context, null, null, null, nonce, Evp.decrypt));
        if (header) check(update(context, null, written, header, header.length));
        check(update(context, bytes, written, bytes, bytes.length));
        check(control(context, Evp.setTag, TAG_BYTES, tag));
        return final(context, tag, written) === Evp.ok ? bytes : null;
      },
    };
    contexts.register(cipher, context);
    check(init(context, byName(algorithm), null, key, null, Evp.encrypt));
    return cipher;
  };
}

/** C code would go past the end of a shorter buffer. */
function requireBytes({ length }: Uint8Array, least: number): void {
  if (length < least) throw new RangeError(`OpenSSL needs a buffer of ${least} bytes, not ${length}.`);
}

function check(result: number): void {
  if (result !== Evp.ok) throw new Error('A call of OpenSSL has failed.');
}

/** Whether `candidate` seals like `node:crypto`, opens the result, and refuses it after a change. */
export function agreesWithNode(candidate: AeadWithKey): boolean {
  return (Object.keys(KEY_SIZES) as Algorithm[]).every((algorithm) => agreesIn(candidate, algorithm));
}

function agreesIn(candidate: AeadWithKey, algorithm: Algorithm): boolean {
  const key = Buffer.alloc(KEY_SIZES[algorithm], 'key');
  const plain = Buffer.alloc(100, 'text');
  const size = plain.length + TAG_BYTES;
  try {
    const cipher = candidate(key, algorithm);
    // The second nonce shows that the cipher starts afresh for each message.
    return [1, 2].every((fill) => {
      const nonce = Buffer.alloc(NONCE_BYTES, fill);
      const header = fill === 1 ? Buffer.from('header') : undefined;
      const [sealed, expected] = [Buffer.alloc(size), Buffer.alloc(size)];
      cipher.seal(nonce, plain, sealed, header);
      nodeAead(key, algorithm).seal(nonce, plain, expected, header);
      if (!sealed.equals(expected)) return false;
      const opened = cipher.open(nonce, expected, 0, size, header);
      sealed[0] ^= 1;
      return opened !== null && plain.equals(opened) && cipher.open(nonce, sealed, 0, size, header) === null;
    });
  } catch {
    return false;
  }
}

/** Returns null unless direct calls of OpenSSL work in this process. */
export function probeOpenSsl(): AeadWithKey | null {
  const openSsl = bindOpenSsl();
  return openSsl !== null && agreesWithNode(openSsl) ? openSsl : null;
}
