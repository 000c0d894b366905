/**
 * One replay. It merges the history rings of all shards into the lanes of one session, as fast as the session
 * drains them. When it catches up with every ring in the same cycle, the session is subscribed. Earlier
 * messages were replayed, and later ones are live.
 *
 * Messages in flight from other shards at that moment arrive both ways. The reader drops the live copy: see
 * lib/wire/replay-handover.ts.
 */

import { decodeTopic } from '../../../lib/topics/topic.js';
import type { Replay as WireRequest } from '../../../lib/wire/control.js';
import { readTimeToLive } from '../../../lib/wire/extensions.js';
import {
  Encoding,
  Flag,
  FrameType,
  HEADER_SIZE,
  LANE_NORMAL,
  OFFSET_FLAGS,
  OFFSET_TOTAL,
  readU32,
  viewOf,
} from '../../../lib/wire/frame.js';
import {
  HistoryCursor,
  PAST_HEADER,
  PastKind,
  replayingPayload,
  Stage,
  writePast,
} from '../../../lib/wire/past.js';
import { controlFrame } from '../../../lib/wire/writer.js';
import { HistoryMerge, type HistorySource } from '../../base/queues/history-merge.js';
import { C } from '../../base/telemetry/counters.js';
import type { Exchange } from '../routing/exchange.js';
import type { Session } from '../routing/session.js';
import type { History } from './history.js';
import { PatternMatcher } from './pattern-matcher.js';

/** Records that one stride of the session's chore examines. */
const STRIDES = 1024;
const OUT = new Uint8Array(64 * 1024);
/** Milliseconds that a message may have been in flight to an agent when the agent was last heard. */
const MAX_IN_FLIGHT = 5000;

/** Like the request on the wire, but with one or more patterns. A message that matches several comes once. */
export type ReplayRequest = Omit<WireRequest, 'pattern'> & { readonly patterns: readonly string[] };

export class Replay {
  readonly session: Session;
  readonly request: ReplayRequest;
  /** Set by `onBegin` and `onGap` while last values have to go first. */
  isPaused = false;
  readonly #exchange: Exchange;
  readonly #history: History;
  readonly #merge: HistoryMerge;
  /** The position that the agent resumes from. Null if it begins with `last` or `age`. */
  readonly #cursor: HistoryCursor | null;
  readonly #onBegin: (offsets: readonly number[]) => void;
  readonly #onGap: (from: readonly number[], to: readonly number[]) => void;
  #begun = false;
  /** The position and the offset of the next frame in the current record. `#at` is -1 between records. */
  #at = -1;
  #offset = 0;
  readonly #out: Uint8Array;
  readonly #view: DataView;

