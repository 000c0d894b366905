/** Remembers which agents call this shard's busy mailboxes, so that the scaler leaves them here. */

/** A mailbox is busy from this many calls in one period (ms). */
const MANY_CALLS = 500;
const PERIOD = 1000;

export class BusyCallers {
  /** By mailbox, and by agentId: of this period, and of the one before. */
  readonly #calls = new Map<string, number>();
  #names = new Set<string>();
  #earlier = new Set<string>();
  #since = 0;

  note(mailbox: string, agentId: string): void {
    const calls = this.#calls.get(mailbox) ?? 0;
    if (calls < MANY_CALLS) this.#calls.set(mailbox, calls + 1);
    else this.#names.add(agentId);
  }

  has(agentId: string): boolean {
    return this.#names.has(agentId) || this.#earlier.has(agentId);
  }

  /** Call this periodically. */
  check(now: number): void {
    if (now - this.#since < PERIOD) return;
    this.#since = now;
    this.#calls.clear();
    this.#earlier = this.#names;
    this.#names = new Set();
  }
}
