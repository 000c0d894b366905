/**
 * Reads the batches that other nodes send, which hold the same frames that agents use. Every frame is
 * validated. Its topic and sender ids are replaced with local ones in a copy of the batch. Runs of messages
 * then go to the shards that subscribe, and never on to another node.
 */

import { MAX_NODE_BATCH } from '../../../lib/mesh.js';
import { isEvent } from '../../../lib/topics/events.js';
import {
  decodeTopic,
  isAddress,
  publishProblem,
  REPLY_PREFIX,
  topicProblem,
} from '../../../lib/topics/topic.js';
import { BatchReader, Found } from '../../../lib/wire/batch.js';
import { batchChecksumHolds, forgetBatch } from '../../../lib/wire/batch-checksum.js';
import { checksumHolds, Seeds, seedOn } from '../../../lib/wire/checksum.js';
import { EXTENSION_FLAGS, Extensions, SINGLE } from '../../../lib/wire/extensions.js';
import {
  Flag,
  FrameType,
  OFFSET_SENDER,
  OFFSET_TOPIC_ID,
  writeU24,
  writeU32,
} from '../../../lib/wire/frame.js';
import { spellOut } from '../../../lib/wire/writer.js';
import { C } from '../../base/telemetry/counters.js';
import { Reason } from '../../base/telemetry/ledger.js';
import type { History } from '../../live/history/history.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { HeardTopic } from '../../live/routing/heard-ids.js';
import type { Route } from '../../live/routing/route.js';
import { Run } from '../../live/routing/run.js';
import type { SenderId } from '../../live/routing/sender-ids.js';
import type { ForeignSender, ForeignSenders } from './foreign-ids.js';
import type { NodeValues } from './node-values.js';
import type { RemoteNode } from './remote-node.js';
import { ageIn, TIMING_FRAME, weightIn } from './timing-frames.js';

/** The most changes of topic in a run. A shard reads a run in one step, and each topic may have a large route there. */
const MAX_TOPIC_CHANGES = 32;

/** Handles a frame that is not a published message. */
export type OnControl = (node: RemoteNode, frame: BatchReader) => void;

export class NodeInbound {
  readonly #exchange: Exchange;
  readonly #senders: ForeignSenders;
  readonly #history: History;
  readonly #values: NodeValues;
  readonly #onControl: OnControl;
  readonly #reader = new BatchReader();
  readonly #extensions = new Extensions();
  readonly #seeds = new Seeds();
  /** The current batch, copied into `#buffer`. */
  #copy: Uint8Array;
  readonly #buffer = new Uint8Array(MAX_NODE_BATCH);
  /** Holds a frame that is rewritten with its topic spelled out. */
  readonly #spelled: Uint8Array;
  readonly #run = new Run();
  // The state of the open run. `#topic` is the topic of its last frame, or null if no run is open. The shards
  // have already been told the run's earlier topics.
  #topic: HeardTopic | null = null;
  #sender: ForeignSender | null = null;
  #topicId = 0;
  #seed = 0;
  #maxRunFrames = 0;
  #topicChanges = 0;
  /** The version if the run is a last value, otherwise 0. */
  #version = 0;

  constructor(
    exchange: Exchange,
    senders: ForeignSenders,
    history: History,
    values: NodeValues,
    onControl: OnControl,
  ) {
    this.#exchange = exchange;
    this.#senders = senders;
    this.#history = history;
    this.#values = values;
    this.#onControl = onControl;
    this.#copy = this.#buffer;
    this.#spelled = new Uint8Array(exchange.settings.maxPayload);
  }

