/**
 * Relays assured messages through the gateway. They go from a local shard to the nodes of their mailboxes, or
 * from another node to a local shard. The answers travel back the same way. Every message gets exactly one
 * answer, even if a connection or a process is lost.
 */

import type { ErrorCode } from '../../../lib/errors.js';
import { decodeTopic, publishProblem } from '../../../lib/topics/topic.js';
import { BatchReader, Found } from '../../../lib/wire/batch.js';
import { DELIVERY_MARGIN } from '../../../lib/wire/delivery.js';
import { EXTENSION_FLAGS, Extensions } from '../../../lib/wire/extensions.js';
import {
  copyBytes,
  FIRST_BULK_LANE,
  FrameType,
  HEADER_SIZE,
  OFFSET_LANE,
  OFFSET_TOTAL,
  readU32,
  writeU32,
} from '../../../lib/wire/frame.js';
import { isUtf8 } from '../../../lib/wire/text.js';
import { RecordKind } from '../../base/links/links.js';
import type { Strides } from '../../base/queues/chores.js';
import { handleOf, numberOfHandle, slotOfHandle } from '../../live/control/mailbox-notice.js';
import type { Exchange } from '../../live/routing/exchange.js';
import { MAX_RUN } from '../../stored/mailboxes/assured-run.js';
import {
  copyAssuredHeader,
  frameOfAssured,
  mailboxesOfAssured,
  mailboxOfAssured,
  nameMailbox,
  namesOfAssured,
  readStoredRecord,
  STORED_SIZE,
  StoredRecords,
} from '../../stored/mailboxes/mailbox-records.js';
import type { ForeignLocation, ForeignMailboxes } from './foreign-mailboxes.js';
import type { RelayWriter } from './node-messages.js';
import type { RemoteNode } from './remote-node.js';

/** One record between nodes names at most this many mailboxes, so that its frame fits into `maxPayload`. */
const MAX_TARGETS = 32;
/** The smallest valid record: the fixed part, one mailbox number and an empty frame. */
const MIN_RECORD = 28 + HEADER_SIZE;

/**
 * A publish from a local shard. A single message waits for the answers of all its destinations. A run of
 * messages has only one destination, and its answers are passed on as they come.
 */
interface Relayed {
  readonly slot: number;
  readonly token: number;
  /** The index of the first frame in the shard's record, and the number of frames. */
  readonly first: number;
  readonly frames: number;
  /** The answers that are still missing. For a run: the messages that have no answer yet. */
  left: number;
  stored: number;
  code: ErrorCode | null;
}

/** A record that went to another node. */
interface Sent {
  readonly node: RemoteNode | undefined;
  readonly locations: readonly ForeignLocation[];
  readonly relayed: Relayed;
}

/** A record from another node. `left` counts its messages that have no answer yet. */
interface Received {
  readonly node: RemoteNode;
  readonly token: number;
  readonly slot: number;
  left: number;
}

export class AssuredRelay {
  readonly #exchange: Exchange;
  readonly #foreign: ForeignMailboxes;
  readonly #connected: (node: string) => RemoteNode | undefined;
  readonly #out: RelayWriter;
  /** The largest frame that this node can deliver (bytes). */
  readonly #largest: number;
  readonly #reader = new BatchReader();
  readonly #extensions = new Extensions();
  #lastToken = 0;
  /** The shards limit their unanswered publishes, and that bounds both maps. */
  readonly #sent = new Map<number, Sent>();
  readonly #received = new Map<number, Received>();
  readonly #toShards = new Map<number, StoredRecords>();
  readonly #toNodes = new Map<RemoteNode, StoredRecords>();

  constructor(
    exchange: Exchange,
    foreign: ForeignMailboxes,
    connected: (node: string) => RemoteNode | undefined,
    out: RelayWriter,
  ) {
    this.#exchange = exchange;
    this.#foreign = foreign;
    this.#connected = connected;
    this.#out = out;
    this.#largest = exchange.settings.maxPayload - DELIVERY_MARGIN;
  }

