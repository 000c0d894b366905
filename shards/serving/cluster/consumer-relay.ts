/**
 * Relays consumers through the gateway, in both directions. Local agents consume from mailboxes on other
 * nodes, and remote consumers from mailboxes on this node. A local shard sees a remote consumer as a session
 * of the gateway, with its own sender number.
 */

import { type ErrorCode, FlowbusError } from '../../../lib/errors.js';
import { BatchReader, Found } from '../../../lib/wire/batch.js';
import { ACK_SIZE, DeliveryReader, isRepeated, NACK_HEADER } from '../../../lib/wire/delivery.js';
import {
  copyBytes,
  FIRST_BULK_LANE,
  FrameType,
  HEADER_SIZE,
  OFFSET_LANE,
  OFFSET_TOTAL,
  readU32,
  readU64,
  writeU32,
} from '../../../lib/wire/frame.js';
import { RecordKind } from '../../base/links/links.js';
import type { Strides } from '../../base/queues/chores.js';
import { type ConsumeSpec, nameOf } from '../../live/control/consume-spec.js';
import { ADRIFT } from '../../live/control/leaving.js';
import { type MailboxNotice, slotOfHandle } from '../../live/control/mailbox-notice.js';
import { type ControlMessage, encodeControlMessage } from '../../live/control/messages.js';
import { PendingRequests } from '../../live/control/pending-requests.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { Peer } from '../../live/routing/peer.js';
import {
  GIVE_BACK_SIZE,
  ROUND_SIZE,
  SESSION_PREFIX,
  writeGiveBack,
} from '../../stored/mailboxes/mailbox-records.js';
import type { MailboxTable } from '../../stored/mailboxes/mailbox-table.js';
import type { ForeignSenders } from './foreign-ids.js';
import type { ForeignMailboxes } from './foreign-mailboxes.js';
import type { NodeMessage, RelayWriter } from './node-messages.js';
import { type RemoteConsumer, RemoteConsumers } from './remote-consumers.js';
import { RemoteNode } from './remote-node.js';

/** Repeats a consume request at the local shard `slot`. */
export type AskAgain = (slot: number) => void;

/** A consume request that waits for its answer. */
interface Question {
  readonly ref: number;
  readonly tag: number;
  /** The answer goes back to this shard or remote consumer. */
  readonly from: Peer | RemoteConsumer;
  /** Present if a local shard was asked. */
  readonly askAgain?: AskAgain;
  /** Present if another node was asked. */
  readonly sent?: { readonly to: RemoteNode; readonly spec: ConsumeSpec };
}

/** `NodeMailboxes` describes each member. */
interface RelayHost {
  readonly table: Pick<MailboxTable, 'named'>;
  connected(node: string): RemoteNode | undefined;
  tell(node: RemoteNode, message: NodeMessage): void;
  learn(node: RemoteNode, notice: MailboxNotice): number | null;
  noticeOf(handle: number): MailboxNotice | null;
  settled(): Promise<void>;
}

export class ConsumerRelay {
  readonly #exchange: Exchange;
  readonly #foreign: ForeignMailboxes;
  readonly #mailboxes: RelayHost;
  readonly #out: RelayWriter;
  readonly #remote: RemoteConsumers;
  /** The limits on each connection bound this table. */
  readonly #questions: PendingRequests<Question, Peer | RemoteNode>;
  readonly #record = new Uint8Array(GIVE_BACK_SIZE);
  readonly #reader = new BatchReader();
  readonly #delivery = new DeliveryReader();

  constructor(
    exchange: Exchange,
    foreign: ForeignMailboxes,
    mailboxes: RelayHost,
    senders: ForeignSenders,
    out: RelayWriter,
  ) {
    this.#exchange = exchange;
    this.#foreign = foreign;
    this.#mailboxes = mailboxes;
    this.#out = out;
    this.#remote = new RemoteConsumers(exchange, senders);
    this.#questions = new PendingRequests((question, _reason, asked) => this.#failed(question, asked));
  }