  take(node: RemoteNode, batch: Uint8Array): void {
    const { counters } = this.#exchange;
    counters[C.nodeBytesIn] += batch.length;
    if (batch.length > MAX_NODE_BATCH) {
      counters[C.protocolErrors]++;
      return;
    }
    this.#buffer.set(batch);
    const copy = this.#buffer.subarray(0, batch.length);
    this.#copy = copy;
    forgetBatch();
    const reader = this.#reader;
    reader.open(copy, 0, copy.length, copy.length);
    for (let found = reader.next(); found !== Found.end; found = reader.next()) {
      if (found === Found.frame && reader.type === FrameType.publish) {
        if (this.#extends(node, reader)) continue;
        this.#finish();
        this.#begin(node, reader);
        continue;
      }
      this.#finish();
      if (found !== Found.frame) counters[C.protocolErrors]++;
      else if (reader.type === FrameType.timing) this.#timeNextRun(node, reader);
      else this.#onControl(node, reader);
    }
    this.#finish();
    this.#run.weight = 0;
  }

  #timeNextRun(node: RemoteNode, { bytes, start, payloadStart, end }: BatchReader): void {
    if (end - start < TIMING_FRAME || !checksumHolds(bytes, start, end - start, 0)) {
      this.#exchange.countError('BAD_CONTROL');
      return;
    }
    this.#run.origin = this.#exchange.clock - node.oneWay() - ageIn(bytes, payloadStart);
    this.#run.weight = weightIn(bytes, payloadStart);
  }

