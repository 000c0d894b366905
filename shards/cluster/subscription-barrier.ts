/**
 * Waits until the other nodes have applied the subscriptions of local agents.
 *
 * A shard asks the gateway, which has already queued the subscriptions on each link. The gateway sends a
 * barrier after them. Each node answers once all its shards have applied everything before the barrier.
 *
 * A mailbox is announced by its home node. So that node must send a barrier too.
 */

import { encodeControlMessage } from '../control/messages.js';
import { PendingRequests } from '../control/pending-requests.js';
import type { Exchange } from '../routing/exchange.js';
import type { Interest } from '../routing/interest.js';
import type { Peer } from '../routing/peer.js';
import type { LinkedNode } from './linked-node.js';

/** After this many checks without an answer, the gateway stops waiting for a node until it answers again. */
const NODE_CHECKS = 8;
/** A shard waits a little longer for its gateway. */
const GATEWAY_LIMIT = { checks: 12 };

class Wait {
  readonly done: Promise<void>;
  resolve: () => void;
  /** The nodes that are to send a barrier too, and their answers once they were asked. */
  readonly homes: Set<string>;
  answers: Promise<unknown>[];

  constructor() {
    this.homes = new Set();
    this.answers = [];
    this.resolve = () => {};
    this.done = new Promise((resolve) => {
      this.resolve = resolve;
    });
  }
}

/** The shard's side. It has one request open at a time, and callers that come meanwhile share the next. */
export class SubscriptionBarrier {
  readonly #exchange: Exchange;
  readonly #interest: Interest;
  readonly #askHome: (node: string) => Promise<unknown>;
  readonly #pending: PendingRequests<Wait>;
  #next: Wait | null;

  constructor(exchange: Exchange, interest: Interest, askHome: (node: string) => Promise<unknown>) {
    this.#exchange = exchange;
    this.#interest = interest;
    this.#askHome = askHome;
    this.#pending = new PendingRequests((wait) => this.#finish(wait));
    this.#next = null;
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
      // A home names no homes itself. Otherwise two nodes could wait for each other.
      if (homes.length > 0) await Promise.all(wait.answers);
    }
    await near;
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

/** The request of a shard. `nodes` maps each node that has yet to answer to the barrier that it must pass. */
interface Question {
  n: number;
  checks: number;
  readonly nodes: Map<LinkedNode, number>;
}

/** The gateway's side. A node's answer covers all earlier barriers on its link, for every shard. */
export class NodeBarriers {
  /** Each shard has at most one open request. */
  readonly #questions: Map<Peer, Question>;

  constructor() {
    this.#questions = new Map();
  }

  /** A shard asks for a barrier. Its subscriptions have already arrived. */
  asked(peer: Peer, n: number, linked: Iterable<LinkedNode>): void {
    const nodes = new Map<LinkedNode, number>();
    for (const node of linked) {
      const barrier = node.raise();
      if (node.answers) nodes.set(node, barrier);
    }
    this.#questions.set(peer, { n, checks: 0, nodes });
    this.#look(peer);
  }

  /** A node has answered a barrier, or is gone. */
  passed(node: LinkedNode, barrier: number): void {
    node.answers = true;
    for (const [peer, { nodes }] of this.#questions) {
      if (barrier < (nodes.get(node) ?? Number.POSITIVE_INFINITY)) continue;
      nodes.delete(node);
      this.#look(peer);
    }
  }

  peerLost(peer: Peer): void {
    this.#questions.delete(peer);
  }

  /** Called periodically. */
  check(): void {
    for (const [peer, question] of this.#questions) {
      if (++question.checks <= NODE_CHECKS) continue;
      for (const node of question.nodes.keys()) node.answers = false;
      question.nodes.clear();
      this.#look(peer);
    }
  }

  #look(peer: Peer): void {
    const question = this.#questions.get(peer)!;
    if (question.nodes.size !== 0) return;
    this.#questions.delete(peer);
    peer.tell(encodeControlMessage({ t: 'cluster-applied', n: question.n }));
  }
}
