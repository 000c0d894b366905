/**
 * Relays cluster queries and their answers through the gateway. Each query names its origin, so its answer
 * finds the way back.
 */
import { FlowbusError } from '../../../lib/errors.js';
import { RecordKind } from '../../base/links/links.js';
import { encodeControlMessage } from '../../live/control/messages.js';
import { QUOTA_SHARD } from '../../live/control/queries/quotas.js';
import {
  isFor,
  isNodeQuery,
  type NodeQuery,
  type Query,
  type QueryEnvelope,
  rowOf,
} from '../../live/control/query.js';
import { decodeWithPayload, encodeWithPayload } from '../../live/control/query-payload.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Peer } from '../../live/routing/peer.js';
import type { MailboxTable } from '../../stored/mailboxes/mailbox-table.js';
import { failed } from '../admin/answers.js';
import type { ForeignMailboxes } from './foreign-mailboxes.js';
import { Fragments } from './fragments.js';
import type { NodeMessage, RelayWriter } from './node-messages.js';
import { PartCache } from './part-cache.js';
import type { RemoteNode } from './remote-node.js';

/** If this many bytes of control frames wait for a node, queries and answers for it are not sent. */
const MAX_WAITING = 4 * 1024 * 1024;
/** Parts are refused sooner, because all messages to that node wait behind them. Their readers ask again. */
const MAX_WAITING_FOR_PARTS = 2 * 1024 * 1024;

export class QueryRelay {
  readonly #exchange: Exchange;
  readonly #connected: ReadonlyMap<string, RemoteNode>;
  readonly #foreign: ForeignMailboxes;
  readonly #table: MailboxTable;
  readonly #tell: (node: RemoteNode, message: NodeMessage) => void;
  /** The local shards that have shut down without dead letters. */
  readonly #shardsWithoutLetters = new Set<number>();
  readonly #fragments: Fragments;
  readonly parts = new PartCache((query, answer) => {
    const peer = this.#exchange.peers[query.slot];
    if (peer) this.#sendToShard(peer, { ...query, ask: null, answer });
  });

