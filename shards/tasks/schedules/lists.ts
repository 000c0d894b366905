/** Lists the schedules of a shard, and merges the page with those of others. */
import { insideOf } from '../../../lib/security/admin-rights.js';
import type { SchedulePage, ScheduleRecord } from '../../../lib/wire/schedule.js';
import type { Steps } from '../../base/queues/chores.js';
import { addToPage, cutPage } from '../../base/queues/pages.js';
import type { Template } from '../../live/control/queries/schedules.js';
import type { Query } from '../../live/control/query.js';
import { Role } from '../../stored/mailboxes/role.js';
import { jsonOf } from '../life/messages.js';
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
    tenant: tenantOf(schedule),
    ...timing,
    paused,
    nextAt: paused ? null : nextAt,
    runs,
    problem: lateReason ?? refusal ?? null,
  };
}

function tenantOf({ stored }: Schedule): string | undefined {
  return jsonOf<Template>(stored!.entry).ask.tenant;
}

export function* pageOfShard(
  tasks: Tasks,
  { byHome }: ScheduleStore,
  query: Query<'schedules'>,
): Steps<SchedulePage> {
  const { name, to, owner, tenant, cursor, limit, scope } = query;
  const isInside = insideOf(scope);
  const first: Schedule[] = [];
  for (const [{ notice, role }, schedules] of byHome) {
    if (role === Role.restoring || (to ?? notice.name) !== notice.name || !isInside(notice.pattern)) continue;
    for (const schedule of schedules.values()) {
      yield;
      const { state, key } = schedule;
      if (state === null || key <= (cursor ?? '')) continue;
      if ((name ?? state.name) !== state.name || (owner ?? state.owner) !== state.owner) continue;
      if (tenant !== undefined && tenant !== tenantOf(schedule)) continue;
      addToPage(first, schedule, limit, (a, b) => (a.key < b.key ? -1 : 1));
    }
  }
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
