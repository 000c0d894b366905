/**
 * Relays mailbox pressure through the gateway: from local shards to other nodes, and from nodes to shards.
 */

import { slotOfHandle } from '../../live/control/mailbox-notice.js';
import { encodeControlMessage, type PressureNotice } from '../../live/control/messages.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { NodeMessage } from './node-messages.js';
import type { RemoteNode } from './remote-node.js';

export class PressureRelay {
  readonly #exchange: Exchange;
  readonly #connected: ReadonlyMap<string, RemoteNode>;
  readonly #tell: (node: RemoteNode, message: NodeMessage) => void;
  /** The local and the remote mailboxes that are under pressure, by local handle. */
  readonly #own = new Map<number, PressureNotice>();
  readonly #foreign = new Map<number, RemoteNode>();

  constructor(
    exchange: Exchange,
    connected: ReadonlyMap<string, RemoteNode>,
    tell: (node: RemoteNode, message: NodeMessage) => void,
  ) {
    this.#exchange = exchange;
    this.#connected = connected;
    this.#tell = tell;
  }

  /** A local shard reports the pressure on one of its mailboxes. */
  heard(notice: PressureNotice): void {
    if (notice.active) this.#own.set(notice.handle, notice);
    else this.#own.delete(notice.handle);
    for (const node of this.#connected.values()) this.#tell(node, { t: 'pressure', notice });
  }

  /** Sends the current pressure to a node that has just received the list of mailboxes. */
  sync(node: RemoteNode): void {
    for (const notice of this.#own.values()) this.#tell(node, { t: 'pressure', notice });
  }

  /** Another node reports the pressure on one of its mailboxes. */
  arrived(node: RemoteNode, notice: PressureNotice): void {
    if (notice.active) this.#foreign.set(notice.handle, node);
    else this.#foreign.delete(notice.handle);
    const bytes = encodeControlMessage({ t: 'pressure', notice });
    for (const peer of this.#exchange.peers) peer?.tell(bytes);
    this.#exchange.tick();
  }

  /** Ends the pressure of a dead shard. Its next process reports only mailboxes that are under pressure. */
  shardLost(slot: number): void {
    for (const handle of [...this.#own.keys()])
      if (slotOfHandle(handle) === slot) this.heard({ handle, active: false, holds: false });
  }

  nodeLost(node: RemoteNode): void {
    for (const [handle, from] of this.#foreign)
      if (from === node) this.arrived(node, { handle, active: false, holds: false });
  }
}
