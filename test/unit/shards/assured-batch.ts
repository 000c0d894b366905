/** Assured messages as an SDK sends them: ids that count up, many in one batch. */

import { checksumSeed, sealFrame } from '../../../lib/wire/checksum.js';
import {
  Encoding,
  Flag,
  FrameType,
  HEADER_SIZE,
  readU32,
  viewOf,
  writeHeader,
  writeU32,
} from '../../../lib/wire/frame.js';
import { extensionsSize, writeExtensions } from '../../../lib/wire/outgoing-extensions.js';
import type { Session } from '../../../shards/live/routing/session.js';
import type { Shard } from '../../../shards/serving/shard.js';
import { Subscriber } from './two-shards.js';
import { publishFrames } from './wires.js';

interface Message {
  /** The counter at the end of its id. */
  count: number;
  topic?: string;
  lane?: number;
  ttl?: number;
  size?: number;
  damaged?: boolean;
}

/** An id like the SDK's: printable bytes, then a binary counter. */
function idOf(count: number): Uint8Array {
  const id = Buffer.from('abcdefgh....');
  writeU32(id, 8, count);
  return id;
}

function frameOf(shard: Shard, session: Session, message: Message): Uint8Array {
  const { count, topic = 'work.x', lane = 2, ttl, size = 0, damaged = false } = message;
  const { exchange } = shard;
  const known = exchange.topic(topic)!;
  const id = exchange.seen(known) ?? exchange.seen(known);
  session.ids.knownTopics.add(id!.index);
  const extensions = { messageId: idOf(count), ttl };
  const payload = Buffer.from(`m${count}${' '.repeat(size)}`);
  const extra = extensionsSize(extensions);
  const frame = new Uint8Array(HEADER_SIZE + extra + payload.length);
  const flags = Flag.assured | Flag.extensions | (ttl === undefined ? 0 : Flag.expires);
  writeHeader(
    viewOf(frame),
    0,
    FrameType.publish,
    flags,
    lane,
    Encoding.text,
    frame.length,
    payload.length,
    0,
    count,
    id!.id,
    0,
    session.sender.number,
  );
  writeExtensions(frame, HEADER_SIZE, extensions);
  frame.set(payload, HEADER_SIZE + extra);
  sealFrame(frame, 0, frame.length, checksumSeed(session.sender.text, topic));
  if (damaged) frame[frame.length - 1] ^= 1;
  return frame;
}

/** Identifies messages by the counters in their ids. */
export class Publisher extends Subscriber {
  override nameOf(id: Uint8Array, from: number): string {
    return String(readU32(id, from + 8));
  }
}

/** Publishes a batch for the agent with this session and sink, as its connection would. */
export function publishBatch(
  shard: Shard,
  session: Session,
  sink: Subscriber,
  messages: readonly Message[],
): void {
  const bytes = Buffer.concat(messages.map((message) => frameOf(shard, session, message)));
  for (const refusal of publishFrames(shard, session, bytes)) sink.refuse(refusal);
  // The memory of a batch is used for the next one.
  bytes.fill(0xff);
}

export const counts = (from: number, to: number): number[] =>
  Array.from({ length: to - from }, (_, i) => from + i);

/** The entries that `Subscriber.stored` has for these messages if each is in one mailbox. */
export const acks = (all: readonly number[]): string[] => all.map((count) => `${count}=1`);

export const texts = (from: number, to: number): string[] => counts(from, to).map((count) => `m${count}`);
