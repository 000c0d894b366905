/**
 * Service calls travel like the calls of tasks, but add no event to one. Each is safe to repeat, and
 * gets one answer. Add a new kind here. The compiler then shows the places that must handle it.
 */

import { type BudgetAnswer, type BudgetCall, budgetCallFrom } from './budget.js';
import type { Fields } from './fields.js';
import { type Resolution, type ResolveCall, resolveCallFrom } from './promise.js';
import { MAX_TAKE_WAIT, type QuotaAnswer, type QuotaCall, quotaCallFrom } from './quota.js';
import {
  type ScheduleAnswer,
  type ScheduleCall,
  type SchedulePage,
  type SchedulesCall,
  scheduleCallFrom,
  schedulesCallFrom,
} from './schedule.js';
import {
  type ShareAnswer,
  type ShareCall,
  shareCallFrom,
  type UnshareCall,
  unshareCallFrom,
} from './share.js';
import { MAX_STATE_WAIT, mayWait, type StateAnswer, type StateCall, stateCallFrom } from './state.js';
import type { Body } from './task.js';
import { type UsageCall, type UsagePage, usageCallFrom } from './usage-sums.js';

export type ServiceCall =
  | BudgetCall
  | QuotaCall
  | ResolveCall
  | ScheduleCall
  | SchedulesCall
  | ShareCall
  | StateCall
  | UnshareCall
  | UsageCall;
export type ServiceName = ServiceCall['call'];

export interface ServiceResults {
  budget: BudgetAnswer;
  quota: QuotaAnswer;
  resolve: Resolution;
  schedule: ScheduleAnswer;
  schedules: SchedulePage;
  share: ShareAnswer;
  state: StateAnswer;
  unshare: { withdrawn: true };
  usage: UsagePage;
}
export type ServiceResult = ServiceResults[ServiceName];

/** The head of the frame that answers a service call. */
export interface ServiceAnswer {
  readonly result: ServiceResult;
}

export const SERVICE_PARSERS: Record<ServiceName, (f: Fields, body?: Body) => ServiceCall> = {
  budget: budgetCallFrom,
  quota: quotaCallFrom,
  resolve: resolveCallFrom,
  schedule: scheduleCallFrom,
  schedules: schedulesCallFrom,
  share: shareCallFrom,
  state: stateCallFrom,
  unshare: unshareCallFrom,
  usage: usageCallFrom,
};
export const SERVICE_NAMES = Object.keys(SERVICE_PARSERS) as ServiceName[];

export function isService(name: string): name is ServiceName {
  return Object.hasOwn(SERVICE_PARSERS, name);
}

export function isServiceCall(call: { readonly call: string }): call is ServiceCall {
  return isService(call.call);
}

/** How long the broker may keep the call before it answers (ms). */
export function waitOf(call: ServiceCall): number {
  if (call.call === 'state') return mayWait(call) ? MAX_STATE_WAIT : 0;
  return call.call === 'quota' && call.action === 'take' ? MAX_TAKE_WAIT : 0;
}
