/** Remembers which agents call this shard's busy mailboxes, so that the scaler leaves them here. */

/** A mailbox is busy from this many calls in one period (ms). */
const MANY_CALLS = 500;
const PERIOD = 1000;
/** A caller counts for this long (ms). The overload that makes the scaler act also slows the calls down. */
const REMEMBERED = 10_000;

export class BusyCallers {
  /** By mailbox: the calls of this period. */
  readonly #calls = new Map<string, number>();
  /** By agentId: the start of the last period in which it called a busy mailbox. */
  readonly #calledAt = new Map<string, number>();
  #since = 0;

  note(mailbox: string, agentId: string): void {
    const calls = this.#calls.get(mailbox) ?? 0;
    if (calls < MANY_CALLS) this.#calls.set(mailbox, calls + 1);
    else this.#calledAt.set(agentId, this.#since);
  }

  has(agentId: string): boolean {
    return this.#calledAt.has(agentId);
  }

  /** Call this periodically. */
  check(now: number): void {
    if (now - this.#since < PERIOD) return;
    this.#since = now;
    this.#calls.clear();
    for (const [agentId, at] of this.#calledAt) if (now - at > REMEMBERED) this.#calledAt.delete(agentId);
  }
}
