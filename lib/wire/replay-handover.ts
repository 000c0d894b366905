/**
 * Decides where a replay ends and live messages begin. The SDK, the JSON protocol and event streams all use
 * this class. Browsers load it, so it imports no Node built-ins.
 *
 * A shard announces two stages of a replay, each with one offset per slot: where the replay begins, and where
 * it has caught up. A message between the two may reach the connection twice, once replayed and once live.
 * The reader keeps the replayed copy and drops the live one.
 */
import { HistoryCursor, Stage, type StageNotice } from './past.js';

/** Where a live message lies in relation to a replay. */
export const Position = {
  /** The replay has not begun, so its range is not known yet. */
  unknown: 0,
  /** Older than the first message of the replay. */
  before: 1,
  /** The reader has the message already, or the replay will bring it. */
  within: 2,
  /** Newer than the replay. Only the live copy arrives. */
  after: 3,
} as const;
export type Position = (typeof Position)[keyof typeof Position];

export class ReplayHandover {
  /** The next offsets that the reader needs. */
  readonly cursor: HistoryCursor = new HistoryCursor();
  /** The name of the history, in hexadecimal. Null until the first stage is announced. */
  history: string | null = null;
  /** The stage that was announced last. Null before the first, and after `interrupt`. */
  #stage: number | null = null;
  /** The first offset of the replay, by slot. */
  #start: readonly number[] = [];
  /** The first offset behind the replay, by slot. */
  #end: readonly number[] = [];

  get hasCaughtUp(): boolean {
    return this.#stage === Stage.caughtUp;
  }

  onStage({ stage, history, offsets }: StageNotice): void {
    // Offsets of another node, or of an earlier run of this one, mean nothing in this history.
    if (this.history !== null && history !== this.history) this.cursor.clear();
    this.history = history;
    this.#stage = stage;
    if (stage === Stage.begins) this.#start = offsets;
    else this.#end = offsets;
    for (const [slot, offset] of offsets.entries()) this.cursor.advanceAll(slot, offset);
  }

  /** Call when the connection is lost. Nothing is accepted until the replay begins again. */
  interrupt(): void {
    this.#stage = null;
  }

  positionOf(slot: number, offset: number): Position {
    if (this.#stage === null) return Position.unknown;
    // The cursor may be ahead of a new message: a last value can overtake the older messages of its lane.
    if (this.hasCaughtUp && offset >= (this.#end[slot] ?? 0)) return Position.after;
    return offset < (this.#start[slot] ?? 0) ? Position.before : Position.within;
  }

  /** Whether a live message is new to the reader. If so, the cursor moves past it. */
  acceptLive(slot: number, lane: number, offset: number): boolean {
    if (this.positionOf(slot, offset) !== Position.after) return false;
    // Live messages of different lanes overtake each other, so only this lane advances.
    this.cursor.advance(slot, lane, offset + 1);
    return true;
  }

  /**
   * Whether a replayed message is new to the reader. If so, the cursor moves past it. After `interrupt`,
   * messages still queued from the old replay are refused: the new replay sends them again, in order.
   */
  acceptReplayed(slot: number, lane: number, offset: number): boolean {
    if (this.#stage === null || !this.cursor.wants(slot, lane, offset)) return false;
    this.cursor.advanceAll(slot, offset + 1);
    return true;
  }
}
