/** The messages that wait for one subscriber. The queue bounds them, sheds some when it is full, and reorders them. */
import { Flag, FrameType, LANE_COUNT, LANE_CRITICAL, OFFSET_TYPE } from '../../../lib/wire/frame.js';
import type { SoughtTopic } from '../../base/queues/advance.js';
import { LONG_STRIDE, type Strides } from '../../base/queues/chores.js';
import type { Chunk, ChunkPool } from '../../base/queues/chunks.js';
import { Lane } from '../../base/queues/lane.js';
import { AHEAD, type Lanes } from '../../base/queues/lanes.js';
import { PressureState } from '../../base/queues/pressure.js';
import { JOB_KEY } from '../../base/queues/topic-filter.js';
import { Reason } from '../../base/telemetry/ledger.js';
import { type Backlogs, SMALL_BACKLOG } from './backlogs.js';
import type { Cycle } from './cycle.js';
import type { KnownIds, Writer } from './known-ids.js';
import { appendWithOffset } from './offsets.js';
import type { Run } from './run.js';
import type { SenderId } from './sender-ids.js';
import type { SubscriberPressure } from './subscriber-pressure.js';
import type { Tally } from './tally.js';
import type { TopicSearches } from './topic-searches.js';
import type { Traffic } from './traffic.js';

/** The most topics in `#valueLanes`. For further topics, all lanes are searched. */
const MAX_VALUE_LANES = 65_536;
/** This many bytes of expedited replies may wait beyond a full backlog. */
const MAX_EXPEDITED = 1024 * 1024;
/** How many messages of a discarded backlog are counted in one stride. */
const LOST_PER_STRIDE = 500;

/** The parts of an engine that all its queues share. */
export interface QueueParts {
  readonly cycle: Cycle;
  readonly pool: ChunkPool;
  readonly backlogs: Backlogs;
  readonly searches: TopicSearches;
  readonly traffic: Traffic;
}

/** The parts of the subscriber that its queue works with. */
interface QueueOwner extends Writer {
  readonly sender: SenderId;
  readonly lanes: Lanes;
  readonly pressure: SubscriberPressure;
  readonly ids: KnownIds;
  readonly tally: Tally;
}

export class OutgoingQueue {
  readonly lanes: Lanes;
  readonly pressure: SubscriberPressure;
  /** Messages lost since the last gap notice. */
  missed = 0;
  /** Jobs, and replies to this address, pass the send limit. Null until the connection asks for that. */
  expedited: string | null = null;
  /** Bytes counted against MAX_EXPEDITED. 0 still asks for a search, as for a new job. Null skips it. */
  #expeditedBytes: number | null = null;
  /** Whether each run is sent with its offset in the history. */
  wantsOffsets = false;
  /** For each topic, the lane of its newest last value since the lanes were last empty. */
  #valueLanes: Map<string, number> | null = null;
  readonly #parts: QueueParts;
  readonly #owner: QueueOwner;

  constructor(parts: QueueParts, owner: QueueOwner) {
    this.lanes = owner.lanes;
    this.pressure = owner.pressure;
    this.#parts = parts;
    this.#owner = owner;
  }

