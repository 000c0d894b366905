/** The mailboxes that an agent consumes from, and what its shard knows of the jobs that it got. */
import type { ConsumeSpec } from '../control/consume-spec.js';

/**
 * A mailbox that a connection consumes from. The client keeps using the first handle even if the mailbox
 * moves.
 */
export interface Consumed {
  readonly name: string;
  readonly spec: ConsumeSpec;
  /** The mailbox's current handle. */
  handle: number;
}

export type JobsState = { lastJobAt: number; lease: number; first: number; areMixed: boolean };

export class Jobs {
  /** The mailboxes that the connection consumes from, by the client's handle. At most MAX_CONSUMED. */
  consumes: Map<number, Consumed> | null = null;
  /** For each mailbox on another engine, the last round of deliveries that found no room here. */
  refused: Map<number, number> | null = null;
  /** When the agent last got a job or renewed a lease (monotonic ms). */
  lastJobAt = 0;
  /** The longest lease that it got. */
  #lease = 0;
  /** The tag of the mailbox that sent the first job, and whether other mailboxes sent jobs too. */
  #firstMailbox = 0;
  areMixed = false;

  note(mailbox: number, lease: number): void {
    this.#lease = Math.max(this.#lease, lease);
    this.#firstMailbox ||= mailbox;
    this.areMixed ||= mailbox !== this.#firstMailbox;
  }

  /** Whether a lease of the agent may still run. */
  mayRun(now: number): boolean {
    return (now - this.lastJobAt) >>> 0 < this.#lease;
  }

  state(): JobsState {
    return {
      lastJobAt: this.lastJobAt,
      lease: this.#lease,
      first: this.#firstMailbox,
      areMixed: this.areMixed,
    };
  }

  /** Adds the jobs of the old shard. Others may have come here during the handover. */
  takeOver({ lastJobAt, lease, first, areMixed }: JobsState): void {
    if (this.#firstMailbox === 0) this.lastJobAt = lastJobAt;
    if (first !== 0) this.note(first, lease);
    this.areMixed ||= areMixed;
  }
}
