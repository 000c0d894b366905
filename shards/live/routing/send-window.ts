/** How much an agent has got, how much more its connection accepts, and which gaps it may not know of. */

export type WindowState = Pick<
  SendWindow,
  'handed' | 'sendLimit' | 'overtakeLimit' | 'delivered' | 'toldMissed' | 'unread'
>;

export class SendWindow {
  /** Bytes handed to this connection, and the limit for them. The agent raises the limit as it works. */
  handed = 0;
  sendLimit = Number.POSITIVE_INFINITY;
  /** The limit for the messages that overtake the backlog, see overtaking.ts. */
  overtakeLimit = 0;
  /** Messages handed to its connections since the session began. */
  delivered = 0;
  /**
   * The missed count in the last welcome. It becomes 0 when the agent sends anything, which shows that the
   * agent has read the welcome.
   */
  toldMissed = 0;
  /** Gap notices that the agent may not have read. Each has the missed count, and `delivered` at that time. */
  unread: { readonly missed: number; readonly delivered: number }[] = [];

  /** The higher of the two limits. The allowance of critical messages begins there. */
  get reach(): number {
    return Math.max(this.sendLimit, this.overtakeLimit);
  }

  limit(sendLimit: number): void {
    // More may have left before the first limit came. That must not use up the allowance of critical messages.
    this.sendLimit = Math.max(sendLimit, Math.min(this.sendLimit, this.handed));
  }

  /** Starts over for a new connection. */
  renew(): void {
    this.handed = 0;
    this.sendLimit = Number.POSITIVE_INFINITY;
    this.overtakeLimit = 0;
  }

  /** Returns all that a resuming agent has missed. It has `received` messages, and its queue has shed `shed`. */
  resume(received: number, shed: number): number {
    this.toldMissed += this.delivered - received + shed;
    // A gap goes ahead of the messages that are delivered after it.
    for (const gap of this.unread) if (gap.delivered >= received) this.toldMissed += gap.missed;
    this.unread = [];
    this.delivered = received;
    return this.toldMissed;
  }

  takeOver({ handed, sendLimit, overtakeLimit, delivered, toldMissed, unread }: WindowState): void {
    Object.assign(this, { handed, sendLimit, overtakeLimit, delivered, toldMissed, unread });
  }
}