  // Local agents.

  /**
   * Relays a consume request to `node`, which has the mailbox or will create it. `tag` is the consumer tag.
   */
  consume(from: Peer, ref: number, session: number, tag: number, spec: ConsumeSpec, node: string): void {
    const connected = this.#mailboxes.connected(node);
    if (connected === undefined) {
      const message = `The mailbox's node ${node} cannot be reached.`;
      this.refuse(from, ref, 'MAILBOX_UNAVAILABLE', message);
      return;
    }
    const question =
      ref === 0 ? 0 : this.#questions.add(connected, { ref, tag, from, sent: { to: connected, spec } });
    this.#mailboxes.tell(connected, { t: 'consume', ref: question, session, tag, spec });
  }

  /** Like `consume`, for a mailbox on the local shard `home`. */
  consumeHere(
    from: Peer,
    ref: number,
    session: number,
    tag: number,
    spec: ConsumeSpec,
    home: Peer,
    askAgain: AskAgain,
  ): void {
    if (!home.listening) {
      this.refuse(from, ref, 'MAILBOX_UNAVAILABLE', "The mailbox's shard is down.");
      return;
    }
    home.tell(
      encodeControlMessage({
        t: 'consume',
        ref: this.#questions.add(home, { ref, tag, from, askAgain }),
        session,
        tag,
        spec,
      }),
    );
  }

