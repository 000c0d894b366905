/** Counts what becomes of an engine's messages: how many leave, how long they took, and which are lost. */
import { topicRoot } from '../../../lib/topics/topic.js';
import { topicRuns } from '../../../lib/wire/batch.js';
import {
  FrameType,
  OFFSET_LANE,
  OFFSET_TOPIC_ID,
  OFFSET_TOPIC_LENGTH,
  OFFSET_TOTAL,
  OFFSET_TYPE,
  readU32,
} from '../../../lib/wire/frame.js';
import type { Chunk } from '../../base/queues/chunks.js';
import type { TelemetryBlock } from '../../base/telemetry/block.js';
import { C } from '../../base/telemetry/counters.js';
import { Reason } from '../../base/telemetry/ledger.js';
import type { OutCells } from './settings.js';
import type { TopicIds } from './topic-ids.js';

/** See `ExchangeHost.giveBack`. */
type GiveBack = (session: number, src: Uint8Array, start: number) => void;

export class Traffic {
  readonly counters: Float64Array;
  readonly #telemetry: TelemetryBlock;
  readonly #out: OutCells;
  readonly #topicIds: TopicIds;
  readonly #giveBack: GiveBack;

  constructor(telemetry: TelemetryBlock, out: OutCells, topicIds: TopicIds, giveBack: GiveBack) {
    this.counters = telemetry.counters;
    this.#telemetry = telemetry;
    this.#out = out;
    this.#topicIds = topicIds;
    this.#giveBack = giveBack;
  }

  countOut(frames: number, bytes: number): void {
    const out = this.#out;
    this.counters[out.frames] += frames;
    this.counters[out.bytes] += bytes;
    this.counters[out.batches]++;
  }

  recordLatency(ms: number, weight: number): void {
    this.#telemetry.latency.record(ms * 1000, weight);
    this.counters[C.latencySamples]++;
  }

  recordLiveLatency(ms: number, weight: number): void {
    this.recordLatency(ms, weight);
    this.#telemetry.liveLatency.record(ms * 1000, weight);
    this.counters[C.liveLatencySamples]++;
  }

  /** Records that one subscriber will not get the `frames` messages that begin at `bytes[start]`. */
  dropped(bytes: Uint8Array, start: number, reason: Reason, frames: number): void {
    for (const run of topicRuns(bytes, start, frames)) this.#dropped(bytes, run.at, reason, run.frames);
  }

  /** Like `dropped`, for messages of one topic. */
  #dropped(bytes: Uint8Array, start: number, reason: Reason, frames: number): void {
    if (reason === Reason.shed) this.counters[C.shedsCritical + (bytes[start + OFFSET_LANE] & 7)] += frames;
    if (bytes[start + OFFSET_TOPIC_LENGTH] === 0) {
      const id = this.#topicIds.find(readU32(bytes, start + OFFSET_TOPIC_ID));
      if (id !== undefined) {
        if (id.ledgerRow < 0) id.ledgerRow = this.#telemetry.ledger.row(topicRoot(id.topic.text));
        this.#telemetry.ledger.add(id.ledgerRow, reason, frames);
        return;
      }
    }
    this.droppedOn(this.#topicIds.textAt(bytes, start) ?? '', reason, frames);
  }

  /** Like `dropped`, for messages on the topic `text`. It is empty if the topic is unknown. */
  droppedOn(text: string, reason: Reason, frames: number): void {
    this.#telemetry.ledger.count(topicRoot(text), reason, frames);
  }

  /**
   * Records the chunk's messages as lost. If `consumer` names a session, its assured messages
   * return to their mailboxes at once.
   */
  droppedChunk(chunk: Chunk, reason: Reason = Reason.shed, consumer = 0): void {
    const deliveries: number[] = [];
    for (let at = chunk.start; at < chunk.end;) {
      const type = chunk.bytes[at + OFFSET_TYPE];
      if (type === FrameType.publish || type === FrameType.past) this.dropped(chunk.bytes, at, reason, 1);
      else if ((type === FrameType.deliver || type === FrameType.relay) && consumer !== 0)
        deliveries.push(at);
      at += readU32(chunk.bytes, at + OFFSET_TOTAL);
    }
    // Go backwards, because each returned message is put at the front of its mailbox.
    for (let i = deliveries.length - 1; i >= 0; i--) this.#giveBack(consumer, chunk.bytes, deliveries[i]);
  }
}
