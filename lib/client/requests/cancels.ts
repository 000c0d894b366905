/** Tells the asked agents of requests that this agent no longer waits for. */
import type { Cancel } from '../../wire/cancel.js';

/** The most notices that wait for a connection. Further ones are dropped. */
const MAX_WAITING = 65_536;

export class Cancels {
  /** Notices that wait for a connection, by the key of their request. */
  private readonly waiting = new Map<number, Cancel>();
  private readonly send: (notice: Cancel) => boolean;

  /** `send` returns false without a connection. */
  constructor(send: (notice: Cancel) => boolean) {
    this.send = send;
  }

  add(key: number, notice: Cancel): void {
    if (!this.send(notice) && this.waiting.size < MAX_WAITING) this.waiting.set(key, notice);
  }

  /** Whether the request was aborted in this outage. */
  isWithdrawn(key: number): boolean {
    return this.waiting.get(key)?.withdraw === true;
  }

  reconnected(): void {
    for (const [key, notice] of this.waiting) if (this.send(notice)) this.waiting.delete(key);
  }
}
