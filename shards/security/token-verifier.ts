/** Verifies tokens with the secrets and public keys of the moment. It loads the slow token library. */
import type { BrokerConfig } from '../../lib/config/keys.js';
import { authSecretsOf, hasPublicKeys, type Secrets } from '../../lib/config/secrets.js';
import { FlowbusError } from '../../lib/errors.js';
import type { PublicKey } from '../../lib/security/public-keys.js';
import { namesUnknownKey, type TokenClaims, verifyToken } from '../../lib/security/token.js';

/** The least time between two requests for fresh keys (ms). */
const REST = 1000;
/** The memory of verified tokens starts over at this size. */
const MAX_VERIFIED = 1024;

export class TokenVerifier {
  /** Asks the primary to fetch the keys again. It answers with `setKeys`. */
  askForKeys: () => void = () => {};
  /** Spreads the tokens that have waited for the same keys over several turns. */
  awaitTurn: () => Promise<void> = async () => {};
  readonly #config: BrokerConfig;
  #secrets: readonly string[];
  /** Null while the keys have never been fetched. */
  #keys: readonly PublicKey[] | null = null;
  /** Resolves at the next `setKeys`. Null if no keys are expected. */
  #expected: Promise<void> | null = null;
  #onKeys: () => void = () => {};
  #askedAt = Number.NEGATIVE_INFINITY;
  /**
   * The claims of tokens that the present secrets and keys have verified, by agentId and token. A signature
   * costs more than the rest of a hello or an HTTP request.
   */
  #verified = new Map<string, TokenClaims>();

  constructor(config: BrokerConfig) {
    this.#config = config;
    this.#secrets = authSecretsOf(config);
    if (hasPublicKeys(config)) this.#expectKeys();
  }

  setSecrets(secrets: Secrets): void {
    this.#secrets = authSecretsOf(secrets);
    this.#verified = new Map();
  }

  setKeys(keys: readonly PublicKey[] | null): void {
    this.#keys = keys;
    this.#verified = new Map();
    this.#expected = null;
    this.#onKeys();
  }

  /** Like `verifyToken`. It rejects with OVERLOADED while the keys have never been fetched. */
  async verify(token: string | null | undefined, agentId: string | null): Promise<TokenClaims> {
    // A change of keys replaces the map, so a result that was under way goes into the old one.
    const verified = this.#verified;
    const name = JSON.stringify([agentId, token]);
    const known = verified.get(name);
    if (known !== undefined && Date.now() < known.exp * 1000) return known;
    const claims = await this.#verifyAnew(token, agentId);
    if (verified.size >= MAX_VERIFIED) verified.clear();
    verified.set(name, claims);
    return claims;
  }

  async #verifyAnew(token: string | null | undefined, agentId: string | null): Promise<TokenClaims> {
    const { jwksUrl, tokenAudience: audience, tokenIssuer: issuer } = this.#config;
    if (hasPublicKeys(this.#config) && namesUnknownKey(token, this.#keys ?? [])) {
      if (jwksUrl !== undefined) this.#refresh();
      if (this.#expected !== null) await this.#expected.then(this.awaitTurn);
      // Unlike UNAUTHORIZED, this code makes an agent try again.
      if (this.#keys === null)
        throw new FlowbusError(
          'OVERLOADED',
          'The broker could not fetch the keys for tokens yet: see its log.',
        );
    }
    return verifyToken(this.#secrets, token, agentId, { keys: this.#keys ?? [], audience, issuer });
  }

  #refresh(): void {
    const now = performance.now();
    if (this.#expected !== null || now - this.#askedAt < REST) return;
    this.#askedAt = now;
    this.#expectKeys();
    this.askForKeys();
  }

  #expectKeys(): void {
    this.#expected = new Promise((resolve) => {
      this.#onKeys = resolve;
    });
  }
}
