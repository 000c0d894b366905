/** Checks the rights for the calls about schedules, in all three protocols, and again for each run. */
import { FlowbusError } from '../../../lib/errors.js';
import { storedNameOf } from '../../../lib/security/revocations.js';
import type { Rights } from '../../../lib/security/rights.js';
import { ownerOf } from '../../../lib/security/rights-file.js';
import type { OnBehalf } from '../../../lib/wire/client-call.js';
import type {
  ScheduleAnswer,
  ScheduleCall,
  SchedulePage,
  SchedulesCall,
  SetScheduleCall,
} from '../../../lib/wire/schedule.js';
import { STAND_IN_BODY } from '../../../lib/wire/stand-in.js';
import { TASK_MARGIN, type TaskRecord } from '../../../lib/wire/task.js';
import { toBase64 } from '../../../lib/wire/text.js';
import type { Declaration, Template } from '../../live/control/queries/schedules.js';
import { neverServed, unavailable } from '../../stored/mailboxes/errors.js';
import { expectAnswer } from '../admin/answers.js';
import type { ConnectionContext } from './context.js';
import { createMailbox, mayExist } from './empty-mailboxes.js';
import {
  adminOf,
  callTaskOnce,
  checkSending,
  isOfNamesake,
  pay,
  shownTo,
  storedIdentityRefusal,
  type TaskClient,
} from './task-calls.js';

export type ScheduleClient = TaskClient & { readonly rights: Rights };

/** A message keeps this many bytes free for its schedule's runs, and so does a page. */
const RECORD_ROOM = 2 * TASK_MARGIN;

export async function callSchedule(
  context: ConnectionContext,
  client: ScheduleClient,
  call: ScheduleCall,
): Promise<ScheduleAnswer> {
  const { to, name } = call;
  const owner = ownerNamed(client, call.action === 'set' ? undefined : call.owner);
  pay(context, client, call);
  const isAdmin = adminOf(client, to) === 'change';
  if (call.action === 'set' || (!isAdmin && (call.action === 'run' || call.action === 'resume')))
    checkSending(context, client, to);
  if (!isAdmin && (owner !== ownerNamed(client) || isOfNamesake(context, client, to)))
    throw new FlowbusError('FORBIDDEN', `Only its owner and the admins of ${to} may change a schedule.`);
  const change = call.action === 'set' ? await declarationOf(context, client, call) : call;
  const mailbox = context.table.named(to);
  if (mailbox === undefined) return withoutMailbox(context, call);
  const answer = await context.queries.home(mailbox, { op: 'schedule', mailbox: to, owner, name, change });
  const { schedule, nextTimes, task } = expectAnswer(answer, 'schedule').answer;
  return { schedule, nextTimes, task: task && shownTo(client, task) };
}

/** A client that names itself means its owner. */
function ownerNamed({ name, owner = name }: ScheduleClient, given = name): string {
  return given === name ? owner : given;
}

async function declarationOf(
  context: ConnectionContext,
  { name, owner, rights, session }: ScheduleClient,
  call: SetScheduleCall & OnBehalf,
): Promise<Declaration> {
  const { action, name: id, cron, timeZone, every, overlap, body, as: _, ...options } = call;
  const identity = { ...rights.identity, name, owner };
  const template: Template = {
    identity,
    ask: {
      ...options,
      call: 'ask',
      id,
      declaredAt: Date.now(),
      body: { ...body, data: toBase64(body.data, 0, body.data.length) },
    },
  };
  if (
    body.encoding === STAND_IN_BODY ||
    Buffer.byteLength(JSON.stringify(template)) > context.maxPayload - RECORD_ROOM
  )
    throw new FlowbusError(
      'PAYLOAD_TOO_LARGE',
      `The payload of a schedule may have about ${Math.floor(0.75 * (context.maxPayload - RECORD_ROOM))} bytes, less its options and its token's claims. Let the task fetch larger data.`,
    );
  if (call.waitForWorker) await createMailbox(context, call.to, session ?? rights);
  const subject = storedNameOf(ownerOf(identity).name);
  const counted = await context.queries.all({ op: 'schedule-count', subject, except: call.to });
  const elsewhere = expectAnswer(counted, 'schedule-count').count;
  return { action, timing: { cron, timeZone, every, overlap }, template, subject, elsewhere };
}

async function withoutMailbox(
  context: ConnectionContext,
  { action, to }: ScheduleCall,
): Promise<ScheduleAnswer> {
  if (await mayExist(context, to)) throw unavailable(`The mailbox ${to} may be on a node that is away.`);
  if (action === 'remove') return { schedule: null };
  throw action === 'set' ? neverServed(to) : new FlowbusError('UNKNOWN_SCHEDULE');
}

export async function listSchedules(
  context: ConnectionContext,
  client: ScheduleClient,
  call: SchedulesCall & OnBehalf,
): Promise<SchedulePage> {
  const { call: _call, as: _as, ...filter } = call;
  const { admin } = client;
  const owner = ownerNamed(client);
  const isOwn = ownerNamed(client, filter.owner) === owner;
  const isAdmin = admin?.refusal('topics', 'read') === null && (filter.owner === undefined || !isOwn);
  if (!isAdmin && !isOwn) return { schedules: [], cursor: null, missing: [] };
  const viewer = isAdmin ? { scope: admin.scope('read') } : { owner };
  const room = context.maxPayload - RECORD_ROOM;
  const { page } = expectAnswer(
    await context.queries.all({ op: 'schedules', ...filter, ...viewer, room }),
    'schedules',
  );
  return {
    ...page,
    schedules: page.schedules.filter(({ to }) => adminOf(client, to) || !isOfNamesake(context, client, to)),
  };
}

/** Submits one run as its owner would now. Only the expiry of its token does not count. */
export async function submitRun(
  context: ConnectionContext,
  { identity, ask }: Template,
  id: string,
): Promise<TaskRecord> {
  const { guard } = context;
  await guard.awaitedFile;
  const client = { name: identity.name, owner: identity.owner, rights: guard.rightsOf(identity) };
  const refusal = storedIdentityRefusal(context, identity);
  if (refusal !== null) throw new FlowbusError('FORBIDDEN', refusal);
  const call = {
    ...ask,
    id,
    declaredAt: ask.declaredAt ?? 0,
    body: { ...ask.body, data: Buffer.from(ask.body.data, 'base64') },
  };
  return (await callTaskOnce(context, client, call)).task;
}
