/**
 * Detects messages that the local history lacks because this node was down or disconnected. On each new connection, the
 * gateway asks for the newest message of each pattern that this node keeps. If that message is missing here,
 * replays that reach back to it report a gap.
 */

import { decodeTopic, matches } from '../../../lib/topics/topic.js';
import { avroControl } from '../../../lib/wire/avro.js';
import {
  HEADER_SIZE,
  OFFSET_TIMESTAMP,
  OFFSET_TOPIC_ID,
  OFFSET_TOTAL,
  readU32,
  viewOf,
} from '../../../lib/wire/frame.js';
import { PAST_HEADER, type Past, PastKind, writePast } from '../../../lib/wire/past.js';
import { utf8 } from '../../../lib/wire/text.js';
import { encodeControl } from '../../../lib/wire/writer.js';
import type { Strides } from '../../base/queues/chores.js';
import type { HistoryReader } from '../../base/queues/history-ring.js';
import type { History } from '../../live/history/history.js';
import type { Exchange } from '../../live/routing/exchange.js';
import type { RemoteNode } from './remote-node.js';

/** A message from a third node may still be in transit to the asking node for this long (ms). */
const IN_TRANSIT = 1000;
/** The arrival times of one message on two nodes may differ by this much (ms). */
const MAX_SKEW = 10_000;
const CHORE = 'comparison of histories';

export class NodeHistory {
  readonly #exchange: Exchange;
  readonly #history: History;

  constructor(exchange: Exchange, history: History) {
    this.#exchange = exchange;
    this.#history = history;
  }

  /** Call this when a connection begins. Later messages of the other node arrive over the connection. */
  ask(node: RemoteNode): void {
    for (const pattern of this.#history.patterns) {
      const question = { pattern, stream: 1, last: 1, age: null, cursor: null };
      node.tell(encodeControl(avroControl, 'replay', 0, question));
    }
  }

  /**
   * A node asks for the newest matching message. It gets one header per engine, because it may have the
   * messages of only some engines.
   */
  asked(node: RemoteNode, pattern: string): Promise<void> {
    return this.#exchange.chores.run(CHORE, this.#answer(node, pattern));
  }

  *#answer(node: RemoteNode, pattern: string): Strides {
    const { clock, settings } = this.#exchange;
    for (const [slot, reader] of this.#history.readers().entries()) {
      const latest = slot === settings.slot ? clock - IN_TRANSIT : Number.POSITIVE_INFINITY;
      const isWanted = (): boolean => reader.arrival <= latest && matches(pattern, topicOf(reader));
      if (!(yield* find(reader, isWanted)) || node.session.ended) continue;
      const { scratch, senderEnd, topicEnd, framesEnd, arrival } = reader;
      const at = [...framesOf(reader)].at(-1) ?? framesEnd;
      if (at + HEADER_SIZE > framesEnd) continue;
      const out = new Uint8Array(HEADER_SIZE + PAST_HEADER + topicEnd + HEADER_SIZE);
      const { replayed } = PastKind;
      this.#exchange.tick();
      const age = this.#exchange.clock - arrival;
      const end = at + HEADER_SIZE;
      const bytes = { src: scratch, senderEnd, topicEnd, start: at, end };
      writePast(out, viewOf(out), { stream: 1, kind: replayed, slot, offset: 0, age, ...bytes });
      node.tell(out);
    }
  }

  /** Another node has the message whose header is in `src`. Checks that the local history has it too. */
  told(src: Uint8Array, past: Past): void {
    this.#exchange.chores.start(CHORE, this.#compare(src, past));
  }

  *#compare(src: Uint8Array, { from, topic, age, start }: Past): Strides {
    if (!this.#history.keeps(topic)) return;
    const arrival = this.#exchange.clock - age;
    const name = utf8(from);
    // No hop changes the timestamp, sequence and checksum, so they identify the message.
    const mark = Buffer.from(src.slice(start + OFFSET_TIMESTAMP, start + OFFSET_TOPIC_ID));
    for (const reader of this.#history.readers()) {
      let isFound = false;
      const isOver = (): boolean => {
        const { scratch, senderEnd } = reader;
        if (reader.arrival < arrival - MAX_SKEW) return true;
        if (Buffer.compare(name, scratch.subarray(0, senderEnd)) !== 0) return false;
        if (topicOf(reader) !== topic || !reader.copy()) return false;
        for (const at of framesOf(reader))
          isFound ||= mark.equals(reader.scratch.subarray(at + OFFSET_TIMESTAMP, at + OFFSET_TOPIC_ID));
        return isFound;
      };
      yield* find(reader, isOver);
      if (isFound) return;
    }
    this.#history.miss(arrival);
  }

  /** Messages for this node were lost in transit. */
  lost(): void {
    this.#history.miss(this.#exchange.clock);
  }
}

/**
 * Walks back to the newest record that satisfies `isWanted` and copies its frames. False if there is none.
 */
function* find(reader: HistoryReader, isWanted: () => boolean): Strides<boolean> {
  while (reader.back()) {
    if (isWanted()) return reader.copy();
    yield;
  }
  return false;
}

function topicOf({ scratch, senderEnd, topicEnd }: HistoryReader): string {
  return decodeTopic(scratch, senderEnd, topicEnd) ?? '';
}

/** Yields the start of each message of the record in `scratch`. */
function* framesOf({ scratch, topicEnd, framesEnd }: HistoryReader): Generator<number> {
  for (let at = topicEnd; at + HEADER_SIZE <= framesEnd;) {
    yield at;
    at += Math.max(HEADER_SIZE, readU32(scratch, at + OFFSET_TOTAL));
  }
}
