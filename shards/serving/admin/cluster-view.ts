/** Gives a shard the list of the cluster's nodes. Only the mesh engine knows them, so the shard asks it. */

import { FlowbusError } from '../../../lib/errors.js';
import type { ClusterNode, NodeLoss } from '../../../lib/mesh.js';
import { type Feature, lacksFeature } from '../../../lib/wire/protocol.js';
import type { Strides } from '../../base/queues/chores.js';
import { type ControlMessage, encodeControlMessage } from '../../live/control/messages.js';
import { PendingRequests } from '../../live/control/pending-requests.js';
import type { Reach } from '../../live/control/placement.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Session } from '../../live/routing/session.js';
import type { Pulse } from './pulse.js';

/** How long the mesh engine may take to answer. */
const TIME_LIMIT = { ms: 3000 };
/** For this long (ms) after a node fell silent, a task that no other node knows may be there. */
const DOUBT = 60_000;
/** The limit on requests that wait for an answer. */
const MAX_PENDING = 1024;
/** With these two limits, one control message fits into a record. */
const NODES_PER_MESSAGE = 8;
const MAX_ADDRESSES = 8;

export const GATEWAY_SILENT = 'the mesh worker does not start, or hangs: see the log, and check the disk';

interface Asked {
  readonly nodes: ClusterNode[];
  /** Gets null if no answer comes. */
  readonly done: (answer: unknown) => void;
}

export class ClusterView {
  /** See the control message `not-ready`. */
  notReady: string | null = null;
  /** The URLs at which agents reach the live nodes. */
  addresses: readonly string[] = [];
  /** The highest `replicas` of this node and the connected ones. It tells clients whether mailboxes fail over. */
  replicas: number;
  /** Why agents should use another node, or null. */
  trouble: string | null;
  /** A node that lacks the features of this release. Undefined until the mesh engine has told. */
  oldNode: string | null | undefined;
  /** The event streams that end when trouble begins. */
  readonly onTrouble = new Set<(trouble: string) => void>();
  #isReplicated = false;
  /** The trouble that the gateway has reported last. */
  #reported: string | null;
  /** Since when this node hears no majority, or null. A gateway that has just started knows none of the silent nodes. */
  #inMinoritySince: number | null = Date.now();
  readonly #exchange: Exchange;
  readonly #slot: number | null;
  readonly #pending: PendingRequests<Asked>;

  /** `slot` is the slot of the mesh engine, or null if the node has none. */
  constructor(exchange: Exchange, slot: number | null, replicas = 1) {
    this.trouble = slot !== null && replicas > 1 ? 'the mesh worker has not reached another node yet' : null;
    this.#reported = this.trouble;
    this.replicas = replicas;
    this.#exchange = exchange;
    this.#slot = slot;
    this.#pending = new PendingRequests(({ done }) => done(null));
  }

  get exists(): boolean {
    return this.#slot !== null;
  }

  /** Throws BROKER_TOO_OLD unless all nodes have the feature, or MAILBOX_UNAVAILABLE while that is not known. */
  checkFeature(feature: Feature): void {
    if (this.oldNode) throw lacksFeature(`the node ${this.oldNode}`, feature);
    if (this.exists && this.oldNode === undefined)
      throw new FlowbusError('MAILBOX_UNAVAILABLE', 'The releases of the other nodes are not known yet.');
  }

  /** Lists this node first, then the others by name. Rejects with MESH_OFF or MESH_DOWN. */
  nodes(): Promise<readonly ClusterNode[]> {
    return this.#ask((ref) => ({ t: 'cluster', ref }));
  }

