/** Checks the rights for a service call, and passes it to its home. Both WebSocket protocols share this. */

import { FlowbusError } from '../../../lib/errors.js';
import { AdminRights } from '../../../lib/security/admin-rights.js';
import type { QuotaAnswer, QuotaCall } from '../../../lib/wire/quota.js';
import type { ServiceCall, ServiceResult } from '../../../lib/wire/service.js';
import type { Session } from '../../live/routing/session.js';
import { expectAnswer } from '../admin/answers.js';
import { readBudget } from './budget-calls.js';
import type { ConnectionContext } from './context.js';
import { resolvePromise } from './promise-calls.js';
import { callSchedule, listSchedules } from './schedule-calls.js';
import { share, unshare } from './share-calls.js';
import { callState } from './state-calls.js';
import type { TaskClient } from './task-calls.js';
import { usagePage } from './usage-calls.js';

export async function callService(
  context: ConnectionContext,
  session: Session,
  given: TaskClient,
  call: ServiceCall,
): Promise<ServiceResult> {
  if (call.call === 'quota') return callQuota(context, session, call);
  if (call.call === 'state') return callState(context, given, call);
  const { name, owner } = given;
  const client = { name, owner, rights: context.guard.rightsOf(session.identity!), session };
  if (call.call === 'budget') return readBudget(context, client, call);
  if (call.call === 'usage')
    return usagePage(context, { ...client, admin: new AdminRights(client.rights) }, call);
  if (call.call === 'resolve') return resolvePromise(context, client, call);
  if (call.call === 'share') return share(context, client, call);
  if (call.call === 'unshare') return unshare(context, client, call);
  return call.call === 'schedule'
    ? callSchedule(context, client, call)
    : listSchedules(context, client, call);
}

async function callQuota(
  { queries }: ConnectionContext,
  { agent, access }: Session,
  call: QuotaCall,
): Promise<QuotaAnswer> {
  const refusal = access?.rights.quotaRefusal(call.quota.name) ?? null;
  if (refusal !== null) throw new FlowbusError('FORBIDDEN', refusal);
  const holder = { agentId: agent.agentId, session: agent.session };
  return expectAnswer(await queries.quota({ op: 'quota', holder, call }), 'quota').answer;
}
