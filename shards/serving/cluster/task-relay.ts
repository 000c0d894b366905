/**
 * Relays the calls of tasks and their replies through the gateway. A compact record is passed on as it is, with another
 * node in its envelope. The gateway decodes a record only to validate it, or to refuse it.
 */
import { FlowbusError } from '../../../lib/errors.js';
import { areLabelledPieces, arePieces } from '../../../lib/wire/pieces.js';
import { RecordKind } from '../../base/links/links.js';
import { taskMessage } from '../../live/control/queries/tasks.js';
import { bytes } from '../../live/control/shape.js';
import {
  encodeTaskMessage,
  nodeOfTaskRecord,
  readdressed,
  staysOpen,
  type TaskMessage,
  UNREACHABLE,
  viewTaskMessage,
} from '../../live/control/task-messages.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Peer } from '../../live/routing/peer.js';
import type { MailboxTable } from '../../stored/mailboxes/mailbox-table.js';
import { Fragments } from './fragments.js';
import type { RelayWriter } from './node-messages.js';
import type { RemoteNode } from './remote-node.js';

/** If this many bytes of control frames wait for a node, nothing more is sent to it. */
const MAX_WAITING = 6 * 1024 * 1024;
/** Parts stop earlier, so that they never crowd out a call or its answer. */
const MAX_WAITING_FOR_PARTS = 4 * 1024 * 1024;

const TOO_BUSY = {
  t: 'failed',
  code: 'OVERLOADED',
  message: 'Too many parts wait for another node.',
} as const;

const isTaskMessage = taskMessage(bytes);

export class TaskRelay {
  readonly #exchange: Exchange;
  readonly #connected: ReadonlyMap<string, RemoteNode>;
  readonly #table: MailboxTable;
  readonly #fragments: Fragments;

  constructor(
    exchange: Exchange,
    connected: ReadonlyMap<string, RemoteNode>,
    table: MailboxTable,
    out: RelayWriter,
  ) {
    this.#exchange = exchange;
    this.#connected = connected;
    this.#table = table;
    this.#fragments = new Fragments(
      RecordKind.task,
      out,
      exchange.settings.maxPayload,
      this.#fromNode.bind(this),
    );
  }

  /** Passes the record of a local shard on to its node. */
  send(peer: Peer, src: Uint8Array, start: number, end: number): void {
    const node = this.#connected.get(nodeOfTaskRecord(src, start, end)!);
    const waiting = node?.protocol ? node.session.lanes.control.bytes : Number.POSITIVE_INFINITY;
    if (waiting < MAX_WAITING_FOR_PARTS && this.#passOn(node!, src, start, end)) return;
    const message = viewTaskMessage(src, start, end);
    const { t } = message.content;
    // The home fetches a payload that has not come with its call.
    if (t === 'carry') return;
    if (node !== undefined && t === 'part') {
      this.#toNode(node, encodeTaskMessage({ ...message, node: null, content: TOO_BUSY }));
      return;
    }
    if (waiting < MAX_WAITING && this.#passOn(node!, src, start, end)) return;
    // A busy connection only drops pieces. Their read stays open.
    if (node !== undefined && t === 'pieces') return;
    const refusal = refusalOf(message);
    if (refusal !== null) toShard(peer, encodeTaskMessage(refusal));
  }

  /** Handles one fragment from another node. Throws BAD_CONTROL. */
  arrived(node: RemoteNode, src: Uint8Array, start: number, end: number): void {
    this.#fragments.arrived(node, src, start, end);
  }

  #fromNode(node: RemoteNode, src: Uint8Array, start: number, end: number): void {
    const message = checked(src, start, end);
    const record = readdressed(node.name, src, start, end);
    const { slot, content } = message;
    const { peers, settings } = this.#exchange;
    if (content.t === 'stop') {
      // A `stop` names no mailbox, so it goes to every shard. Only the one that has the read acts on it.
      for (const peer of peers.slice(0, settings.shards)) toShard(peer, record);
      return;
    }
    const mailbox =
      'query' in content ? content.query.mailbox : 'mailbox' in content ? content.mailbox : null;
    const peer = peers[mailbox === null ? slot : (this.#table.named(mailbox)?.slot ?? -1)];
    if (peer?.up && toShard(peer, record)) return;
    const refusal = refusalOf(message);
    if (refusal !== null) this.#toNode(node, encodeTaskMessage({ ...refusal, node: null }));
  }

  #passOn(node: RemoteNode, src: Uint8Array, start: number, end: number): boolean {
    return this.#toNode(node, readdressed(null, src, start, end));
  }

  #toNode(node: RemoteNode, record: Uint8Array | null): boolean {
    if (record === null) return false;
    this.#fragments.send(node, record);
    return true;
  }
}

function toShard(peer: Peer | null, record: Uint8Array | null): boolean {
  return peer !== null && record !== null && peer.send(RecordKind.task, true, record, 0, record.length);
}

/** What the sender of a message hears if it cannot be passed on. */
function refusalOf(message: TaskMessage): TaskMessage | null {
  if (message.content.t === 'call' || message.content.t === 'fetch')
    return { ...message, content: UNREACHABLE };
  return staysOpen(message.content) ? { ...message, content: { t: 'stop' } } : null;
}

function checked(src: Uint8Array, start: number, end: number): TaskMessage {
  try {
    const message = viewTaskMessage(src, start, end);
    if (!isTaskMessage(message)) throw new TypeError('The record has another shape.');
    const { content } = message;
    const isWhole =
      content.t === 'pieces'
        ? arePieces(content.packed)
        : content.t !== 'write' || areLabelledPieces(content.query.call.body.data);
    if (!isWhole) throw new TypeError('A piece is malformed.');
    return message;
  } catch (cause) {
    throw new FlowbusError('BAD_CONTROL', undefined, { cause });
  }
}
