/** The public keys that verify tokens. With them alone, the broker cannot make a token. */
import { createPublicKey, type JsonWebKey, type KeyObject } from 'node:crypto';
import { pemBlocks } from './pem.js';

const ALGORITHMS = ['EdDSA', 'ES256', 'RS256'] as const;
type KeyAlgorithm = (typeof ALGORITHMS)[number];

/** Plain data, because the primary sends it to the workers. */
export interface PublicKey {
  readonly algorithm: KeyAlgorithm;
  /** The `kid` of its entry in the key set. Null if it has none. */
  readonly id: string | null;
  readonly jwk: JsonWebKey;
}

/** A token without `kid` is tried against each key of its kind. */
const MAX_KEYS = 64;
/** RFC 7518, 3.3. */
const MIN_RSA_BITS = 2048;

const PRIVATE = 'it holds a private or secret key; give the broker only public keys';
const KINDS = `EdDSA (Ed25519), ES256, or RS256 with at least ${MIN_RSA_BITS} bits`;
export const NO_USABLE_KEY = `it has no key for ${KINDS}`;
/** `>>` can append a key in another encoding. UTF-16 read as UTF-8 has zeros, and "--" read as UTF-16 is U+2D2D. */
const MIXED_ENCODINGS = ['\0', '\u2d2d'];

/** The algorithm for a public or private key, or null for a key of another kind. */
export function algorithmOf({
  asymmetricKeyType: type,
  asymmetricKeyDetails: details,
}: KeyObject): KeyAlgorithm | null {
  if (type === 'ed25519') return 'EdDSA';
  if (type === 'ec') return details?.namedCurve === 'prime256v1' ? 'ES256' : null;
  return type === 'rsa' && (details?.modulusLength ?? 0) >= MIN_RSA_BITS ? 'RS256' : null;
}

/** The algorithm that an `alg` names, or null. RFC 9864 has given EdDSA with the curve Ed25519 a second name. */
export function algorithmNamed(alg: unknown): KeyAlgorithm | null {
  return alg === 'Ed25519' ? 'EdDSA' : (ALGORITHMS.find((algorithm) => algorithm === alg) ?? null);
}

/** Returns no key if the source is of another kind. A provider's set often has keys for other purposes. */
function usable(source: Parameters<typeof createPublicKey>[0], id: unknown): PublicKey[] {
  try {
    const key = createPublicKey(source);
    const algorithm = algorithmOf(key);
    if (algorithm === null) return [];
    return [{ algorithm, id: typeof id === 'string' ? id : null, jwk: key.export({ format: 'jwk' }) }];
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
  if (set.keys.length > MAX_KEYS) throw new Error(`it has more than ${MAX_KEYS} keys`);
  return set.keys.flatMap((jwk: JsonWebKey | null) => {
    if (jwk?.d !== undefined || jwk?.k !== undefined) throw new Error(PRIVATE);
    if (jwk === null || (jwk.use ?? 'sig') !== 'sig') return [];
    return usable({ key: jwk, format: 'jwk' }, jwk.kid).filter(
      ({ algorithm }) => algorithmNamed(jwk.alg ?? algorithm) === algorithm,
    );
  });
}

/** A person lists these keys, so each must be usable. A skipped key would show only when its tokens are refused. */
function fromPem(text: string): PublicKey[] {
  if (text.includes('PRIVATE KEY')) throw new Error(PRIVATE);
  if (MIXED_ENCODINGS.some((sign) => text.includes(sign)))
    throw new Error('it mixes UTF-16 with UTF-8; save all keys in one encoding');
  const blocks = pemBlocks(text, '');
  if (blocks.length === 0) throw new Error(NO_USABLE_KEY);
  if (blocks.length > MAX_KEYS) throw new Error(`it has more than ${MAX_KEYS} keys`);
  return blocks.map((block, index) => {
    const [key] = usable(block, null);
    if (key === undefined) throw new Error(`key ${index + 1} is damaged, or is no key for ${KINDS}`);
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
