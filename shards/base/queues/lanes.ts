/**
 * The send queue of one connection: a control lane that always goes first, and five message lanes. Deficit
 * round robin (Shreedhar and Varghese, 1995) drains the message lanes. A backlog in one lane neither delays a
 * more urgent lane nor starves a less urgent one.
 */

import { readTimeToLive } from '../../../lib/wire/extensions.js';
import { LANE_COUNT, LANE_CRITICAL, OFFSET_TOTAL, readU32 } from '../../../lib/wire/frame.js';
import { advance, type Sieve, type SoughtTopic } from './advance.js';
import type { Chunk, ChunkPool } from './chunks.js';
import { Lane, UNUSED_LANE } from './lane.js';

/**
 * Bytes that each lane may send per round. A round is 31 KiB, so every 64 KiB that leave a backlogged
 * connection hold about 2 KiB of background.
 */
const QUANTUM = [16 * 1024, 8 * 1024, 4 * 1024, 2 * 1024, 1024];

/** Stands for the lane `ahead` in `append` and `share`. */
export const AHEAD = -1;

const NO_LANES: readonly Lane[] = Array.from({ length: LANE_COUNT }, () => UNUSED_LANE);

export interface LanesOwner {
  /** One frame that had waited past its time to live was dropped. */
  onExpired(bytes: Uint8Array, start: number, end: number, lane: number): void;
}

export class Lanes {
  /** The latest arrival time among the expiring frames taken since the caller set this to 0. */
  newestStamp = 0;
  control: Lane = UNUSED_LANE;
  lanes: readonly Lane[] = NO_LANES;
  /** Messages that leave before those in the five lanes, see `advance`. */
  ahead: Lane = UNUSED_LANE;
  /** Bytes and messages that wait. The control lane is not counted. */
  bytes = 0;
  frames = 0;
  /** The lane whose turn it is in the round robin. */
  #turn = 0;
  /** The size of the message that did not fit into the last chunk, or 0. */
  #unfit = 0;
  readonly #pool: ChunkPool;
  readonly #owner: LanesOwner;

  constructor(pool: ChunkPool, owner: LanesOwner) {
    this.#pool = pool;
    this.#owner = owner;
  }

  get empty(): boolean {
    return this.bytes === 0 && this.control.bytes === 0;
  }

  /** Whether control frames, critical messages or messages that go ahead of them wait. */
  get hasUrgent(): boolean {
    return this.control.bytes + this.ahead.bytes + this.lanes[LANE_CRITICAL].bytes !== 0;
  }

  /**
   * A lower bound on the arrival times of waiting messages (monotonic ms, low 32 bits). Null if none waits.
   */
  get since(): number | null {
    let oldest: number | null = null;
    for (const { head } of [this.ahead, ...this.lanes])
      if (head !== null && (oldest === null || ((head.since - oldest) | 0) < 0)) oldest = head.since;
    return oldest;
  }

  /** The most bytes that one call of `append` may add. */
  get largest(): number {
    return this.#pool.largest;
  }

  /** Copies `frames` messages into `lane`. They arrived at `stamp`. `expires`: they have a time to live. */
  append(
    lane: number,
    src: Uint8Array,
    start: number,
    end: number,
    frames: number,
    expires: boolean,
    stamp: number,
  ) {
    this.#own(lane).append(src, start, end, frames, expires, stamp);
    this.bytes += end - start;
    this.frames += frames;
  }

  /** Like `append`, for a view from `SharedFrames`. */
  share(lane: number, view: Chunk, expires: boolean, stamp: number): void {
    this.#own(lane).share(view.shared!, view.start, view.end, view.frames, expires, stamp);
    this.bytes += view.size;
    this.frames += view.frames;
  }

