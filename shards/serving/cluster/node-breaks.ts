/**
 * Tells the shards when live messages from other nodes may have been lost, see agents/mesh-gaps.ts. A break is
 * reported twice: at its start, because the node may never return, and at its end, when a subscriber can catch up.
 */
import type { NodeState } from '../../../lib/mesh.js';
import { encodeControlMessage } from '../../live/control/messages.js';
import type { Exchange } from '../../live/routing/exchange.js';

/** Beyond this number, the node that has been away longest returns without a report. */
const MAX_BROKEN = 4096;

export class NodeBreaks {
  readonly #exchange: Exchange;
  /** The connected nodes that have not said goodbye. A node that leaves sends its messages first. */
  readonly #staying = new Set<string>();
  readonly #broken = new Set<string>();

  constructor(exchange: Exchange) {
    this.#exchange = exchange;
  }

  /** The node has answered a barrier, so it knows the local subscriptions. */
  answered(node: string): void {
    this.#staying.add(node);
    if (this.#broken.delete(node)) this.report();
  }

  onNode(node: string, state: NodeState): void {
    if (state === 'left') this.#staying.delete(node);
  }

  disconnected(node: string): void {
    if (!this.#staying.delete(node)) return;
    this.#broken.add(node);
    if (this.#broken.size > MAX_BROKEN) this.#broken.delete(this.#broken.values().next().value!);
    this.report();
  }

  report(): void {
    for (const peer of this.#exchange.peers) peer?.tell(encodeControlMessage({ t: 'mesh-gap' }));
  }
}
