/** Another engine of this node: the link to it, its subscriptions, and the ids that it knows from us. */

import { LargeSet } from '../../../lib/large-map.js';
import { topicRuns } from '../../../lib/wire/batch.js';
import { copyOf, FIRST_BULK_LANE } from '../../../lib/wire/frame.js';
import { type LinkOut, RecordKind } from '../../base/links/links.js';
import { Bits } from '../../base/queues/bits.js';
import type { Strides } from '../../base/queues/chores.js';
import { PressureState } from '../../base/queues/pressure.js';
import { C } from '../../base/telemetry/counters.js';
import { Reason } from '../../base/telemetry/ledger.js';
import { encodeControlMessage, TEXTS_PER_MESSAGE } from '../control/messages.js';
import type { Cycle } from './cycle.js';
import { Holds } from './holds.js';
import type { Run } from './run.js';
import { type PressureParts, SubscriberPressure } from './subscriber-pressure.js';
import type { TopicId, TopicIds } from './topic-ids.js';
import type { Traffic } from './traffic.js';

/** The backlog limit of a full link (bytes). Publishers are held as the backlog nears it. */
const BACKLOG = 16 * 1024 * 1024;
/** Publishers cannot stop at once, so messages may fill this much. Only control messages may go beyond it. */
const MAX_LIVE = 32 * 1024 * 1024;
const MAX_BACKLOG = 64 * 1024 * 1024;
/** The most topics whose losses are reported to the peer. Further losses appear only in the ledger. */
const MAX_LOST_TOPICS = 4096;

/** A link has an urgent and a bulk path. */
const PATHS = 2;

/** Turns a history offset into the bytes of its record, without allocating. */
const NUMBER = new Float64Array(1);
const NUMBER_BYTES = new Uint8Array(NUMBER.buffer);
/** Does the same for the origin and the weight of a timed run. */
const TIMING = new Float64Array(2);
const TIMING_BYTES = new Uint8Array(TIMING.buffer);

interface Waiting {
  kind: RecordKind;
  stamp: number;
  bytes: Uint8Array;
  frames: number;
}

/** One of the link's two ordered paths, with the records that wait for room in it. */
class OutboundPath {
  readonly urgent: boolean;
  readonly knownTopics = new Bits();
  readonly knownSenders = new Bits();
  readonly waiting: Waiting[] = [];
  waitingHead = 0;

  constructor(urgent: boolean) {
    this.urgent = urgent;
  }
}

export class Peer {
  readonly slot: number;
  /** The patterns that the peer's subscribers want. */
  interest = new LargeSet<string>();
  readonly pressure: SubscriberPressure;
  /** The peer's incarnation that last greeted or answered. 0 before that. */
  incarnation = 0;
  /** The handshake is done, so control messages reach the peer's current process. */
  listening = false;
  /** Whether the peer answers barriers in time. */
  answers = true;
  /** The peer has sent all its subscriptions and agents, so replies can be routed to it. */
  up = false;
  /** Its process has ended, but its last records are still being read. Its agents are listed until then. */
  isDead = false;
  /** The number of paths on which the peer has not sent `finished`. Messages may still come on those. */
  unfinished: number = PATHS;
  /** Whether the peer is in the cycle's list to flush. */
  dirty = false;
  /** Bytes of records that wait for room in the link. */
  backlog = 0;
  /** The publishers here that the peer's subscribers hold. */
  readonly holding: Holds;
  /** See `Session.routeMark`. */
  routeMark = 0;
  readonly #out: LinkOut;
  readonly #paths = [new OutboundPath(true), new OutboundPath(false)];
  readonly #cycle: Cycle;
  readonly #traffic: Traffic;
  readonly #topicIds: TopicIds;
  /**
   * Counts of messages that did not fit, by topic. The peer's subscribers get a gap notice once there is
   * room.
   */
  readonly #lost = new Map<string, number>();

