/**
 * The ready messages of a mailbox in five lanes, served by weighted round robin. A message near its deadline
 * skips the queue, but never two in a row. So at least half of all deliveries follow the lanes.
 */

import type { LaneWeights } from '../../../lib/mailbox.js';
import { LANE_COUNT } from '../../../lib/wire/frame.js';
import { DeadlineHeap } from '../../base/queues/deadline-heap.js';
import type { Bypass } from './bypass.js';
import { FairLane } from './fair-lane.js';
import { EntryState, type MailboxEntry } from './mailbox-entry.js';
import { OffsetIndex } from './offset-index.js';
import type { EntryIndex } from './ready-lane.js';
import { ReadyLane } from './ready-lane.js';
import { SetAside } from './set-aside.js';
import { isAtLimit, limitOf, type TenantLimit } from './tenant-limits.js';

/** A message may skip the queue this many milliseconds before its deadline. */
const HORIZON = 1000;
/** One search for an urgent message skips at most this many. The next search continues behind them. */
const MAX_SKIPPED = 1000;

/**
 * The deadlines of a mailbox's messages. Finds expired messages, and messages that must skip the queue
 * because they expire soon: earliest deadline first (Liu and Layland, 1973). All times here exclude clock
 * changes, see `MailboxEntry.followClock`.
 */
class Deadlines {
  readonly #ahead = new DeadlineHeap<MailboxEntry>();
  /**
   * Messages within the horizon that were skipped, as leased or parked. They return to the front of their
   * lane.
   */
  readonly #passed = new DeadlineHeap<MailboxEntry>();

  add(entry: MailboxEntry): void {
    this.#ahead.push(entry, entry.deadline - entry.clockShift);
  }

