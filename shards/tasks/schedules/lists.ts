/** Lists the schedules of a shard, and merges the page with those of others. */
import { insideOf } from '../../../lib/security/admin-rights.js';
import type { SchedulePage, ScheduleRecord } from '../../../lib/wire/schedule.js';
import type { Strides } from '../../base/queues/chores.js';
import { cutPage } from '../../base/queues/pages.js';
import type { Query } from '../../live/control/query.js';
import { Role } from '../../stored/mailboxes/role.js';
import type { Tasks } from '../tasks.js';
import { keyOf, type Schedule } from './schedule.js';
import type { ScheduleStore } from './store.js';

/** Null if the schedule does not exist. */
export function recordOf(tasks: Tasks, schedule: Schedule): ScheduleRecord | null {
  const { state, home, lateReason } = schedule;
  if (state === null) return null;
  const { name, owner, timing, nextAt, refusal } = state;
  const runs = state.runs.map(({ id, ...run }) => {
    if (id === undefined) return run;
    const address = schedule.addressOf(id);
    return { ...run, task: { id, address, state: tasks.recordOf(home, address)?.state ?? null } };
  });
  const paused = state.status === 'paused';
  return {
    name,
    to: home.notice.name,
    owner,
    tenant: schedule.tenant,
    ...timing,
    paused,
    nextAt: paused ? null : nextAt,
    runs,
    problem: lateReason ?? refusal ?? null,
  };
}

export function* pageOfShard(
  tasks: Tasks,
  { listing }: ScheduleStore,
  query: Query<'schedules'>,
): Strides<SchedulePage> {
  const { name, to, owner, tenant, cursor, limit, scope } = query;
  const isInside = insideOf(scope);
  const isListed = ({ home: { role, notice }, state }: Schedule): boolean =>
    role !== Role.restoring && isInside(notice.pattern) && (name ?? state!.name) === state!.name;
  const first = yield* listing.first(limit + 1, cursor, { to, owner, tenant }, isListed);
  const records: ScheduleRecord[] = [];
  for (const schedule of first) {
    const record = recordOf(tasks, schedule);
    if (record !== null) records.push(record);
    yield;
  }
  const [schedules, next] = cutPage(records, query, first.length > limit, keyOf);
  return { schedules, cursor: next, missing: [] };
}

export function mergeSchedulePages(
  query: Query<'schedules'>,
  pages: readonly SchedulePage[],
  missing: string[],
): SchedulePage {
  // In a takeover, the old home and then the new home may both answer.
  const records = pages
    .flatMap(({ schedules }) => schedules)
    .sort((a, b) => (keyOf(a) < keyOf(b) ? -1 : 1))
    .filter((record, i, all) => i === 0 || keyOf(all[i - 1]) !== keyOf(record));
  const hasMore = pages.some(({ cursor }) => cursor !== null);
  const [schedules, cursor] = cutPage(records, query, hasMore, keyOf);
  return { schedules, cursor, missing };
}
