/** Gives a shard the list of the cluster's nodes. Only the mesh worker knows them, so the shard asks it. */

import { FlowbusError } from '../../lib/errors.js';
import type { ClusterNode } from '../../lib/mesh.js';
import { type ControlMessage, encodeControlMessage } from '../control/messages.js';
import { PendingRequests } from '../control/pending-requests.js';
import type { Steps } from '../queues/chores.js';
import type { Exchange } from '../routing/exchange.js';
import type { Session } from '../routing/session.js';

/** How long the mesh worker may take to answer. */
const TIME_LIMIT = { ms: 3000 };
/** For this long (ms) after a node fell silent, a task that no other node knows may be there. */
const DOUBT = 60_000;
/** The limit on requests that wait for an answer. */
const MAX_PENDING = 1024;
/** With these two limits, one control message fits into a record. */
const NODES_PER_MESSAGE = 32;
const MAX_ADDRESSES = 8;

interface Asked {
  readonly nodes: ClusterNode[];
  /** Gets null if no answer comes. */
  readonly done: (nodes: readonly ClusterNode[] | null) => void;
}

export class ClusterView {
  /** Why the cluster refuses this node, or null if it accepts it. */
  refusal: string | null = null;
  /** The linked nodes that are too old for tasks and large payloads. */
  olderNodes: readonly string[] = [];
  /** The linked nodes that are too old for durable tasks. */
  notDurable: readonly string[] = [];
  /** The URLs at which agents reach the live nodes. */
  addresses: readonly string[] = [];
  /** Since when this node hears no majority, or null. A gateway that has just started knows none of the silent nodes. */
  #inMinoritySince: number | null = Date.now();
  readonly #exchange: Exchange;
  readonly #slot: number | null;
  readonly #pending: PendingRequests<Asked>;

  /** `slot` is the slot of the mesh worker, or null if the node has none. */
  constructor(exchange: Exchange, slot: number | null) {
    this.#exchange = exchange;
    this.#slot = slot;
    this.#pending = new PendingRequests(({ done }) => done(null));
  }

  get exists(): boolean {
    return this.#slot !== null;
  }

  /** Lists this node first, then the others by name. Rejects with MESH_OFF or MESH_DOWN. */
  async nodes(): Promise<readonly ClusterNode[]> {
    if (this.#slot === null) throw new FlowbusError('MESH_OFF');
    const nodes = await this.#ask(this.#slot);
    if (nodes === null) throw new FlowbusError('MESH_DOWN');
    return nodes;
  }

  heardMajority(isHeard: boolean): void {
    this.#inMinoritySince = isHeard ? null : (this.#inMinoritySince ?? Date.now());
  }

  /** Whether a mailbox may have another home: its `rival`, which is still moving messages, or one on a silent node. */
  async mayHaveMailbox(rival: string | undefined): Promise<boolean> {
    if (this.#inMinoritySince !== null && Date.now() - this.#inMinoritySince < DOUBT) return true;
    const nodes = await this.nodes().catch(() => null);
    // A node that lives and has no `version` has no link to this one.
    const isInDoubt = ({ node, state, since, version }: ClusterNode): boolean =>
      state === 'alive'
        ? node === rival || version === undefined
        : state !== 'left' && Date.now() - since < DOUBT;
    return nodes?.some(isInDoubt) ?? true;
  }

  /** Passes a new list on to the clients that have asked for it. */
  setAddresses(urls: readonly string[], sessions: Iterable<Session>): void {
    this.addresses = urls;
    this.#exchange.chores.paced('telling the addresses of the nodes', this.#tell(urls, sessions));
  }

  *#tell(urls: readonly string[], sessions: Iterable<Session>): Steps {
    for (const session of sessions) {
      // A newer list has its own round.
      if (urls !== this.addresses) return;
      session.notify((sink) => sink.tellAddresses?.(urls));
      yield;
    }
  }

  answered(ref: number, nodes: readonly ClusterNode[], last: boolean): void {
    const asked = this.#pending.peek(ref);
    if (asked === undefined) return;
    asked.nodes.push(...nodes);
    if (last) this.#pending.take(ref)?.done(asked.nodes);
  }

  peerLost(slot: number): void {
    this.#pending.lost(slot);
  }

  #ask(slot: number): Promise<readonly ClusterNode[] | null> {
    const peer = this.#exchange.peers[slot];
    if (!peer?.listening || this.#pending.size >= MAX_PENDING) return Promise.resolve(null);
    return new Promise((resolve) => {
      const ref = this.#pending.add(slot, { nodes: [], done: resolve }, TIME_LIMIT);
      peer.tell(encodeControlMessage({ t: 'cluster', ref }));
      this.#exchange.tick();
    });
  }
}

/** Splits the list of nodes into messages that each fit into a record. */
export function* nodesMessages(ref: number, nodes: readonly ClusterNode[]): Generator<ControlMessage> {
  for (let i = 0; i === 0 || i < nodes.length; i += NODES_PER_MESSAGE) {
    const piece = nodes.slice(i, i + NODES_PER_MESSAGE);
    yield {
      t: 'nodes',
      ref,
      nodes: piece.map((node) => ({ ...node, addresses: node.addresses.slice(0, MAX_ADDRESSES) })),
      last: i + NODES_PER_MESSAGE >= nodes.length,
    };
  }
}
