/** Lists the schedules of a shard, and merges the page with those of others. */
import { insideOf } from '../../lib/security/admin-rights.js';
import type { SchedulePage, ScheduleRecord } from '../../lib/wire/schedule.js';
import type { ScheduleList } from '../control/schedule-query.js';
import type { Steps } from '../queues/chores.js';
import { partition } from '../queues/partition.js';
import type { Tasks } from '../tasks/tasks.js';
import { keyOf, type Schedule } from './schedule.js';
import type { ScheduleStore } from './store.js';

/** Null if the schedule does not exist. */
export function recordOf(tasks: Tasks, schedule: Schedule): ScheduleRecord | null {
  const { state, home, delay } = schedule;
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
    ...timing,
    paused,
    nextAt: paused ? null : nextAt,
    runs,
    problem: delay ?? refusal ?? null,
  };
}

export function* pageOfShard(
  tasks: Tasks,
  { byHome }: ScheduleStore,
  query: ScheduleList,
): Steps<SchedulePage> {
  const { name, to, owner, cursor, limit, scope } = query;
  const isInside = insideOf(scope);
  // One beyond the limit shows that more follow.
  const first: Schedule[] = [];
  for (const [{ notice, isRestoring }, schedules] of byHome) {
    if (isRestoring || (to ?? notice.name) !== notice.name || !isInside(notice.pattern)) continue;
    for (const schedule of schedules.values()) {
      yield;
      const { state, key } = schedule;
      if (state === null || key <= (cursor ?? '')) continue;
      if ((name ?? state.name) !== state.name || (owner ?? state.owner) !== state.owner) continue;
      first.splice(
        partition(first.length, (i) => first[i].key < key),
        0,
        schedule,
      );
      if (first.length > limit + 1) first.pop();
    }
  }
  const records: ScheduleRecord[] = [];
  for (const schedule of first) {
    const record = recordOf(tasks, schedule);
    if (record !== null) records.push(record);
    yield;
  }
  return firstPage(records, query, first.length > limit, []);
}

/** Each page was cut by the same rule, so the merged one ends before any of them lacks a schedule. */
export function mergeSchedulePages(
  query: ScheduleList,
  pages: readonly SchedulePage[],
  missing: string[],
): SchedulePage {
  const records = pages.flatMap(({ schedules }) => schedules).sort((a, b) => (keyOf(a) < keyOf(b) ? -1 : 1));
  return firstPage(
    records,
    query,
    pages.some(({ cursor }) => cursor !== null),
    missing,
  );
}

function firstPage(
  records: ScheduleRecord[],
  { limit, room }: ScheduleList,
  hasMore: boolean,
  missing: string[],
): SchedulePage {
  let count = 0;
  for (let left = room; left > 0 && count < Math.min(limit, records.length); count++)
    left -= Buffer.byteLength(JSON.stringify(records[count])) + 1;
  const last = hasMore || count < records.length ? records[count - 1] : undefined;
  return { schedules: records.slice(0, count), cursor: last ? keyOf(last) : null, missing };
}
