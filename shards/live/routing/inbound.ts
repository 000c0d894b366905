/** Reads the links from other engines: messages for this engine's subscribers, and control messages. */

import { decodeTopic, isAddress, REPLY_PREFIX } from '../../../lib/topics/topic.js';
import { BatchReader, Found } from '../../../lib/wire/batch.js';
import { checksumSeed } from '../../../lib/wire/checksum.js';
import {
  copyOf,
  FrameType,
  HEADER_SIZE,
  OFFSET_SENDER,
  OFFSET_TOPIC_ID,
  OFFSET_TOPIC_LENGTH,
  OFFSET_TOTAL,
  readU24,
  readU32,
  writeU24,
  writeU32,
} from '../../../lib/wire/frame.js';
import { readUtf8 } from '../../../lib/wire/text.js';
import { spellOut } from '../../../lib/wire/writer.js';
import { type LinkReader, type Links, RecordKind } from '../../base/links/links.js';
import type { Strides } from '../../base/queues/chores.js';
import { C } from '../../base/telemetry/counters.js';
import { Reason } from '../../base/telemetry/ledger.js';
import {
  type ControlMessage,
  decodeControlMessage,
  encodeControlMessage,
  type Reset,
} from '../control/messages.js';
import type { Cuts } from './cuts.js';
import { WORK_PER_CLOCK_READ } from './cycle.js';
import type { EarlyValue, Exchange } from './exchange.js';
import { HeardIds, type HeardTopic } from './heard-ids.js';
import type { Interest } from './interest.js';
import { OFFSET_STEP } from './offsets.js';
import type { Peer } from './peer.js';
import type { Route } from './route.js';
import { pathOf, Run } from './run.js';
import type { SenderId } from './sender-ids.js';

/** An arriving last value is `due` for delivery, `waits` for older ones, or was `given` from the log before. */
export type ValueState = 'due' | 'waits' | 'given';

/** The input that a shard and the gateway handle differently. */
export interface ControlHandler {
  readonly cuts: Cuts;
  heard(peer: Peer, message: ControlMessage): void;
  /** Handles a record about mailboxes. */
  record(peer: Peer, kind: RecordKind, src: Uint8Array, start: number, end: number): void;
  /** See `ValueOrder.arrives`. */
  arrives(topic: string, from: SenderId, src: Uint8Array, start: number): ValueState;
  /** A last value has arrived. Returns true if the engine has passed it on itself. */
  retained(run: Run): boolean;
  /** Sends a newly started peer all it must know, other than subscriptions. */
  sync(peer: Peer): Strides;
  /** The peer has sent its whole state. */
  up(peer: Peer): void;
  /** The peer's process has ended or restarted. */
  lost(slot: number): void;
}

/** The receiving end of one path of a peer's link. */
class InboundPath {
  /** The topic ids and sender numbers that the peer has announced on this path. */
  readonly ids: HeardIds;
  /** Each path owns a run, because delivering a last value can make this engine read another path ahead. */
  readonly run: Run;
  /** The peer has noticed this process. Earlier records were meant for its predecessor. */
  isLive = false;
  /** The history offset of the next messages, or 0. */
  nextOffset = 0;

  constructor(exchange: Exchange, slot: number, isUrgent: boolean) {
    this.ids = new HeardIds(exchange, slot);
    this.run = new Run(pathOf(slot, isUrgent));
  }
}

export class Inbound implements LinkReader {
  readonly #exchange: Exchange;
  readonly #interest: Interest;
  readonly #handler: ControlHandler;
  readonly #incarnation: number;
  readonly #reader = new BatchReader();
  /** Two for each peer, see `pathOf`. */
  readonly #paths: InboundPath[] = [];
  /** For each peer, the last incarnation that greeted on the urgent path, and that reset the bulk path. */
  readonly #greeted: number[] = [];
  readonly #bulkResets: number[] = [];
  /** For each peer, the last incarnation that has ended. */
  readonly #ended: number[] = [];
  /** For each peer, the chore that sends it this engine's state. */
  readonly #syncs: (Strides | undefined)[] = [];
  /** The peers that have this engine's whole state, and still wait for its `synced`. */
  readonly #owedSynced = new Set<Peer>();
  /** Room to rewrite a frame whose topic has no id here. */
  readonly #spelled: Uint8Array;
  /** The next record is the first of its batch. */
  #begins = true;
  /** When messages of another shard were last read (monotonic ms). Other nodes keep sending during a drain. */
  lastFrames = 0;

