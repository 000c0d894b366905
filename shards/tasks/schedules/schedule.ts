/**
 * One schedule at the home of its target. It is one kept message there, so it is journaled, copied and moved with the
 * mailbox. The message's mark has its state, and its payload is the template. Each change replaces the message.
 */
import type { ScheduleRun, Timing } from '../../../lib/wire/schedule.js';
import type { Template } from '../../live/control/queries/schedules.js';
import { addressOf } from '../../live/control/task-address.js';
import { Row } from '../kept/kept-table.js';
import { jsonOf } from '../life/messages.js';

export type StoredRun = Omit<ScheduleRun, 'task'> & { readonly id?: string };

export interface State {
  readonly name: string;
  readonly owner: string;
  /** The subject of the owner's token, which the limit of schedules applies to. */
  readonly subject: string;
  /** The time of the write, strictly increasing. It exposes stale states from a node that returns after a takeover. */
  readonly version: number;
  readonly timing: Timing;
  /** `removed` is a tombstone, so that a stale state cannot bring the schedule back. */
  readonly status: 'active' | 'paused' | 'removed';
  readonly nextAt: number;
  readonly runs: readonly StoredRun[];
  /** The id of its latest task, which skipped runs may have pushed out of `runs`. */
  readonly last?: string | undefined;
  /** Why its latest run was refused. */
  readonly refusal?: string | undefined;
  /** The clock was set back so often. The due times before `until` have had their runs once, and so need new ids. */
  readonly rewound?: { readonly times: number; readonly until: number } | undefined;
}

const MAX_RUNS = 10;

/** Its key names the schedule in the cluster, and gives lists their order. */
export class Schedule extends Row<State> {
  /** Why the due run could not be submitted yet. */
  lateReason: string | null = null;

  /** Null if the schedule is not stored yet, or was removed. */
  get state(): State | null {
    return this.stored === null || this.stored.state.status === 'removed' ? null : this.stored.state;
  }

  /** The schedule must exist. */
  get tenant(): string | undefined {
    return jsonOf<Template>(this.stored!.entry).ask.tenant;
  }

  addressOf(id: string): string {
    return addressOf(this.home.notice.name, this.stored!.state.owner, id);
  }
}

export function keyOf({ name, to, owner }: Record<'name' | 'to' | 'owner', string>): string {
  return `${name}\n${to}\n${owner}`;
}

/** Skips in a row become one entry, so that the runs before them stay visible. */
export function withRun(state: State, run: StoredRun): State {
  const [latest, ...earlier] = state.runs;
  const runs =
    run.skipped && run.skipped === latest?.skipped
      ? [{ ...latest, until: run.until ?? run.dueAt }, ...earlier]
      : [run, ...state.runs];
  return { ...state, runs: runs.slice(0, MAX_RUNS), last: run.id ?? state.last };
}
