/** Checks the rights for a service call, and passes it to its home. Both WebSocket protocols share this. */
import { FlowbusError } from '../../lib/errors.js';
import type { QuotaAnswer, QuotaCall } from '../../lib/wire/quota.js';
import { SERVICES, type ServiceCall, type ServiceResult } from '../../lib/wire/service.js';
import { expectAnswer } from '../admin/answers.js';
import type { Session } from '../routing/session.js';
import type { ConnectionContext } from './context.js';
import { checkNodes } from './task-calls.js';

export async function callService(
  context: ConnectionContext,
  session: Session,
  call: ServiceCall,
): Promise<ServiceResult> {
  checkNodes(context.cluster.notDurable, SERVICES[call.call].feature);
  return callQuota(context, session, call);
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
