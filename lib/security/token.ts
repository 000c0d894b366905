/**
 * Issues and verifies the tokens that agents present. They are JSON Web Tokens, so any JWT library can create
 * them. They are signed with the broker's authSecret (HS256), or with a key whose public half the broker has.
 */
import type { KeyObject } from 'node:crypto';
import {
  decodeJwt,
  decodeProtectedHeader,
  errors,
  type JWK,
  type JWTPayload,
  jwtVerify,
  SignJWT,
} from 'jose';
import { FlowbusError } from '../errors.js';
import { MAX_TOKEN } from '../wire/control.js';
import { CLOCK_TOLERANCE, toleranceOf } from './clocks.js';
import type { Grant } from './grant.js';
import { isIssuer, subjectAmong } from './issuers.js';
import {
  algorithmNamed,
  algorithmOf,
  KEY_KINDS,
  MAX_TRIED_KEYS,
  nameOfKey,
  type PublicKey,
  VERIFIED_BY,
} from './public-keys.js';
import { bareToken, isFromProvider } from './token-text.js';

/** The claims of a valid token. */
export interface TokenClaims extends JWTPayload {
  /** The subject: who holds the token. */
  readonly sub?: string;
  /** The required expiry, in seconds since the Unix epoch. The broker allows for clock skew. */
  readonly exp: number;
  /** The agent's rights, not checked yet: see `grantIn`. */
  readonly flowbus?: unknown;
  readonly [VERIFIED_BY]?: string;
}

export interface TokenOptions {
  /** How long the token is valid, in milliseconds, rounded up to seconds. Default: 24 hours. */
  readonly expiresIn?: number;
  /** The agent's rights. Without them it has only those that the rights file gives it. */
  readonly grant?: Grant;
  /** The claims `aud` and `iss`, for a broker with `tokenAudience` or `tokenIssuer`. */
  readonly audience?: string;
  readonly issuer?: string;
}

/** The terms for tokens that are signed with a private key. */
export interface PublicTrust {
  readonly keys: readonly PublicKey[];
  /** A provider signs tokens for many services with one key. These two keep the others' tokens out. */
  readonly audience?: string | undefined;
  readonly issuer?: string | undefined;
  readonly otherAudiences?: readonly string[];
  /** The broker's issuers after its first: see `subjectAmong`. */
  readonly furtherIssuers?: readonly string[];
}

const DEFAULT_LIFE = 24 * 3_600_000;
const SECRET_ALGORITHM = 'HS256';
const NO_KEYS: PublicTrust = { keys: [] };

const encoder = new TextEncoder();

/**
 * A token whose subject is `agentId`.
 * @param key the broker's authSecret of at least 32 bytes, or a private key
 * @throws FlowbusError BAD_OPTION when expiresIn is not positive, or the key is of another kind
 */
export async function issueToken(
  key: string | KeyObject,
  agentId: string,
  { expiresIn = DEFAULT_LIFE, grant, audience, issuer }: TokenOptions = {},
): Promise<string> {
  if (!(expiresIn > 0) || !Number.isSafeInteger(expiresIn)) {
    throw new FlowbusError(
      'BAD_OPTION',
      `expiresIn ${expiresIn}: must be a positive whole number of milliseconds`,
    );
  }
  const alg = typeof key === 'string' ? SECRET_ALGORITHM : algorithmOf(key);
  if (alg === null) throw new FlowbusError('BAD_OPTION', `The key must be ${KEY_KINDS}.`);
  const now = Math.floor(Date.now() / 1000);
  return new SignJWT({ flowbus: grant, sub: agentId, aud: audience, iss: issuer })
    .setProtectedHeader({ alg, typ: 'JWT' })
    .setIssuedAt(now)
    .setExpirationTime(now + Math.ceil(expiresIn / 1000))
    .sign(typeof key === 'string' ? encoder.encode(key) : key);
}

/** The reason never quotes the token, because it may end up in a log that others can read. */
function reasonOf(error: unknown): string {
  if (error instanceof FlowbusError) return error.message;
  if (error instanceof errors.JWTExpired) return 'the token has expired';
  if (error instanceof errors.JWTClaimValidationFailed) {
    if (error.claim === 'nbf') return 'the token is not valid yet';
    if (error.claim === 'exp') return 'the token has no valid expiry (exp)';
    return 'a claim of the token is malformed';
  }
  if (error instanceof errors.JWSSignatureVerificationFailed) return 'the signature of the token is wrong';
  return 'the token is malformed; it must be a signed JWT';
}

function refusal(reason: string): FlowbusError {
  return new FlowbusError('UNAUTHORIZED', reason);
}

/** The keys that may have signed a token with this header. */
function keysFor({ alg, kid }: { alg?: string; kid?: string }, keys: readonly PublicKey[]): PublicKey[] {
  const algorithm = algorithmNamed(alg) ?? '';
  return keys.filter(
    (key) => key.algorithms.includes(algorithm) && (kid === undefined || (key.id ?? kid) === kid),
  );
}

/** The `iss` that a token claims. It only selects the keys, which then verify it. */
export function claimedIssuer(token: string | null | undefined): unknown {
  try {
    return decodeJwt(token!.slice(0, MAX_TOKEN).trim()).iss;
  } catch {
    return undefined;
  }
}

function isForeign(token: string, { issuer }: PublicTrust): boolean {
  return issuer !== undefined && !isIssuer(claimedIssuer(token), issuer);
}

