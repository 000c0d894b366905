/**
 * A run is a stretch of publish frames that lie back to back and have the same sender, lane and subscribers.
 * It is the unit of the live path: it is routed once, and queued once for each subscriber.
 *
 * Each source of messages owns one Run and refills it, so the live path allocates nothing. Sources must not
 * share one, because delivering a run can make another source deliver too. A receiver must copy the bytes and
 * fields that it wants to keep.
 */

import { Flag, OFFSET_FLAGS, OFFSET_LANE } from '../../../lib/wire/frame.js';
import type { Lanes } from '../../base/queues/lanes.js';
import type { RouteCopies } from './route-copies.js';
import { SenderId } from './sender-ids.js';
import type { TopicId } from './topic-ids.js';
import type { Topic } from './topic-table.js';

/** The lane shares its header byte with the encoding. */
const LANE_BITS = 7;
const NO_BYTES = new Uint8Array(0);
const NO_SENDER = new SenderId(0, '', 0, 0, 0);

/** The source of a run that entered the node at this engine. */
export const FROM_HERE = -1;
/** The source of an event that each shard makes by itself, such as the end of a dead shard's agents. */
export const FROM_EVERY_SHARD = -2;

/** Numbers the urgent and the bulk path of the link from each engine. */
export function pathOf(slot: number, isUrgent: boolean): number {
  return slot * 2 + (isUrgent ? 0 : 1);
}

export class Run {
  /** How the frames came to this engine: a `pathOf`, FROM_HERE or FROM_EVERY_SHARD. A cut decides by this. */
  readonly source: number;
  from: SenderId = NO_SENDER;
  /** The frames are `bytes[start, end)`. */
  bytes: Uint8Array = NO_BYTES;
  start = 0;
  end = 0;
  frames = 0;
  lane = 0;
  /** The flags of the first frame. Frames that expire or are retained only share a run with their like. */
  flags = 0;
  /** The topic of the last frame. Earlier frames may have other topics, see `Exchange.joins`. */
  topic = '';
  /** That topic in the topic table. Null if the table is full, or for a reply address. */
  entry: Topic | null = null;
  /** Null if the frame spells its topic out. */
  topicId: TopicId | null = null;
  /** When the frames reached this node (monotonic ms, low 32 bits). */
  stamp: number;
  /** The first frame's offset in the history, see `packOffset`. 0 if the history does not keep it. */
  offset = 0;
  /** 0 unless the run is timed, see timing.ts. The source clears it after the delivery. */
  weight = 0;
  origin = 0;
  /** Set while the run is queued for the subscribers of a large route. */
  copies: RouteCopies | null = null;
  /** Copied from that route. */
  mayMixTopics = false;
  /** `bytes[start, end)`, made once for all subscribers. Null until the first one needs it. */
  #slice: Uint8Array | null = null;

  constructor(source = FROM_HERE) {
    this.source = source;
    // These outgrow small integers. V8 overwrites a number field in place as long as it never holds
    // anything but numbers.
    this.stamp = 0;
  }

  /** Starts a new run of the frames `bytes[start, end)`. Lane and flags come from the first header. */
  open(from: SenderId, bytes: Uint8Array, start: number, end: number, frames = 1): this {
    this.from = from;
    this.bytes = bytes;
    this.start = start;
    this.end = end;
    this.frames = frames;
    this.lane = bytes[start + OFFSET_LANE] & LANE_BITS;
    this.flags = bytes[start + OFFSET_FLAGS];
    this.offset = 0;
    this.#slice = null;
    return this;
  }

  setTopic(topic: string, entry: Topic | null, topicId: TopicId | null = null): this {
    this.topic = topic;
    this.entry = entry;
    this.topicId = topicId;
    return this;
  }

  setTopicId(topicId: TopicId): this {
    return this.setTopic(topicId.topic.text, topicId.topic, topicId);
  }

  /** Adds the next frame, which ends at `end`. */
  extend(end: number): void {
    this.end = end;
    this.frames++;
    this.#slice = null;
  }

  appendTo(lanes: Lanes, into: number = this.lane): void {
    const { copies, lane, bytes, start, end, frames, expires, stamp } = this;
    if (copies !== null) {
      const { plain } = copies;
      lanes.share(into, plain.current ?? plain.add(lane, bytes, start, end, frames), expires, stamp);
      return;
    }
    this.#slice ??= bytes.subarray(start, end);
    lanes.append(into, this.#slice, 0, this.size, frames, expires, stamp);
  }

  get size(): number {
    return this.end - this.start;
  }

  /** Whether the frames have a time to live. */
  get expires(): boolean {
    return (this.flags & Flag.expires) !== 0;
  }

  /** Whether the run is a last value. It then has one frame. */
  get isRetained(): boolean {
    return (this.flags & Flag.retain) !== 0;
  }
}
