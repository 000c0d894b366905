/**
 * Offsets say where a message stands in the history. Each shard numbers the messages that it keeps, from 1.
 * A session that asked for offsets gets a `place` frame before each run, so it can resume from there later.
 */

import { FrameType, OFFSET_LANE, OFFSET_TYPE } from '../../../lib/wire/frame.js';
import { MAX_SLOTS, PLACE_FRAME, writePlace } from '../../../lib/wire/past.js';
import type { Lanes } from '../../base/queues/lanes.js';
import type { Run } from './run.js';

/** Packs a shard's slot and its message number into one offset. Exact up to 2^47 messages per shard. */
export function packOffset(slot: number, number: number): number {
  return number * MAX_SLOTS + slot;
}

/** The difference between the offsets of two consecutive messages of a shard. */
export const OFFSET_STEP = packOffset(0, 1);

function slotOf(offset: number): number {
  return offset % MAX_SLOTS;
}

function numberOf(offset: number): number {
  return Math.floor(offset / MAX_SLOTS);
}

/** Whether a replay includes the message at `offset`. `starts` has its first number for each slot. */
export function isWithin(offset: number, starts: readonly number[]): boolean {
  return numberOf(offset) >= starts[slotOf(offset)];
}

// Joins a `place` frame and its run into one piece, so that neither is shed without the other.
const SCRATCH = new Uint8Array(64 * 1024);
const SCRATCH_VIEW = new DataView(SCRATCH.buffer);

/**
 * Queues a run behind a `place` frame with its offset. A run without an offset gets such a frame too.
 * Otherwise, if part of the previous run is dropped, the reader would give its unused offsets to this one.
 */
export function appendWithOffset(lanes: Lanes, run: Run): void {
  const { bytes, start, end, frames, lane, expires, stamp, offset, copies } = run;
  const copy = copies?.withOffsets.current ?? null;
  if (copy !== null) {
    lanes.share(lane, copy, expires, stamp);
    return;
  }
  writePlace(SCRATCH, SCRATCH_VIEW, 0, lane, slotOf(offset), numberOf(offset), offset === 0 ? 0 : frames);
  const size = PLACE_FRAME + end - start;
  if (size > lanes.largest) {
    lanes.append(lane, SCRATCH, 0, PLACE_FRAME, 0, false, 0);
    run.appendTo(lanes);
    return;
  }
  SCRATCH.set(bytes.subarray(start, end), PLACE_FRAME);
  if (copies === null) lanes.append(lane, SCRATCH, 0, size, frames, expires, stamp);
  else lanes.share(lane, copies.withOffsets.add(lane, SCRATCH, 0, size, frames), expires, stamp);
}

/**
 * Call this for a new connection. The old one may have got the `place` frame of the run with which a lane begins.
 * The reader would leave the rest of that run to its replay. So a run outside the history gets its frame again.
 */
export function markUnkeptRuns(lanes: Lanes, isKept: (bytes: Uint8Array, start: number) => boolean): void {
  for (const { head } of [lanes.ahead, ...lanes.lanes]) {
    if (head?.bytes[head.start + OFFSET_TYPE] !== FrameType.publish || isKept(head.bytes, head.start))
      continue;
    writePlace(SCRATCH, SCRATCH_VIEW, 0, head.bytes[head.start + OFFSET_LANE] & 7, 0, 0, 0);
    lanes.appendControl(SCRATCH.subarray(0, PLACE_FRAME));
  }
}
