/** Queues subscriptions with `replay`, because the broker limits how many replays run at a time. */
import type { FlowbusError } from '../../errors.js';
import type { Replaying } from './replaying.js';

/** Half of the broker's limit per connection. It may still be busy with replays that were ended here. */
const AT_ONCE = 32;

interface Cycle {
  resolve(): void;
  reject(error: FlowbusError): void;
}

export class ReplayQueue {
  private readonly ask: (replaying: Replaying) => Promise<void>;
  private readonly waiting = new Map<Replaying, Cycle>();
  /** Replays that were requested and have not caught up. */
  private readonly underWay = new Set<Replaying>();

  /** `ask` rejects if the subscription cannot continue. */
  constructor(ask: (replaying: Replaying) => Promise<void>) {
    this.ask = ask;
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

  /** The replay has caught up, or is no longer wanted. */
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

  /** Rejects the replay if it still waits. `proceed` must follow. */
  fail(replaying: Replaying, error: FlowbusError): void {
    this.waiting.get(replaying)?.reject(error);
    this.waiting.delete(replaying);
    this.underWay.delete(replaying);
  }

  failAll(error: FlowbusError): void {
    for (const { reject } of this.waiting.values()) reject(error);
    this.waiting.clear();
  }
}
