/** The gateway's side of routing/subscription-barrier.ts. */
import { encodeControlMessage } from '../../live/control/messages.js';
import type { Peer } from '../../live/routing/peer.js';
import type { RemoteNode } from './remote-node.js';

/** After this many checks without an answer, the gateway stops waiting for a node until it answers again. */
const NODE_CHECKS = 8;

/** The request of a shard. `nodes` maps each node that has yet to answer to the barrier that it must pass. */
interface Question {
  n: number;
  checks: number;
  readonly nodes: Map<RemoteNode, number>;
}

/** A node's answer covers all earlier barriers on its connection, for every shard. */
export class NodeBarriers {
  /** Each shard has at most one open request. */
  readonly #questions = new Map<Peer, Question>();

  /** A shard asks for a barrier. Its subscriptions have already arrived. */
  asked(peer: Peer, n: number, connected: Iterable<RemoteNode>): void {
    const nodes = new Map<RemoteNode, number>();
    for (const node of connected) {
      const barrier = node.raise();
      if (node.answers) nodes.set(node, barrier);
    }
    this.#questions.set(peer, { n, checks: 0, nodes });
    this.#look(peer);
  }

  /** A node has answered a barrier, or is gone. */
  passed(node: RemoteNode, barrier: number): void {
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
