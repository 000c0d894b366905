/**
 * The publishes of one connection that wait for its agent's rate. The connection is still read, so acks and
 * pings go on. The queue is bounded through credit: the client gets none while too much waits.
 *
 * The messages outlive their connection. They then go out through a session of their own, under the same name
 * and with the same rights.
 */
import { FlowbusError } from '../../../lib/errors.js';
import type { RightsFile } from '../../../lib/security/rights-file.js';
import { C } from '../../base/telemetry/counters.js';
import { Reason } from '../../base/telemetry/ledger.js';
import { ALL_TOPICS } from '../../live/routing/holds.js';
import type { Rate } from '../../live/routing/rate.js';
import type { Session } from '../../live/routing/session.js';
import type { Waiting } from '../security/pacer.js';
import type { ConnectionContext } from './context.js';
import type { UnframedMessage } from './framer.js';

/** The most messages that are published between two reads of the clock. */
export const MESSAGES_PER_STRIDE = 32;
/** The most ended connections of a shard whose messages wait. The messages of further ones are dropped. */
const MAX_LEFTOVERS = 4096;

/** A message that is not framed yet, on its way through a gate. */
export interface Publish {
  readonly message: UnframedMessage;
  readonly door: MessageDoor;
  /** 0 if the client wants no ack. */
  readonly reference: number;
  /** When it reached the shard (monotonic ms). */
  readonly since: number;
  /** Frees the large payload of a message that reaches nobody. */
  readonly free?: () => void;
}

/** Answers a client in its own form. */
export interface MessageDoor {
  /** For a live message. The ack does not promise a delivery, so a message that has expired gets one too. */
  onAccepted(publish: Publish): void;
  onStored(publish: Publish, stored: number, isDuplicate: boolean): void;
  onRefused(publish: Publish, error: FlowbusError): void;
}

/** Returns the time to live that remains after a wait (ms). At zero or below, the message has expired. */
export function timeLeft(ttl: number, waited: number): number {
  return ttl - Math.floor(waited);
}

/** Infinity if no wait counts against the message. The time to live of an assured one begins in its mailbox. */
export function messageTimeLeft({ message, since }: Publish, clock: number): number {
  const { ttl, messageId } = message.extensions;
  return ttl === undefined || messageId !== undefined
    ? Number.POSITIVE_INFINITY
    : timeLeft(ttl, clock - since);
}

export abstract class WaitingPublishes implements Waiting {
  protected readonly context: ConnectionContext;
  /** The session through which the messages go out. */
  protected session: Session;
  /** The connection has ended, so nobody gets the answers. */
  protected isLeftover = false;
  readonly #allowance: number;
  #bytes = 0;
  #isHolding = false;
  /** The rights file by which leftovers were last judged. */
  #file: RightsFile | null = null;

  /** The client gets no credit while more than `allowance` bytes wait. */
  protected constructor(context: ConnectionContext, session: Session, allowance: number) {
    this.context = context;
    this.session = session;
    this.#allowance = allowance;
  }

  get isEmpty(): boolean {
    return this.#bytes === 0;
  }

  release(rate: Rate): void {
    if (this.isEmpty) return;
    if (this.isLeftover && !this.#followRights()) this.#discard(Reason.forbidden);
    else {
      const bytes = this.publishOldest(rate);
      // An answer may have ended the connection, and so dropped the queue.
      if (this.isEmpty) return;
      this.#bytes -= bytes;
    }
    if (this.#bytes <= this.#allowance / 2) this.#stopHolding();
    if (!this.isLeftover || !this.isEmpty) return;
    this.context.limiter.pacer.leftovers--;
    // `hasMoved` was copied from the connection's session. This session must free its own sender number.
    this.session.hasMoved = false;
    this.context.sessions.end(this.session, null, '');
  }

  /** Call this once when the connection ends. */
  outlive(): void {
    if (this.isEmpty) return;
    this.#stopHolding();
    const heir = this.#openHeir();
    if (heir === null) {
      this.#discard(Reason.backlogGlobal);
      return;
    }
    heir.identity = this.session.identity;
    heir.access = this.session.access;
    heir.hasMoved = this.session.hasMoved;
    const { former } = this.context.exchange.topicIds;
    former.keep(heir, former.originsOf(this.session));
    this.bequeath(heir);
    this.session = heir;
    this.isLeftover = true;
    this.context.limiter.pacer.leftovers++;
  }

  /** Publishes up to MESSAGES_PER_STRIDE messages, as far as `rate` allows. Returns their bytes, as in `added`. */
  protected abstract publishOldest(rate: Rate): number;

  /** Prepares the messages to go out through `heir`. */
  protected bequeath(_heir: Session): void {}

  /** Forgets all messages, and counts them as dropped. */
  protected abstract drop(reason: Reason): void;

  /**
   * Whether the oldest message may leave now. If so, it has paid or expired. `left` is the rest of its time to live,
   * and `valueTopic` its topic if it is a last value.
   */
  protected mayLeave(rate: Rate, bytes: number, left: number, valueTopic: string | null): boolean {
    const { exchange, publishing } = this.context;
    if (left <= 0) return true;
    return (
      (valueTopic === null || !publishing.valueMustWait(valueTopic)) && rate.admit(bytes, exchange.clock)
    );
  }

  /** Notes that one more message waits. */
  protected added(bytes: number): void {
    const { session } = this;
    const { exchange, limiter } = this.context;
    exchange.counters[C.publishesDelayed]++;
    if (this.isEmpty) limiter.pacer.add(session.agent.agentId, session.rate!, this);
    this.#bytes += bytes;
    if (this.#isHolding || this.#bytes <= this.#allowance) return;
    this.#isHolding = true;
    session.credit.hold(ALL_TOPICS);
  }

  #discard(reason: Reason): void {
    this.drop(reason);
    this.#bytes = 0;
  }

  /**
   * A changed rights file and a revocation reach only the sessions of connections, so leftovers check for
   * themselves. Returns false if their token was revoked.
   */
  #followRights(): boolean {
    const { guard, tokens } = this.context;
    const { access, identity } = this.session;
    if (access !== null && this.#file !== guard.file) {
      this.#file = guard.file;
      access.rights = guard.rightsOf(access.rights.identity);
    }
    return tokens.revocationOf(identity) === null;
  }

  #stopHolding(): void {
    if (!this.#isHolding) return;
    this.#isHolding = false;
    this.session.credit.unhold(ALL_TOPICS);
  }

  #openHeir(): Session | null {
    const { sessions, limiter } = this.context;
    if (limiter.pacer.leftovers === MAX_LEFTOVERS) return null;
    try {
      return sessions.openPublisher(this.session.agent.agentId);
    } catch (error) {
      if (error instanceof FlowbusError) return null;
      throw error;
    }
  }
}
