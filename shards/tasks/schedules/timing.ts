/** When a schedule is due. Times are milliseconds since the Unix epoch. */
import { createRequire } from 'node:module';
import { describe, FlowbusError } from '../../../lib/errors.js';
import type { Timing } from '../../../lib/wire/schedule.js';

const SECOND = 1000;
const HOUR = 3_600_000;
/** February 29 comes at least this often. */
const MAX_YEARS = 8;

/** Each of these names several zones, or lacks the summer time that its users expect. */
const AMBIGUOUS_ZONE = /^(ACT|ART|AST|BST|CST|ECT|EST|IST|MST|NST|SST)$/i;

/** Loaded on first use, because most shards have no schedule. */
let croner: typeof import('croner') | undefined;

/** The first due time after `after`. An interval counts from the due time `anchor`. Throws BAD_OPTION. */
export function nextTime({ cron, timeZone = 'UTC', every }: Timing, after: number, anchor?: number): number {
  if (every !== undefined)
    return anchor === undefined
      ? Math.ceil(after / SECOND) * SECOND + every
      : anchor + (Math.floor((after - anchor) / every) + 1) * every;
  croner ??= createRequire(import.meta.url)('croner');
  try {
    // The library would take a text with a colon for a single date.
    if (cron!.includes(':')) throw new Error('it has a colon');
    if (!/^(@\w+|(\S+ ){4,5}\S+)$/.test(cron!)) throw new Error('it must have five or six fields');
    // As in Vixie cron, `30 2,14 * * *` runs twice on every day, also when summer time begins or ends.
    const options = {
      timezone: timeZone,
      sloppyRanges: true,
      fixedTimeRule: 'no-wildcard',
    } as const;
    const nextOf = (fields: string[], from: Date) =>
      new croner!.Cron(fields.join(' '), options).nextRun(from);
    const next = cron!.startsWith('@')
      ? nextOf([cron!], new Date(after))
      : search(cron!.split(' '), after, nextOf);
    if (next === null) throw new Error('it never fires');
    return next.getTime();
  } catch (error) {
    throw new FlowbusError(
      'BAD_OPTION',
      `The cron pattern ${JSON.stringify(cron)} is invalid: ${describe(error).replace(/^CronPattern: |\.$/g, '')}. For 03:00 on each day, write "0 3 * * *": minute, hour, day, month, weekday.`,
    );
  }
}

/** The library tries each match in an hour that summer time skips, and a pattern may match only such hours for ever. */
function search(
  given: string[],
  after: number,
  nextOf: (fields: string[], from: Date) => Date | null,
): Date | null {
  const year = new Date(after).getUTCFullYear();
  const fields = [...(given.length === 5 ? ['0'] : []), ...given, `${year - 1}-${year + MAX_YEARS}`];
  const [second, minute, ...rest] = fields;
  if (!/[*?/]/.test(second + minute + rest[0])) return nextOf(fields, new Date(after));
  // A wildcard makes it skip those hours. With one match an hour, that takes few tries.
  const hourFrom = (time: number) => nextOf(['0', '*/60', ...rest], new Date(time))?.getTime();
  const hour = hourFrom(after - HOUR);
  if (hour === undefined || hourFrom(after) === undefined) return null;
  return nextOf(fields, new Date(Math.max(after, hour - 1)));
}

/** Throws BAD_OPTION. */
export function checkTimeZone({ timeZone }: Timing): void {
  try {
    if (timeZone !== undefined) new Date().toLocaleDateString('en', { timeZone });
  } catch {
    throw new FlowbusError(
      'BAD_OPTION',
      `The time zone ${JSON.stringify(timeZone)} is unknown. Write a name such as "Europe/Berlin" or "UTC".`,
    );
  }
}

/** Throws BAD_OPTION if other schedulers read the timing differently. */
export function checkUnambiguous({ cron = '', timeZone = '' }: Timing): void {
  const fields = cron.split(' ');
  const refuse = (problem: string): never => {
    throw new FlowbusError('BAD_OPTION', problem);
  };
  if (AMBIGUOUS_ZONE.test(timeZone))
    refuse(
      `The time zone "${timeZone}" is ambiguous. Name a place, such as "Europe/London" or "America/New_York".`,
    );
  const pattern = `The cron pattern ${JSON.stringify(cron)}`;
  if (fields.length === 6 && (fields[2] === '?' || fields[4] === '?'))
    refuse(
      `${pattern} seems to end with a year, as at AWS, but here six fields begin with the second. Leave the year out, and name weekdays, as in "0 12 * * MON-FRI".`,
    );
  // Quartz and AWS write `?` too, and count from Sunday as 1.
  if (fields.includes('?') && /(^|[,-])\d/.test(fields.at(-1)!))
    refuse(
      `${pattern} is ambiguous, because 1 is Sunday for Quartz and AWS, but Monday here. Name the weekdays, as in "0 12 * * MON-FRI".`,
    );
}

/** The due time `first`, and up to two after it. */
export function threeTimesFrom(timing: Timing, first: number): number[] {
  const times = [first];
  try {
    while (times.length < 3) times.push(nextTime(timing, times.at(-1)!, first));
  } catch {
    // The next one is more than `MAX_YEARS` away.
  }
  return times;
}

export function hasSameTimes(a: Timing, b: Timing): boolean {
  return a.cron === b.cron && a.timeZone === b.timeZone && a.every === b.every;
}
