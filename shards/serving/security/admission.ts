/** Knows whether any client could connect, by the secrets, keys and certificate of the moment. */

import type { BrokerConfig } from '../../../lib/config/keys.js';
import { authSecretsOf, needsTokens, type Secrets } from '../../../lib/config/secrets.js';
import type { KeySet } from '../../../lib/security/public-keys.js';
import type { Validity } from './certificate-files.js';

/** cert-manager's certificates begin when they are issued. A slow clock must not fail all nodes at a renewal (ms). */
const CLOCK_ERROR = 5 * 60_000;

export class Admission {
  secrets: Secrets;
  keySets: readonly KeySet[] = [];
  /** Of the node's own certificate. Clients may know a way around an expired authority in its chain. */
  validity: Validity | null = null;
  readonly #needsTokens: boolean;

  constructor(config: BrokerConfig) {
    this.secrets = config;
    this.#needsTokens = needsTokens(config);
  }

  /** Why nobody can connect at `now` (Unix time in ms). Anybody may read these sentences, so they name no URL. */
  obstacles(now: number): string[] {
    return [this.#ofTokens(), this.#ofCertificate(now)].filter((obstacle) => obstacle !== null);
  }

  get lacksKeys(): boolean {
    if (!this.#needsTokens || authSecretsOf(this.secrets).length > 0) return false;
    return !this.keySets.some(({ keys }) => keys?.length);
  }

  #ofTokens(): string | null {
    if (!this.lacksKeys) return null;
    const cause = this.keySets.every(({ keys }) => keys === null)
      ? 'the keys for tokens could not be fetched yet'
      : 'the key set has no usable key';
    return `${cause}, so every token is refused: see the log`;
  }

  #ofCertificate(now: number): string | null {
    if (this.validity === null) return null;
    const { start, end } = this.validity;
    if (now > end)
      return `the certificate expired at ${new Date(end).toISOString()}, so clients refuse it: renew it`;
    if (now < start - CLOCK_ERROR)
      return `the certificate is not valid before ${new Date(start).toISOString()}: check the clock`;
    return null;
  }
}