  appendControl(src: Uint8Array): void {
    if (this.control === UNUSED_LANE) this.control = new Lane(this.#pool);
    this.control.append(src, 0, src.length, 0, false, 0);
  }

  /** Lets the sought messages in `lane` leave before all other messages. See `advance` for `hasOffsets`. */
  advance(lane: number, topic: SoughtTopic | Sieve, hasOffsets: boolean): void {
    const queue = this.lanes[lane];
    if (queue.bytes === 0) return;
    const before = queue.bytes + this.ahead.bytes;
    advance(queue, this.#own(AHEAD), topic, hasOffsets);
    // The move may have added place frames.
    this.bytes += queue.bytes + this.ahead.bytes - before;
  }

  /**
   * Takes the next chunk to send. It has at most `allowance` bytes, or one message of at most `most` bytes.
   * Returns null if nothing waits or nothing fits. The caller must give the chunk back to the pool. `now` is
   * in milliseconds, on the same clock as the stamps of `append`.
   */
  take(allowance: number, now: number, most = allowance): Chunk | null {
    if (this.control.bytes === 0) {
      const only = this.#onlyLane();
      if (only !== null && !only.expiring && only.head!.size <= allowance)
        return only.head!.shared === null ? this.#shift(only) : this.#join(only, allowance);
    }
    this.#unfit = 0;
    const chunk = this.#gather(Math.min(allowance, this.#pool.largest), now, false);
    if (chunk !== null || this.#unfit === 0 || this.#unfit > most) return chunk;
    return this.#gather(this.#unfit, now, false);
  }

  /** Like `take`, but only from the control lane, the critical lane and the messages that go ahead of it. */
  takeUrgent(allowance: number, now: number): Chunk | null {
    return this.#gather(Math.min(allowance, this.#pool.largest), now, true);
  }

  /**
   * Removes the oldest chunk of the least urgent lane below `lane`, or returns null. With −1, `ahead` is shed
   * too.
   */
  shed(lane: number): Chunk | null {
    for (let i = LANE_COUNT - 1; i > lane; i--)
      if (this.lanes[i].bytes !== 0) return this.#shift(this.lanes[i]);
    return lane < 0 ? this.#shift(this.ahead) : null;
  }

  #shift(lane: Lane): Chunk | null {
    const chunk = lane.shiftChunk();
    if (chunk === null) return null;
    this.bytes -= chunk.size;
    this.frames -= chunk.frames;
    return chunk;
  }

  /** Copies the first chunks of `lane` into one, as many as fit into `allowance`. */
  #join(lane: Lane, allowance: number): Chunk {
    const most = Math.min(allowance, lane.bytes, this.#pool.largest);
    const out = this.#pool.take(most, 0);
    while (lane.head !== null && out.size + lane.head.size <= most) {
      const chunk = this.#shift(lane)!;
      out.append(chunk.bytes, chunk.start, chunk.end, chunk.frames, false, 0);
      if (chunk.weight !== 0) out.time(chunk.origin, chunk.weight);
      this.#pool.give(chunk);
    }
    return out;
  }

  clear(): void {
    this.control.clear();
    this.ahead.clear();
    for (const lane of this.lanes) lane.clear();
    this.bytes = 0;
    this.frames = 0;
  }

  /** Creates the lane at its first use. */
  #own(lane: number): Lane {
    if (lane === AHEAD) {
      if (this.ahead === UNUSED_LANE) this.ahead = new Lane(this.#pool);
      return this.ahead;
    }
    if (this.lanes[lane] !== UNUSED_LANE) return this.lanes[lane];
    const begun = new Lane(this.#pool);
    this.lanes = this.lanes.with(lane, begun);
    return begun;
  }

  /** The only lane with messages, or null if there are several or none. */
  #onlyLane(): Lane | null {
    for (const lane of this.lanes) if (lane.bytes !== 0) return lane.bytes === this.bytes ? lane : null;
    return null;
  }

  #gather(allowance: number, now: number, isUrgent: boolean): Chunk | null {
    const waiting = isUrgent ? this.ahead.bytes + this.lanes[LANE_CRITICAL].bytes : this.bytes;
    const wanted = Math.min(allowance, this.control.bytes + waiting);
    if (wanted === 0) return null;
    const out = this.#pool.take(wanted, 0);
    while (this.control.bytes !== 0 && this.control.peekSize() <= Math.min(allowance - out.size, out.room))
      move(this.control, out);
    if (this.control.bytes === 0 && waiting !== 0 && this.#drainAhead(out, allowance, now)) {
      if (isUrgent) this.#overtake(out, allowance, now);
      else this.#rounds(out, allowance, now);
    }
    if (out.size !== 0) return out;
    this.#pool.give(out);
    return null;
  }

  /** Moves the messages that go ahead of all lanes into `out`. False: there was no room for all of them. */
  #drainAhead(out: Chunk, allowance: number, now: number): boolean {
    const { ahead } = this;
    if (ahead.bytes === 0) return true;
    ahead.deficit = Number.POSITIVE_INFINITY;
    return this.#drain(ahead, LANE_CRITICAL, out, allowance, now);
  }