  /**
   * `askedAt` is on the exchange's clock. `onBegin` gets the first offset of each slot, before the first
   * message. `onGap` gets the range of offsets in which wanted messages were lost.
   */
  constructor(
    exchange: Exchange,
    history: History,
    session: Session,
    request: ReplayRequest,
    askedAt: number,
    onBegin: (offsets: readonly number[]) => void,
    onGap: (from: readonly number[], to: readonly number[]) => void,
  ) {
    this.session = session;
    this.request = request;
    this.#exchange = exchange;
    this.#history = history;
    this.#cursor = cursorOf(request, history);
    const { cursor, last, age, patterns } = request;
    const resumes = this.#cursor !== null;
    const matcher = new PatternMatcher<true>();
    for (const pattern of patterns) matcher.add(pattern, true);
    this.#merge = new HistoryMerge(history.readers(), {
      matches: (bytes, start, end) =>
        matcher.mayMatchPrefix(bytes, start, end) && matcher.match(decodeTopic(bytes, start, end)).length > 0,
      last: cursor !== null || last === null ? Number.POSITIVE_INFINITY : last,
      // A cursor of another history is useless. Then only the time since the agent was last heard counts.
      since: askedAt - (age ?? Number.POSITIVE_INFINITY) - (resumes ? MAX_IN_FLIGHT : 0),
      progress: this.#cursor,
    });
    this.#merge.gap = cursor !== null && !resumes;
    this.#onBegin = onBegin;
    this.#onGap = onGap;
    this.#out = OUT.subarray(0, exchange.settings.maxPayload);
    this.#view = viewOf(this.#out);
  }

  /**
   * Queues up to `allowance` bytes, or one larger message if `socketEmpty`. Returns whether it has caught up
   * with all rings at this moment.
   */
  feed(allowance: number, socketEmpty: boolean): boolean {
    const merge = this.#merge;
    if (!this.#begun) {
      if (!merge.seek(STRIDES)) return false;
      this.#begun = true;
      const offsets = merge.places();
      this.#onBegin(offsets);
      this.#announce(Stage.begins, offsets);
    }
    let left = allowance;
    for (let strides = STRIDES; strides > 0 && !this.isPaused; strides = merge.stridesLeft) {
      const source = merge.next(strides);
      this.#reportGap();
      if (this.isPaused) return false;
      if (source === null) return merge.caughtUp;
      left = this.#putRecord(source, left, socketEmpty && left === allowance);
      if (left < 0) return false;
    }
    return false;
  }

  /** Tells the reader at which offsets live messages take over. */
  announceEnd(): void {
    this.#announce(Stage.caughtUp, this.#merge.places());
  }

  #announce(stage: number, offsets: readonly number[]): void {
    const payload = replayingPayload(this.request.stream, stage, this.#history.name, offsets);
    this.session.control(controlFrame(FrameType.replaying, 0, Encoding.bytes, payload));
  }

  #reportGap(): void {
    if (!this.#merge.gap) return;
    this.#merge.gap = false;
    this.session.sink?.gap(-1, 'history');
    this.#onGap(this.#merge.gone(), this.#merge.places());
  }

  /**
   * Queues the frames of the current record that fit into `allowance`. Returns the rest of the allowance, or -1 if
   * a frame did not fit. With `alone`, the first frame may exceed the allowance.
   */
  #putRecord(source: HistorySource, allowance: number, alone: boolean): number {
    const { reader, slot } = source;
    const { scratch, framesEnd, lane } = reader;
    if (this.#at < 0) {
      this.#at = reader.topicEnd;
      this.#offset = reader.first;
    }
    let left = allowance;
    while (this.#at < framesEnd) {
      const size = readU32(scratch, this.#at + OFFSET_TOTAL);
      const end = this.#at + size;
      // Frames were checked on arrival, so an invalid size can only mean corrupted memory.
      if (size < HEADER_SIZE || end > framesEnd) break;
      const wanted = this.#offset >= source.start && (this.#cursor?.wants(slot, lane, this.#offset) ?? true);
      if (wanted && !this.#isExpired(scratch, this.#at, reader.arrival)) {
        const whole = HEADER_SIZE + PAST_HEADER + reader.topicEnd + size;
        if (whole > this.#out.length) this.session.sink?.gap(1, 'history');
        else {
          if (whole > left && !(alone && left === allowance)) return -1;
          this.#put(source, end);
          left -= whole;
        }
      }
      this.#at = end;
      this.#offset++;
    }
    this.#at = -1;
    source.ready = false;
    return left;
  }

  #put({ reader, slot }: HistorySource, end: number): void {
    const size = writePast(this.#out, this.#view, {
      stream: this.request.stream,
      kind: PastKind.replayed,
      slot,
      offset: this.#offset,
      age: this.#exchange.clock - reader.arrival,
      src: reader.scratch,
      senderEnd: reader.senderEnd,
      topicEnd: reader.topicEnd,
      start: this.#at,
      end,
    });
    this.session.deliver(LANE_NORMAL, this.#out, 0, size, 1);
    this.#exchange.counters[C.replayed]++;
  }

  #isExpired(bytes: Uint8Array, start: number, arrival: number): boolean {
    if ((bytes[start + OFFSET_FLAGS] & Flag.expires) === 0) return false;
    return this.#exchange.clock - arrival >= readTimeToLive(bytes, start);
  }
}

/** The request's cursor. Null if it has none, or one of another history. */
function cursorOf({ cursor }: ReplayRequest, history: History): HistoryCursor | null {
  if (cursor === null) return null;
  const position = new HistoryCursor();
  return history.isNamed(cursor) && position.read(cursor) ? position : null;
}