  /**
   * Queues a run for the agent. If the backlog is full, less urgent messages are shed, or else the run.
   * `mayHold`: a large backlog holds the run's publisher.
   */
  offer(run: Run, mayHold = true): void {
    const owner = this.#owner;
    const { bytes, start, end, frames, lane } = run;
    const size = end - start;
    const pressure = this.pressure;
    const isExpedited = run.topic === this.expedited && this.#admitReply(size);
    // A fast check first: no bound is lower than `shedAt`, and most backlogs are far below it.
    const mayBeFull = this.lanes.bytes + size > pressure.shedAt || !this.#hasMemory(size);
    if (mayBeFull && !isExpedited && !this.#makeRoom(lane, size)) {
      this.missing(frames);
      owner.tally.shed += frames;
      const full = this.lanes.bytes + size > this.#bound;
      this.#parts.traffic.dropped(bytes, start, full ? Reason.shed : Reason.backlogGlobal, frames);
      // A backlog that may not grow counts as full. Otherwise its subscriber would never be found stuck, and
      // would keep its memory.
      if (mayHold && !full && this.lanes.bytes > SMALL_BACKLOG)
        pressure.onQueued(Math.max(this.lanes.bytes, pressure.high), run);
      return;
    }
    if ((run.flags & Flag.wantsReply) !== 0) owner.tally.asked(run, this.#parts.cycle.now);
    if (owner.ids.announces) owner.ids.noteRun(run);
    // Offsets and the ages of kept messages are noted in the run's own lane, so such runs wait for a search.
    const overtakes = pressure.overtaking?.admits(run, mayHold && !this.wantsOffsets) === true;
    if (this.wantsOffsets) appendWithOffset(this.lanes, run);
    else run.appendTo(this.lanes, overtakes ? AHEAD : lane);
    if (run.weight !== 0)
      (overtakes ? this.lanes.ahead : this.lanes.lanes[lane]).tail!.time(run.origin, run.weight);
    owner.touch();
    if (!mayHold || isExpedited || overtakes) return;
    const { byteWeight } = this;
    if (pressure.state === PressureState.holding || this.lanes.bytes * byteWeight >= pressure.high)
      pressure.onQueued(this.lanes.bytes, run, byteWeight);
  }

  /** How many times each waiting byte counts for the pressure. */
  get byteWeight(): number {
    return this.#parts.backlogs.weightOf(this.lanes.bytes, this.pressure.high);
  }

  /** Counts an expedited reply, and returns whether it may exceed the bound of the backlog. */
  #admitReply(size: number): boolean {
    this.#expeditedBytes = (this.#expeditedBytes ?? 0) + size;
    return this.#expeditedBytes <= MAX_EXPEDITED;
  }

  /** Moves replies and jobs ahead of the backlog. Returns the bytes that must leave for them to arrive. */
  advanceExpedited(): number {
    if (this.expedited === null || this.#expeditedBytes === null) return 0;
    const { keys, isOne } = this.#parts.searches.of(this.expedited, true);
    const sought: SoughtTopic = {
      keys: [...keys, JOB_KEY],
      isOne: (bytes, start) => bytes[start + OFFSET_TYPE] === FrameType.deliver || isOne(bytes, start),
      isWhole: true,
    };
    for (let lane = 0; lane < LANE_COUNT; lane++) this.lanes.advance(lane, sought, this.wantsOffsets);
    this.#expeditedBytes = this.lanes.ahead.bytes || null;
    return this.lanes.ahead.bytes;
  }

  /** The agent is behind on live messages, but wants its jobs and the replies to `address` now. */
  expedite(address: string): void {
    this.expedited = address;
    this.noteJob();
    this.#owner.touch();
  }

  /** A job was queued, which may have to pass the backlog. */
  noteJob(): void {
    this.#expeditedBytes ??= 0;
  }

  /** A last value of `topic` comes next, in `lane`. Moves older values from other lanes ahead of it. */
  valueComes(topic: string, lane: number): void {
    const { lanes } = this;
    this.#valueLanes ??= new Map();
    const known = this.#valueLanes;
    if (lanes.bytes === 0) known.clear();
    const before = known.get(topic);
    if (before !== lane && (before !== undefined || known.size === MAX_VALUE_LANES)) {
      const sought = this.#parts.searches.of(topic, false);
      for (let other = 0; other < LANE_COUNT; other++)
        if (other !== lane && (before === undefined || before === other))
          lanes.advance(other, sought, this.wantsOffsets);
    }
    if (before !== undefined || known.size < MAX_VALUE_LANES) known.set(topic, lane);
  }

  /** Like `offer`, but the run and all older messages of its topic leave before the rest of the backlog. */
  offerAhead(run: Run): void {
    const sought = this.#parts.searches.of(run.topic, true);
    for (let lane = 0; lane < LANE_COUNT; lane++)
      if (lane !== run.lane) this.lanes.advance(lane, sought, this.wantsOffsets);
    this.offer(run, false);
    this.lanes.advance(run.lane, sought, this.wantsOffsets);
  }

  // A full backlog.

  /** The most bytes that may be queued. Messages beyond it are dropped. */
  get #bound(): number {
    const { pressure } = this;
    if (pressure.state === PressureState.shedding) return pressure.shedAt;
    // Publishers cannot stop at once, and there may be many. Leave half of the free memory to other
    // subscribers.
    return Math.max(pressure.most, this.lanes.bytes + this.#parts.backlogs.room / 2);
  }

  /** Whether the node has memory for `size` more bytes of this backlog. */
  #hasMemory(size: number): boolean {
    return this.#parts.backlogs.allows(this.lanes.bytes + size, this.pressure.isEvictable);
  }

