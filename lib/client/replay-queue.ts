/** Subscriptions that begin in the past. The broker bounds how many may be under way, so they wait here for their turn. */
import type { FlowbusError } from '../errors.js';
import type { Replaying } from './replaying.js';

/** Half of what a connection may have. The broker may still be busy with some that were ended here. */
const AT_ONCE = 32;

interface Turn {
  resolve(): void;
  reject(error: FlowbusError): void;
}

export class ReplayQueue {
  private readonly ask: (replaying: Replaying) => Promise<void>;
  private readonly waiting: Map<Replaying, Turn>;
  /** Asked for, and not caught up. */
  private readonly underWay: Set<Replaying>;

  /** `ask` rejects when the subscription will not go on. */
  constructor(ask: (replaying: Replaying) => Promise<void>) {
    this.ask = ask;
    this.waiting = new Map();
    this.underWay = new Set();
  }

  get isEmpty(): boolean {
    return this.waiting.size === 0;
  }

  has(replaying: Replaying): boolean {
    return this.waiting.has(replaying);
  }

  /** Settles with the broker's answer. `proceed` must follow. */
  add(replaying: Replaying): Promise<void> {
    this.underWay.delete(replaying);
    return new Promise((resolve, reject) => this.waiting.set(replaying, { resolve, reject }));
  }

  /** It has caught up, or is not wanted any more. */
  remove(replaying: Replaying): void {
    this.waiting.get(replaying)?.resolve();
    this.waiting.delete(replaying);
    if (this.underWay.delete(replaying)) this.proceed();
  }

  proceed(): void {
    for (const [replaying, { resolve, reject }] of this.waiting) {
      if (this.underWay.size >= AT_ONCE) return;
      this.waiting.delete(replaying);
      this.underWay.add(replaying);
      this.ask(replaying).then(resolve, (error: FlowbusError) => {
        reject(error);
        this.remove(replaying);
      });
    }
  }

  failAll(error: FlowbusError): void {
    for (const { reject } of this.waiting.values()) reject(error);
    this.waiting.clear();
  }
}
