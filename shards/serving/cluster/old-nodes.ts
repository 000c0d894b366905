/**
 * Knows which nodes of the cluster lack the features of this release. A node that is away still counts, because it may
 * return and take over a mailbox. So the names are stored with the voters, and a new node learns them from the others.
 */
import { FEATURE_PROTOCOL } from '../../../lib/wire/protocol.js';

/** An old node that is away counts this long (ms), and beyond that while it has a vote. */
const AWAY_LIMIT = 3_600_000;

export class OldNodes {
  /** Each with the time until which it counts without a connection (monotonic ms). The mesh bounds their number. */
  readonly #until = new Map<string, number>();
  /** They have retired, were declared lost, or have no data directory. */
  readonly #wontReturn = new Set<string>();

  get names(): string[] {
    return [...this.#until.keys()];
  }

  add(nodes: readonly string[], clock: number): void {
    for (const node of nodes) this.#until.set(node, clock + AWAY_LIMIT);
  }

  /** A connected node has reported its status. */
  heard(node: string, protocol: number, clock: number): void {
    this.#wontReturn.delete(node);
    if (protocol < FEATURE_PROTOCOL) this.add([node], clock);
    else this.#until.delete(node);
  }

  forget(node: string): void {
    if (this.#until.has(node)) this.#wontReturn.add(node);
  }

  update(clock: number, isConnected: (node: string) => boolean, hasVote: (node: string) => boolean): void {
    for (const [node, until] of this.#until)
      if (isConnected(node)) this.add([node], clock);
      else if (this.#wontReturn.delete(node) || (until <= clock && !hasVote(node))) this.#until.delete(node);
  }
}