  /** Relays a record from a local shard to mailboxes on other nodes. */
  publish(slot: number, src: Uint8Array, start: number, end: number): void {
    const token = readU32(src, start);
    const locations = this.#locationsOf(src, start);
    const frame = frameOfAssured(src, start);
    const frames = framesIn(src, frame, end);
    if (end - frame <= this.#largest && areOnOneShard(locations)) {
      const relayed = { slot, token, first: 0, frames, left: frames, stored: 0, code: null };
      this.#send(relayed, locations, src, start, frame, end);
      return;
    }
    for (let at = frame, first = 0; at < end; first++) {
      const next = at + readU32(src, at + OFFSET_TOTAL);
      this.#publishOne(
        { slot, token, first, frames: 1, left: 1, stored: 0, code: null },
        locations,
        src,
        start,
        at,
        next,
      );
      at = next;
    }
  }

  /**
   * Sends the frame `src[frame, end)` of the record at `start` to each shard that has one of its mailboxes.
   */
  #publishOne(
    relayed: Relayed,
    locations: readonly (ForeignLocation | undefined)[],
    src: Uint8Array,
    start: number,
    frame: number,
    end: number,
  ): void {
    let group: ForeignLocation[] = [];
    for (const location of locations) {
      // The mailbox was removed or is moving. The publisher finds out which when it retries.
      if (location === undefined) {
        relayed.code = 'MAILBOX_UNAVAILABLE';
        continue;
      }
      if (group.length === MAX_TARGETS || (group.length > 0 && !isOnSameShard(group[0], location))) {
        relayed.left++;
        this.#send(relayed, group, src, start, frame, end);
        group = [];
      }
      group.push(location);
    }
    if (group.length > 0) {
      relayed.left++;
      this.#send(relayed, group, src, start, frame, end);
    }
    this.#settle(relayed, 0, null);
  }

  /** Passes a record from another node to a local shard. This may modify `src[start, end)`. */
  arrived(node: RemoteNode, src: Uint8Array, start: number, end: number): void {
    if (!this.#isValid(src, start, end)) {
      this.#exchange.countError('BAD_CONTROL');
      if (end - start < MIN_RECORD) return;
      // Nodes may have different size limits.
      const isLarge = end - frameOfAssured(src, start) > this.#largest;
      const code = isLarge ? 'PAYLOAD_TOO_LARGE' : 'CHECKSUM_MISMATCH';
      this.#tellNode(node, readU32(src, start), 0, code, 0, MAX_RUN);
      return;
    }
    const slot = slotOfHandle(mailboxOfAssured(src, start, 0));
    for (let i = 0; i < mailboxesOfAssured(src, start); i++)
      nameMailbox(src, start, i, numberOfHandle(mailboxOfAssured(src, start, i)));
    const token = this.#nextToken();
    const frames = framesIn(src, frameOfAssured(src, start), end);
    this.#received.set(token, { node, token: readU32(src, start), slot, left: frames });
    writeU32(src, start, token);
    const urgent = laneOf(src, start) < FIRST_BULK_LANE;
    const peer = slot < this.#exchange.settings.shards ? this.#exchange.peers[slot] : null;
    if (!peer?.send(RecordKind.assured, urgent, src, start, end))
      this.#answerNode(token, 0, 'MAILBOX_UNAVAILABLE', 0, MAX_RUN);
  }

  /** Passes the answers of a local shard back to other nodes. */
  stored(src: Uint8Array, start: number, end: number): void {
    for (let at = start; at < end; at += STORED_SIZE) {
      const { token, stored, code, first, count } = readStoredRecord(src, at);
      this.#answerNode(token, stored, code, first, count);
    }
  }

  /** Passes the answers of another node back to local shards. */
  settled(node: RemoteNode, src: Uint8Array, start: number, end: number): void {
    for (let at = start; at + STORED_SIZE <= end; at += STORED_SIZE) {
      const { token, stored, code, first, count } = readStoredRecord(src, at);
      if (this.#sent.get(token)?.node === node) this.#answered(token, stored, code, first, count);
    }
  }

  /** The record at `start` was shed on its way to another node. */
  shed(src: Uint8Array, start: number): void {
    this.#refused(readU32(src, start));
  }

  /** The connection is gone. Unanswered messages may or may not be stored. */
  nodeLost(node: RemoteNode): void {
    this.#exchange.chores.start(
      'refusing publishes for a lost node',
      this.#refuseAll((sent) => sent.node === node),
    );
    for (const [token, received] of this.#received) if (received.node === node) this.#received.delete(token);
    this.#toNodes.delete(node);
  }

  /** Refuses the messages that wait for a failing node although their mailbox has left it. Retries reach the new home. */
  refuseStranded(hasMoved: (location: ForeignLocation) => boolean): Strides {
    return this.#refuseAll(({ node, locations }) => node?.isFailing === true && locations.some(hasMoved));
  }

  *#refuseAll(isOver: (sent: Sent) => boolean): Strides {
    for (const token of [...this.#sent.keys()]) {
      const sent = this.#sent.get(token);
      if (sent !== undefined && isOver(sent)) this.#refused(token);
      yield;
    }
  }

  shardLost(slot: number): void {
    for (const [token, received] of this.#received)
      if (received.slot === slot) this.#answerNode(token, 0, 'MAILBOX_UNAVAILABLE', 0, MAX_RUN);
    this.#toShards.delete(slot);
  }

  /** Sends the collected answers at the end of a cycle. */
  flush(): void {
    for (const [slot, answers] of this.#toShards) this.#flushShard(slot, answers);
    for (const [node, answers] of this.#toNodes) this.#flushNode(node, answers);
  }

  /** Validates every part of a record from another node. The shards do not check it again. */
  #isValid(src: Uint8Array, start: number, end: number): boolean {
    if (end - start < MIN_RECORD || mailboxesOfAssured(src, start) === 0) return false;
    const from = namesOfAssured(src, start);
    const topic = from + src[start + 5];
    const frame = frameOfAssured(src, start);
    if (frame > end || !isUtf8(src, from, topic)) return false;
    const reader = this.#reader;
    const isSpelled = topic === frame;
    reader.open(src, frame, end, this.#largest);
    let found = reader.next();
    for (let frames = 0; found === Found.frame && frames < MAX_RUN; frames++) {
      if (reader.type !== FrameType.publish || isSpelled === (reader.topicLength === 0)) return false;
      // The frames of a run share one topic, which the record holds outside the frames.
      const text = isSpelled
        ? decodeTopic(src, reader.topicStart, reader.extensionsStart)
        : frames === 0
          ? decodeTopic(src, topic, frame)
          : '';
      if (text === null || (text !== '' && publishProblem(text) !== null)) return false;
      if (!this.#hasValidExtensions(reader)) return false;
      found = reader.next();
    }
    return found === Found.end;
  }

  #hasValidExtensions({ bytes, extensionsStart, payloadStart, flags }: BatchReader): boolean {
    const extensions = this.#extensions;
    return (
      extensions.read(bytes, extensionsStart, payloadStart) === null &&
      (flags & EXTENSION_FLAGS) === extensions.flags
    );
  }

  /** Returns the location of each mailbox of the record, or undefined where it is not reachable. */
  #locationsOf(src: Uint8Array, start: number): (ForeignLocation | undefined)[] {
    const { slot } = this.#exchange.settings;
    const locations: (ForeignLocation | undefined)[] = [];
    for (let i = 0; i < mailboxesOfAssured(src, start); i++)
      locations.push(this.#foreign.reachable(handleOf(slot, mailboxOfAssured(src, start, i))));
    return locations;
  }

  /** Sends the frames `src[frame, end)` of the record at `start`. All `locations` are on one shard. */
  #send(
    relayed: Relayed,
    locations: readonly ForeignLocation[],
    src: Uint8Array,
    start: number,
    frame: number,
    end: number,
  ): void {
    const node = this.#connected(locations[0].node);
    const token = this.#nextToken();
    this.#sent.set(token, { node, locations, relayed });
    if (node === undefined) {
      this.#refused(token);
      return;
    }
    const handles = locations.map(({ handle }) => handle);
    const at = copyAssuredHeader(this.#out.bytes, HEADER_SIZE, token, handles, src, start);
    copyBytes(src, frame, end, this.#out.bytes, at);
    const to = at + end - frame;
    const lane = laneOf(src, start);
    this.#out.seal(RecordKind.assured, lane, to);
    if (!node.relay(this.#out.bytes, to, lane)) this.#refused(token);
  }

  /** Refuses all unanswered messages with this token. They may or may not be stored. */
  #refused(token: number): void {
    this.#answered(token, 0, 'MAILBOX_UNAVAILABLE', 0, MAX_RUN);
  }

  #answered(token: number, stored: number, code: ErrorCode | null, first: number, count: number): void {
    const sent = this.#sent.get(token);
    if (sent === undefined) return;
    const { relayed } = sent;
    if (relayed.frames === 1) {
      this.#sent.delete(token);
      this.#settle(relayed, stored, code);
      return;
    }
    relayed.left -= count;
    if (relayed.left <= 0) this.#sent.delete(token);
    this.#tellShard(relayed, stored, code, first, count);
  }

  #settle(relayed: Relayed, stored: number, code: ErrorCode | null): void {
    relayed.stored += stored;
    relayed.code ??= code;
    if (--relayed.left === 0) this.#tellShard(relayed, relayed.stored, relayed.code, relayed.first, 1);
  }

  #tellShard(
    { slot, token }: Relayed,
    stored: number,
    code: ErrorCode | null,
    first: number,
    count: number,
  ): void {
    const answers = this.#toShards.get(slot) ?? new StoredRecords();
    this.#toShards.set(slot, answers);
    answers.add(token, stored, code, first, count);
    if (answers.isFull) this.#flushShard(slot, answers);
    this.#exchange.cycle.unsettle();
  }

  #answerNode(token: number, stored: number, code: ErrorCode | null, first: number, count: number): void {
    const received = this.#received.get(token);
    if (received === undefined) return;
    received.left -= count;
    if (received.left <= 0) this.#received.delete(token);
    this.#tellNode(received.node, received.token, stored, code, first, count);
  }

  /** `token` is the token that the other node chose. */
  #tellNode(
    node: RemoteNode,
    token: number,
    stored: number,
    code: ErrorCode | null,
    first: number,
    count: number,
  ): void {
    const answers = this.#toNodes.get(node) ?? new StoredRecords();
    this.#toNodes.set(node, answers);
    answers.add(token, stored, code, first, count);
    if (answers.isFull) this.#flushNode(node, answers);
    this.#exchange.cycle.unsettle();
  }

  #flushShard(slot: number, answers: StoredRecords): void {
    if (answers.size === 0) return;
    this.#exchange.peers[slot]?.tell(answers.bytes, RecordKind.stored, answers.size);
    answers.clear();
  }

  #flushNode(node: RemoteNode, answers: StoredRecords): void {
    if (answers.size === 0) return;
    this.#out.bytes.set(answers.bytes.subarray(0, answers.size), HEADER_SIZE);
    const end = HEADER_SIZE + answers.size;
    this.#out.seal(RecordKind.stored, 0, end);
    node.relay(this.#out.bytes, end, null);
    answers.clear();
  }

  #nextToken(): number {
    this.#lastToken = (this.#lastToken + 1) >>> 0;
    return this.#lastToken;
  }
}

function laneOf(src: Uint8Array, start: number): number {
  return src[frameOfAssured(src, start) + OFFSET_LANE] & 7;
}

function framesIn(src: Uint8Array, start: number, end: number): number {
  let frames = 0;
  for (let at = start; at < end; at += readU32(src, at + OFFSET_TOTAL)) frames++;
  return frames;
}

function isOnSameShard(location: ForeignLocation, other: ForeignLocation | undefined): boolean {
  return other?.node === location.node && slotOfHandle(other.handle) === slotOfHandle(location.handle);
}

function areOnOneShard(locations: readonly (ForeignLocation | undefined)[]): locations is ForeignLocation[] {
  const [first] = locations;
  return (
    first !== undefined &&
    locations.length <= MAX_TARGETS &&
    locations.every((location) => isOnSameShard(first, location))
  );
}
