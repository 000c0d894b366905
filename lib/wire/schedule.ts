/**
 * Schedules: the broker submits a task at each due time. See "Schedules" in docs/implementers/protocol.md. Browsers load this file,
 * so it must not import from Node. Times are milliseconds since the Unix epoch.
 */
import { submissionFrom } from './calls/rules.js';
import type { AskCall } from './calls/tasks.js';
import { MAX_AGENT_ID } from './control.js';
import type { Fields } from './fields.js';
import { type Body, MAX_SLEEP, MAX_TASK_PAGE, MAX_TENANT, type TaskRecord, type TaskState } from './task.js';
import { nameFrom, optional, targetFrom } from './task-parser.js';

/** It has either `cron` or `every`. */
export interface Timing {
  /** Five fields from the minute on, six from the second on, or a name such as `@daily`. */
  readonly cron?: string | undefined;
  /** For `cron`: a name such as `Europe/Berlin`. Default: UTC. */
  readonly timeZone?: string | undefined;
  /** Milliseconds between two runs, from a second to a year. */
  readonly every?: number | undefined;
  /** A run begins even while the previous one is open. Default: it is skipped. */
  readonly overlap?: boolean | undefined;
}

/** A due time has either made a `task`, or was `skipped`. */
export interface ScheduleRun {
  readonly dueAt: number;
  /** `state` is null once its record is gone. */
  readonly task?:
    | { readonly id: string; readonly address: string; readonly state: TaskState | null }
    | undefined;
  /** `overlap`: the previous run was open. `outage`: a late run stands for it. `refused`: the owner may no longer submit it. */
  readonly skipped?: 'overlap' | 'outage' | 'refused' | undefined;
  /** All due times up to this time were skipped for the same reason. */
  readonly until?: number | undefined;
}

/** Its `owner`, `to` and `name` together name a schedule. */
export interface ScheduleRecord extends Timing {
  readonly name: string;
  readonly to: string;
  readonly owner: string;
  /** The tenant of its tasks. Absent if they have none. */
  readonly tenant?: string | undefined;
  readonly paused: boolean;
  /** Null while it is paused. */
  readonly nextAt: number | null;
  /** The last ten, newest first. */
  readonly runs: readonly ScheduleRun[];
  /** Why the latest run was refused or is late. Null otherwise. */
  readonly problem: string | null;
}

/** Creates or replaces a schedule. It keeps its pause and its runs, and its next time unless the timing has changed. */
export interface SetScheduleCall<Data = Uint8Array>
  extends Timing,
    Omit<AskCall<Data>, 'call' | 'id' | 'parent'> {
  readonly call: 'schedule';
  readonly action: 'set';
  readonly name: string;
}

export const SCHEDULE_CHANGES = ['pause', 'resume', 'run', 'remove'] as const;

export interface ChangeScheduleCall {
  readonly call: 'schedule';
  readonly action: (typeof SCHEDULE_CHANGES)[number];
  readonly name: string;
  readonly to: string;
  /** Default: the caller. Only an admin may name another. */
  readonly owner?: string | undefined;
  /** `run` needs it. A repeat with the same token finds the same task. */
  readonly token?: string | undefined;
}

export type ScheduleCall<Data = Uint8Array> = SetScheduleCall<Data> | ChangeScheduleCall;

export interface ScheduleAnswer {
  /** After `remove`: the schedule as it was, or null if there was none. */
  readonly schedule: ScheduleRecord | null;
  /** After `set`, unless it is paused: its next three due times. */
  readonly nextTimes?: readonly number[] | undefined;
  /** After `run`. */
  readonly task?: TaskRecord | undefined;
}

/** Lists by name. A client that is no admin sees its own. All given filters must match. */
export interface SchedulesCall {
  readonly call: 'schedules';
  readonly name?: string | undefined;
  readonly to?: string | undefined;
  readonly owner?: string | undefined;
  readonly tenant?: string | undefined;
  readonly cursor: string | null;
  readonly limit: number;
}

export interface SchedulePage {
  readonly schedules: readonly ScheduleRecord[];
  /** Null on the last page. */
  readonly cursor: string | null;
  /** The shards and nodes that did not answer. */
  readonly missing: readonly string[];
}

/** Bytes. The id of a run has the name, and its due time or the token. */
const MAX_NAME = 64;
const MAX_TOKEN = 48;
const MAX_CRON = 256;
const MAX_CURSOR = 256;
const SHORTEST_INTERVAL = 1000;

function scheduleNameFrom(f: Fields): string {
  const name = nameFrom(f, 'name', MAX_NAME);
  return /^\.\.?$/.test(name) ? f.refuse('name', 'more than dots, which no URL can hold') : name;
}

const ownerFrom = (f: Fields): string | undefined => f.textOrNull('owner', 1, MAX_AGENT_ID) ?? undefined;

export function scheduleCallFrom(f: Fields, body?: Body): ScheduleCall {
  const action = f.oneOf('action', ['set', ...SCHEDULE_CHANGES]);
  const name = scheduleNameFrom(f);
  if (action === 'set')
    return { ...submissionFrom(f, body), ...timingFrom(f), call: 'schedule', action, name };
  const token = action === 'run' ? nameFrom(f, 'token', MAX_TOKEN) : undefined;
  return { call: 'schedule', action, name, to: targetFrom(f), owner: ownerFrom(f), token };
}

/** Only the broker has the library that checks the pattern and the time zone. */
function timingFrom(f: Fields): Timing {
  const cron = f.textOrNull('cron', 0, MAX_CRON)?.trim().replace(/\s+/g, ' ');
  const every = f.integerOrNull('every', SHORTEST_INTERVAL, MAX_SLEEP) ?? undefined;
  const timeZone = f.textOrNull('timeZone', 0, MAX_NAME) ?? undefined;
  if ((cron === undefined) === (every === undefined))
    f.refuse('cron', 'a pattern such as "0 3 * * *", or else absent while "every" gives an interval');
  if (every !== undefined && timeZone !== undefined) f.refuse('timeZone', 'absent with "every"');
  return { cron, timeZone, every, overlap: f.booleanOrNull('overlap') ?? false };
}

export function schedulesCallFrom(f: Fields): SchedulesCall {
  return {
    call: 'schedules',
    name: optional(f, 'name', scheduleNameFrom),
    to: optional(f, 'to', targetFrom),
    owner: ownerFrom(f),
    tenant: optional(f, 'tenant', () => nameFrom(f, 'tenant', MAX_TENANT)),
    cursor: f.textOrNull('cursor', 1, MAX_CURSOR),
    limit: f.integerOrNull('limit', 1, MAX_TASK_PAGE) ?? MAX_TASK_PAGE,
  };
}
