import type { ErrorCode } from '../../../lib/errors.js';
import type { BreakerChange, MailboxPressure } from '../../../lib/wire/control.js';
import type { Recall } from '../../../lib/wire/delivery.js';
import type { Chunk } from '../../base/queues/chunks.js';

/** A refused publish. Later frames of its batch are still handled. */
export interface Refusal {
  code: ErrorCode;
  message: string | null;
  topic: string | null;
  correlation: Uint8Array | null;
}

/**
 * The connection that carries a session's frames to its agent: a binary or JSON WebSocket, or an event
 * stream.
 */
export interface Sink {
  /** Only a `Movable` has it, see handover/movable.ts. */
  readonly canMove?: boolean;
  /** Whether the client reads topic ids and sender numbers, and so needs announcements. */
  readonly announces: boolean;
  /** Whether it leads to another node, which then records the latency of timed messages. */
  readonly isNode?: true;
  /** A lower limit of bytes per cycle, for connections that do more than copy them. */
  readonly cycleBytes?: number;
  /** Bytes that were sent here, and that the kernel has not taken yet. */
  readonly unsent: number;
  /** The connection is closing, and can deliver nothing more. Messages then wait for a resume. */
  readonly isClosing?: boolean;
  /** The shard has read input from the client, and will handle it in a later cycle. */
  readonly hasWaitingInput?: boolean;
  /** Like `Session.isBehind`, for connections that queue their answers outside the session's lanes. */
  readonly isBehind?: boolean;
  /** Writes the chunk, then returns it to the pool. */
  send(chunk: Chunk): void;
  credit(limit: number): void;
  /** Tells a client that obeys holds by topic to pause or resume on `topic`. */
  hold?(topic: string, held: boolean): void;
  gap(missed: number, reason: string): void;
  /** Reports a refused publish. Only connections that take assured messages have it. */
  refuse?(refusal: Refusal): void;
  /**
   * Tells the agent that it has lost the right to a subscription, or to the group with the consumer tag
   * `mailbox`. An event stream cannot go on with fewer patterns, so it lacks this.
   */
  withdraw?(pattern: string, mailbox: number | null, message: string): void;
  /** Warns that the token expires in `expiresIn` ms. Returns false if the client cannot read that, or not yet. */
  warnOfExpiry?(expiresIn: number): boolean;
  /** Reports a change of a circuit breaker. Only connections that can consume have it. */
  breaker?(change: BreakerChange): void;
  /**
   * Asks the consumer to return messages to their mailbox. It keeps them if it cannot be asked or stays
   * silent.
   */
  recall?(recall: Recall): void;
  /** Tells a publisher of assured messages that pressure on a mailbox has begun or ended. */
  pressure?(change: MailboxPressure): void;
  /** Names the URLs of the live nodes and this node's trouble, if the client has asked for them. */
  tellAddresses?(urls: readonly string[]): void;
  /** Asks the client to move to another node. Returns false if it cannot be asked. */
  askToMove?(url: string): boolean;
  /** Tells a client with `takesInvitations` that it would be better off on another node. */
  invite?(url: string): void;
  pause(): void;
  resume(): void;
  /** Asks the other side for a sign of life. */
  probe(): void;
  /** Like `probe`, but the answer goes to the session's tally, with the state of the handlers if possible. */
  checkUp?(): void;
  /** Sends a WebSocket ping. The pong goes to `Liveness.roundTrip`. */
  ping?(payload: Uint8Array): void;
  /**
   * Whether the client's machine has answered in the last `within` ms, even if its program is too busy. Only
   * connections with a heartbeat have it.
   */
  isMachineAlive?(within: number): boolean;
  /** Ends the connection, after a goaway with `code`. `code` is null if the client has left. */
  close(code: ErrorCode | null, message: string, reconnect: boolean): void;
}