  constructor(exchange: Exchange, interest: Interest, handler: ControlHandler, incarnation: number) {
    this.#exchange = exchange;
    this.#interest = interest;
    this.#handler = handler;
    this.#incarnation = incarnation;
    this.#spelled = new Uint8Array(exchange.settings.maxPayload);
  }

  // Messages.

  onRecord(
    from: number,
    urgent: boolean,
    kind: RecordKind,
    stamp: number,
    src: Uint8Array,
    start: number,
    end: number,
  ): boolean {
    const peer = this.#exchange.peers[from];
    if (peer == null) return true;
    if (this.#begins) {
      this.#begins = false;
      this.#exchange.tick('reading from other shards');
    }
    const path = this.#path(from, urgent);
    if (kind === RecordKind.frames) {
      path.run.stamp = stamp;
      if (!this.#readFrames(from, urgent, src, start, end)) return false;
      this.#exchange.counters[C.linkBytesIn] += end - start;
      path.run.weight = 0;
    } else if (kind === RecordKind.timing) {
      NUMBER_BYTES.set(src.subarray(start, end));
      path.run.origin = NUMBER[0];
      // A small integer keeps the field cheap for the runs that are not timed.
      path.run.weight = NUMBER[1] | 0;
    } else if (kind === RecordKind.offset) {
      NUMBER_BYTES.set(src.subarray(start, end));
      path.nextOffset = NUMBER[0];
    } else if (kind === RecordKind.reset)
      this.#reset(peer, urgent, decodeControlMessage<Reset>(src, start, end));
    // Until the peer has noticed this process, its records are meant for the predecessor and out of date.
    else if (!path.isLive) return true;
    else if (kind === RecordKind.control)
      this.#onControl(peer, urgent, decodeControlMessage<ControlMessage>(src, start, end));
    else this.#handler.record(peer, kind, src, start, end);
    return true;
  }

  isClockDue(): boolean {
    return this.#exchange.cycle.isClockDue();
  }

  /** The next record is the first of its batch. */
  begin(): void {
    this.#begins = true;
  }

  onBatchEnd(): void {
    this.#begins = true;
    this.#exchange.retry();
    this.#exchange.endCycle();
  }

  /**
   * Reads a record that holds one announcement, or messages of one lane and sender. The messages have one
   * topic, unless all their topics have ids. Returns false if the record must wait.
   */
  #readFrames(slot: number, urgent: boolean, src: Uint8Array, start: number, end: number): boolean {
    const exchange = this.#exchange;
    const reader = this.#reader;
    const path = this.#path(slot, urgent);
    if (slot < exchange.settings.shards) this.lastFrames = exchange.now;
    reader.open(src, start, end, end - start);
    if (reader.next() !== Found.frame) exchange.counters[C.protocolErrors]++;
    else if (reader.type === FrameType.publish) return this.#readMessages(path, src, start, end);
    else if (reader.type === FrameType.topic) {
      const text = decodeTopic(src, reader.topicStart, reader.extensionsStart);
      if (text !== null) path.ids.learnTopic(reader.topicId, text);
    } else if (reader.type === FrameType.sender) {
      const text = decodeTopic(src, reader.payloadStart, reader.end);
      if (text !== null) path.ids.learnSender(reader.sender, text, this.#path(slot, !urgent).ids);
    }
    return true;
  }

  #readMessages(path: InboundPath, src: Uint8Array, start: number, end: number): boolean {
    const { ids, run } = path;
    const from = ids.sender(this.#reader.sender);
    if (!path.isLive || from === undefined)
      this.#drop(ids, path.isLive ? Reason.invalid : Reason.shardDown, src, start, end);
    else {
      run.open(from, src, start, end).offset = path.nextOffset;
      const state = run.isRetained ? this.#valueArrives(ids, run) : 'due';
      if (state === 'waits') return false;
      if (state === 'due') this.#route(ids, run);
    }
    path.nextOffset = 0;
    return true;
  }

  /**
   * Splits the frames of `run` into runs that have the same subscribers here, and delivers each. It also
   * replaces the peer's topic ids and sender number by ours. The peer has checked the headers already.
   */
  #route(ids: HeardIds, run: Run): void {
    const exchange = this.#exchange;
    const { from, bytes, start, end, lane, offset } = run;
    if (readU32(bytes, start + OFFSET_TOPIC_ID) === 0) {
      this.#deliverSpelled(run);
      return;
    }
    let theirId = 0;
    let topic: HeardTopic | undefined;
    let nextOffset = offset;
    let begin = start;
    let frames = 0;
    let at = start;
    while (at < end) {
      const total = readU32(bytes, at + OFFSET_TOTAL);
      if (total < HEADER_SIZE || at + total > end) {
        exchange.counters[C.protocolErrors]++;
        break;
      }
      const id = readU32(bytes, at + OFFSET_TOPIC_ID);
      if (id !== theirId) {
        const previous = topic;
        theirId = id;
        topic = ids.topic(id);
        if (frames !== 0 && (!topic?.id || !exchange.joins(previous!.id!, topic.id, lane, false))) {
          run.open(from, bytes, begin, at, frames).offset = offset;
          this.#deliver(previous!.route(exchange), run.setTopicId(previous!.id!));
          begin = at;
          frames = 0;
        }
      }
      if (topic?.id) {
        writeU32(bytes, at + OFFSET_TOPIC_ID, topic.id.id);
        writeU24(bytes, at + OFFSET_SENDER, from.number);
        frames++;
      } else {
        run.open(from, bytes, at, at + total).offset = nextOffset;
        if (topic === undefined) this.#drop(ids, Reason.invalid, bytes, at, at + total);
        else this.#spellOut(topic, run);
        // A record with an offset has only one topic, so all its frames come this way.
        if (nextOffset !== 0) nextOffset += OFFSET_STEP;
        begin = at + total;
      }
      at += total;
    }
    if (frames === 0) return;
    run.open(from, bytes, begin, at, frames).offset = offset;
    this.#deliver(topic!.route(exchange), run.setTopicId(topic!.id!));
  }

