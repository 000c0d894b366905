/**
 * Gives each session of a shard its rights. When the rights change, it takes away the subscriptions and
 * mailboxes that are no longer allowed, and tells the agent.
 */

import { FlowbusError } from '../../../lib/errors.js';
import { listenRefusal } from '../../../lib/security/event-rights.js';
import type { Identity } from '../../../lib/security/identity.js';
import { Rights } from '../../../lib/security/rights.js';
import { NO_RIGHTS_FILE, type RightsFile } from '../../../lib/security/rights-file.js';
import type { Strides } from '../../base/queues/chores.js';
import type { Sessions } from '../../live/agents/sessions.js';
import type { ConsumeSpec } from '../../live/control/consume-spec.js';
import { Access, type AccessState } from '../../live/routing/access.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Interest } from '../../live/routing/interest.js';
import type { Session } from '../../live/routing/session.js';
import type { Consuming } from '../../stored/mailboxes/consuming.js';
import type { Limiter } from './limiter.js';
import { RefusalLog } from './refusal-log.js';

interface GuardParts {
  readonly exchange: Exchange;
  readonly interest: Interest;
  readonly sessions: Sessions;
  readonly consuming: Consuming;
  readonly limiter: Limiter;
}

export class Guard {
  /** Resolves when the primary has sent the rights file. Null if nothing is awaited. */
  awaitedFile: Promise<void> | null;
  readonly refusals = new RefusalLog();
  readonly #parts: GuardParts;
  readonly #hasFile: boolean;
  readonly #needsTokens: boolean;
  #file: RightsFile = NO_RIGHTS_FILE;
  #onFile: () => void = () => {};

  constructor(parts: GuardParts, hasFile: boolean, needsTokens: boolean) {
    this.#parts = parts;
    this.#hasFile = hasFile;
    this.#needsTokens = needsTokens;
    this.awaitedFile = hasFile ? new Promise((resolve) => (this.#onFile = resolve)) : null;
  }

  get file(): RightsFile {
    return this.#file;
  }

  /** Applies a new rights file to all sessions. */
  setRightsFile(file: RightsFile): void {
    this.#file = file;
    this.#parts.limiter.setFile(file);
    this.awaitedFile = null;
    this.#onFile();
    this.#parts.exchange.chores.start('applying the rights file', this.#grantAll());
  }

  rightsOf(identity: Identity): Rights {
    return new Rights(identity, this.#file, this.#needsTokens);
  }

  /** Rejects with UNAUTHORIZED if nothing grants the client rights. */
  async admit(identity: Identity): Promise<void> {
    await this.awaitedFile;
    const refusal = this.rightsOf(identity).admissionRefusal();
    if (refusal !== null) throw new FlowbusError('UNAUTHORIZED', refusal);
  }

  /** Sets the rights of a session. If they replace earlier ones, call `review` once it has a connection. */
  grant(session: Session, rights: Rights, moved?: AccessState): void {
    const { exchange, sessions } = this.#parts;
    session.identity = rights.identity;
    this.#parts.limiter.apply(session, rights);
    // The file may limit any agent later, and by then its open requests must be known.
    if (!this.#hasFile && isUnlimited(rights)) session.access = null;
    else if (session.access !== null) session.access.rights = rights;
    else
      session.access = new Access(
        rights,
        sessions.directory,
        exchange.settings.node,
        session.sender.number,
        moved,
      );
  }

  /** Withdraws the subscriptions and mailboxes that the session's rights do not allow. */
  review(session: Session): void {
    if (session.access !== null) this.#parts.exchange.chores.start('checking rights', this.#review(session));
  }

  *#grantAll(): Strides {
    for (const session of this.#parts.sessions.all()) {
      if (session.identity !== null) this.grant(session, this.rightsOf(session.identity));
      // A session that awaits its welcome is reviewed after it.
      if (session.sink !== null || session.liveness.lostAt !== 0) yield* this.#review(session);
      yield;
    }
  }

  *#review(session: Session): Strides {
    const { access } = session;
    if (access === null || isUnlimited(access.rights)) return;
    let refusal = access.rights.admissionRefusal();
    // An event stream has no record in the directory.
    if (session.sender.number !== 0) refusal ??= access.rights.recordRefusal(session.agent);
    for (const { patterns } of session.replays ?? [])
      for (const pattern of patterns) refusal ??= listenRefusal(access.rights, pattern);
    if (refusal !== null) return this.#end(session, refusal);
    const { interest, consuming } = this.#parts;
    for (const pattern of session.patterns) {
      if (this.#withdraw(session, listenRefusal(access.rights, pattern), pattern, null))
        interest.unsubscribe(session, [pattern]);
      yield;
    }
    for (const [tag, { spec }] of session.jobs.consumes ?? []) {
      if (this.#withdraw(session, consumeRefusal(access.rights, spec), spec.pattern, tag))
        consuming.leave(session, tag);
      yield;
    }
  }

  /** Tells the agent of a refusal, and returns whether it did. A session that cannot be told ends. */
  #withdraw(session: Session, refusal: string | null, pattern: string, mailbox: number | null): boolean {
    // A session that is leaving this shard is reviewed by the next one.
    if (refusal === null || session.ended || session.agent.shard !== this.#parts.exchange.settings.slot)
      return false;
    if (session.sink?.withdraw === undefined) this.#end(session, refusal);
    else session.sink.withdraw(pattern, mailbox, refusal);
    return !session.ended;
  }

  #end(session: Session, refusal: string): void {
    this.#parts.sessions.end(session, 'RIGHT_WITHDRAWN', refusal);
  }
}

function isUnlimited({ sources }: Rights): boolean {
  return sources.length === 0;
}

/**
 * Why the agent may not consume from a mailbox, or null if it may. Its own mailbox is always allowed, and that
 * of a capability follows from claiming the capability.
 */
function consumeRefusal(rights: Rights, { kind, name, pattern }: ConsumeSpec): string | null {
  return kind === 'group' ? (rights.groupRefusal(name) ?? rights.subscribeRefusal(pattern)) : null;
}