  constructor(parts: PressureParts & { readonly traffic: Traffic }, slot: number, out: LinkOut) {
    this.#cycle = parts.cycle;
    this.#traffic = parts.traffic;
    this.#topicIds = parts.topicIds;
    this.slot = slot;
    this.pressure = new SubscriberPressure(parts, BACKLOG);
    this.holding = new Holds(parts);
    this.#out = out;
  }

  /** The peer reads its urgent records more slowly than they come, so some wait for room in the link. */
  get isBehind(): boolean {
    const [{ waiting, waitingHead }] = this.#paths;
    return waiting.length > waitingHead;
  }

  /** Announces the topic's id on the path of `lane`, unless the peer knows it. */
  note(lane: number, topic: TopicId, stamp: number): void {
    const path = this.#paths[lane < FIRST_BULK_LANE ? 0 : 1];
    if (path.knownTopics.has(topic.index)) return;
    path.knownTopics.add(topic.index);
    this.#write(path, RecordKind.frames, stamp, topic.announcement, 0, topic.announcement.length, 0);
  }

  /** Writes a run to the link, behind any announcements that the peer needs to read it. */
  forward(run: Run): void {
    const { from, bytes, start, end, frames, lane, topicId, stamp } = run;
    const most = this.pressure.state === PressureState.shedding ? this.pressure.shedAt : MAX_LIVE;
    if (this.backlog + (end - start) > most) {
      this.#traffic.dropped(bytes, start, Reason.linkFull, frames);
      this.#countLost(bytes, start, frames);
      return;
    }
    const path = this.#paths[lane < FIRST_BULK_LANE ? 0 : 1];
    if (topicId !== null) this.note(lane, topicId, stamp);
    if (!path.knownSenders.has(from.index)) {
      path.knownSenders.add(from.index);
      this.#write(path, RecordKind.frames, stamp, from.announcement, 0, from.announcement.length, 0);
    }
    if (run.offset !== 0) {
      NUMBER[0] = run.offset;
      this.#write(path, RecordKind.offset, stamp, NUMBER_BYTES, 0, NUMBER_BYTES.length, 0);
    }
    if (run.weight !== 0) {
      TIMING[0] = run.origin;
      TIMING[1] = run.weight;
      this.#write(path, RecordKind.timing, stamp, TIMING_BYTES, 0, TIMING_BYTES.length, 0);
    }
    this.#write(path, RecordKind.frames, stamp, bytes, start, end, frames);
    if (this.backlog >= this.pressure.high) this.pressure.onQueued(this.backlog, run);
  }

  /** Sends the control message `bytes[0, end)`. It is dropped only if the backlog exceeds MAX_BACKLOG. */
  tell(bytes: Uint8Array, kind: RecordKind = RecordKind.control, end = bytes.length): void {
    if (this.listening) this.#write(this.#paths[0], kind, 0, bytes, 0, end, 0);
  }

  /**
   * Sends a record to or from a mailbox. Returns false if the peer is not listening or the backlog is too
   * large.
   */
  send(kind: RecordKind, urgent: boolean, src: Uint8Array, start: number, end: number): boolean {
    // Answers get more room than messages: without its answer, a message waits until its lease ends.
    const isMessage = kind === RecordKind.assured || kind === RecordKind.deliver;
    if (!this.listening || this.backlog > (isMessage ? MAX_LIVE : MAX_BACKLOG)) return false;
    this.#write(this.#paths[urgent ? 0 : 1], kind, 0, src, start, end, 0);
    return true;
  }