/** Whether fresh keys could help: the token claims the right issuer, and a key that is not known. */
export function namesUnknownKey(token: string | null | undefined, trust: PublicTrust): boolean {
  try {
    const header = decodeProtectedHeader(token!.slice(0, MAX_TOKEN).trim());
    if (algorithmNamed(header.alg) === null || isForeign(token!, trust)) return false;
    return keysFor(header, trust.keys).length === 0;
  } catch {
    return false;
  }
}

/**
 * Cognito's access tokens have no `aud`, so `client_id` stands in. Beside an `aud` it names only who asked for
 * the token, as `azp` always does. That client also holds tokens for other services.
 */
function checkAudience({ aud, client_id }: JWTPayload, { audience, otherAudiences = [] }: PublicTrust): void {
  // Only a broker without public keys may lack an audience.
  if (audience === undefined)
    throw refusal(
      'the token names an audience (aud), and this broker has none; if the token is meant for it, set tokenAudience',
    );
  const named = aud === undefined ? [client_id] : [aud].flat();
  const wanted: unknown[] = [audience, ...otherAudiences];
  if (named.some((name) => wanted.includes(name))) return;
  const problem =
    aud === undefined
      ? 'has no aud, which the setting tokenAudience requires'
      : 'is meant for another audience (aud)';
  throw refusal(`the token ${problem}; this broker wants ${wanted.join(' or ')}`);
}

function checkIssuer({ iss }: JWTPayload, { issuer, furtherIssuers = [] }: PublicTrust): void {
  if (issuer === undefined || isIssuer(iss, issuer)) return;
  const problem = iss === undefined ? 'has no iss' : 'is from another issuer (iss)';
  throw refusal(`the token ${problem}; this broker wants ${[issuer, ...furtherIssuers].join(' or ')}`);
}

/** The header picks between secrets and public keys, so a public key never serves as a secret. */
async function claimsOf(secrets: readonly string[], trust: PublicTrust, token: string): Promise<JWTPayload> {
  const header = decodeProtectedHeader(token);
  const secretKeys = header.alg === SECRET_ALGORITHM ? secrets.map((secret) => encoder.encode(secret)) : [];
  if (secretKeys.length > 0) {
    const { claims } = await verifyWithAny(token, secretKeys, CLOCK_TOLERANCE);
    // The broker's own tokens need no audience, but other services may share its secret.
    if (claims.aud !== undefined) checkAudience(claims, trust);
    return claims;
  }
  const publicKeys = keysFor(header, trust.keys).map(({ jwk }) => jwk as JWK);
  if (publicKeys.length > MAX_TRIED_KEYS)
    throw refusal(`more than ${MAX_TRIED_KEYS} keys fit the token; it and its key need a kid of their own`);
  if (publicKeys.length > 0) {
    const { claims, key } = await verifyWithAny(token, publicKeys, toleranceOf(isFromProvider(token)));
    checkIssuer(claims, trust);
    checkAudience(claims, trust);
    const sub = subjectAmong(trust.furtherIssuers ?? [], claims.iss, claims.sub);
    const named = sub === claims.sub ? claims : { ...claims, sub };
    return Object.defineProperty(named, VERIFIED_BY, { value: nameOfKey(key) });
  }
  const algorithm = algorithmNamed(header.alg);
  // The holder has proved nothing, so this refusal does not name the broker's issuers.
  if (algorithm !== null && isForeign(token, trust)) throw refusal('the token is from another issuer (iss)');
  const accepted = new Set<unknown>([
    ...(secrets.length > 0 ? [SECRET_ALGORITHM] : []),
    ...trust.keys.flatMap((key) => key.algorithms),
  ]);
  throw refusal(
    accepted.size === 0 || accepted.has(algorithm)
      ? 'the token is signed with a key (kid) that this broker does not know'
      : `the token is not signed with ${[...accepted].join(' or ')}`,
  );
}

/** Tries each key until a signature matches. Rejects with the error of that key. */
async function verifyWithAny<Key extends Uint8Array | JWK>(
  token: string,
  keys: readonly Key[],
  clockTolerance: number,
): Promise<{ claims: JWTPayload; key: Key }> {
  for (const key of keys) {
    try {
      const { payload } = await jwtVerify(token, key, { requiredClaims: ['exp'], clockTolerance });
      return { claims: payload, key };
    } catch (error) {
      if (!(error instanceof errors.JWSSignatureVerificationFailed)) throw error;
    }
  }
  throw new errors.JWSSignatureVerificationFailed();
}

/**
 * Returns the claims of a valid token.
 * @param secrets the secrets that the broker accepts
 * @throws FlowbusError UNAUTHORIZED, with the reason
 */
export async function verifyToken(
  secrets: readonly string[],
  token: string | null | undefined,
  trust: PublicTrust = NO_KEYS,
): Promise<TokenClaims> {
  if (token === null || token === undefined || token === '')
    throw refusal('this broker wants a token, and there is none');
  // Refuse without parsing: a longer token would not fit in a hello.
  if (token.length > MAX_TOKEN) throw refusal(`the token is too long: it may have ${MAX_TOKEN} characters`);
  if (bareToken(token) !== token.trim())
    throw refusal('the token begins with "Bearer"; give only what follows that word');
  try {
    return (await claimsOf(secrets, trust, token.trim())) as TokenClaims;
  } catch (error) {
    throw refusal(reasonOf(error));
  }
}
