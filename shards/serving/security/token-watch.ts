/**
 * Ends the connections of a shard whose tokens have expired, were revoked or have lost their secret or key, and refuses
 * such tokens. It warns a client before its token expires.
 *
 * An expiry is a time of day, so each check reads the system clock. Timers would not follow a clock that jumps,
 * and cannot wait for years. A check visits the sessions only when one of them is due.
 */

import type { BrokerConfig } from '../../../lib/config/index.js';
import type { Secrets } from '../../../lib/config/secrets.js';
import { FlowbusError } from '../../../lib/errors.js';
import { listenRefusal } from '../../../lib/security/event-rights.js';
import type { Identity } from '../../../lib/security/identity.js';
import { type KeySet, nameOfKey } from '../../../lib/security/public-keys.js';
import { type Revocation, RevocationTable } from '../../../lib/security/revocations.js';
import type { Rights } from '../../../lib/security/rights.js';
import { isEvent } from '../../../lib/topics/events.js';
import type { Strides } from '../../base/queues/chores.js';
import type { Sessions } from '../../live/agents/sessions.js';
import type { Exchange } from '../../live/routing/exchange.js';
import { Session } from '../../live/routing/session.js';
import type { Sink } from '../../live/routing/sink.js';
import { isRetired, isRevoked, Signers } from './signers.js';

/** The warning comes this long before the expiry (ms). */
const WARNING = 60_000;
const NEVER = Number.POSITIVE_INFINITY;

/** The last part of a token's life on one connection. All times are milliseconds since the Unix epoch. */
interface Expiry {
  readonly at: number;
  readonly warnAt: number;
  /** Null until the warning is due. */
  closeAt: number | null;
  isWarned: boolean;
}

type ExpirySettings = Pick<BrokerConfig, 'expiryGrace'> & Secrets;

const SECRET_GONE = 'The secret that has signed the token was removed or revoked.';

export class TokenWatch {
  readonly revocations = new RevocationTable();
  signers: Signers;
  /** Hands a new revocation to the primary, see `RevocationStore.add`. */
  store: (revocation: Revocation) => Promise<boolean> = () =>
    Promise.reject(new FlowbusError('CANNOT_REVOKE'));
  readonly #exchange: Exchange;
  readonly #sessions: Sessions;
  readonly #settings: ExpirySettings;
  /** Each hello and each renewal makes a new identity, and so starts afresh. */
  readonly #expiries = new WeakMap<Identity, Expiry>();
  /** No session needs a visit before this time. */
  #due = NEVER;
  /** The names of the public keys in force. */
  #publicKeys = new Set<string>();

  constructor(exchange: Exchange, sessions: Sessions, settings: ExpirySettings) {
    this.#exchange = exchange;
    this.#sessions = sessions;
    this.#settings = settings;
    this.signers = new Signers(settings);
  }

