/** Compares the clocks of the nodes, for `flowbus cluster check`. Tokens and schedules depend on the time of day. */
import type { NodeMessage } from './node-messages.js';
import type { RemoteNode } from './remote-node.js';

/** A reading that was held up on its way is replaced after this time (ms). */
const INTERVAL = 2000;
/** The protocol number that has the message `clock`. */
const SINCE_PROTOCOL = 2;

export class NodeClocks {
  readonly #tell: (node: RemoteNode, message: NodeMessage) => void;
  readonly #toldAt = new WeakMap<RemoteNode, number>();
  readonly #ahead = new WeakMap<RemoteNode, number>();

  constructor(tell: (node: RemoteNode, message: NodeMessage) => void) {
    this.#tell = tell;
  }

  /** How far that node's clock is ahead of this one's (ms). Undefined before its first reading. */
  aheadOf(node: RemoteNode): number | undefined {
    return this.#ahead.get(node);
  }

  heard(node: RemoteNode, time: number): void {
    this.#ahead.set(node, time - Date.now());
  }

  /** Called periodically. Readings must not pile up for a node that reads nothing. */
  check(nodes: Iterable<RemoteNode>, clock: number): void {
    for (const node of nodes) {
      const isDue = clock - (this.#toldAt.get(node) ?? Number.NEGATIVE_INFINITY) >= INTERVAL;
      if (!isDue || node.protocol < SINCE_PROTOCOL || node.isSuspect) continue;
      this.#toldAt.set(node, clock);
      this.#tell(node, { t: 'clock', time: Date.now() });
    }
  }
}
