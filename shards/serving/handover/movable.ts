/** What a connection must offer for a handover, and what travels with it. */
import type { IdList } from '../../live/control/messages.js';
import type { SessionState } from '../../live/routing/session.js';

/** A connection that can go to another shard, socket and all. */
export interface Movable {
  /** Whether it can be frozen right now. */
  readonly canMove: boolean;
  /** Stops reading, and keeps all further output in memory. */
  freeze(): void;
  /**
   * Sends the frozen socket to shard `slot`, with its unread input, its unsent output and `agent`. Resolves
   * when the socket has left this process.
   */
  handOver(slot: number, agent: MovedAgent): Promise<void>;
}

/** The queued messages of a session, see backlog.ts. */
export interface Backlog {
  /** The frames of one lane after the other. */
  readonly bytes: Uint8Array;
  /** No frame is older than this (monotonic ms, low 32 bits). */
  readonly since: number;
  /** The arrival time of each frame that expires. */
  readonly stamps: number[];
  /** The topic ids and sender numbers in the frames. */
  readonly topics: Map<number, string>;
  readonly senders: Map<number, string>;
}

/** The session's state, which travels with its socket. The primary passes it on unread. */
export interface MovedAgent {
  readonly agentId: string;
  readonly sender: number;
  readonly session: SessionState;
  readonly backlog: Backlog | null;
  /** The topic ids that the old shard gave out after it had sent the new one its list. */
  readonly ids: IdList;
  /** It moves to the mailboxes that it calls, see affinity.ts. */
  readonly isTied: boolean;
}