  /**
   * Serves the five lanes in rounds until the allowance is used. The next call continues where this one stopped.
   */
  #rounds(out: Chunk, allowance: number, now: number): void {
    while (this.bytes !== 0) {
      const turn = this.#turn;
      const lane = this.lanes[turn];
      if (lane.bytes !== 0) lane.deficit += QUANTUM[turn];
      if (!this.#drain(lane, turn, out, allowance, now)) {
        // Take back the quantum: the next call restarts this lane's turn and grants it again.
        lane.deficit -= QUANTUM[turn];
        return;
      }
      if (lane.bytes === 0) lane.deficit = 0;
      this.#turn = turn === LANE_COUNT - 1 ? 0 : turn + 1;
    }
  }

  /** The critical lane, out of its turn. */
  #overtake(out: Chunk, allowance: number, now: number): void {
    const lane = this.lanes[LANE_CRITICAL];
    lane.deficit = allowance;
    this.#drain(lane, LANE_CRITICAL, out, allowance, now);
    lane.deficit = 0;
  }

  /** Moves the messages that a lane may send into `out`. False: there was no room for all of them. */
  #drain(lane: Lane, index: number, out: Chunk, allowance: number, now: number): boolean {
    while (lane.bytes !== 0) {
      const size = lane.peekSize();
      if (lane.expiring && this.#expire(lane, index, size, now)) continue;
      if (size > lane.deficit) break;
      if (size > allowance - out.size || size > out.room) {
        this.#unfit = size;
        return false;
      }
      lane.deficit -= size;
      this.bytes -= size;
      const before = lane.frames;
      move(lane, out);
      this.frames -= before - lane.frames;
    }
    return true;
  }

  #expire(lane: Lane, index: number, size: number, now: number): boolean {
    const stamp = lane.peekStamp();
    if (stamp === 0) return false;
    const chunk = lane.head!;
    // Signed: another engine may have read the clock later than this one, and the clock wraps.
    if (((now - stamp) | 0) < readTimeToLive(chunk.bytes, chunk.start)) {
      if (this.newestStamp === 0 || ((stamp - this.newestStamp) | 0) > 0) this.newestStamp = stamp;
      return false;
    }
    this.#owner.onExpired(chunk.bytes, chunk.start, chunk.start + size, index);
    const before = lane.frames;
    lane.skip();
    this.bytes -= size;
    this.frames -= before - lane.frames;
    return true;
  }
}

/** Moves the first frame of `lane` to the end of `out`, which has room for it. */
function move(lane: Lane, out: Chunk): void {
  const chunk = lane.head!;
  const end = chunk.start + readU32(chunk.bytes, chunk.start + OFFSET_TOTAL);
  out.bytes.set(chunk.bytes.subarray(chunk.start, end), out.end);
  out.end += end - chunk.start;
  if (chunk.weight !== 0) {
    out.time(chunk.origin, chunk.weight);
    chunk.weight = 0;
  }
  const before = lane.frames;
  lane.skip();
  out.frames += before - lane.frames;
}