  /** Returns the identity of a verified token, unless it has ended. Throws TOKEN_REVOKED or UNAUTHORIZED. */
  accepted(identity: Identity): Identity {
    const refusal = this.revocations.refusal(identity);
    if (refusal !== null) throw new FlowbusError('TOKEN_REVOKED', refusal);
    if (this.signers.hasLost(identity.signer) || isRevoked(identity.signer, this.revocations))
      throw new FlowbusError('UNAUTHORIZED', SECRET_GONE);
    if (this.#hasLostKey(identity))
      throw new FlowbusError('UNAUTHORIZED', 'The key that has signed the token was removed.');
    // The verifier tolerates a few seconds of clock skew, which may be more than the grace.
    if (Date.now() >= endOf(identity) + this.#settings.expiryGrace)
      throw new FlowbusError('UNAUTHORIZED', 'the token has expired');
    return identity;
  }

  /**
   * Call this before a hello resumes a session. A session that waits for a resume queues messages even after its
   * token has expired. It ends here unless the new rights cover all that it receives.
   */
  resuming(rights: Rights): void {
    const session = this.#sessions.locate(rights.identity.name);
    if (!(session instanceof Session) || session.liveness.lostAt === 0 || session.identity === null) return;
    if (Date.now() < endOf(session.identity)) return;
    let refusal = rights.recordRefusal(session.agent);
    for (const pattern of session.patterns) refusal ??= listenRefusal(rights, pattern);
    // The queued events have passed the filter of the old rights, which may have been wider.
    if ([...session.patterns].some(isEvent))
      refusal ??= 'The token expired while events waited for the agent.';
    if (refusal !== null) this.#sessions.end(session, 'TOKEN_EXPIRED', refusal);
  }

  /** Call this when a session has got its connection. Its token may have been revoked on the way. */
  watch(session: Session): void {
    this.#watch(session, WARNING);
  }

  /**
   * Call this when a session has got a new token. The warning waits until half of its time has passed. Otherwise a
   * client that renews at each warning would never rest.
   */
  renewed(session: Session): void {
    this.#watch(session, Math.min(WARNING, (endOf(session.identity!) - Date.now()) / 2));
  }

  /** Applies revocations that the primary has sent. */
  revoke(revocations: Iterable<Revocation>): void {
    if (this.revocations.merge(revocations).length === 0) return;
    this.#exchange.tick('revoking tokens');
    this.#exchange.chores.start('revoking tokens', this.#endRevoked());
  }

  setSecrets(secrets: Secrets): void {
    this.signers = new Signers(secrets);
    this.#exchange.tick('changing secrets');
    this.#exchange.chores.start('changing secrets', this.#endRevoked());
  }

  setKeys(sets: readonly KeySet[]): void {
    const before = this.#publicKeys;
    this.#publicKeys = new Set(sets.flatMap(({ keys }) => (keys ?? []).map(({ jwk }) => nameOfKey(jwk))));
    if (before.isSubsetOf(this.#publicKeys)) return;
    this.#exchange.tick('removing keys');
    this.#exchange.chores.start('removing keys', this.#endRevoked());
  }

  #hasLostKey({ publicKey }: Identity): boolean {
    return publicKey !== undefined && !this.#publicKeys.has(publicKey);
  }

  #expiresNow(identity: Identity | null): boolean {
    return identity !== null && (this.signers.hasLost(identity.signer) || this.#hasLostKey(identity));
  }

  /** Why the token of a client, a schedule or a link is void, or null. It may be revoked, or have lost its secret. */
  revocationOf(identity: Identity | null): string | null {
    // Every token has an expiry. So a client without one is on a node that needs no tokens.
    if (identity === null || identity.expiresAt === null) return null;
    const { signer } = identity;
    const isGone = this.signers.hasLost(signer) && !isRetired(signer, this.revocations);
    return isGone || isRevoked(signer, this.revocations) ? SECRET_GONE : this.revocations.refusal(identity);
  }

  /** Called periodically. */
  check(): void {
    if (this.#due !== NEVER && Date.now() >= this.#due)
      this.#exchange.chores.background('checking tokens', this.#visitAll());
  }

  #watch(session: Session, warning: number): void {
    const { identity } = session;
    if (identity === null || this.#endIfRevoked(session)) return;
    // The tokens of a retired secret or a key expire when that goes. So their clients can renew them, and lose nothing.
    const at = this.#expiresNow(identity) ? Date.now() : endOf(identity);
    if (at === NEVER) return;
    const warnAt = at - warning;
    this.#expiries.set(identity, { at, warnAt, closeAt: null, isWarned: false });
    this.#due = Math.min(this.#due, warnAt);
  }

  *#endRevoked(): Strides {
    for (const session of this.#sessions.all()) {
      // A session that awaits its welcome, or is on its way to another shard, passes `watch` next.
      if (session.liveness.lostAt !== 0 || this.#sinkOf(session) !== null) {
        if (this.#expiresNow(session.identity)) this.watch(session);
        else this.#endIfRevoked(session);
      }
      yield;
    }
  }

  #endIfRevoked(session: Session): boolean {
    const refusal = this.revocationOf(session.identity);
    // After a change of the secret, a client may have a new token at hand, as after an expiry.
    const code = refusal === SECRET_GONE ? 'TOKEN_EXPIRED' : 'TOKEN_REVOKED';
    if (refusal !== null) this.#sessions.end(session, code, refusal);
    return refusal !== null;
  }

  /** Null if the session has no connection, or if that is leaving for another shard. */
  #sinkOf(session: Session): Sink | null {
    return session.agent.shard === this.#exchange.settings.slot ? session.sink : null;
  }

  *#visitAll(): Strides {
    this.#due = NEVER;
    for (const session of this.#sessions.all()) {
      const expiry = session.identity === null ? undefined : this.#expiries.get(session.identity);
      const sink = this.#sinkOf(session);
      if (expiry !== undefined && sink !== null)
        this.#due = Math.min(this.#due, this.#visit(session, sink, expiry));
      yield;
    }
  }

  /** Warns or closes the connection if that is due. Returns the time of the next visit. */
  #visit(session: Session, sink: Sink, expiry: Expiry): number {
    const now = Date.now();
    if (now < expiry.warnAt) return expiry.warnAt;
    // If the clock has jumped past the expiry, the client still gets the grace to renew its token.
    expiry.closeAt ??= Math.max(expiry.at, now) + this.#settings.expiryGrace;
    expiry.isWarned ||= sink.warnOfExpiry?.(Math.max(0, Math.round(expiry.at - now))) ?? true;
    if (now < expiry.closeAt) return expiry.isWarned ? expiry.closeAt : now;
    const message = `The token expired at ${new Date(expiry.at).toISOString()}, and was not renewed.`;
    if (sink.announces) {
      // A binary client can resume its session with a new token, and so gets the messages that wait for it.
      sink.close('TOKEN_EXPIRED', message, true);
      this.#sessions.lost(session, true, true);
    } else this.#sessions.end(session, 'TOKEN_EXPIRED', message);
    return NEVER;
  }
}

function endOf({ expiresAt }: Identity): number {
  return expiresAt === null ? NEVER : expiresAt * 1000;
}
