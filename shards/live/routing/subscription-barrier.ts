/**
 * Waits until the other nodes have applied the subscriptions and the directory records of local agents.
 *
 * A shard asks the gateway, which has already queued the subscriptions on each link. The gateway sends a
 * barrier after them. Each node answers once all its shards have applied everything before the barrier.
 *
 * A mailbox is announced by its home node. So that node must send a barrier too.
 */

import { encodeControlMessage } from '../control/messages.js';
import { PendingRequests } from '../control/pending-requests.js';
import type { Exchange } from './exchange.js';
import type { Interest } from './interest.js';

/** A little longer than the gateway waits for a node. */
const GATEWAY_LIMIT = { checks: 12 };
/** A hello or an update waits this long for other nodes (ms). A node that has just died must not make it time out. */
const RECORD_PATIENCE = 1000;

type Parts = Pick<Exchange, 'gateway' | 'settings' | 'tick'>;

class Wait {
  readonly done: Promise<void>;
  resolve: () => void = () => {};
  /** The nodes that are to send a barrier too, and their answers once they were asked. */
  readonly homes = new Set<string>();
  answers: Promise<unknown>[] = [];

  constructor() {
    this.done = new Promise((resolve) => {
      this.resolve = resolve;
    });
  }
}

/** The shard's side. It has one request open at a time, and callers that come meanwhile share the next. */
export class SubscriptionBarrier {
  readonly #exchange: Parts;
  readonly #interest: Interest;
  readonly #askHome: (node: string) => Promise<unknown>;
  readonly #pending: PendingRequests<Wait>;
  #next: Wait | null = null;

  constructor(exchange: Parts, interest: Interest, askHome: (node: string) => Promise<unknown>) {
    this.#exchange = exchange;
    this.#interest = interest;
    this.#askHome = askHome;
    this.#pending = new PendingRequests((wait) => this.#finish(wait));
  }

  /**
   * Resolves when all local shards and all linked nodes have applied every subscription made so far. It does
   * not wait for a stalled shard or node. The mailboxes of the nodes in `homes` are then known everywhere too.
   */
  async everywhere(homes: readonly string[] = []): Promise<void> {
    const near = this.#interest.settled();
    if (this.#exchange.gateway?.up) {
      this.#next ??= new Wait();
      const wait = this.#next;
      for (const node of homes) wait.homes.add(node);
      if (this.#pending.size === 0) this.#ask(wait);
      await wait.done;
      // A barrier that another node asked for has no homes. It skips this wait, or two nodes could deadlock.
      if (homes.length > 0) await Promise.all(wait.answers);
    }
    await near;
  }

  /** Resolves when all local shards and all linked nodes know the agents of this shard as they are now. */
  recordsKnown(): Promise<unknown> {
    const near = this.#interest.settled();
    if (!this.#exchange.gateway?.up) return near;
    const far = new Promise((resolve) => {
      const timer = setTimeout(resolve, RECORD_PATIENCE).unref();
      void this.everywhere().then(() => resolve(clearTimeout(timer)));
    });
    return Promise.all([near, far]);
  }

  /** The gateway has answered. */
  applied(n: number): void {
    const wait = this.#pending.take(n);
    if (wait !== undefined) this.#finish(wait);
  }

  /** The gateway has died, so there is no other node to wait for. */
  gatewayLost(): void {
    this.#next?.resolve();
    this.#next = null;
    this.#pending.lost(this.#exchange.settings.shards);
  }

  /** Called periodically. */
  check(): void {
    this.#pending.check();
  }

  #finish(wait: Wait): void {
    wait.resolve();
    if (this.#next !== null) this.#ask(this.#next);
  }

  #ask(wait: Wait): void {
    const gateway = this.#exchange.gateway!;
    this.#next = null;
    wait.answers = [...wait.homes].map(this.#askHome);
    gateway.tell(
      encodeControlMessage({ t: 'cluster-barrier', n: this.#pending.add(gateway.slot, wait, GATEWAY_LIMIT) }),
    );
    this.#exchange.tick();
  }
}
