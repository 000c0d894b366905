/** The public keys that verify tokens. With them alone, the broker cannot make a token. */
import { createPublicKey, type KeyObject, type webcrypto } from 'node:crypto';
import { pemBlocks } from './pem.js';

/** The algorithms for each kind of key. */
const ALGORITHMS: Readonly<Record<string, readonly string[]>> = {
  ed25519: ['EdDSA'],
  prime256v1: ['ES256'],
  secp384r1: ['ES384'],
  secp521r1: ['ES512'],
  rsa: ['RS256', 'RS384', 'RS512', 'PS256', 'PS384', 'PS512'],
};

type JsonWebKey = webcrypto.JsonWebKey & { readonly kid?: unknown };

/** Plain data, because the primary sends it to the engines. */
export interface PublicKey {
  /** The `alg` of its entry in the key set, or else all that its kind allows. */
  readonly algorithms: readonly string[];
  /** The `kid` of its entry in the key set. Null if it has none. */
  readonly id: string | null;
  readonly jwk: JsonWebKey;
}

/** The keys of one issuer, file or URL. */
export interface KeySet {
  /** Null while they have never been fetched. */
  readonly keys: readonly PublicKey[] | null;
  /** Counts the answers of the source. It tells a shard that waits for fresh keys which set is meant. */
  readonly round: number;
}

/** Verified claims have this hidden property if a public key has verified them. It holds `nameOfKey`. */
export const VERIFIED_BY = Symbol('verified by');

/** Tells keys apart by their start, because a `kid` may be missing or be used again. */
export function nameOfKey({ x, n }: { readonly x?: string; readonly n?: string }): string {
  return (x ?? n ?? '').slice(0, 43);
}

/** Without a `kid`, a token is tried against each key of its kind. This bounds the work for a forged token. */
export const MAX_TRIED_KEYS = 64;
/** RFC 7518, 3.3. */
const MIN_RSA_BITS = 2048;

const PRIVATE = 'it holds a private or secret key; give the broker only public keys';
export const KEY_KINDS = `Ed25519, P-256, P-384, P-521, or RSA with at least ${MIN_RSA_BITS} bits`;
export const NO_USABLE_KEY = `it has no key for ${KEY_KINDS}`;
/** PEM is ASCII. Any other line may be a key that `>>` has appended in another encoding, unless it is a comment. */
const READABLE_LINE = /^(?:#|[\t -~]*$)/;

/** The algorithms for a public or private key. There are none for a key of another kind. */
function algorithmsOf({
  asymmetricKeyType: type,
  asymmetricKeyDetails: details,
}: KeyObject): readonly string[] {
  if (type === 'rsa' && (details?.modulusLength ?? 0) < MIN_RSA_BITS) return [];
  return ALGORITHMS[String(type === 'ec' ? details?.namedCurve : type)] ?? [];
}

/** The algorithm with which flowbus signs, or null for a key of another kind. */
export function algorithmOf(key: KeyObject): string | null {
  return algorithmsOf(key).at(0) ?? null;
}

/** The algorithm that an `alg` names, or null. RFC 9864 has given EdDSA with the curve Ed25519 a second name. */
export function algorithmNamed(alg: unknown): string | null {
  if (alg === 'Ed25519') return 'EdDSA';
  return (
    Object.values(ALGORITHMS)
      .flat()
      .find((algorithm) => algorithm === alg) ?? null
  );
}

/** Returns no key if the source is of another kind. A provider's set often has keys for other purposes. */
function usable(source: Parameters<typeof createPublicKey>[0], { kid, alg }: JsonWebKey = {}): PublicKey[] {
  try {
    const key = createPublicKey(source);
    const algorithms = algorithmsOf(key).filter(
      (algorithm) => algorithmNamed(alg ?? algorithm) === algorithm,
    );
    if (algorithms.length === 0) return [];
    return [{ algorithms, id: typeof kid === 'string' ? kid : null, jwk: key.export({ format: 'jwk' }) }];
  } catch {
    return [];
  }
}

function fromKeySet(text: string): PublicKey[] {
  let set: { keys?: unknown } | null;
  try {
    set = JSON.parse(text);
  } catch {
    // The parser's message would quote the text, which may be a secret.
    throw new Error('it is neither JSON nor PEM');
  }
  if (!Array.isArray(set?.keys)) throw new Error('it is no key set, which has the form {"keys": […]}');
  return set.keys.flatMap((jwk: JsonWebKey | null) => {
    if (jwk?.d !== undefined || jwk?.k !== undefined) throw new Error(PRIVATE);
    if (jwk === null || (jwk.use ?? 'sig') !== 'sig') return [];
    return usable({ key: jwk, format: 'jwk' }, jwk);
  });
}

/** A person lists these keys, so each must be usable. A skipped key would show only when its tokens are refused. */
function fromPem(text: string): PublicKey[] {
  if (text.includes('PRIVATE KEY')) throw new Error(PRIVATE);
  const unreadable = text.split(/\r\n?|\n/).findIndex((line) => !READABLE_LINE.test(line.trim()));
  if (unreadable >= 0)
    throw new Error(`line ${unreadable + 1} is not ASCII; save all keys as UTF-8, and begin comments with #`);
  const blocks = pemBlocks(text, '');
  if (blocks.length === 0) throw new Error(NO_USABLE_KEY);
  if (blocks.length > MAX_TRIED_KEYS)
    throw new Error(`it has more than ${MAX_TRIED_KEYS} keys; so many need a key set, with a kid for each`);
  return blocks.map((block, index) => {
    const [key] = usable(block);
    if (key === undefined) throw new Error(`key ${index + 1} is damaged, or is no key for ${KEY_KINDS}`);
    return key;
  });
}

/**
 * Reads a JSON Web Key Set (RFC 7517), or public keys in PEM. Throws an error that quotes no key. A set without a
 * usable key is no mistake, because that is how a provider withdraws its last one.
 */
export function parsePublicKeys(text: string): PublicKey[] {
  return /^\s*-----BEGIN /m.test(text) ? fromPem(text) : fromKeySet(text);
}
