/** The keys of a TLS connection, as plain data that can go to another process. */
import { createHmac } from 'node:crypto';
import { type Algorithm, KEY_SIZES, NONCE_BYTES } from '../../../lib/aead.js';

export interface Suite {
  readonly isTls13: boolean;
  readonly algorithm: Algorithm;
  readonly hash: 'sha256' | 'sha384';
}

/** One direction of a connection. */
export interface Keys {
  /** TLS 1.3 derives the next keys from it. Empty in TLS 1.2. */
  readonly secret: Uint8Array;
  readonly key: Uint8Array;
  readonly iv: Uint8Array;
  /** The number of the next record. Two records must never be sent with the same key and number. */
  count: number;
}

/** The outcome of a handshake, as OpenSSL reports it. */
export interface Agreement {
  readonly protocol: string | null;
  /** The IANA name of the cipher suite. */
  readonly suite: string;
  /** The lines of the key log, by their label. Each has the client's random value and a secret. */
  readonly log: ReadonlyMap<string, readonly Buffer[]>;
  readonly serverRandom: Buffer;
}

/** Added to a list of ciphers, this leaves only AES-GCM and ChaCha20-Poly1305. The hashes stand for CBC's MACs. */
export const ONLY_AEAD = '!SHA1:!SHA256:!SHA384:!AESCCM:!ARIA';

const ALGORITHMS: Readonly<Record<string, Algorithm>> = {
  AES_128_GCM: 'aes-128-gcm',
  AES_256_GCM: 'aes-256-gcm',
  CHACHA20_POLY1305: 'chacha20-poly1305',
};
const NOTHING = new Uint8Array(0);

/** With AES-GCM in TLS 1.2, each record brings this many bytes of its nonce (RFC 5288, 3). */
export function explicitBytes({ isTls13, algorithm }: Suite): number {
  return isTls13 || algorithm === 'chacha20-poly1305' ? 0 : 8;
}

/** The server's keys for the first record behind the handshake. Throws for a suite that is not known here. */
export function keysOf({ protocol, suite: name, log, serverRandom }: Agreement): {
  suite: Suite;
  reading: Keys;
  writing: Keys;
} {
  const algorithm = Object.entries(ALGORITHMS).find(([part]) => name.includes(part))?.[1];
  if (algorithm === undefined) throw new Error(`the cipher suite ${name} is not supported`);
  const hash = name.endsWith('SHA384') ? 'sha384' : 'sha256';
  const suite: Suite = { isTls13: protocol === 'TLSv1.3', algorithm, hash };
  if (suite.isTls13) {
    const from = (label: string): Keys => keysFrom(suite, log.get(label)![1]);
    return { suite, reading: from('CLIENT_TRAFFIC_SECRET_0'), writing: from('SERVER_TRAFFIC_SECRET_0') };
  }
  // RFC 5246, 6.3. Record 0 of each direction was its Finished message.
  const [clientRandom, master] = log.get('CLIENT_RANDOM')!;
  const [keySize, ivSize] = [KEY_SIZES[algorithm], NONCE_BYTES - explicitBytes(suite)];
  const seed = Buffer.concat([Buffer.from('key expansion'), serverRandom, clientRandom]);
  const block = prf(suite, master, seed, 2 * (keySize + ivSize));
  const [reading, writing] = [0, 1].map((side) => ({
    secret: NOTHING,
    key: block.slice(side * keySize, (side + 1) * keySize),
    iv: block.slice(2 * keySize + side * ivSize, 2 * keySize + (side + 1) * ivSize),
    count: 1,
  }));
  return { suite, reading, writing };
}

/** The keys after a KeyUpdate (RFC 8446, 7.2). */
export function nextKeys(suite: Suite, { secret }: Keys): Keys {
  return keysFrom(suite, expand(suite, secret, 'traffic upd', secret.length));
}

/** RFC 8446, 7.3. The secret is copied, because a slice of Node's pool would keep all of the pool alive. */
function keysFrom(suite: Suite, secret: Uint8Array): Keys {
  const key = expand(suite, secret, 'key', KEY_SIZES[suite.algorithm]);
  return { secret: new Uint8Array(secret), key, iv: expand(suite, secret, 'iv', NONCE_BYTES), count: 0 };
}

/** HKDF-Expand-Label (RFC 8446, 7.1) without a context, for at most one block. Node's `hkdf` always extracts first. */
function expand({ hash }: Suite, secret: Uint8Array, label: string, size: number): Uint8Array {
  const name = Buffer.from(`tls13 ${label}`);
  const info = Uint8Array.of(0, size, name.length, ...name, 0, 1);
  return new Uint8Array(createHmac(hash, secret).update(info).digest().subarray(0, size));
}

/** P_hash of RFC 5246, 5. */
function prf({ hash }: Suite, secret: Uint8Array, seed: Buffer, size: number): Uint8Array {
  const bytes: number[] = [];
  for (let chain = seed; bytes.length < size;) {
    chain = createHmac(hash, secret).update(chain).digest();
    bytes.push(...createHmac(hash, secret).update(chain).update(seed).digest());
  }
  return Uint8Array.from(bytes);
}
