/**
 * The queued messages of a session on their way to its new shard. They enter the lanes there, so the send limit
 * still applies to them, and urgent messages still overtake them.
 */

import { checksumSeed } from '../../../lib/wire/checksum.js';
import {
  Flag,
  FrameType,
  HEADER_SIZE,
  OFFSET_FLAGS,
  OFFSET_LANE,
  OFFSET_SENDER,
  OFFSET_TOPIC_ID,
  OFFSET_TOTAL,
  OFFSET_TYPE,
  readU24,
  readU32,
  writeU24,
  writeU32,
} from '../../../lib/wire/frame.js';
import { readPast } from '../../../lib/wire/past.js';
import { spellOut } from '../../../lib/wire/writer.js';
import { stampOf } from '../../base/queues/advance.js';
import { Reason } from '../../base/telemetry/ledger.js';
import type { Exchange } from '../../live/routing/exchange.js';
import { HeardIds } from '../../live/routing/heard-ids.js';
import type { Session } from '../../live/routing/session.js';
import type { Backlog } from './movable.js';

/** Empties the session's message lanes. Returns null if no message was queued. */
export function takeBacklog(exchange: Exchange, { lanes }: Session): Backlog | null {
  const { since } = lanes;
  if (since === null) return null;
  const bytes = new Uint8Array(lanes.bytes);
  const backlog: Backlog = { bytes, since, stamps: [], topics: new Map(), senders: new Map() };
  let size = 0;
  for (const lane of [lanes.ahead, ...lanes.lanes]) {
    for (let chunk = lane.head; chunk !== null; chunk = chunk.next) {
      bytes.set(chunk.bytes.subarray(chunk.start, chunk.end), size);
      size += chunk.size;
      for (let at = chunk.start; at < chunk.end; at += readU32(chunk.bytes, at + OFFSET_TOTAL)) {
        if (expires(chunk.bytes, at)) backlog.stamps.push(stampOf(chunk, at));
        if (chunk.bytes[at + OFFSET_TYPE] === FrameType.publish) noteIds(exchange, backlog, chunk.bytes, at);
      }
    }
  }
  for (let chunk = lanes.shed(-1); chunk !== null; chunk = lanes.shed(-1)) exchange.pool.give(chunk);
  return backlog;
}

function noteIds(exchange: Exchange, { topics, senders }: Backlog, bytes: Uint8Array, at: number): void {
  const topic = exchange.topicIds.find(readU32(bytes, at + OFFSET_TOPIC_ID));
  if (topic !== undefined) topics.set(topic.id, topic.topic.text);
  const sender = exchange.senders.find(readU24(bytes, at + OFFSET_SENDER));
  if (sender !== undefined && sender !== exchange.senders.bus) senders.set(sender.number, sender.text);
}

/** Queues the backlog from shard `slot` ahead of the messages that the twin has got since the cut. */
export function restoreBacklog(exchange: Exchange, twin: Session, backlog: Backlog, slot: number): void {
  const newer = takeBacklog(exchange, twin);
  const ids = new HeardIds(exchange, slot);
  for (const [id, text] of backlog.topics) ids.learnTopic(id, text);
  for (const [number, text] of backlog.senders) ids.learnSender(number, text, ids);
  queue(exchange, twin, backlog, (frame) => withOwnIds(exchange, ids, frame));
  // The numbers are not reused while a queue holds frames from before this moment.
  ids.clear();
  if (newer !== null) queue(exchange, twin, newer, (frame) => frame);
}

/** `rewrite` gets each live message, and returns null for one that is lost. */
function queue(
  exchange: Exchange,
  session: Session,
  { bytes, stamps, since }: Backlog,
  rewrite: (frame: Uint8Array) => Uint8Array | null,
): void {
  const { lanes } = session;
  let expiring = 0;
  for (let at = 0; at < bytes.length; at += readU32(bytes, at + OFFSET_TOTAL)) {
    const type = bytes[at + OFFSET_TYPE];
    const lane = bytes[at + OFFSET_LANE] & 7;
    const stamp = expires(bytes, at) ? stamps[expiring++] : 0;
    const original = bytes.subarray(at, at + readU32(bytes, at + OFFSET_TOTAL));
    const frame = type === FrameType.publish ? rewrite(original) : original;
    if (frame === null) {
      session.queue.missing(1);
      continue;
    }
    const topic = topicOfValue(exchange, frame);
    if (topic !== null) session.queue.valueComes(topic, lane);
    const messages = type === FrameType.publish || type === FrameType.past ? 1 : 0;
    lanes.append(lane, frame, 0, frame.length, messages, stamp !== 0, stamp);
  }
  for (const lane of [lanes.ahead, ...lanes.lanes]) lane.backdate(since);
}

/** Replaces the old shard's topic id and sender number. Returns null, and counts the loss, if that fails. */
function withOwnIds(exchange: Exchange, ids: HeardIds, frame: Uint8Array): Uint8Array | null {
  const id = readU32(frame, OFFSET_TOPIC_ID);
  const topic = id === 0 ? null : ids.topic(id);
  const from = ids.sender(readU24(frame, OFFSET_SENDER));
  if (topic === undefined || from === undefined) {
    exchange.traffic.droppedOn(topic?.text ?? '', Reason.invalid, 1);
    return null;
  }
  writeU24(frame, OFFSET_SENDER, from.number);
  if (topic === null) return frame;
  if (topic.id !== null) {
    writeU32(frame, OFFSET_TOPIC_ID, topic.id.id);
    return frame;
  }
  const spelled = new Uint8Array(Math.min(frame.length + topic.bytes.length, exchange.pool.largest));
  if (spellOut(spelled, frame, 0, frame.length, topic.bytes, checksumSeed(from.text, topic.text)) !== 0)
    return spelled;
  exchange.traffic.droppedOn(topic.text, Reason.tooLarge, 1);
  return null;
}

function expires(bytes: Uint8Array, at: number): boolean {
  return bytes[at + OFFSET_TYPE] === FrameType.publish && (bytes[at + OFFSET_FLAGS] & Flag.expires) !== 0;
}

/** The frame's topic if it is a last value, or else null. */
function topicOfValue(exchange: Exchange, frame: Uint8Array): string | null {
  const type = frame[OFFSET_TYPE];
  if (type === FrameType.past) return readPast(frame, HEADER_SIZE, frame.length)?.topic ?? null;
  const isValue = type === FrameType.publish && (frame[OFFSET_FLAGS] & Flag.retain) !== 0;
  return isValue ? exchange.topicIds.textAt(frame, 0) : null;
}
