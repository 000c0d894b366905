/**
 * AES-256-GCM, in two ways that give the same bytes. `node:crypto` makes an object and three buffers for each
 * message. Direct calls of the OpenSSL inside Node need neither.
 */
import { createCipheriv, createDecipheriv } from 'node:crypto';
import { linuxCall } from '../../lib/libc.js';

export const KEY_BYTES = 32;
export const NONCE_BYTES = 12;
export const TAG_BYTES = 16;

export interface AesGcm {
  /** Writes the ciphertext and then its tag to the start of `out`. */
  seal(nonce: Uint8Array, plain: Uint8Array, out: Uint8Array): void;
  /** Returns the plaintext of `sealed[start, end)`, or null if its tag is wrong. May overwrite that range. */
  open(nonce: Uint8Array, sealed: Uint8Array, start: number, end: number): Uint8Array | null;
}

export type AesGcmWithKey = (key: Uint8Array) => AesGcm;

export const nodeAesGcm: AesGcmWithKey = (key) => ({
  seal(nonce, plain, out) {
    const cipher = createCipheriv('aes-256-gcm', key, nonce);
    out.set(cipher.update(plain));
    cipher.final();
    out.set(cipher.getAuthTag(), plain.length);
  },
  open(nonce, sealed, start, end) {
    const cipher = createDecipheriv('aes-256-gcm', key, nonce, { authTagLength: TAG_BYTES });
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
function bindOpenSsl(): AesGcmWithKey | null {
  const algorithm = linuxCall('void *EVP_aes_256_gcm()');
  const create = linuxCall('void *EVP_CIPHER_CTX_new()');
  const free = linuxCall('void EVP_CIPHER_CTX_free(void *context)');
  const init = linuxCall('int EVP_CipherInit_ex(void *, void *type, void *engine, void *key, void *iv, int)');
  const update = linuxCall('int EVP_CipherUpdate(void *, void *out, void *written, void *bytes, int size)');
  const final = linuxCall('int EVP_CipherFinal_ex(void *, void *out, void *written)');
  const control = linuxCall('int EVP_CIPHER_CTX_ctrl(void *, int command, int size, void *bytes)');
  if (!(algorithm && create && free && init && update && final && control)) return null;
  const contexts = new FinalizationRegistry<unknown>((context) => free(context));
  const written = Buffer.allocUnsafeSlow(4);
  const tag = Buffer.allocUnsafeSlow(TAG_BYTES);

  return (key) => {
    requireBytes(key, KEY_BYTES);
    const context: unknown = create();
    if (!context) throw new Error('OpenSSL has no memory for a cipher.');
    const cipher: AesGcm = {
      seal(nonce, plain, out) {
        requireBytes(nonce, NONCE_BYTES);
        requireBytes(out, plain.length + TAG_BYTES);
        check(init(context, null, null, null, nonce, Evp.encrypt));
        check(update(context, out, written, plain, plain.length));
        check(final(context, tag, written));
        check(control(context, Evp.getTag, TAG_BYTES, tag));
        out.set(tag, plain.length);
      },
      open(nonce, sealed, start, end) {
        requireBytes(nonce, NONCE_BYTES);
        const bytes = sealed.subarray(start, end - TAG_BYTES);
        for (let i = 0; i < TAG_BYTES; i++) tag[i] = sealed[end - TAG_BYTES + i];
        check(init(context, null, null, null, nonce, Evp.decrypt));
        check(update(context, bytes, written, bytes, bytes.length));
        check(control(context, Evp.setTag, TAG_BYTES, tag));
        return final(context, tag, written) === Evp.ok ? bytes : null;
      },
    };
    contexts.register(cipher, context);
    check(init(context, algorithm(), null, key, null, Evp.encrypt));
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
export function agreesWithNode(candidate: AesGcmWithKey): boolean {
  const key = Buffer.alloc(KEY_BYTES, 'key');
  const plain = Buffer.alloc(100, 'text');
  const size = plain.length + TAG_BYTES;
  try {
    const cipher = candidate(key);
    // The second nonce shows that the cipher starts afresh for each message.
    return [1, 2].every((fill) => {
      const nonce = Buffer.alloc(NONCE_BYTES, fill);
      const [sealed, expected] = [Buffer.alloc(size), Buffer.alloc(size)];
      cipher.seal(nonce, plain, sealed);
      nodeAesGcm(key).seal(nonce, plain, expected);
      if (!sealed.equals(expected)) return false;
      const opened = cipher.open(nonce, expected, 0, size);
      sealed[0] ^= 1;
      return opened !== null && plain.equals(opened) && cipher.open(nonce, sealed, 0, size) === null;
    });
  } catch {
    return false;
  }
}

/** Returns null unless direct calls of OpenSSL work in this process. */
export function probeOpenSsl(): AesGcmWithKey | null {
  const openSsl = bindOpenSsl();
  return openSsl !== null && agreesWithNode(openSsl) ? openSsl : null;
}
