/**
 * The rules that say when something will be full. A series has one level for each minute, oldest first. A level goes
 * from 0 (empty) to 1 (full).
 */

/** A rise must last for most of `minutes`, and is then trusted for `horizon` minutes. The shortest comes first. */
const WINDOWS = [
  { minutes: 24, horizon: 30 },
  { minutes: 90, horizon: 6 * 60 },
  { minutes: 6 * 60, horizon: 24 * 60 },
] as const;
/** A window is judged by the lowest level of each of its parts. Bursts and the teeth of a saw do not move these. */
const PARTS = 6;
/** In a steady rise, each part adds at least this fraction of the average. */
const LEAST_STEP = 0.25;
/** A level may pass an earlier peak by this fraction of the fall after it, and still count as the same pattern. */
const PEAK_MARGIN = 0.1;
/** From here on a level cannot go on rising, and that is no good news. */
export const NEARLY_FULL = 0.95;
/** The growth of an archive in so many minutes is trusted for `ARCHIVE_HORIZON` times as long. */
const ARCHIVE_WINDOWS = [60, 24 * 60] as const;
const ARCHIVE_HORIZON = 3;
/** An emptier archive gets no warning, because its oldest tasks may well expire before it is full. */
const ARCHIVE_WATCHED = 0.5;
/** A full archive dips by a batch whenever it makes room. */
const ARCHIVE_STILL_FULL = 0.9;

export interface Filling {
  /** The index of the window that shows the rise. */
  readonly window: number;
  /** The minutes until the level is 1. */
  readonly left: number;
}

/** `open` is the result of the minute before. A warning begins by a strict rule and stays by a mild one. */
export function filling(levels: readonly number[], open: Filling | null): Filling | null {
  for (const window of WINDOWS.keys()) {
    const left = window === open?.window ? goesOn(levels, window) : begins(levels, window);
    if (left !== null) return { window, left };
  }
  return null;
}

/** An archive grows by day, rests by night and never drains. So its net growth counts, however unsteady. */
export function archiveFilling(levels: readonly number[], open: Filling | null): Filling | null {
  const level = levels.at(-1)!;
  if (level < ARCHIVE_WATCHED) return null;
  if (level >= (open?.left === 0 ? ARCHIVE_STILL_FULL : NEARLY_FULL)) return { window: 0, left: 0 };
  const horizon = open === null ? ARCHIVE_HORIZON : 2 * ARCHIVE_HORIZON;
  for (const [window, minutes] of ARCHIVE_WINDOWS.entries()) {
    // A shard that has just started reports 0.
    const recent = levels.slice(-minutes).filter((one) => one > 0);
    const windowsLeft = (1 - level) / (level - recent[0]);
    if (windowsLeft > 0 && windowsLeft <= horizon) return { window, left: windowsLeft * recent.length };
  }
  return null;
}

function floorsOf(levels: readonly number[], minutes: number): number[] {
  const recent = levels.slice(-minutes);
  const size = minutes / PARTS;
  return Array.from({ length: PARTS }, (_, i) => Math.min(...recent.slice(i * size, (i + 1) * size)));
}

/** `step` is the rise from one part to the next. */
function minutesLeft(level: number, step: number, minutes: number): number {
  return step > 0 ? (Math.max(0, 1 - level) / step) * (minutes / PARTS) : Number.POSITIVE_INFINITY;
}

function begins(levels: readonly number[], window: number): number | null {
  const { minutes, horizon } = WINDOWS[window];
  if (levels.length < minutes) return null;
  const level = levels.at(-1)!;
  const floors = floorsOf(levels, minutes);
  const step = (floors[PARTS - 1] - floors[0]) / (PARTS - 1);
  const left = minutesLeft(level, step, minutes);
  if (left > horizon) return null;
  const isSteady = [...floors.slice(1), level].every((next, i) => next - floors[i] >= LEAST_STEP * step);
  const isRisingNow = level > Math.max(...levels.slice(-minutes, -1));
  return isSteady && isRisingNow && !hasTurnedBefore(levels.slice(0, -minutes), level) ? left : null;
}

/** Whether the series has been about this high, and has come down without getting full. */
function hasTurnedBefore(earlier: readonly number[], level: number): boolean {
  const peak = Math.max(0, ...earlier);
  const fall = peak - Math.min(peak, ...earlier.slice(earlier.indexOf(peak)));
  return peak < NEARLY_FULL && level <= peak + PEAK_MARGIN * fall;
}

function goesOn(levels: readonly number[], window: number): number | null {
  const { minutes, horizon } = WINDOWS[window];
  const level = levels.at(-1)!;
  const floors = floorsOf(levels, minutes);
  // Two steps, so that one pause does not end the warning.
  const left = minutesLeft(level, (floors[PARTS - 1] - floors[PARTS - 3]) / 2, minutes);
  if (left <= 2 * horizon) return left;
  return level >= NEARLY_FULL ? 0 : null;
}
