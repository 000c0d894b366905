/**
 * Moves the queued messages of one topic ahead, or only its last values. A newer message of that topic can then
 * leave early without overtaking them. Expedited replies and jobs advance in the same way.
 */
import {
  Flag,
  FrameType,
  HEADER_SIZE,
  OFFSET_FLAGS,
  OFFSET_LANE,
  OFFSET_TOTAL,
  OFFSET_TYPE,
  readU32,
  readU64,
  viewOf,
} from '../../../lib/wire/frame.js';
import { PLACE_FRAME, writePlace } from '../../../lib/wire/past.js';
import type { Chunk } from './chunks.js';
import type { Lane } from './lane.js';
import { keyAt, TopicFilter } from './topic-filter.js';

/** Selects the frames that advance. */
export interface SoughtTopic {
  /** The topic's `topicKey`, and its id if it has one. JOB_KEY finds deliver frames too. */
  readonly keys: readonly number[];
  /** Whether the frame at `bytes[start…]`, which has one of the keys, is sought. */
  isOne(bytes: Uint8Array, start: number): boolean;
  /** All its messages advance, also those behind its newest last value. */
  readonly isWhole?: boolean;
}

/** Selects frames of any topics. It reads each chunk once, until more frames join that chunk. */
export interface Sieve {
  readonly keys: null;
  readonly isWhole: true;
  /** Whether to read the chunk that has this filter and `size` bytes. */
  opens(filter: TopicFilter, size: number): boolean;
  isOne(bytes: Uint8Array, start: number): boolean;
}

/** A message of the topic. */
interface Found {
  readonly chunk: Chunk;
  readonly at: number;
  /** The start of the message, including its own place frame if it has one. -1: it cannot move alone. */
  readonly from: number;
}

/** Above this many messages, copying their chunks is faster than cutting them out. */
const MAX_CUTS = 16;

/**
 * Moves the last values of the topic from `lane` to the end of `to`. Earlier messages on the topic move too,
 * because publishers rely on the order of their messages. `hasOffsets`: each message follows a place frame with
 * its history offset.
 */
export function advance(lane: Lane, to: Lane, topic: SoughtTopic | Sieve, hasOffsets: boolean): void {
  const found = search(lane, topic, hasOffsets);
  if (!topic.isWhole) found.length = found.findLastIndex(({ chunk, at }) => isValue(chunk.bytes, at)) + 1;
  if (found.length === 0) return;
  const { since } = lane.head!;
  const mayCut =
    found.length <= MAX_CUTS && found.every(({ chunk, from }) => from >= 0 && chunk.shared === null);
  if (mayCut) cutOut(lane, to, found);
  else rewrite(lane, to, found, hasOffsets);
  lane.backdate(since);
  to.backdate(since);
}

function search(lane: Lane, sought: SoughtTopic | Sieve, hasOffsets: boolean): Found[] {
  const found: Found[] = [];
  // The first message's place frame may be sent already. A frame that moves ahead would be mistaken for it.
  const mayPlace = !beginsWithPublish(lane);
  let isBehindPlace = false;
  for (let chunk = lane.head; chunk !== null; chunk = chunk.next) {
    const { bytes, start, end } = chunk;
    chunk.filter ??= new TopicFilter(chunk.size + chunk.room);
    const { filter } = chunk;
    filter.update(bytes, start, end);
    const isRead =
      sought.keys === null
        ? sought.opens(filter, chunk.size)
        : sought.keys.some((key) => filter.mayHave(key));
    for (let at = isRead ? start : end; at < end; at += readU32(bytes, at + OFFSET_TOTAL)) {
      const type = bytes[at + OFFSET_TYPE];
      const hasKey = type !== FrameType.place && (sought.keys?.includes(keyAt(bytes, at)) ?? true);
      if (hasKey && sought.isOne(bytes, at)) {
        const hasNoPlace = !isBehindPlace && (!hasOffsets || type !== FrameType.publish);
        found.push({
          chunk,
          at,
          from: hasNoPlace ? at : isBehindPlace && mayPlace ? ownPlace(chunk, at) : -1,
        });
      }
      isBehindPlace = type === FrameType.place;
    }
    isBehindPlace = filter.endsInPlace;
  }
  return found;
}

/**
 * The start of the place frame before the message at `at`. -1: it is in another chunk, or covers several
 * messages.
 */
function ownPlace({ bytes, start }: Chunk, at: number): number {
  const from = at - PLACE_FRAME;
  return from >= start && readU32(bytes, from + HEADER_SIZE + 4) <= 1 ? from : -1;
}

function shiftAll(lane: Lane): Chunk[] {
  const chunks: Chunk[] = [];
  for (let chunk = lane.shiftChunk(); chunk !== null; chunk = lane.shiftChunk()) chunks.push(chunk);
  return chunks;
}

