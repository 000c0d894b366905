/**
 * Reads Ed25519 keys in the forms that people have them, the same way in Node and in browsers. Errors end up
 * in logs, so none of them quotes a key or has a cause that might.
 */
import { FlowbusError } from '../../errors.js';
import { fromBase64, fromHex, isBytes, textOfFile, toHex } from '../../wire/text.js';

/**
 * An Ed25519 key: PEM or a JWK as text, the bytes of such a file or of DER, a JWK as an object, a KeyObject
 * of Node, or an extractable CryptoKey.
 */
export type Key = string | Uint8Array | { readonly kty?: string | undefined } | { readonly type: string };

type KeyType = 'private' | 'public';

/** The 32 bytes of a key, as RFC 8032 defines them. */
interface RawKey {
  type: KeyType;
  bytes: Uint8Array;
}

/** A key, or the reason why a value is none. The reason follows the name of the option in an error. */
type Parsed = RawKey | string;

/** The part of Node's KeyObject that is needed here. */
interface KeyObject {
  type: string;
  export(options: { format: 'der'; type: 'pkcs8' | 'spki' }): Uint8Array;
}

const KEY_SIZE = 32;
/**
 * The DER of an Ed25519 key has a fixed layout (RFC 8410), shown here in hexadecimal. A private key may be
 * followed by attributes and its public key.
 */
const PKCS8 = /^30(?:81)?..02010[01]300506032b657004220420(.{64})/;
const SPKI = /^302a300506032b6570032100(.{64})$/;
const PEM = /-----BEGIN ([A-Z0-9 ]+)-----(.*?)-----END \1-----/gs;

const NO_KEY =
  'is not a key. Pass the content of a PEM, DER or JWK file, a JWK, a KeyObject or a CryptoKey, but not a file name. Pass a file in UTF-16 as bytes';
const OTHER_KIND =
  'is not an Ed25519 key in PKCS #8, SPKI or JWK format. Make one with "openssl genpkey -algorithm ed25519"';
const DAMAGED = 'is damaged or incomplete. Copy the key again';
const WRONG_TYPE: Record<KeyType, string> = {
  private: 'is a public key, but signing needs the private key',
  public: 'is a private key, which only its owner should have. Pass its public key',
};

/** Returns the 32 bytes of the key in the option `name`. Rejects with BAD_OPTION. */
export async function readKey(name: string, value: unknown, type: KeyType): Promise<Uint8Array> {
  const key = await parse(value);
  if (typeof key !== 'string' && key.type === type) return key.bytes;
  throw new FlowbusError('BAD_OPTION', `${name} ${typeof key === 'string' ? key : WRONG_TYPE[type]}.`);
}

/** The name of a built-in class, such as `Map`. Unlike `instanceof`, it also works across jest's realms. */
export function classOf(value: unknown): string {
  return Object.prototype.toString.call(value).slice('[object '.length, -1);
}

async function parse(value: unknown): Promise<Parsed> {
  if (typeof value === 'string') return fromText(value);
  if (isBytes(value)) return fromDer(value) ?? fromText(textOfFile(value));
  if (classOf(value) === 'KeyObject') return fromKeyObject(value as KeyObject);
  if (classOf(value) === 'CryptoKey') return fromCryptoKey(value as CryptoKey);
  return fromJwk(value);
}

function fromText(file: string): Parsed {
  const text = file.trim();
  if (!text.startsWith('{')) return fromPem(text);
  try {
    return fromJwk(JSON.parse(text));
  } catch {
    return DAMAGED;
  }
}

function fromPem(text: string): Parsed {
  const blocks = [...text.matchAll(PEM)];
  if (blocks.length === 0) return text.includes('-----BEGIN ') ? DAMAGED : NO_KEY;
  if (blocks.length > 1) return 'has several PEM blocks. Pass each key by itself';
  const [, label, body] = blocks[0];
  if (label === 'ENCRYPTED PRIVATE KEY')
    return 'is encrypted. Open it with createPrivateKey({ key, passphrase }) of node:crypto';
  // An environment variable often has a backslash and an n in place of each line break.
  const der = fromBase64(body.replace(/\s|\\[rn]/g, ''));
  return der === null ? DAMAGED : (fromDer(der) ?? OTHER_KIND);
}

function fromDer(der: Uint8Array): RawKey | null {
  const hex = toHex(der);
  const secret = PKCS8.exec(hex);
  const match = secret ?? SPKI.exec(hex);
  return match && { type: secret === null ? 'public' : 'private', bytes: fromHex(match[1])! };
}

function fromJwk(value: unknown): Parsed {
  if (typeof value !== 'object' || value === null || !('kty' in value)) return NO_KEY;
  const { kty, crv, d, x } = value as Record<string, unknown>;
  if (kty !== 'OKP' || crv !== 'Ed25519') return OTHER_KIND;
  const text = d === undefined ? x : d;
  if (typeof text !== 'string') return DAMAGED;
  const bytes = fromBase64(text.replaceAll('-', '+').replaceAll('_', '/').replace(/=?$/, '='));
  return bytes?.length === KEY_SIZE ? { type: d === undefined ? 'public' : 'private', bytes } : DAMAGED;
}

function fromKeyObject(key: KeyObject): Parsed {
  if (key.type === 'secret') return OTHER_KIND;
  return (
    fromDer(key.export({ format: 'der', type: key.type === 'private' ? 'pkcs8' : 'spki' })) ?? OTHER_KIND
  );
}

async function fromCryptoKey(key: CryptoKey): Promise<Parsed> {
  if (key.algorithm.name !== 'Ed25519') return OTHER_KIND;
  if (!key.extractable)
    return 'is a CryptoKey that is not extractable. The SDK needs its bytes, because WebCrypto is asynchronous';
  const der = await crypto.subtle.exportKey(key.type === 'private' ? 'pkcs8' : 'spki', key);
  return fromDer(new Uint8Array(der)) ?? OTHER_KIND;
}
