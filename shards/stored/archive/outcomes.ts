/** Sums up the finished tasks of a mailbox, from the archive and from memory. */
import type { ErrorGroup, WorkRow } from '../../../lib/telemetry/work.js';
import { LIKE, patternOf } from '../../../lib/wire/error-pattern.js';
import type { TaskRecord, TaskState } from '../../../lib/wire/task.js';
import type { Strides } from '../../base/queues/chores.js';
import type { Database } from './database.js';
import { frequentErrors, type Matches, type Search, search } from './search.js';

/** Durations and tokens come from this many tasks. */
export const SAMPLE_SIZE = 100;
/** A cancelled task says nothing about its workers. */
export const SAMPLED_STATES: readonly TaskState[] = ['done', 'failed'];
const MAX_ERRORS = 5;
/** A mailbox is failing if half of its latest tasks failed. `maxAge` is in milliseconds. */
const FAILING = { latest: 20, maxAge: 900_000, minFailures: 3 };

type Sampled = Pick<TaskRecord, 'createdAt' | 'error'> & { endedAt: number; tokens: number };

export interface Outcomes {
  readonly counts: Matches['counts'];
  readonly sample: Sampled[];
  /** By pattern. */
  readonly errors: Map<string, Omit<ErrorGroup, 'filter'>>;
}

export function noOutcomes(): Outcomes {
  return { counts: {}, sample: [], errors: new Map() };
}

function sampled({ createdAt, endedAt, error, usage }: TaskRecord): Sampled {
  return { createdAt, endedAt: endedAt!, error, tokens: usage?.tokens ?? 0 };
}

function newestFirst(sample: Sampled[]): Sampled[] {
  return sample.sort((a, b) => b.endedAt - a.endedAt);
}

/** Uses the same search as the task list, so their counts agree. */
export function archivedOutcomes(db: Database, wanted: Search): Map<string, Outcomes> {
  const outcomes = new Map<string, Outcomes>();
  for (const mailbox of wanted.mailboxes) {
    const own = { ...wanted, mailboxes: [mailbox] };
    const { counts, records } = search(db, own);
    const errors: Outcomes['errors'] = new Map();
    // Reads spare groups, because the tasks in memory may change the ranking.
    for (const pattern of counts.failed ? frequentErrors(db, own, mailbox, 2 * MAX_ERRORS) : []) {
      const found = search(db, { ...own, filter: { states: ['failed'], error: LIKE + pattern }, limit: 1 });
      const example = found.records[0]?.error?.message;
      if (example !== undefined) errors.set(pattern, { example, count: found.counts.failed! });
    }
    outcomes.set(mailbox.name, { counts, sample: records.map(sampled), errors });
  }
  return outcomes;
}

/** Adds the finished tasks that are still in memory. */
export function* withRecords(
  outcomes: Map<string, Outcomes>,
  records: readonly TaskRecord[],
): Strides<Map<string, Outcomes>> {
  for (const record of records) {
    if (!outcomes.has(record.to)) outcomes.set(record.to, noOutcomes());
    addOutcome(outcomes.get(record.to)!, record);
    yield;
  }
  return outcomes;
}

function addOutcome({ counts, sample, errors }: Outcomes, record: TaskRecord): void {
  counts[record.state] = (counts[record.state] ?? 0) + 1;
  if (!SAMPLED_STATES.includes(record.state)) return;
  if (sample.push(sampled(record)) > 2 * SAMPLE_SIZE) newestFirst(sample).length = SAMPLE_SIZE;
  if (record.error === null) return;
  const pattern = patternOf(record.error.message);
  errors.set(pattern, { example: record.error.message, count: (errors.get(pattern)?.count ?? 0) + 1 });
}

export function summaryOf(
  { sample, errors }: Outcomes,
  now: number,
): Pick<WorkRow, 'recent' | 'failing' | 'lastError' | 'errors'> {
  const latest = newestFirst(sample).slice(0, SAMPLE_SIZE);
  const done = latest.filter(({ error }) => error === null);
  const times = done.map(({ createdAt, endedAt }) => Math.max(0, endedAt - createdAt)).sort((a, b) => a - b);
  const quantile = (fraction: number): number => times[Math.ceil(fraction * times.length) - 1];
  const tokens = Math.round(done.reduce((sum, one) => sum + one.tokens, 0) / done.length);
  const last = latest.slice(0, FAILING.latest).filter(({ endedAt }) => now - endedAt < FAILING.maxAge);
  const failures = last.flatMap(({ error }) => error ?? []);
  const isFailing = failures.length >= Math.max(FAILING.minFailures, last.length / 2);
  return {
    recent: done.length === 0 ? null : { median: quantile(0.5), p95: quantile(0.95), tokens },
    failing: isFailing ? { failed: failures.length, of: last.length } : null,
    lastError: failures[0]?.message ?? null,
    errors: Array.from(errors, ([pattern, group]) => ({ filter: LIKE + pattern, ...group }))
      .sort((a, b) => b.count - a.count)
      .slice(0, MAX_ERRORS),
  };
}