  constructor(
    exchange: Exchange,
    connected: ReadonlyMap<string, RemoteNode>,
    foreign: ForeignMailboxes,
    table: MailboxTable,
    out: RelayWriter,
    tell: (node: RemoteNode, message: NodeMessage) => void,
  ) {
    this.#exchange = exchange;
    this.#connected = connected;
    this.#foreign = foreign;
    this.#table = table;
    this.#tell = tell;
    this.#fragments = new Fragments(
      RecordKind.query,
      out,
      exchange.settings.maxPayload,
      (node, src, start, end) =>
        this.#fromNode(node, () => (decodeWithPayload(src, start, end) as { envelope: unknown }).envelope),
    );
  }

  /** Sends the query or answer of a local shard to another node. */
  send(peer: Peer, envelope: QueryEnvelope): void {
    const { ask, node: name } = envelope;
    const node = this.#connected.get(name ?? '');
    // A node that has missed a barrier is not waited for again.
    const isPassedOver = ask?.op === 'barrier' && node?.answers === false;
    const waiting = node?.session.lanes.control.bytes ?? 0;
    if (node !== undefined && ask !== null && node.protocol < (rowOf(ask).protocol ?? 0)) {
      // The number is 0 until the node has introduced itself.
      const answer = node.protocol === 0 ? null : failed(tooOldFor(node));
      this.#sendToShard(peer, { ...envelope, ask: null, answer });
    } else if (node !== undefined && !isPassedOver && waiting < MAX_WAITING) {
      if (envelope.answer?.op === 'part' && waiting > MAX_WAITING_FOR_PARTS)
        this.#sendToNode(node, { ...envelope, answer: failed(new FlowbusError('OVERLOADED')) });
      else if (!this.parts.takes(envelope, this.#exchange.clock)) this.#sendToNode(node, envelope);
    } else if (ask !== null) {
      const answer = this.#hasNone(name ?? '', ask) ? failed(new FlowbusError('NO_JOURNAL')) : null;
      this.#sendToShard(peer, { ...envelope, ask: null, answer });
    }
  }

  /** Whether a node that has left is known to have no results for the query. Shards do not ask a dead node. */
  #hasNone(node: string, ask: Query): boolean {
    const hasNoMailboxes = this.#foreign.wasGivenUp(node) && this.#foreign.isEmpty(node);
    if (ask.op === 'route' || ask.op === 'mailboxes') return hasNoMailboxes;
    if (ask.op === 'stats') return hasNoMailboxes && this.#foreign.hasNoLetters(node);
    // Lists of tasks and schedules have a filter too.
    return 'filter' in ask && rowOf(ask).needs !== 'homes' && this.#foreign.hasNoLetters(node);
  }

  /** A local shard shuts down without dead letters. Once all shards have, the other nodes are told. */
  shardHasNoLetters(slot: number): void {
    this.#shardsWithoutLetters.add(slot);
    const { settings, sleepers } = this.#exchange;
    if (this.#shardsWithoutLetters.size + sleepers.size < settings.shards) return;
    for (const node of this.#connected.values()) this.#tell(node, { t: 'no-letters' });
  }

  /** A shard has started. */
  sync(slot: number): void {
    this.#shardsWithoutLetters.delete(slot);
  }

  /** Handles one fragment of another node's query or answer. Throws BAD_CONTROL. */
  arrived(node: RemoteNode, src: Uint8Array, start: number, end: number): void {
    this.#fragments.arrived(node, src, start, end);
  }

  #fromNode(node: RemoteNode, decode: () => unknown): void {
    const { slot, ref, ask, answer } = checked(decode);
    const envelope = { node: node.name, slot, ref, ask, answer };
    if (envelope.ask === null) this.parts.heard(envelope);
    const peer = envelope.ask === null ? this.#exchange.peers[slot] : this.#shardFor(envelope.ask);
    if (peer) this.#sendToShard(peer, envelope);
    else if (envelope.ask !== null) this.#sendToNode(node, { ...envelope, ask: null });
  }

  #sendToNode(node: RemoteNode, { slot, ref, ask, answer }: QueryEnvelope): void {
    const envelope = { slot, ref, ask, answer };
    this.#fragments.send(node, encodeWithPayload({ envelope }));
    this.#exchange.tick();
  }

  #sendToShard(peer: Peer, envelope: QueryEnvelope): void {
    peer.tell(encodeControlMessage({ t: 'query', envelope }));
    this.#exchange.tick();
  }

  /** Picks the shard that has the part or the quotas, or else any running shard. It prefers one that is not stalled. */
  #shardFor(ask: Query): Peer | undefined {
    const { peers, settings } = this.#exchange;
    if (ask.op === 'part') {
      const holder = peers['shard' in ask ? ask.shard : (this.#table.named(ask.mailbox)?.slot ?? -1)];
      return holder?.up ? holder : undefined;
    }
    if (isFor('quotas', ask)) return peers[QUOTA_SHARD]?.up ? peers[QUOTA_SHARD] : undefined;
    const up = peers.slice(0, settings.shards).filter((peer) => peer?.up) as Peer[];
    return up.find(({ answers }) => answers) ?? up[0];
  }
}

function tooOldFor({ name }: RemoteNode): FlowbusError {
  return new FlowbusError(
    'BROKER_TOO_OLD',
    `Node ${name} has the data, but is too old for this call. Upgrade it.`,
  );
}

/** Throws BAD_CONTROL unless `decode` returns a valid query or answer. */
function checked(decode: () => unknown): NodeQuery {
  try {
    const query = decode();
    if (!isNodeQuery(query)) throw new TypeError('The query has another shape.');
    return query as NodeQuery;
  } catch (cause) {
    throw new FlowbusError('BAD_CONTROL', undefined, { cause });
  }
}