/** Moves the messages, and closes the holes in their chunks. */
function cutOut(lane: Lane, to: Lane, found: Found[]): void {
  const chunks = shiftAll(lane);
  for (const { chunk, at, from } of found) copy(to, chunk, at, from);
  for (const { chunk, at, from } of found.reverse()) {
    const { bytes, marks } = chunk;
    const size = at - from + readU32(bytes, at + OFFSET_TOTAL);
    if (isMessage(bytes[at + OFFSET_TYPE])) chunk.frames--;
    bytes.copyWithin(from, from + size, chunk.end);
    chunk.end -= size;
    chunk.filter!.end = chunk.end;
    for (let i = 0; marks !== null && i < marks.length; i += 2)
      if (marks[i] > from) marks[i] = Math.max(from, marks[i] - size);
  }
  for (const chunk of chunks) {
    if (chunk.size === 0) lane.give(chunk);
    else lane.put(chunk);
  }
}

/** Appends `bytes[from, at)` and the frame at `at` to `queue`. */
function copy(queue: Lane, chunk: Chunk, at: number, from: number): void {
  const { bytes } = chunk;
  const type = bytes[at + OFFSET_TYPE];
  const expires = type === FrameType.publish && (bytes[at + OFFSET_FLAGS] & Flag.expires) !== 0;
  const end = at + readU32(bytes, at + OFFSET_TOTAL);
  const frames = isMessage(type) ? 1 : 0;
  const stamp = expires ? stampOf(chunk, at) : 0;
  if (chunk.shared === null) queue.append(bytes, from, end, frames, expires, stamp);
  else queue.share(chunk.shared, from, end, frames, expires, stamp);
}

/**
 * Moves the messages by copying their chunks frame by frame. Each copied message gets a place frame of its
 * own.
 */
function rewrite(lane: Lane, to: Lane, found: readonly Found[], hasOffsets: boolean): void {
  const places = new PlaceFrameSplitter();
  // A link to a node has no offsets, but a place frame before each last value.
  const movesPlace = found.some(({ at, from }) => from !== at);
  // The first messages' place frame may be sent already. The next one would override it, so they move too.
  let isHeadless = beginsWithPublish(lane) && (hasOffsets || movesPlace);
  let next = 0;
  for (const chunk of shiftAll(lane)) {
    const isUnrelated = found[next]?.chunk !== chunk && !chunk.filter!.endsInPlace && !isHeadless;
    if (places.isSettled && (next === found.length || isUnrelated)) {
      lane.put(chunk);
      continue;
    }
    const { bytes } = chunk;
    for (let at = chunk.start; at < chunk.end; at += readU32(bytes, at + OFFSET_TOTAL)) {
      const type = bytes[at + OFFSET_TYPE];
      if (type === FrameType.place) {
        places.note(bytes, at);
        isHeadless = false;
        continue;
      }
      const isFound = found[next]?.chunk === chunk && found[next].at === at;
      if (isFound) next++;
      const queue = isFound || isHeadless ? to : lane;
      if (type === FrameType.publish) places.write(queue, bytes[at + OFFSET_LANE] & 7);
      copy(queue, chunk, at, at);
      isHeadless &&= hasOffsets;
    }
    lane.give(chunk);
  }
}

function beginsWithPublish({ head }: Lane): boolean {
  return head?.bytes[head.start + OFFSET_TYPE] === FrameType.publish;
}

function isMessage(type: number): boolean {
  return type === FrameType.publish || type === FrameType.past;
}

function isValue(bytes: Uint8Array, at: number): boolean {
  return bytes[at + OFFSET_TYPE] === FrameType.past || (bytes[at + OFFSET_FLAGS] & Flag.retain) !== 0;
}

/** The arrival time of the expiring frame at `at`. */
export function stampOf({ marks }: Chunk, at: number): number {
  let stamp = 0;
  for (let i = 0; marks !== null && i < marks.length && marks[i] <= at; i += 2) stamp = marks[i + 1];
  return stamp;
}

/** Splits a place frame that covers several messages into one frame for each message. */
class PlaceFrameSplitter {
  #slot = 0;
  #offset = 0;
  #left = 0;
  /** The last place frame said that the next message is not in the history. */
  #isNowhere = false;
  readonly #out = new Uint8Array(PLACE_FRAME);

  /** Every message that the last place frame covers has passed. */
  get isSettled(): boolean {
    return this.#left === 0 && !this.#isNowhere;
  }

  note(bytes: Uint8Array, at: number): void {
    const payload = at + HEADER_SIZE;
    this.#slot = bytes[payload];
    this.#left = readU32(bytes, payload + 4);
    this.#offset = readU64(bytes, payload + 8);
    this.#isNowhere = this.#left === 0;
  }

  /** Appends the place frame for the next message, which belongs to `lane`, to `queue`. */
  write(queue: Lane, lane: number): void {
    if (this.isSettled) return;
    const messages = this.#isNowhere ? 0 : 1;
    writePlace(this.#out, viewOf(this.#out), 0, lane, this.#slot, this.#offset, messages);
    queue.append(this.#out, 0, PLACE_FRAME, 0, false, 0);
    this.#isNowhere = false;
    this.#offset += messages;
    this.#left -= messages;
  }
}