  /** Rejects like `nodes`, or with CANNOT_DECLARE_LOST. `awaited` are the members that mailboxes wait for, although no placement names them. */
  async declareLost(
    nodes: readonly string[],
    isDryRun: boolean,
    awaited: readonly string[],
  ): Promise<NodeLoss> {
    const answer = await this.#ask<NodeLoss | string>((ref) => ({
      t: 'declare-lost',
      ref,
      nodes,
      isDryRun,
      awaited,
    }));
    if (typeof answer === 'string') throw new FlowbusError('CANNOT_DECLARE_LOST', answer);
    return answer;
  }

  declaredLost(ref: number, answer: NodeLoss | string): void {
    this.#pending.take(ref)?.done(answer);
  }

  heardReach({ trouble, present, awaited }: Reach, sessions: Iterable<Session>): void {
    this.#isReplicated = true;
    // A gateway that has just started reports no trouble, although it has reached nobody yet.
    if (trouble === null && present.length < 2 && awaited === null) return;
    this.#reported = trouble;
    this.#setTrouble(trouble, sessions);
  }

  /** Called periodically. With `replicas: 2` nothing is stored without the gateway, and the other nodes go on. */
  checkGateway({ isGatewaySilent, isGatewayGone }: Pulse, sessions: { all(): Iterable<Session> }): void {
    const trouble =
      isGatewayGone || (isGatewaySilent && this.#isReplicated) ? GATEWAY_SILENT : this.#reported;
    if (trouble !== this.trouble) this.#setTrouble(trouble, sessions.all());
  }

  #setTrouble(trouble: string | null, sessions: Iterable<Session>): void {
    if (trouble === this.trouble) return;
    this.trouble = trouble;
    if (trouble !== null) this.#exchange.chores.paced('ending the streams of tasks', this.#warn(trouble));
    // Clients get the trouble with the addresses. A new array cancels the broadcast in progress.
    this.setAddresses([...this.addresses], sessions);
  }

  heardMajority(isHeard: boolean): void {
    this.#inMinoritySince = isHeard ? null : (this.#inMinoritySince ?? Date.now());
  }

  /** Whether a mailbox may have another home: its `rival`, which is still moving messages, or one on a silent node. */
  async mayHaveMailbox(rival: string | undefined): Promise<boolean> {
    // With `replicas: 2` the majority goes on without this node, for however long it is cut off.
    if (this.#inMinoritySince !== null && (this.#isReplicated || Date.now() - this.#inMinoritySince < DOUBT))
      return true;
    const nodes = await this.nodes().catch(() => null);
    // Only another node that is connected and answers barriers in time has `hasRevocations`.
    // A sick node may be unable to remove a home that has lost its vote.
    const isInDoubt = ({ node, state, since, hasRevocations, givesUp }: ClusterNode): boolean =>
      state === 'alive'
        ? (node === rival && !givesUp) || (!hasRevocations && node !== nodes![0].node)
        : state !== 'left' && Date.now() - since < DOUBT;
    return nodes?.some(isInDoubt) ?? true;
  }

  /** Passes a new list on to the clients that have asked for it. */
  setAddresses(urls: readonly string[], sessions: Iterable<Session>): void {
    this.addresses = urls;
    this.#exchange.chores.paced('telling the addresses of the nodes', this.#tell(urls, sessions));
  }

  *#warn(trouble: string): Strides {
    for (const listener of [...this.onTrouble]) {
      listener(trouble);
      yield;
    }
  }

  *#tell(urls: readonly string[], sessions: Iterable<Session>): Strides {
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

  async #ask<Answer>(question: (ref: number) => ControlMessage): Promise<Answer> {
    const slot = this.#slot;
    if (slot === null) throw new FlowbusError('MESH_OFF');
    const peer = this.#exchange.peers[slot];
    if (!peer?.listening || this.#pending.size >= MAX_PENDING) throw new FlowbusError('MESH_DOWN');
    const answer = await new Promise((resolve) => {
      const ref = this.#pending.add(slot, { nodes: [], done: resolve }, TIME_LIMIT);
      peer.tell(encodeControlMessage(question(ref)));
      this.#exchange.tick();
    });
    if (answer === null) throw new FlowbusError('MESH_DOWN');
    return answer as Answer;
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
