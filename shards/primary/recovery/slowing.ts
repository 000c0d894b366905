/**
 * The rule that says when the tasks of a capability take twice as long as they used to. A series has batches of
 * tasks, oldest first. All times in this file are logarithms, so a difference is a factor.
 */
import type { WorkTimes } from '../../base/telemetry/usage.js';

/** A batch takes at least so many minutes and so many tasks. */
export const BATCH_MINUTES = 5;
export const BATCH_TASKS = 10;
/** The latest batches are compared with the earlier ones, of which there must be enough. */
const RECENT = 4;
const LEAST_EARLIER = 8;

/** A little less than 2, because the bus adds some milliseconds to each task. */
const TWICE = Math.log(1.9);
const SLOWER = Math.log(1.4);
/** Shorter tasks measure the load of the machines more than the work. */
const SHORTEST = Math.log(100);
/** Standard errors by which the times must differ for a warning to begin, and to end. */
const SURE_TO_BEGIN = 5;
const SURE_TO_END = 2;
/** After so many minutes of a warning, the usual time is learned anew. */
const REMEMBERED = 24 * 60;

export interface Slowing {
  /** The typical times of a task, as logarithms of milliseconds. */
  readonly usual: number;
  readonly recent: number;
  /** The minutes since `usual` was learned. */
  readonly age: number;
}

export function addTimes(a: WorkTimes, b: WorkTimes, sign = 1): WorkTimes {
  return [a[0] + sign * b[0], a[1] + sign * b[1], a[2] + sign * b[2]];
}

function meanOf([tasks, sum]: WorkTimes): number {
  return sum / tasks;
}

/** The square of the standard error of the batches' common mean. */
function doubtOf(batches: readonly WorkTimes[]): number {
  const all = batches.reduce((a, b) => addTimes(a, b));
  return Math.max(0, all[2] / all[0] - meanOf(all) ** 2) / all[0];
}

/** `open` is the result of the minute before. */
export function slowing(batches: readonly WorkTimes[], open: Slowing | null): Slowing | null {
  if (batches.length < LEAST_EARLIER + RECENT) return null;
  const [earlier, latest] = [batches.slice(0, -RECENT), batches.slice(-RECENT)];
  // Slow batches would soon be the usual ones, so an open warning keeps its measure.
  const { usual, age } =
    open !== null && open.age < REMEMBERED
      ? open
      : { usual: earlier.map(meanOf).sort((a, b) => a - b)[earlier.length >> 1], age: 0 };
  const recent = meanOf(latest.reduce((a, b) => addTimes(a, b)));
  const rise = recent - usual;
  const error = Math.sqrt(doubtOf(latest) + doubtOf(earlier));
  const isSlow =
    open !== null
      ? rise >= SLOWER || rise + SURE_TO_END * error >= TWICE
      : rise >= Math.max(TWICE, SURE_TO_BEGIN * error) &&
        recent >= SHORTEST &&
        latest.every((batch) => meanOf(batch) - usual >= SLOWER);
  return isSlow ? { usual, recent, age: age + 1 } : null;
}