  /** Adds the frame to the run if it fits, and says whether it did. A run never exceeds `maxPayload`. */
  #extends(node: RemoteNode, reader: BatchReader): boolean {
    const run = this.#run;
    if (
      this.#topic === null ||
      reader.sender !== this.#sender!.number ||
      reader.lane !== run.lane ||
      reader.topicLength !== 0 ||
      reader.start !== run.end ||
      (reader.flags & SINGLE) !== 0 ||
      reader.end - run.start > this.#exchange.settings.maxPayload ||
      run.frames >= this.#maxRunFrames
    )
      return false;
    const same = reader.topicId === this.#topicId;
    if (!same && ++this.#topicChanges > MAX_TOPIC_CHANGES) return false;
    const topic = same ? this.#topic : this.#topicOnSameRoute(node, reader.topicId);
    if (topic === null) return false;
    const seed = same ? this.#seed : seedOn(this.#sender!.seed, topic.bytes);
    if (!batchChecksumHolds(this.#copy, reader.start, reader.end - reader.start, seed)) return false;
    if (!same) this.#switchTopic(topic, reader.topicId, seed);
    writeU32(this.#copy, reader.start + OFFSET_TOPIC_ID, topic.id!.id);
    writeU24(this.#copy, reader.start + OFFSET_SENDER, run.from.number);
    run.extend(reader.end);
    return true;
  }

  /** Returns the topic with this id if it shares the run's route, otherwise null. */
  #topicOnSameRoute(node: RemoteNode, topicId: number): HeardTopic | null {
    const topic = node.ids.topic(topicId);
    if (topic === undefined || topic.id === null) return null;
    const route = this.#topic!.route(this.#exchange);
    return route.shared && topic.route(this.#exchange) === route ? topic : null;
  }

  /** Continues the run with another topic. */
  #switchTopic(topic: HeardTopic, topicId: number, seed: number): void {
    const before = this.#topic!;
    const { peers } = before.route(this.#exchange);
    for (let i = 0; i < peers.length; i++) peers[i].note(this.#run.lane, before.id!, this.#exchange.now);
    this.#topic = topic;
    this.#topicId = topicId;
    this.#seed = seed;
  }

  #begin(node: RemoteNode, reader: BatchReader): void {
    if (reader.sender === 0 && this.#takesEvent(reader)) return;
    const sender = node.ids.sender(reader.sender);
    const topic = reader.topicId === 0 ? null : node.ids.topic(reader.topicId);
    if (sender === undefined || topic === undefined) {
      this.#drop('', Reason.invalid);
      node.askForIds();
      return;
    }
    const text = this.#textOf(reader, topic);
    const from = text === null ? null : this.#senders.idOf(sender);
    const seed = topic === null ? this.#seeds.of(sender.text, text ?? '') : seedOn(sender.seed, topic.bytes);
    const reason = this.#reasonAgainst(reader, text, from, seed);
    if (reason !== null) {
      this.#drop(text ?? '', reason);
      return;
    }
    writeU24(this.#copy, reader.start + OFFSET_SENDER, from!.number);
    this.#version = (reader.flags & Flag.retain) === 0 ? 0 : node.nextVersion(reader.lane);
    this.#run.open(from!, this.#copy, reader.start, reader.end);
    if (topic === null) this.#sendSpelled(text!);
    else if (topic.id === null) this.#spellOut(topic, from!, reader, seed);
    else {
      writeU32(this.#copy, reader.start + OFFSET_TOPIC_ID, topic.id.id);
      this.#topic = topic;
      this.#maxRunFrames = topic.route(this.#exchange).maxRunFrames;
      this.#topicChanges = 0;
      this.#sender = sender;
      this.#topicId = reader.topicId;
      this.#seed = seed;
      if ((reader.flags & SINGLE) !== 0) this.#finish();
    }
  }

  /** Forwards a frame of the other node's bus. Returns false unless it is a valid event. */
  #takesEvent(reader: BatchReader): boolean {
    const { bus } = this.#exchange.senders;
    const text = decodeTopic(reader.bytes, reader.topicStart, reader.extensionsStart) ?? '';
    if (!isEvent(text) || topicProblem(text) !== null || reader.topicId !== 0) return false;
    if ((reader.flags & SINGLE) !== 0) return false;
    if (this.#reasonAgainst(reader, text, bus, this.#seeds.of(bus.text, text)) !== null) return false;
    this.#version = 0;
    this.#run.open(bus, this.#copy, reader.start, reader.end);
    this.#sendSpelled(text);
    return true;
  }

  /** Returns the frame's topic, or null if agents may not publish on it. */
  #textOf(reader: BatchReader, topic: HeardTopic | null): string | null {
    if (topic !== null) return reader.topicLength === 0 ? topic.text : null;
    const text = decodeTopic(reader.bytes, reader.topicStart, reader.extensionsStart);
    return text !== null && publishProblem(text) === null ? text : null;
  }

  /** Returns the reason to drop the frame, or null if it is valid. */
  #reasonAgainst(
    reader: BatchReader,
    text: string | null,
    from: SenderId | null,
    seed: number,
  ): Reason | null {
    const { start, end, flags } = reader;
    if (text === null) return Reason.invalid;
    if (from === null || end - start > this.#exchange.settings.maxPayload) return Reason.tooLarge;
    if ((flags & SINGLE) !== 0) {
      const extensions = this.#extensions;
      const wrong = extensions.read(reader.bytes, reader.extensionsStart, reader.payloadStart);
      if (wrong !== null || (flags & EXTENSION_FLAGS) !== extensions.flags) return Reason.invalid;
    }
    return batchChecksumHolds(this.#copy, start, end - start, seed) ? null : Reason.invalid;
  }

  /** Forwards the open run. */
  #finish(): void {
    const topic = this.#topic;
    if (topic === null) return;
    this.#send(topic.route(this.#exchange), this.#run.setTopicId(topic.id!));
    this.#topic = null;
    this.#sender = null;
  }

  #sendSpelled(text: string): void {
    const exchange = this.#exchange;
    const run = this.#run.setTopic(text, text.startsWith(REPLY_PREFIX) ? null : exchange.topic(text));
    this.#send(exchange.routeFor(run), run);
  }

  /**
   * No local id is left for the topic. Spells the topic out in the frame, and seals the larger frame again.
   */
  #spellOut(topic: HeardTopic, from: SenderId, reader: BatchReader, seed: number): void {
    const out = this.#spelled;
    const size = spellOut(out, this.#copy, reader.start, reader.end, topic.bytes, seed);
    if (size === 0) this.#drop(topic.text, Reason.tooLarge);
    else {
      this.#run.open(from, out, 0, size);
      this.#sendSpelled(topic.text);
    }
  }

  #send(route: Route, run: Run): void {
    const exchange = this.#exchange;
    const { topic: text, frames } = run;
    exchange.counters[C.nodeFramesIn] += frames;
    if (route.peers.length === 0 && isAddress(text)) exchange.traffic.droppedOn(text, Reason.noAgent, frames);
    run.offset = route.kept ? this.#history.record(run, exchange.clock) : 0;
    // Store the value before forwarding it, so that an agent that subscribes meanwhile cannot miss it.
    if (this.#version !== 0) this.#values.arrived(this.#version, run, route.peers);
    run.stamp = exchange.now;
    exchange.forward(route.peers, run);
    run.weight = 0;
  }

  #drop(text: string, reason: Reason): void {
    this.#exchange.counters[C.protocolErrors]++;
    this.#exchange.traffic.droppedOn(text, reason, 1);
  }
}