  #deliver(route: Route, run: Run): void {
    const exchange = this.#exchange;
    exchange.counters[C.linkFramesIn] += run.frames;
    if (run.isRetained) {
      if (this.#handler.retained(run)) return;
      exchange.valueComes(route, run.topic, run.lane);
    }
    // The addressed agent has left, or has moved to another engine.
    if (route.sessions.length === 0 && route.mailboxes.length === 0 && isAddress(run.topic))
      exchange.traffic.dropped(run.bytes, run.start, Reason.noAgent, run.frames);
    exchange.deliver(route, run);
    run.weight = 0;
  }

  /** Delivers one frame that spells its topic out. */
  #deliverSpelled(run: Run): void {
    const exchange = this.#exchange;
    const text = spelledTopic(run.bytes, run.start);
    if (text === null) {
      exchange.traffic.droppedOn('', Reason.invalid, 1);
      return;
    }
    run.setTopic(text, text.startsWith(REPLY_PREFIX) ? null : exchange.topic(text));
    writeU24(run.bytes, run.start + OFFSET_SENDER, run.from.number);
    this.#deliver(exchange.routeFor(run), run);
  }

  /** This engine has no id left for the frame's topic. Spells the topic out in a copy, and delivers that. */
  #spellOut(topic: HeardTopic, run: Run): void {
    const { from, bytes, start, end, offset } = run;
    const size = spellOut(this.#spelled, bytes, start, end, topic.bytes, checksumSeed(from.text, topic.text));
    if (size === 0) {
      this.#exchange.traffic.droppedOn(topic.text, Reason.tooLarge, 1);
      return;
    }
    run.open(from, this.#spelled, 0, size).offset = offset;
    this.#deliverSpelled(run);
  }

  #valueArrives(ids: HeardIds, { from, bytes, start }: Run): ValueState {
    const id = readU32(bytes, start + OFFSET_TOPIC_ID);
    const topic = id === 0 ? spelledTopic(bytes, start) : (ids.topic(id)?.text ?? null);
    return topic === null ? 'due' : this.#handler.arrives(topic, from, bytes, start);
  }

  /** Delivers a last value that another engine has sent, before its link brings it. */
  deliverEarly(topic: string, value: EarlyValue): void {
    const { slot, bytes } = value;
    const frame = copyOf(bytes, value.topicEnd, bytes.length);
    const number = readU24(frame, OFFSET_SENDER);
    // The engine may have restarted since, and its path may use these numbers for others.
    const ids = new HeardIds(this.#exchange, slot);
    ids.learnTopic(readU32(frame, OFFSET_TOPIC_ID), topic);
    ids.learnSender(number, readUtf8(bytes, 0, value.senderEnd), this.#path(slot, value.isUrgent).ids);
    const from = ids.sender(number);
    if (from === undefined) this.#exchange.traffic.droppedOn(topic, Reason.invalid, 1);
    else {
      // The path's own run may be in use: a later value on it may have caused this call.
      const run = new Run(pathOf(slot, value.isUrgent)).open(from, frame, 0, frame.length);
      run.stamp = Math.floor(value.time) >>> 0;
      run.offset = value.offset;
      this.#route(ids, run);
    }
    ids.clear();
  }

  #path(slot: number, urgent: boolean): InboundPath {
    const index = pathOf(slot, urgent);
    this.#paths[index] ??= new InboundPath(this.#exchange, slot, urgent);
    return this.#paths[index];
  }

  /** Counts frames as lost. They still have the peer's topic ids. */
  #drop(ids: HeardIds, reason: Reason, src: Uint8Array, start: number, end: number): void {
    for (let at = start; at < end;) {
      const total = readU32(src, at + OFFSET_TOTAL);
      if (total < HEADER_SIZE) return;
      const isSpelled = src[at + OFFSET_TOPIC_LENGTH] !== 0;
      const text = isSpelled ? spelledTopic(src, at) : ids.topic(readU32(src, at + OFFSET_TOPIC_ID))?.text;
      this.#exchange.traffic.droppedOn(text ?? '', reason, 1);
      at += total;
    }
  }

  // Control messages.

  #onControl(peer: Peer, urgent: boolean, message: ControlMessage): void {
    // A message of a hundred bytes can start a chore, whose first strides take a millisecond.
    this.#exchange.cycle.work += WORK_PER_CLOCK_READ;
    switch (message.t) {
      case 'agent':
        if (peer !== this.#exchange.gateway) this.#exchange.whereabouts.note(message.record);
        this.#handler.heard(peer, message);
        break;
      case 'mark':
        this.#handler.cuts.heard(peer.slot, urgent, message);
        break;
      case 'interest':
        this.#interest.heard(peer, message.add, message.remove);
        break;
      case 'synced':
        this.#handler.up(peer);
        this.#exchange.sleepers.runIfReady(peer.slot);
        break;
      case 'barrier':
        peer.tell(encodeControlMessage({ t: 'applied', n: message.n }));
        break;
      case 'applied':
        this.#interest.applied(message.n, peer.slot);
        break;
      case 'hold': {
        const from = this.#exchange.senders.find(message.sender);
        if (from !== undefined) peer.holding.add(from, message.topic);
        break;
      }
      case 'release': {
        const from = this.#exchange.senders.find(message.sender);
        if (from !== undefined) peer.holding.remove(from, message.topic);
        break;
      }
      case 'finished':
        peer.unfinished--;
        break;
      case 'lost':
        for (const [topic, frames] of message.topics) {
          const { sessions, skipping } = this.#exchange.route(topic);
          for (const session of sessions) session.queue.missing(frames);
          for (const { session } of skipping) session.queue.missing(frames);
        }
        break;
      default:
        this.#handler.heard(peer, message);
    }
  }

  // Peers that start and stop.

  /**
   * Tells the peers that this process starts with no state. This must be the first record on both paths. A
   * sleeping shard will greet by itself.
   */
  greet(): void {
    const { peers, sleepers } = this.#exchange;
    const bytes = encodeControlMessage({ incarnation: this.#incarnation, answer: false });
    for (const peer of peers) {
      if (peer === null || sleepers.has(peer.slot)) continue;
      peer.reset(true, bytes);
      peer.reset(false, bytes);
    }
  }

  /** This incarnation of the peer has ended. Reads its last records from `links`, and then forgets it. */
  peerDown(links: Links, peer: Peer, incarnation: number, onForgotten?: () => void): void {
    // Its successor may have greeted already, or may do so among these records.
    const isCurrent = (): boolean => incarnation >= peer.incarnation;
    peer.isDead = isCurrent();
    links.drain(peer.slot, () => {
      this.#exchange.tick('the loss of a shard');
      peer.isDead = false;
      if (isCurrent()) {
        this.#ended[peer.slot] = incarnation;
        this.#forget(peer);
      }
      onForgotten?.();
    });
  }

  /**
   * The shards that never greeted, or whose last process ended before it did. A restarting or sleeping
   * shard is not listed. A shard that was woken in vain is.
   */
  missingShards(): number[] {
    const { peers, settings, sleepers } = this.#exchange;
    return peers
      .slice(0, settings.shards)
      .flatMap((peer) =>
        peer !== null && peer.incarnation < (this.#ended[peer.slot] ?? 1) ? [peer.slot] : [],
      )
      .filter((slot) => !sleepers.has(slot) || this.#ended[slot] !== undefined);
  }

  #reset(peer: Peer, urgent: boolean, { incarnation, answer }: Reset): void {
    const { slot } = peer;
    // Earlier announcements on this path came from another process, or were meant for one.
    this.#path(slot, urgent).ids.clear();
    // An answer counts too: a predecessor of this process may have read the greeting before it.
    if (!urgent) this.#bulkResets[slot] = incarnation;
    if (answer) this.#noticed(peer, urgent, incarnation);
    else if (urgent) {
      // The peer starts with no state. Forget its predecessor, and all that we announced to it. A shard that
      // slept until now has no predecessor.
      if (!this.#exchange.sleepers.greeted(slot)) this.#forget(peer);
      this.#greeted[slot] = incarnation;
      this.#welcome(peer, true, incarnation);
      if (this.#bulkResets[slot] === incarnation) this.#welcome(peer, false, incarnation);
    }
    // The two paths have no common order. Answer only after the urgent greeting, which would discard the answer.
    else if (this.#greeted[slot] === incarnation) this.#welcome(peer, false, incarnation);
  }

  #welcome(peer: Peer, urgent: boolean, incarnation: number): void {
    peer.forgetKnown(urgent);
    peer.reset(urgent, encodeControlMessage({ incarnation: this.#incarnation, answer: true }));
    this.#noticed(peer, urgent, incarnation);
  }

  #noticed(peer: Peer, urgent: boolean, incarnation: number): void {
    peer.incarnation = incarnation;
    this.#path(peer.slot, urgent).isLive = true;
    if (urgent) this.#sync(peer);
    else this.#endSync(peer);
  }

  #sync(peer: Peer): void {
    peer.listening = true;
    this.#syncs[peer.slot]?.return();
    this.#owedSynced.delete(peer);
    const strides = this.#tellEverything(peer);
    this.#syncs[peer.slot] = strides;
    this.#exchange.chores.start('informing a new shard', strides);
  }

  *#tellEverything(peer: Peer): Strides {
    yield* this.#interest.sync(peer, this.#handler.sync(peer));
    this.#owedSynced.add(peer);
    this.#endSync(peer);
  }

  /** `synced` lets the peer take agents. It waits for the bulk path, or those agents would miss messages. */
  #endSync(peer: Peer): void {
    if (this.#path(peer.slot, false).isLive && this.#owedSynced.delete(peer))
      peer.tell(encodeControlMessage({ t: 'synced' }));
  }

  #forget(peer: Peer): void {
    this.#syncs[peer.slot]?.return();
    this.#owedSynced.delete(peer);
    this.#interest.forget(peer);
    for (const urgent of [true, false]) this.#path(peer.slot, urgent).isLive = false;
    peer.lost();
    this.#handler.lost(peer.slot);
    this.#handler.cuts.lost(peer.slot);
    this.#exchange.whereabouts.lost(peer.slot);
  }
}

/** Turns the bytes of an offset or timing record into numbers. */
const NUMBER = new Float64Array(2);
const NUMBER_BYTES = new Uint8Array(NUMBER.buffer);

function spelledTopic(bytes: Uint8Array, start: number): string | null {
  return decodeTopic(bytes, start + HEADER_SIZE, start + HEADER_SIZE + bytes[start + OFFSET_TOPIC_LENGTH]);
}
