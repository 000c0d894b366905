/** The replay of an event stream: which live messages it shows, and the event id from which it can resume. */
import type { BatchReader } from '../../../../lib/wire/batch.js';
import { LiveOffsets, type Past, PastKind, readReplaying } from '../../../../lib/wire/past.js';
import { ReplayHandover } from '../../../../lib/wire/replay-handover.js';
import { type EventId, writeEventId } from './event-id.js';

/** An event stream has one replay for all its patterns. This is its number. */
export const STREAM = 1;

export class StreamReplay {
  readonly #offsets = new LiveOffsets();
  readonly #handover = new ReplayHandover();
  /** Until the replay has caught up: the reader misses no message older than this time (monotonic ms). */
  #completeUntil: number;

  /** Resumes after the event `from`. If that is null, it begins at the time `since` (monotonic ms). */
  constructor(from: EventId | null, since: number) {
    if (from !== null) this.#handover.cursor.read(from.cursor);
    this.#completeUntil = from?.at ?? Math.max(0, since);
  }

  /** Reads a `place` frame. */
  onPlace(reader: BatchReader): void {
    this.#offsets.note(reader.lane, reader.bytes, reader.payloadStart, reader.end);
  }

  /** Reads a `replaying` frame. */
  onStage(reader: BatchReader): void {
    const notice = readReplaying(reader.bytes, reader.payloadStart, reader.end);
    if (notice !== null) this.#handover.onStage(notice);
  }

  /** Moves the cursor past a message of the history. A last value has offset 0, so it skips nothing. */
  onPast({ kind, slot, offset, age }: Past, clock: number): void {
    this.#handover.cursor.advanceAll(slot, offset + 1);
    if (kind === PastKind.replayed) this.#completeUntil = Math.max(0, clock - age);
  }

  /** Whether to show the live message that just arrived on `lane`. Call it once for every live message. */
  takes(lane: number, timestamp: number): boolean {
    const offset = this.#offsets.next(lane, timestamp);
    return offset === 0 || this.#handover.acceptLive(this.#offsets.slot, lane, offset);
  }

  /** The id that resumes after the last message shown. Null until the replay has begun. */
  idAt(clock: number): string | null {
    const { history, cursor, hasCaughtUp } = this.#handover;
    if (history === null) return null;
    const at = hasCaughtUp ? Math.max(0, clock - this.#offsets.delay) : this.#completeUntil;
    return writeEventId({ cursor: cursor.encode(history), at });
  }
}