  fits(size: number): boolean {
    return this.lanes.bytes + size <= this.#bound && this.#hasMemory(size);
  }

  /** Drops messages that are less urgent than `lane`, oldest first, until `size` bytes fit. */
  #makeRoom(lane: number, size: number): boolean {
    const before = this.lanes.bytes;
    while (!this.fits(size)) {
      // The bound may just have fallen far below the backlog. Shrink it a little with each message.
      if (before - this.lanes.bytes > size + this.lanes.largest) return true;
      const chunk = this.lanes.shed(lane);
      if (chunk === null) return false;
      this.#shed(chunk);
    }
    return true;
  }

  #shed(chunk: Chunk): void {
    this.missing(chunk.frames);
    this.#owner.tally.shed += chunk.frames;
    this.#parts.traffic.droppedChunk(chunk, Reason.shed, this.#owner.sender.number);
    this.#parts.pool.give(chunk);
  }

  /** Frees memory for the node: a stuck session drops some of its least urgent messages. Returns whether it did. */
  shedIfStuck(): boolean {
    if (!this.pressure.isEvictable || this.lanes.bytes <= SMALL_BACKLOG) return false;
    const before = this.lanes.bytes;
    // A view may hold a single message.
    while (this.lanes.bytes > Math.max(SMALL_BACKLOG, before - SMALL_BACKLOG / 2)) {
      const chunk = this.lanes.shed(LANE_CRITICAL);
      if (chunk === null) break;
      this.#shed(chunk);
    }
    return this.lanes.bytes < before;
  }

  shedAll(): void {
    for (let chunk = this.lanes.shed(-1); chunk !== null; chunk = this.lanes.shed(-1)) this.#shed(chunk);
  }

  /** Records lost messages for the next gap notice. */
  missing(frames: number): void {
    this.missed += frames;
    this.#owner.touch();
  }

  /** Returns the messages lost since the last call. */
  takeMissed(): number {
    const { missed } = this;
    this.missed = 0;
    return missed;
  }

  /** Drops all frames, and tells neither the agent nor a mailbox. */
  discard(reason: Reason): void {
    const { pool, cycle } = this.#parts;
    const lost = new Lane(pool);
    for (let chunk = this.lanes.shed(-1); chunk !== null; chunk = this.lanes.shed(-1)) lost.put(chunk);
    if (lost.head !== null) cycle.chores.start('discarding a backlog', this.#countLost(lost, reason));
    this.lanes.clear();
  }

  /** The ledger counts lost messages one by one. */
  *#countLost(lost: Lane, reason: Reason): Strides {
    let frames = 0;
    for (let chunk = lost.shiftChunk(); chunk !== null; chunk = lost.shiftChunk()) {
      frames += chunk.frames;
      this.#parts.traffic.droppedChunk(chunk, reason);
      this.#parts.pool.give(chunk);
      if (frames < LOST_PER_STRIDE) continue;
      frames = 0;
      yield LONG_STRIDE;
    }
  }
}
