/** The handlers of `/v1/schedules`. See "Schedules" in docs/http.md. */
import { randomBytes } from 'node:crypto';
import { FlowbusError } from '../../../../lib/errors.js';
import {
  type ChangeScheduleCall,
  type ScheduleRecord,
  type SchedulesCall,
  scheduleCallFrom,
  schedulesCallFrom,
} from '../../../../lib/wire/schedule.js';
import { MAX_TASK_PAGE } from '../../../../lib/wire/task.js';
import { quoted } from '../commands.js';
import type { ConnectionContext } from '../context.js';
import { callSchedule, listSchedules, type ScheduleClient } from '../schedule-calls.js';
import type { HttpCall } from './answer.js';
import { optionText, switchOf } from './publish.js';
import { checkNames, fromPath, limitOf, textOf } from './query.js';
import { numberIn, Parameters, SUBMISSION_PARAMETERS, submissionOf, targetOf } from './task-query.js';
import { bodyOf, handler } from './tasks.js';

const TIMING = ['cron', 'timeZone', 'every', 'overlap'];
const FILTERS = ['capability', 'agent', 'owner'];
/** Each may also be given as the header `flowbus-<name>`. */
export const SCHEDULE_PARAMETERS: readonly string[] = [...TIMING, ...FILTERS];

export const findSchedules = handler(async (call, caller) => {
  const { query } = call;
  checkNames(query, [...FILTERS, 'name', 'tenant', 'cursor', 'limit']);
  const page = { cursor: textOf(query, 'cursor'), limit: Math.min(limitOf(query), MAX_TASK_PAGE) };
  const tenant = optionText(call.req, query, 'tenant');
  return caller.repeat(listSchedules, filterOf(call, textOf(query, 'name'), { tenant, ...page }));
});

export const showSchedule = handler(async (call, caller) => {
  checkNames(call.query, FILTERS);
  return { schedule: await caller.repeat(findOne, filterOf(call, fromPath(call.rest))) };
});

export const setSchedule = handler(async (call, caller, api) => {
  const { req, query, rest } = call;
  checkNames(query, [...SUBMISSION_PARAMETERS, ...TIMING], 'header', 'label');
  const parameters = new Parameters({
    ...submissionOf(call),
    action: 'set',
    name: fromPath(rest),
    cron: optionText(req, query, 'cron'),
    timeZone: optionText(req, query, 'timeZone'),
    every: numberIn(optionText(req, query, 'every')),
    overlap: switchOf(req, query, 'overlap'),
  });
  const { body, warning } = await bodyOf(call, api);
  return { ...(await caller.repeat(callSchedule, scheduleCallFrom(parameters, body))), warning };
});

export function changeSchedule(action: ChangeScheduleCall['action']) {
  return handler(async (call, caller) => {
    const { req, query, rest } = call;
    checkNames(query, action === 'run' ? [...FILTERS, 'id'] : FILTERS);
    const found = await caller.repeat(findOne, filterOf(call, fromPath(rest)));
    const token = optionText(req, query, 'id') ?? randomBytes(6).toString('hex');
    const change = scheduleCallFrom(new Parameters({ ...found, action, token }));
    const { schedule, task } = await caller.repeat(callSchedule, change);
    // A removal that had to be repeated may find nothing left.
    return { schedule: schedule ?? found, task };
  });
}

/** An empty target or owner is refused, so that an unset variable cannot select another schedule. */
function filterOf({ req, query }: HttpCall, name: string | null, others = {}): SchedulesCall {
  const [capability, agent, owner] = FILTERS.map((filter) => optionText(req, query, filter));
  return schedulesCallFrom(new Parameters({ name, to: targetOf(capability, agent), owner, ...others }));
}

/** Rejects unless the client sees exactly one such schedule. */
async function findOne(
  context: ConnectionContext,
  client: ScheduleClient,
  filter: SchedulesCall,
): Promise<ScheduleRecord> {
  const found: ScheduleRecord[] = [];
  let { cursor } = filter;
  let silent: string | undefined;
  do {
    const page = await listSchedules(context, client, { ...filter, cursor });
    found.push(...page.schedules);
    silent ??= page.missing[0];
    cursor = page.cursor;
  } while (cursor !== null && found.length < 2);
  const [first, second] = found;
  const name = quoted(filter.name!);
  if (second !== undefined)
    throw new FlowbusError(
      'BAD_OPTION',
      `Several schedules are named ${name}, such as that of ${first.owner} for ${first.to} and that of ${second.owner} for ${second.to}. Name the ${first.to === second.to ? 'owner' : 'capability or agent'} too.`,
    );
  // One shard has all schedules of a target. Without a target, a silent shard may have the one that is meant.
  if (silent !== undefined && (first === undefined || filter.to === undefined))
    throw new FlowbusError(
      'MAILBOX_UNAVAILABLE',
      `The schedule may be on ${silent}, which does not answer.${first ? ` If you mean the one for ${first.to}, name that target.` : ''}`,
    );
  if (first === undefined)
    throw new FlowbusError(
      'UNKNOWN_SCHEDULE',
      `There is no schedule ${name}, or it belongs to another agent.`,
    );
  return first;
}