  /** The message has left the mailbox. */
  delete(entry: MailboxEntry): void {
    if (!this.#ahead.delete(entry)) this.#passed.delete(entry);
  }

  /**
   * The ready message with the earliest deadline within the horizon, not removed. Keyed messages keep their
   * turn.
   */
  urgent(wall: number): MailboxEntry | null {
    for (let passed = 0; passed < MAX_SKIPPED && this.#ahead.first <= wall + HORIZON; passed++) {
      const entry = this.#ahead.peek()!;
      if (entry.state === EntryState.ready && entry.key === '' && !isAtLimit(entry)) return entry;
      this.#ahead.pop(wall + HORIZON);
      this.#passed.push(entry, entry.deadline - entry.clockShift);
    }
    return null;
  }

  /** Removes and returns an expired message, or null. */
  pop(wall: number): MailboxEntry | null {
    return this.#ahead.pop(wall) ?? this.#passed.pop(wall);
  }

  get first(): number {
    return Math.min(this.#ahead.first, this.#passed.first);
  }
}

function isSameParty({ party: one }: MailboxEntry, { party: other }: MailboxEntry): boolean {
  return one?.asker === other?.asker && one?.tenant === other?.tenant;
}

const FIRST_BOOSTED = 3;

export class EntryLanes {
  /** Low and background get more. */
  boosted = false;
  /** Hears of each message that becomes ready. */
  bypass: Bypass | null = null;
  readonly #laneWeights: LaneWeights;
  readonly #index: EntryIndex;
  /** Lanes and deadlines are made when they are first used: most mailboxes need one lane and no deadline. */
  readonly #lanes: (ReadyLane | FairLane | null)[];
  /** Messages that each lane may still hand out in this round. Null before the first round. */
  #left: number[] | null = null;
  #deadlines: Deadlines | null = null;
  #aside: SetAside | null = null;
  /** The last message went ahead of its turn. */
  #jumped = false;

  constructor(laneWeights: LaneWeights, index: EntryIndex = new OffsetIndex()) {
    this.#laneWeights = laneWeights;
    this.#lanes = new Array<ReadyLane | FairLane | null>(LANE_COUNT).fill(null);
    this.#index = index;
  }

  /** Tracks the deadline of `entry`, even if it is not ready. */
  watch(entry: MailboxEntry): void {
    if (entry.deadline === Number.POSITIVE_INFINITY) return;
    this.#deadlines ??= new Deadlines();
    this.#deadlines.add(entry);
  }

  /** Drops the deadline of a message that has left the mailbox, so that its memory can be freed. */
  forget(entry: MailboxEntry): void {
    this.#deadlines?.delete(entry);
  }

  /** Adds a message that is ready for the first time. Any deadline of it lies after its delay. */
  append(entry: MailboxEntry): void {
    this.watch(entry);
    this.#laneOf(entry).append(entry);
    this.#added(entry);
  }

  /** Puts a returned message ahead of the messages that were never handed out. */
  prepend(entry: MailboxEntry): void {
    this.#laneOf(entry).prepend(entry);
    this.#added(entry);
  }

  /** Puts an undelivered message back in its old position, in offset order among others like it. */
  restore(entry: MailboxEntry): void {
    this.#laneOf(entry).restore(entry);
    this.#added(entry);
  }

  #added(entry: MailboxEntry): void {
    limitOf(entry)?.countQueued(1);
    this.bypass?.add(entry.offset);
  }

  /** Call this when `limit.isFull` has changed. */
  follow(limit: TenantLimit): void {
    for (const lane of this.#lanes) {
      const first = lane instanceof FairLane ? lane.follow(limit) : null;
      if (first !== null && !limit.isFull) this.bypass?.add(first.offset);
    }
  }

  /** Adds a stand-in that was removed from its lane. From now on only its readers see it. */
  setAside(entry: MailboxEntry): void {
    this.#aside ??= new SetAside();
    this.#aside.add(entry);
    limitOf(entry)?.countQueued(1);
  }

  get hasSetAside(): boolean {
    return this.#aside !== null && this.#aside.size > 0;
  }

  remove(entry: MailboxEntry): void {
    if (entry.state === EntryState.setAside) this.#aside!.remove(entry);
    else this.#laneOf(entry).remove(entry);
    limitOf(entry)?.countQueued(-1);
  }

  /** Like `first`, but it also finds a message whose tenant is at its limit. */
  any(lane: number): MailboxEntry | null {
    const own = this.#lanes[lane];
    return this.first(lane) ?? (own instanceof FairLane ? own.any : null);
  }

  /** The first message of a lane; null when there is none. */
  first(lane: number, withSetAside = true): MailboxEntry | null {
    const ready = this.#lanes[lane]?.head ?? null;
    const aside = withSetAside && this.#aside !== null ? this.#aside.first(lane) : null;
    if (aside === null || ready === null) return aside ?? ready;
    // The turn of a set-aside task has come already, so it must not wait for the older backlog of another party.
    return ready.offset < aside.offset && isSameParty(ready, aside) ? ready : aside;
  }

  /** The oldest message of a lane, unless a returned one is ahead of it. */
  oldest(lane: number): MailboxEntry | null {
    const own = this.#lanes[lane];
    if (!(own instanceof FairLane)) return this.first(lane);
    const ready = own.oldest;
    const aside = this.#aside?.first(lane) ?? null;
    return aside === null || (ready !== null && ready.offset < aside.offset) ? ready : aside;
  }

  /** The ready messages with this key in the lanes that have tasks, except for one that holds the key. */
  *offsetsOfKey(key: string): Generator<number> {
    for (const lane of this.#lanes) if (lane instanceof FairLane) yield* lane.offsetsOfKey(key);
  }

  isFirstOfKey(entry: MailboxEntry): boolean {
    return this.#lanes[entry.lane]!.isFirstOfKey(entry);
  }

  isDeferred(entry: MailboxEntry): boolean {
    const lane = this.#lanes[entry.lane];
    return lane instanceof FairLane && lane.isDeferred(entry);
  }

  /** See `FairLane.defer`. */
  defer(entry: MailboxEntry): boolean {
    const lane = this.#lanes[entry.lane];
    return lane instanceof FairLane && lane.defer(entry);
  }

  /** The message goes to a consumer. That ends the turn of its party, unless it has skipped the queue. */
  endTurn(entry: MailboxEntry): void {
    const lane = this.#lanes[entry.lane];
    if (lane instanceof FairLane && !this.#jumped) lane.endTurn(entry);
  }

  /**
   * The first message that never failed, from the most urgent lane that has one near its front. Else null.
   */
  fresh(): MailboxEntry | null {
    for (const lane of this.#lanes) {
      const entry = lane?.fresh() ?? null;
      if (entry !== null) return entry;
    }
    return null;
  }

  /** Returns an expired message, which may be leased, or null. Each message is returned once. */
  popOver(wall: number): MailboxEntry | null {
    return this.#deadlines?.pop(wall) ?? null;
  }

  /** The next message to hand out. It stays in its lane, but uses up its turn. */
  next(wall: number, withSetAside = true): MailboxEntry | null {
    const urgent = this.#jumped || this.#deadlines === null ? null : this.#deadlines.urgent(wall);
    this.#jumped = urgent !== null;
    return urgent ?? this.#inTurn(withSetAside);
  }

  /** The message from `next` was not handed out, so its lane gets the turn back. */
  returnTurn({ lane }: MailboxEntry): void {
    if (this.#left !== null && this.#left[lane] < this.#weightOf(lane)) this.#left[lane]++;
  }

  /** See `ReadyLane.pack`. */
  pack(): number {
    let sum = 0;
    for (let lane = 0; lane < LANE_COUNT; lane++) sum += this.#lanes[lane]?.pack() ?? 0;
    return sum;
  }

  /** The earliest deadline, as `Deadlines` counts time; Infinity: there is none. */
  get firstDeadline(): number {
    return this.#deadlines?.first ?? Number.POSITIVE_INFINITY;
  }

  /** A lane takes turns from its first task on, until a plain job finds it empty. */
  #laneOf({ lane, party }: MailboxEntry): ReadyLane | FairLane {
    const known = this.#lanes[lane];
    if (known instanceof ReadyLane) {
      if (party === null) return known;
      this.#lanes[lane] = new FairLane(this.#index, known);
    } else if (party !== null) this.#lanes[lane] ??= new FairLane(this.#index, null);
    else if (known?.any == null) this.#lanes[lane] = new ReadyLane(this.#index);
    return this.#lanes[lane]!;
  }

  /** A round ends when the lanes with messages have used up their weights. */
  #inTurn(withSetAside: boolean): MailboxEntry | null {
    this.#left ??= [...this.#laneWeights.weights];
    const entry = this.#inRound(this.#left, withSetAside);
    if (entry !== null) return entry;
    for (let lane = 0; lane < LANE_COUNT; lane++) this.#left[lane] = this.#weightOf(lane);
    return this.#inRound(this.#left, withSetAside);
  }

  #weightOf(lane: number): number {
    const { weights, boost } = this.#laneWeights;
    return this.boosted && lane >= FIRST_BOOSTED ? weights[lane] * boost : weights[lane];
  }

  /** Takes from the most urgent lane with weight `left`, so that a new urgent message waits for no round. */
  #inRound(left: number[], withSetAside: boolean): MailboxEntry | null {
    for (let lane = 0; lane < LANE_COUNT; lane++) {
      const first = left[lane] > 0 ? this.first(lane, withSetAside) : null;
      if (first === null) continue;
      left[lane]--;
      return first;
    }
    return null;
  }
}
