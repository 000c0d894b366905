/**
 * Issues and verifies the tokens that agents present. They are JSON Web Tokens, so any JWT library can create
 * them. They are signed with the broker's authSecret (HS256), or with a key whose public half the broker has.
 */
import type { KeyObject } from 'node:crypto';
import {
  decodeProtectedHeader,
  errors,
  type JWK,
  type JWTPayload,
  type JWTVerifyOptions,
  jwtVerify,
  SignJWT,
} from 'jose';
import { FlowbusError } from '../errors.js';
import { agentIdProblem } from '../topics/topic.js';
import { MAX_TOKEN } from '../wire/control.js';
import type { Grant } from './grant.js';
import { CLOCK_TOLERANCE } from './identity.js';
import { algorithmNamed, algorithmOf, type PublicKey } from './public-keys.js';

/** The claims of a valid token. */
export interface TokenClaims extends JWTPayload {
  /** The only agent that may use the token. Without it, any agent may. */
  readonly sub?: string;
  /** The required expiry, in seconds since the Unix epoch. The broker allows 5 s more for clock skew. */
  readonly exp: number;
  /** The agent's rights, not checked yet: see `grantIn`. */
  readonly flowbus?: unknown;
}

export interface TokenOptions {
  /** How long the token is valid, in milliseconds, rounded up to seconds. Default: 24 hours. */
  readonly expiresIn?: number;
  /** The agent's rights. Without them it may do everything, unless a rights file limits it. */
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
}

const DEFAULT_LIFE = 24 * 3_600_000;
const SECRET_ALGORITHM = 'HS256';
const NO_KEYS: PublicTrust = { keys: [] };

const encoder = new TextEncoder();

/**
 * A token for `agentId`, or for any agent when it is undefined.
 * @param key the broker's authSecret of at least 32 bytes, or a private key
 * @throws FlowbusError BAD_OPTION when expiresIn is not positive, or the key is of another kind
 */
export async function issueToken(
  key: string | KeyObject,
  agentId: string | undefined,
  { expiresIn = DEFAULT_LIFE, grant, audience, issuer }: TokenOptions = {},
): Promise<string> {
  if (!(expiresIn > 0) || !Number.isSafeInteger(expiresIn)) {
    throw new FlowbusError(
      'BAD_OPTION',
      `expiresIn ${expiresIn}: must be a positive whole number of milliseconds`,
    );
  }
  const alg = typeof key === 'string' ? SECRET_ALGORITHM : algorithmOf(key);
  if (alg === null)
    throw new FlowbusError('BAD_OPTION', 'The key must be Ed25519, P-256, or RSA with at least 2048 bits.');
  const now = Math.floor(Date.now() / 1000);
  const token = new SignJWT({ flowbus: grant, aud: audience, iss: issuer })
    .setProtectedHeader({ alg, typ: 'JWT' })
    .setIssuedAt(now);
  if (agentId !== undefined) token.setSubject(agentId);
  return token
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
    if (error.claim === 'aud' && error.reason === 'missing')
      return 'the token has no aud, which the setting tokenAudience requires';
    if (error.claim === 'iss' && error.reason === 'missing')
      return 'the token has no iss, which the setting tokenIssuer requires';
    if (error.claim === 'aud') return 'the token is meant for another audience (aud)';
    if (error.claim === 'iss') return 'the token is from another issuer (iss)';
    return 'a claim of the token is malformed';
  }
  if (error instanceof errors.JWSSignatureVerificationFailed) return 'the signature of the token is wrong';
  return 'the token is malformed';
}

/** Advice for a token of another agent. Some subjects can never be an agentId, such as an e-mail address. */
function adviceFor(subject: unknown): string {
  const problem = typeof subject === 'string' ? agentIdProblem(subject) : null;
  if (problem === null) return '. Connect with its sub as the agentId';
  return `. Its sub cannot be an agentId: ${problem}. Make a token with such a name as its sub, and connect with that name`;
}

