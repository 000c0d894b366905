/** The secrets that a node accepts: the current ones, and the old ones while they are being replaced. */
import type { BrokerConfig } from './keys.js';

/** Each current secret comes before its old one. Reading in this order never misses a secret that moves. */
export const SECRET_NAMES = ['authSecret', 'oldAuthSecret', 'meshSecret', 'oldMeshSecret'] as const;
export type SecretName = (typeof SECRET_NAMES)[number];
/** Whether this is an old secret, whose file may be missing. */
export function isOld(name: SecretName): boolean {
  return name === 'oldAuthSecret' || name === 'oldMeshSecret';
}

export type Secrets = Pick<BrokerConfig, SecretName>;
/** The files that secrets come from. */
export type SecretPaths = Readonly<Partial<Record<SecretName, string>>>;

/** HS256 needs a key at least as long as its hash (RFC 7518, 3.2). */
export const MIN_SECRET_BYTES = 32;

/** Editors add blank lines and spaces. They are part of a secret only if it would be too short without them. */
function trimmed(secret: string): string {
  return Buffer.byteLength(secret.trim()) < MIN_SECRET_BYTES ? secret : secret.trim();
}

function accepted(...secrets: readonly (string | undefined)[]): string[] {
  return [...new Set(secrets.filter((secret) => secret !== undefined).map(trimmed))];
}

export function hasPublicKeys({ issuer, jwksFile, jwksUrl }: BrokerConfig): boolean {
  return issuer !== undefined || jwksFile !== undefined || jwksUrl !== undefined;
}

export function needsTokens(config: BrokerConfig): boolean {
  return config.authSecret !== undefined || hasPublicKeys(config);
}

/** Whether the node refuses the other users of its machine. */
export function isOwnUserOnly(config: BrokerConfig): boolean {
  return !needsTokens(config) && !config.allowUnauthenticated;
}

/** A node that moves to public keys has only an old secret, which signs nothing. */
export function signingSecretOf({ authSecret }: Pick<Secrets, 'authSecret'>): string | undefined {
  return accepted(authSecret).at(0);
}

/** The secrets that verify tokens. */
export function authSecretsOf({ authSecret, oldAuthSecret }: Secrets): string[] {
  return accepted(authSecret, oldAuthSecret);
}

/** The secrets with which other nodes may join. Empty means that they need none. */
export function meshSecretsOf({ meshSecret, oldMeshSecret }: Secrets): string[] {
  return accepted(meshSecret, oldMeshSecret);
}
