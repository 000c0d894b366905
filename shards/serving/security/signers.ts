/**
 * Removing a secret ends what its tokens have opened. So an identity names the secret that has signed its token.
 *
 * Schedules and links outlive their tokens, and must outlive an orderly change of the secret. A secret that has served as
 * `oldAuthSecret` is therefore *retired*. The table of revocations records that, because it reaches every node and lasts.
 * A stolen secret is *revoked* under the same name. That entry has a later time, so no retirement can undo it.
 */
import { createHmac } from 'node:crypto';
import { authSecretsOf, type Secrets, signingSecretOf } from '../../../lib/config/secrets.js';
import type { Revocation, RevocationTable } from '../../../lib/security/revocations.js';
import { isSignerName, signerNameOf } from '../../../lib/security/signer-names.js';
import { headerIn } from '../../../lib/security/token-text.js';

/** A retirement has no time, but the table takes only times above 0. */
const RETIRED = 1;

/** The entries that record the old secret, if there is one. */
export function retirementsOf(secrets: Secrets): Revocation[] {
  const old = authSecretsOf(secrets).filter((secret) => secret !== signingSecretOf(secrets));
  return old.map((secret) => [signerNameOf(secret), RETIRED]);
}

export function isRetirement([name, before]: Revocation): boolean {
  return before === RETIRED && isSignerName(name);
}

export function isRetired(signer: string, table: RevocationTable): boolean {
  return table.before(signer) === RETIRED;
}

export function isRevoked(signer: string | undefined, table: RevocationTable): boolean {
  return signer !== undefined && table.before(signer) > RETIRED;
}

/** The secrets that a node has now. */
export class Signers {
  /** The name of `authSecret`. */
  readonly current: string | undefined;
  readonly #byName: ReadonlyMap<string, string>;

  constructor(secrets: Secrets) {
    const current = signingSecretOf(secrets);
    this.current = current && signerNameOf(current);
    this.#byName = new Map(authSecretsOf(secrets).map((secret) => [signerNameOf(secret), secret]));
  }

  /** For a verified token. Undefined if a public key has verified it, and empty if its secret has just gone. */
  of(token: string): string | undefined {
    if (headerIn(token).alg !== 'HS256') return undefined;
    const [head, body, signature] = token.trim().split('.');
    const signed = Buffer.from(signature, 'base64url');
    for (const [name, secret] of this.#byName)
      if (createHmac('sha256', secret).update(`${head}.${body}`).digest().equals(signed)) return name;
    return '';
  }

  /** False without a signer: public keys have none, and releases up to 0.5.0 stored none. */
  hasLost(signer: string | undefined): signer is string {
    return signer !== undefined && !this.#byName.has(signer);
  }
}