/** The keys that may have signed a token with this header. */
function keysFor({ alg, kid }: { alg?: string; kid?: string }, keys: readonly PublicKey[]): PublicKey[] {
  const algorithm = algorithmNamed(alg);
  return keys.filter((key) => key.algorithm === algorithm && (kid === undefined || (key.id ?? kid) === kid));
}

/** Whether the token claims to be signed with a private key whose public half is not among `keys`. */
export function namesUnknownKey(token: string | null | undefined, keys: readonly PublicKey[]): boolean {
  try {
    const header = decodeProtectedHeader(token!.slice(0, MAX_TOKEN).trim());
    return algorithmNamed(header.alg) !== null && keysFor(header, keys).length === 0;
  } catch {
    return false;
  }
}

/** The header picks between secrets and public keys, so a public key never serves as a secret. */
function claimsOf(
  secrets: readonly string[],
  { keys, audience, issuer }: PublicTrust,
  token: string,
): Promise<JWTPayload> {
  const header = decodeProtectedHeader(token);
  const secretKeys = header.alg === SECRET_ALGORITHM ? secrets.map((secret) => encoder.encode(secret)) : [];
  if (secretKeys.length > 0) return verifyWithAny(token, secretKeys, {});
  const publicKeys = keysFor(header, keys).map(({ jwk }) => jwk as JWK);
  if (publicKeys.length > 0) return verifyWithAny(token, publicKeys, { audience, issuer });
  const accepted = new Set<unknown>([
    ...(secrets.length > 0 ? [SECRET_ALGORITHM] : []),
    ...keys.map((key) => key.algorithm),
  ]);
  throw new FlowbusError(
    'UNAUTHORIZED',
    accepted.size === 0 || accepted.has(algorithmNamed(header.alg))
      ? 'the token is signed with a key (kid) that this broker does not know'
      : `the token is not signed with ${[...accepted].join(' or ')}`,
  );
}

/** Tries each key until a signature matches. Rejects with the error of that key. */
async function verifyWithAny(
  token: string,
  keys: readonly (Uint8Array | JWK)[],
  terms: JWTVerifyOptions,
): Promise<JWTPayload> {
  const options = { ...terms, requiredClaims: ['exp'], clockTolerance: CLOCK_TOLERANCE };
  for (const key of keys) {
    try {
      return (await jwtVerify(token, key, options)).payload;
    } catch (error) {
      if (!(error instanceof errors.JWSSignatureVerificationFailed)) throw error;
    }
  }
  throw new errors.JWSSignatureVerificationFailed();
}

/**
 * Returns the claims of a valid token that `agentId` may use.
 * @param secrets the secrets that the broker accepts
 * @param agentId the agent that presents the token. HTTP passes null, which accepts any agent's token.
 * @throws FlowbusError UNAUTHORIZED, with the reason
 */
export async function verifyToken(
  secrets: readonly string[],
  token: string | null | undefined,
  agentId: string | null,
  trust: PublicTrust = NO_KEYS,
): Promise<TokenClaims> {
  if (token === null || token === undefined || token === '') {
    throw new FlowbusError('UNAUTHORIZED', 'this broker wants a token, and there is none');
  }
  // Refuse without parsing: a longer token would not fit in a hello.
  if (token.length > MAX_TOKEN) throw new FlowbusError('UNAUTHORIZED', 'the token is too long');
  let claims: JWTPayload;
  try {
    claims = await claimsOf(secrets, trust, token.trim());
  } catch (error) {
    throw new FlowbusError('UNAUTHORIZED', reasonOf(error));
  }
  // Only a missing subject means "any agent": an empty or non-text subject names an agent that cannot exist.
  if (claims.sub !== undefined && agentId !== null && claims.sub !== agentId) {
    throw new FlowbusError('UNAUTHORIZED', `the token was made for another agent${adviceFor(claims.sub)}`);
  }
  return claims as TokenClaims;
}
