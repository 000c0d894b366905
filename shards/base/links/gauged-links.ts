/** The measurements that both kinds of links offer, and the handling of records that crash their reader. */
import type { Links, RecordKind } from './links.js';

export interface GaugedLinks extends Links {
  /** How full the path to worker `slot` is, from 0 to 1. It counts unread or unsent bytes. */
  occupancy(slot: number, urgent: boolean): number;
  /** Records for a living peer are still in this process. They would be lost if it ended now. */
  readonly isSending: boolean;
  /** How often this worker has skipped input that it could not parse. */
  readonly corrupt: number;
}

/** How far earlier readers got with a record before they crashed. The next one starts there. 0 at first. */
export interface CrashCount {
  step: number;
}

/**
 * Gets a poison record in place of `onRecord`, so that a worker does not crash in a loop. A record is poison
 * if the last two readers died while handling it. For a record of assured messages, one is enough. The rules
 * of `onRecord` apply. Sockets never report poison.
 */
export type OnPoison = (
  from: number,
  urgent: boolean,
  kind: RecordKind,
  stamp: number,
  src: Uint8Array,
  start: number,
  end: number,
  crashCount: CrashCount,
) => void;

/** Throws RangeError for a record too large for any path. That is a programming error, not a full path. */
export function checkRecord(start: number, end: number, most: number): void {
  if (end - start > most || end < start) {
    throw new RangeError(`a record has 0 to ${most} bytes, not ${end - start}`);
  }
}