  /** Passes the answer of another node to the shard that asked. */
  answeredThere(node: RemoteNode, answer: NodeMessage & { t: 'consuming' }): void {
    const question = this.#questions.take(answer.ref, node);
    if (question === undefined) return;
    const { ref, tag, from } = question;
    if (!('tell' in from)) return;
    const { notice, code, message } = answer;
    if (notice === null) {
      this.refuse(from, ref, code, message);
      return;
    }
    const handle = this.#mailboxes.learn(node, notice);
    if (handle === null) {
      this.refuse(from, ref, 'LIMIT_REACHED', new FlowbusError('LIMIT_REACHED').message);
      return;
    }
    this.#mailboxes.settled().then(() => {
      from.tell(encodeControlMessage({ t: 'consuming', ref, handle, tag, code: null, message: '' }));
      this.#exchange.tick();
    });
  }

  /** A local agent stops consuming from a mailbox on another node. */
  leave(message: ControlMessage & { t: 'leave' }): void {
    const location = this.#foreign.reachable(message.handle);
    const node = location === undefined ? undefined : this.#mailboxes.connected(location.node);
    if (node !== undefined) this.#mailboxes.tell(node, { ...message, handle: location!.handle });
  }

  /** Relays the acks, nack or returned message of a local agent to the nodes of the mailboxes. */
  settle(kind: RecordKind, src: Uint8Array, start: number, end: number): void {
    const found = kind === RecordKind.acks ? ACK_SIZE : end - start - SESSION_PREFIX;
    for (let at = start + SESSION_PREFIX; at < end;) {
      const location = this.#foreign.reachable(readU32(src, at));
      const out = this.#out.bytes;
      copyBytes(src, start, start + SESSION_PREFIX, out, HEADER_SIZE);
      let to = HEADER_SIZE + SESSION_PREFIX;
      // Consecutive acks for the same shard of the same node share a record.
      for (; at < end; at += found, to += found) {
        const next = this.#foreign.reachable(readU32(src, at));
        if (next?.node !== location?.node || !isSameSlot(next?.handle, location?.handle)) break;
        copyBytes(src, at, at + found, out, to);
        if (next !== undefined) writeU32(out, to, next.handle);
      }
      const node = location === undefined ? undefined : this.#mailboxes.connected(location.node);
      if (node === undefined) continue;
      this.#out.seal(kind, 0, to);
      node.relay(out, to, null);
    }
  }

  /** Passes deliveries from another node to a local agent. */
  delivered(node: RemoteNode, src: Uint8Array, start: number, end: number): void {
    if (!this.#areDeliveries(src, start + SESSION_PREFIX, end - ROUND_SIZE)) {
      this.#exchange.countError('BAD_CONTROL');
      return;
    }
    const lane = src[start + SESSION_PREFIX + OFFSET_LANE] & 7;
    const engine = this.#exchange.whereabouts.engineOf(readU32(src, start));
    if (engine >= this.#exchange.settings.shards) return;
    if (this.#exchange.peers[engine]?.send(RecordKind.deliver, lane < FIRST_BULK_LANE, src, start, end))
      return;
    // The link to the shard is full. Return the whole record: only the other gateway can resolve its tags.
    const to = HEADER_SIZE + end - start;
    copyBytes(src, start, end, this.#out.bytes, HEADER_SIZE);
    this.#out.seal(RecordKind.giveBack, 0, to);
    node.relay(this.#out.bytes, to, null);
  }

  // Remote consumers.

  /**
   * An agent of `node` wants to consume from a mailbox on the local shard `home`. `handle` is 0 if the
   * mailbox has yet to be created.
   */
  welcome(
    node: RemoteNode,
    { ref, session, tag, spec }: NodeMessage & { t: 'consume' },
    home: Peer | null,
    handle: number,
    askAgain: AskAgain,
  ): void {
    const consumer = this.#remote.welcome(node, session, spec.consumer);
    if (consumer === null || !home?.listening) {
      const code = consumer === null ? 'LIMIT_REACHED' : 'MAILBOX_UNAVAILABLE';
      this.#answerNode(node, ref, null, code, new FlowbusError(code).message);
      if (consumer !== null) this.#forgetIdle(consumer);
      return;
    }
    consumer.isAgent ||= spec.of === undefined;
    if (handle !== 0) consumer.mailboxes.set(tag, handle);
    const question = this.#questions.add(home, { ref, tag, from: consumer, askAgain });
    consumer.questions++;
    home.tell(encodeControlMessage({ t: 'consume', ref: question, session: consumer.id.number, tag, spec }));
  }

  /** Passes the answer of a local shard to the shard or node that asked. */
  answered(peer: Peer, { ref, handle, code, message }: ControlMessage & { t: 'consuming' }): void {
    const question = this.#questions.take(ref, peer);
    if (question === undefined) return;
    const { from, tag } = question;
    if ('tell' in from) {
      from.tell(encodeControlMessage({ t: 'consuming', ref: question.ref, handle, tag, code, message }));
      return;
    }
    from.questions--;
    if (this.#remote.find(from.id.number) !== from) {
      // The consumer's node or shard was lost in the meantime. The agent may still work on its jobs, and come back.
      if (code === null) this.#remote.leave(from, handle, ADRIFT);
      return;
    }
    if (code === null && handle !== 0) from.mailboxes.set(tag, handle);
    else {
      // Success without a handle means that a copy was removed. The copy may have had other tags before.
      if (code === null) from.mailboxes.forget(from.mailboxes.get(tag) ?? 0);
      from.mailboxes.delete(tag);
      this.#forgetIdle(from);
    }
    const notice = code === null ? this.#mailboxes.noticeOf(handle) : null;
    this.#answerNode(from.node, question.ref, notice, code, message);
  }

  /** A local shard has named another one for the mailbox. */
  askElsewhere(peer: Peer, { ref, slot }: ControlMessage & { t: 'consume-there' }): void {
    const question = this.#questions.take(ref, peer);
    if (question === undefined) return;
    const { from, tag, askAgain } = question;
    if (!('tell' in from)) {
      from.questions--;
      // The consumer's node or shard was lost in the meantime.
      if (this.#remote.find(from.id.number) !== from) return;
      from.mailboxes.delete(tag);
      this.#forgetIdle(from);
    }
    askAgain?.(slot);
  }

  left(node: RemoteNode, message: NodeMessage & { t: 'leave' }): void {
    const { session, handle } = message;
    const consumer = this.#remote.of(node, session);
    if (consumer === undefined) return;
    consumer.mailboxes.forget(handle);
    this.#remote.leave(consumer, handle, message);
    this.#forgetIdle(consumer);
  }

  /** Passes deliveries from a local shard to a remote consumer. */
  deliver(peer: Peer, src: Uint8Array, start: number, end: number): void {
    const consumer = this.#remote.find(readU32(src, start));
    if (consumer === undefined) return;
    const out = this.#out.bytes;
    copyBytes(src, start, end, out, HEADER_SIZE);
    writeU32(out, HEADER_SIZE, consumer.session);
    const lane = src[start + SESSION_PREFIX + OFFSET_LANE] & 7;
    const to = HEADER_SIZE + end - start;
    this.#out.seal(RecordKind.deliver, lane, to);
    if (!consumer.node.relay(out, to, lane)) this.#giveBack(peer, consumer, src, start, end);
  }

  /** Returns deliveries to their mailbox that were shed on the way to `node`, or on that node. */
  shed(node: RemoteNode, src: Uint8Array, start: number, end: number): void {
    const consumer = this.#remote.of(node, readU32(src, start));
    const handle = consumer?.mailboxes.get(readU32(src, start + SESSION_PREFIX + HEADER_SIZE));
    const peer = handle === undefined ? null : this.#exchange.peers[slotOfHandle(handle)];
    if (consumer !== undefined && peer != null) this.#giveBack(peer, consumer, src, start, end);
  }

  /**
   * Handles the acks, nack or returned message of an agent of `node`, or whole deliveries that its gateway
   * returns. This may modify `src[start, end)`.
   */
  settled(node: RemoteNode, kind: RecordKind, src: Uint8Array, start: number, end: number): void {
    if (end - start < sizeOf(kind)) return;
    if (kind === RecordKind.giveBack && end - start > GIVE_BACK_SIZE) {
      if (this.#areDeliveries(src, start + SESSION_PREFIX, end - ROUND_SIZE))
        this.shed(node, src, start, end);
      return;
    }
    const consumer = this.#remote.of(node, readU32(src, start));
    if (consumer === undefined) return;
    writeU32(src, start, consumer.id.number);
    const slot = slotOfHandle(readU32(src, start + SESSION_PREFIX));
    if (slot < this.#exchange.settings.shards) this.#exchange.peers[slot]?.send(kind, true, src, start, end);
  }

  /** The circuit breaker of a remote consumer has changed. */
  breaker({ session, change }: ControlMessage & { t: 'breaker' }): void {
    const consumer = this.#remote.find(session);
    if (consumer !== undefined)
      this.#mailboxes.tell(consumer.node, { t: 'breaker', session: consumer.session, change });
  }

  /** Passes a recall to a remote consumer. */
  recall({ session, recall }: ControlMessage & { t: 'recall' }): void {
    const consumer = this.#remote.find(session);
    if (consumer !== undefined)
      this.#mailboxes.tell(consumer.node, { t: 'recall', session: consumer.session, recall });
  }

  /** Passes a message from a mailbox on another node to a local agent. */
  told(message: ControlMessage & { t: 'breaker' | 'recall' }): void {
    const { peers, whereabouts } = this.#exchange;
    peers[whereabouts.engineOf(message.session)]?.tell(encodeControlMessage(message));
    this.#exchange.tick();
  }

  /** Lets the shards repeat their agents' requests that wait for a failing node, although the mailbox lives elsewhere now. */
  *redirectStranded(): Strides {
    for (const [question, { ref, tag, from, sent }] of this.#questions) {
      if (sent?.to.isFailing && sent.spec.of === undefined && 'tell' in from) {
        const home = this.#mailboxes.table.named(nameOf(sent.spec));
        if (home !== undefined && home.notice.node !== sent.to.name) {
          this.#questions.take(question);
          from.tell(encodeControlMessage({ t: 'consume-there', ref, tag, slot: home.slot }));
        }
      }
      yield;
    }
  }

  nodeLost(node: RemoteNode): void {
    this.#remote.nodeLost(node);
    this.#questions.lost(node);
  }

  /** A local shard has died. */
  shardLost(peer: Peer): void {
    for (const [ref, { from }] of this.#questions) if (from === peer) this.#questions.take(ref);
    this.#questions.lost(peer);
  }

  /** A shard of `node` has died, and its agents are gone. */
  engineLost(node: RemoteNode, slot: number): void {
    this.#remote.engineLost(node, slot);
  }

  /** Whether `src[start, end)` holds only valid deliver frames. They go on to an agent unchanged. */
  #areDeliveries(src: Uint8Array, start: number, end: number): boolean {
    const reader = this.#reader;
    reader.open(src, start, Math.max(start, end), this.#exchange.settings.maxPayload);
    let frames = 0;
    for (let found = reader.next(); found !== Found.end; found = reader.next(), frames++) {
      if (found !== Found.frame || reader.type !== FrameType.deliver) return false;
      if (!this.#delivery.read(src, reader.payloadStart, reader.end)) return false;
    }
    return frames > 0;
  }

  #forgetIdle(consumer: RemoteConsumer): void {
    if (consumer.mailboxes.size === 0 && consumer.questions === 0) this.#remote.forget(consumer);
  }

  /**
   * Returns the deliveries in a record to their mailbox. The last one goes first, because the mailbox puts
   * each returned message at the front.
   */
  #giveBack(peer: Peer, consumer: RemoteConsumer, src: Uint8Array, start: number, end: number): void {
    const frames: number[] = [];
    for (let at = start + SESSION_PREFIX; at < end - ROUND_SIZE; at += readU32(src, at + OFFSET_TOTAL))
      frames.push(at + HEADER_SIZE);
    const round = readU32(src, end - ROUND_SIZE);
    for (const at of frames.reverse()) {
      const tag = readU32(src, at);
      const handle = consumer.mailboxes.get(tag) ?? tag;
      writeGiveBack(
        this.#record,
        consumer.id.number,
        handle,
        readU64(src, at + 4),
        isRepeated(src, at),
        round,
      );
      peer.send(RecordKind.giveBack, true, this.#record, 0, GIVE_BACK_SIZE);
    }
  }

  #failed({ from, ref: theirs }: Question, asked: Peer | RemoteNode): void {
    const message =
      asked instanceof RemoteNode
        ? `The connection to the mailbox's node ${asked.name} has ended.`
        : "The mailbox's shard is down.";
    if ('tell' in from) this.refuse(from, theirs, 'MAILBOX_UNAVAILABLE', message);
    // The connection of a consumer that was lost meanwhile may have ended, and would keep the answer for ever.
    else if (this.#remote.find(from.id.number) === from) {
      from.questions--;
      this.#answerNode(from.node, theirs, null, 'MAILBOX_UNAVAILABLE', message);
      this.#forgetIdle(from);
    }
  }

  /** Tells a local shard that its consume request has failed. */
  refuse(peer: Peer, ref: number, code: string | null, message: string): void {
    peer.tell(
      encodeControlMessage({
        t: 'consuming',
        ref,
        handle: 0,
        tag: 0,
        code: code ?? 'MAILBOX_UNAVAILABLE',
        message,
      }),
    );
    this.#exchange.tick();
  }

  #answerNode(
    node: RemoteNode,
    ref: number,
    notice: MailboxNotice | null,
    code: string | null,
    message: string,
  ): void {
    if (ref !== 0)
      this.#mailboxes.tell(node, { t: 'consuming', ref, notice, code: code as ErrorCode | null, message });
  }
}

function isSameSlot(a: number | undefined, b: number | undefined): boolean {
  return a === undefined || b === undefined ? a === b : slotOfHandle(a) === slotOfHandle(b);
}

/** The size of the shortest valid record of this kind. */
function sizeOf(kind: RecordKind): number {
  if (kind === RecordKind.giveBack) return GIVE_BACK_SIZE;
  return SESSION_PREFIX + (kind === RecordKind.nack ? NACK_HEADER : ACK_SIZE);
}