  /** Sends a control message behind all messages so far. Both paths carry it: neither waits for the other. */
  tellBothPaths(bytes: Uint8Array): void {
    if (!this.listening) return;
    for (const path of this.#paths) this.#write(path, RecordKind.control, 0, bytes, 0, bytes.length, 0);
  }

  /** Sends a greeting, or the answer to one, on one path. */
  reset(urgent: boolean, bytes: Uint8Array): void {
    this.#write(this.#paths[urgent ? 0 : 1], RecordKind.reset, 0, bytes, 0, bytes.length, 0);
  }

  forgetKnown(urgent: boolean): void {
    const path = this.#paths[urgent ? 0 : 1];
    path.knownTopics.clear();
    path.knownSenders.clear();
  }

  forgetSenders(): void {
    for (const path of this.#paths) path.knownSenders.clear();
  }

  /** Asks to be flushed at the end of this cycle. */
  touch(): void {
    if (this.dirty) return;
    this.dirty = true;
    this.#cycle.dirtyPeers.push(this);
  }

  /** Called once per cycle. Retries the waiting records, then wakes the peer. */
  flush(now: number): void {
    this.dirty = false;
    if (this.backlog !== 0) {
      const before = this.backlog;
      for (const path of this.#paths) this.#retry(path);
      if (this.backlog !== before) {
        this.pressure.progress(now);
        this.pressure.drained(this.backlog);
      }
      if (this.#lost.size !== 0 && this.pressure.state === PressureState.open) this.#tellLost();
    }
    this.#out.flush();
  }

  /** The peer's process has ended. Counts the messages that waited for it as lost. */
  lost(): void {
    this.answers = true;
    this.up = false;
    this.unfinished = PATHS;
    this.listening = false;
    for (const path of this.#paths) {
      const records = path.waiting.slice(path.waitingHead);
      this.#cycle.chores.start('discarding the backlog of a lost shard', this.#discard(records));
      path.waiting.length = 0;
      path.waitingHead = 0;
      this.forgetKnown(path.urgent);
    }
    this.backlog = 0;
    this.#lost.clear();
    this.pressure.drained(0);
    this.holding.releaseAll();
  }

  *#discard(records: readonly Waiting[]): Strides {
    for (const { bytes, frames } of records) {
      if (frames > 0) this.#traffic.dropped(bytes, 0, Reason.shardDown, frames);
      yield;
    }
  }

  #countLost(src: Uint8Array, start: number, frames: number): void {
    for (const run of topicRuns(src, start, frames)) {
      const topic = this.#topicIds.textAt(src, run.at);
      if (topic === null) continue;
      const before = this.#lost.get(topic);
      if (before !== undefined || this.#lost.size < MAX_LOST_TOPICS)
        this.#lost.set(topic, (before ?? 0) + run.frames);
    }
  }

  #tellLost(): void {
    const topics = [...this.#lost];
    this.#lost.clear();
    for (let i = 0; i < topics.length; i += TEXTS_PER_MESSAGE)
      this.tell(encodeControlMessage({ t: 'lost', topics: topics.slice(i, i + TEXTS_PER_MESSAGE) }));
  }

  /** Writes a record to the link. If the path is full, a copy waits here. */
  #write(
    path: OutboundPath,
    kind: RecordKind,
    stamp: number,
    src: Uint8Array,
    start: number,
    end: number,
    frames: number,
  ): void {
    this.touch();
    if (path.waiting.length === 0 && this.#out.write(path.urgent, kind, stamp, src, start, end)) {
      this.#countWritten(frames, end - start);
      return;
    }
    if (path.waiting.length === 0) this.#traffic.counters[C.linkStalls]++;
    // The peer has not read for a long time and is about to be restarted. Its successor gets the whole state.
    if (this.backlog > MAX_BACKLOG) return;
    const bytes = copyOf(src, start, end);
    path.waiting.push({ kind, stamp, bytes, frames });
    this.backlog += end - start;
  }

  #countWritten(frames: number, bytes: number): void {
    const { counters } = this.#traffic;
    counters[C.linkFramesOut] += frames;
    counters[C.linkBytesOut] += bytes;
  }

  #retry(path: OutboundPath): void {
    const waiting = path.waiting;
    let i = path.waitingHead;
    for (; i < waiting.length; i++) {
      const { kind, stamp, bytes, frames } = waiting[i];
      if (!this.#out.write(path.urgent, kind, stamp, bytes, 0, bytes.length)) break;
      this.backlog -= bytes.length;
      this.#countWritten(frames, bytes.length);
    }
    path.waitingHead = i;
    if (i === waiting.length) {
      waiting.length = 0;
      path.waitingHead = 0;
    } else if (i > 1024) {
      waiting.splice(0, i);
      path.waitingHead = 0;
    }
  }
}
