/** The query by which a home compares its messages with those of a standby. See replication/standby/. */
import { homeRecord } from '../record-shapes.js';
import { type Check, count, list, object, oneOf, orNothing, text } from '../shape.js';

/** The end of the last window of offsets. */
export const END = Number.MAX_SAFE_INTEGER;
/** More ranges could exceed the size of a query. */
export const MAX_RANGES = 2000;

const range: Check<[from: number, to: number]> = (value) =>
  Array.isArray(value) && value.length === 2 && value.every(count);
const window = object({ from: count, to: count, ranges: list(range) });

/** The standby removes its other messages in the window `keeps`. `bytes` is the size of the whole mailbox. */
export const comparison = object({
  purpose: oneOf('feed', 'seal'),
  record: homeRecord,
  bytes: count,
  keeps: window,
});

/** A seal reads the head of each message. Even a cold disk gives it this many bytes of the mailbox in a millisecond. */
const SLOWEST_SEAL = 20_000;

/** The time that a comparison gets beyond the usual limit (ms). Giving up early would mean sending all messages again. */
export function extraTimeOf({ purpose, bytes }: { purpose: string; bytes: number }): number {
  return purpose === 'seal' ? bytes / SLOWEST_SEAL : 0;
}

/** The window `has` may end earlier than the query's. Only the last one comes with a seal. */
export const answer = object({ has: window, seal: orNothing(object({ id: text, digest: count })) });
