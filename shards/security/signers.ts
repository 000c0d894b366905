/**
 * Removing a secret ends what its tokens have opened. So an identity names the secret that has signed its token.
 *
 * Schedules and links outlive their tokens, and must outlive an orderly change of the secret. A secret that has served as
 * `oldAuthSecret` is therefore *retired*. The table of revocations records that, because it reaches every node and lasts.
 */
import { createHmac } from 'node:crypto';
import { authSecretsOf, type Secrets } from '../../lib/config/secrets.js';
import type { Revocation, RevocationTable } from '../../lib/security/revocations.js';
import { headerIn } from '../../lib/security/token-text.js';

const PREFIX = 'retired-secret:';
/** A retirement has no time, but the table takes only times above 0. */
const RETIRED = 1;

function macOf(secret: string, text: string): string {
  return createHmac('sha256', secret).update(text).digest('base64url');
}

function nameOf(secret: string): string {
  return PREFIX + macOf(secret, 'flowbus signer').slice(0, 16);
}

/** The entries that record the old secret, if there is one. */
export function retirementsOf(secrets: Secrets): Revocation[] {
  const [, old] = authSecretsOf(secrets);
  return old === undefined ? [] : [[nameOf(old), RETIRED]];
}

export function isRetirement([name]: Revocation): boolean {
  return name.startsWith(PREFIX);
}

export function isRetired(signer: string, table: RevocationTable): boolean {
  return table.before(signer) === RETIRED;
}

/** The secrets that a node accepts now. */
export class Signers {
  readonly #byName: ReadonlyMap<string, string>;

  constructor(secrets: Secrets) {
    this.#byName = new Map(authSecretsOf(secrets).map((secret) => [nameOf(secret), secret]));
  }

  /** For a verified token. Undefined if a public key has verified it, and empty if its secret has just gone. */
  of(token: string): string | undefined {
    if (headerIn(token).alg !== 'HS256') return undefined;
    const [head, body, signature] = token.trim().split('.');
    const signed = Buffer.from(signature, 'base64url').toString('base64url');
    for (const [name, secret] of this.#byName) if (macOf(secret, `${head}.${body}`) === signed) return name;
    return '';
  }

  /** False without a signer: public keys have none, and releases up to 0.5.0 stored none. */
  hasLost(signer: string | undefined): signer is string {
    return signer !== undefined && !this.#byName.has(signer);
  }
}
