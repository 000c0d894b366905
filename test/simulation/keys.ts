/** The model of ordering keys: the jobs of one key run one at a time, and in order. */
import type { Begun, Judge, Order } from './work.js';

/** Whether the broker may have taken the job from this worker, which cannot be stopped from finishing it. */
type IsLost = (begun: Begun) => boolean;

export class Keys {
  /** By topic and key. Each topic has its own mailbox, and a key counts within one mailbox. */
  readonly #orders = new Map<string, Order[]>();
  readonly #judge: Judge;
  readonly #isLost: IsLost;

  constructor(judge: Judge, isLost: IsLost) {
    this.#judge = judge;
    this.#isLost = isLost;
  }

  onOrder(order: Order): void {
    if (order.key !== undefined) this.#orders.set(nameOf(order), [...this.#beside(order), order]);
  }

  onBegun(order: Order, begun: Begun, mayBeLate: boolean): void {
    if (order.key === undefined || this.#isLost(begun)) return;
    const starts = `${begun.by.name} starts order ${order.id} of key ${order.key}`;
    for (const other of this.#beside(order)) {
      const running = other.begun.find((one) => one.doneAt > begun.at && !this.#isLost(one));
      if (running !== undefined)
        this.#judge.found('key-shared', `${starts}, while ${running.by.name} works on order ${other.id}`);
      // A job that is done may come again if its ack was lost. `Work` judges such repeats.
      if (order.done === 0 && !mayBeLate && other.begun.length > 0 && isAhead(order, other))
        this.#judge.found('key-out-of-order', `${starts} after order ${other.id}, which was published later`);
    }
  }

  /** The other orders of the same key. */
  #beside(order: Order): Order[] {
    return this.#orders.get(nameOf(order))?.filter((other) => other !== order) ?? [];
  }
}

function nameOf({ topic, key }: Order): string {
  return `${topic} ${key}`;
}

/** Each priority has its own queue, and a delayed message joins the back of it when its delay ends. */
function isAhead(one: Order, other: Order): boolean {
  return one.storedAt <= other.sentAt && one.priority === other.priority && one.delay === undefined;
}
