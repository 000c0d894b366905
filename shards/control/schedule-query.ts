/** The cluster queries about schedules. connections/schedule-calls.ts has checked the rights. */
import type { AdminScope } from '../../lib/security/admin-rights.js';
import type { Identity } from '../../lib/security/identity.js';
import type {
  ChangeScheduleCall,
  ScheduleAnswer,
  SchedulePage,
  SchedulesCall,
  Timing,
} from '../../lib/wire/schedule.js';
import type { AskCall } from '../../lib/wire/task.js';

/** What each run submits, and in whose name. The payload is base64, and each run has an id of its own. */
export interface Template {
  readonly identity: Identity;
  readonly ask: AskCall<string>;
}

export interface Declaration {
  readonly action: 'set';
  readonly timing: Timing;
  readonly template: Template;
  /** All agents of a token's subject share the limit of schedules. `elsewhere` counts theirs in other mailboxes. */
  readonly subject: string;
  readonly elsewhere: number;
}

export interface ScheduleChange {
  readonly op: 'schedule';
  readonly mailbox: string;
  readonly owner: string;
  readonly name: string;
  readonly change: Declaration | Pick<ChangeScheduleCall, 'action' | 'token'>;
}

export interface ScheduleList extends Omit<SchedulesCall, 'call'> {
  readonly op: 'schedules';
  readonly scope?: AdminScope | undefined;
  /** A page ends with the record that reaches this many bytes. */
  readonly room: number;
}

export type ScheduleQuery =
  | ScheduleChange
  | ScheduleList
  | { op: 'schedule-count'; subject: string; except: string };

export type ScheduleReply =
  | { op: 'schedule'; answer: ScheduleAnswer }
  | { op: 'schedules'; page: SchedulePage }
  | { op: 'schedule-count'; count: number };

export function isForSchedules(query: { readonly op: string }): query is ScheduleQuery {
  return query.op.startsWith('schedule');
}
