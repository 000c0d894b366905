/** Verifies tokens with the secrets and public keys of the moment. It loads the slow token library. */
import type { BrokerConfig } from '../../../lib/config/keys.js';
import { authSecretsOf, hasPublicKeys, type Secrets } from '../../../lib/config/secrets.js';
import { FlowbusError } from '../../../lib/errors.js';
import { isIssuer } from '../../../lib/security/issuers.js';
import type { KeySet } from '../../../lib/security/public-keys.js';
import {
  claimedIssuer,
  namesUnknownKey,
  type PublicTrust,
  type TokenClaims,
  verifyToken,
} from '../../../lib/security/token.js';

/** The least time between two requests for fresh keys (ms). */
const REST = 1000;
/** How long a token waits for its keys (ms). The client must get an answer before it gives up on its hello. */
const PATIENCE = 4000;
/** The memory of verified tokens starts over when they have this many characters together. */
const MAX_VERIFIED = 4 * 1024 * 1024;

/** The keys of one issuer, and the tokens that wait for fresh ones. */
class IssuerKeys {
  set: KeySet = { keys: null, round: 0 };
  #isExpected = true;
  #askedAt = Number.NEGATIVE_INFINITY;
  readonly #waiting = new Set<() => void>();

  update(set: KeySet): void {
    if (set.round === this.set.round) return;
    this.set = set;
    this.#isExpected = false;
    for (const wake of this.#waiting) wake();
  }

  refresh(ask: () => void): void {
    const now = performance.now();
    if (this.#isExpected || now - this.#askedAt < REST) return;
    this.#askedAt = now;
    this.#isExpected = true;
    ask();
  }

  /** Resolves to false if keys are expected and do not come in time. */
  async settled(awaitTurn: () => Promise<void>): Promise<boolean> {
    if (!this.#isExpected) return true;
    const { round } = this.set;
    await new Promise<void>((resolve) => {
      const wake = (): void => {
        clearTimeout(timer);
        this.#waiting.delete(wake);
        resolve();
      };
      const timer = setTimeout(wake, PATIENCE);
      this.#waiting.add(wake);
    });
    await awaitTurn();
    return this.set.round !== round;
  }
}

export class TokenVerifier {
  /** Asks the primary to fetch the keys again. It answers with `setKeys`. */
  askForKeys: () => void = () => {};
  /** Spreads the tokens that have waited for the same keys over several cycles. */
  awaitTurn: () => Promise<void> = async () => {};
  readonly #config: BrokerConfig;
  #secrets: readonly string[];
  /** In the order of the setting `issuer`. Without it, there is one for `jwksFile` or `jwksUrl`. */
  readonly #issuers: readonly IssuerKeys[];
  /**
   * The claims of tokens that the present secrets and keys have verified. A signature costs more than the rest
   * of a hello or an HTTP request.
   */
  #verified = new Map<unknown, TokenClaims>();
  #verifiedSize = 0;

  constructor(config: BrokerConfig) {
    this.#config = config;
    this.#secrets = authSecretsOf(config);
    this.#issuers = Array.from({ length: config.issuer?.length ?? 1 }, () => new IssuerKeys());
  }

  setSecrets(secrets: Secrets): void {
    this.#secrets = authSecretsOf(secrets);
    this.#forget();
  }

  setKeys(sets: readonly KeySet[]): void {
    this.#forget();
    for (const [index, set] of sets.entries()) this.#issuers[index].update(set);
  }

  /** Like `verifyToken`. It rejects with OVERLOADED while the keys for the token have not come. */
  async verify(token: string | null | undefined): Promise<TokenClaims> {
    const verified = this.#verified;
    const known = verified.get(token);
    if (known !== undefined && Date.now() < known.exp * 1000) return known;
    const claims = await this.#verifyAnew(token);
    // A change of keys replaces the map, so a result that was under way goes into the old one.
    verified.set(token, claims);
    this.#verifiedSize += token!.length;
    if (this.#verifiedSize > MAX_VERIFIED) this.#forget();
    return claims;
  }

  #forget(): void {
    this.#verified = new Map();
    this.#verifiedSize = 0;
  }

  async #verifyAnew(token: string | null | undefined): Promise<TokenClaims> {
    if (!hasPublicKeys(this.#config)) return verifyToken(this.#secrets, token, this.#trustIn(0));
    const iss = claimedIssuer(token);
    const index = Math.max(0, this.#config.issuer?.findIndex((issuer) => isIssuer(iss, issuer)) ?? 0);
    const issuer = this.#issuers[index];
    if (namesUnknownKey(token, this.#trustIn(index))) {
      if (index > 0 || this.#config.jwksFile === undefined) issuer.refresh(this.askForKeys);
      // Unlike UNAUTHORIZED, this code makes an agent try again.
      if (!(await issuer.settled(this.awaitTurn)) || issuer.set.keys === null)
        throw new FlowbusError(
          'OVERLOADED',
          'The broker could not fetch the keys for tokens yet: see its log.',
        );
    }
    return verifyToken(this.#secrets, token, this.#trustIn(index));
  }

  /** The keys of an issuer verify only its own tokens. */
  #trustIn(index: number): PublicTrust {
    const { issuer, tokenIssuer, tokenAudience, otherAudiences } = this.#config;
    return {
      keys: this.#issuers[index].set.keys ?? [],
      issuer: issuer?.[index] ?? tokenIssuer,
      furtherIssuers: issuer?.slice(1),
      audience: tokenAudience,
      otherAudiences,
    };
  }
}
