/** How the command line and the dashboard describe a schedule. Browsers load this file. */
import type { ScheduleRun, Timing } from '../wire/schedule.js';

const UNITS = Object.entries({ d: 86_400_000, h: 3_600_000, min: 60_000, s: 1000, ms: 1 });
const SKIP_REASONS = {
  overlap: 'the previous run was still open',
  outage: 'missed during an outage',
  refused: 'the broker refused the task',
};

/** An interval is a setting, so it is not rounded as measured durations are. */
export function showTiming({ cron, timeZone = 'UTC', every }: Timing): string {
  if (every === undefined) return `${cron} (${timeZone})`;
  const [unit, size] = UNITS.find(([, size]) => every % size === 0)!;
  return `every ${every / size} ${unit}`;
}

/** A task is `gone` once its record is no longer kept. */
export function showRunState({ task }: ScheduleRun): string {
  return task ? (task.state ?? 'gone') : 'skipped';
}

export function showSkip({ skipped, until }: ScheduleRun, showTime: (time: number) => string): string {
  return `${SKIP_REASONS[skipped!]}${until === undefined ? '' : ` (all runs due up to ${showTime(until)})`}`;
}
