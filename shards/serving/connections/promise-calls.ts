/** Checks the right to resolve a promise, in all three protocols. */
import { randomUUID } from 'node:crypto';
import { FlowbusError } from '../../../lib/errors.js';
import type { Resolution, ResolveCall } from '../../../lib/wire/promise.js';
import { STAND_IN_BODY } from '../../../lib/wire/stand-in.js';
import { splitTarget, TASK_MARGIN, topicOfTarget } from '../../../lib/wire/task.js';
import { toBase64 } from '../../../lib/wire/text.js';
import { neverServed, unavailable } from '../../stored/mailboxes/errors.js';
import { expectAnswer } from '../admin/answers.js';
import type { ConnectionContext } from './context.js';
import { createMailbox, mayExist } from './empty-mailboxes.js';
import type { ScheduleClient } from './schedule-calls.js';
import { adminOf, pay } from './task-calls.js';

export async function resolvePromise(
  context: ConnectionContext,
  client: ScheduleClient,
  { to, name, body, tenant, allTenants, ttl, token = randomUUID(), digest, waitForWorker }: ResolveCall,
): Promise<Resolution> {
  const { table, queries, maxPayload } = context;
  const target = splitTarget(to);
  const refusal = client.rights.resolveRefusal(target.kind === 'agent' ? topicOfTarget(to) : target.name);
  if (refusal !== null && adminOf(client, to) !== 'change') throw new FlowbusError('FORBIDDEN', refusal);
  if (body.encoding === STAND_IN_BODY || body.data.length > maxPayload - TASK_MARGIN)
    throw new FlowbusError(
      'PAYLOAD_TOO_LARGE',
      `The value of a promise may have ${maxPayload - TASK_MARGIN} bytes, and cannot be compressed. Let the task fetch larger data.`,
    );
  pay(context, client, { body });
  if (waitForWorker) await createMailbox(context, to, client.session ?? client.rights);
  const home = table.named(to);
  if (home === undefined)
    throw (await mayExist(context, to))
      ? unavailable(`The mailbox ${to} may be on a node that is away.`)
      : neverServed(to);
  const value = { encoding: body.encoding, data: toBase64(body.data, 0, body.data.length) };
  const query = {
    mailbox: to,
    name,
    tenant,
    excludesTenants: tenant === undefined && !allTenants,
    owner: client.name,
    token,
    digest,
    ttl,
    waitForWorker,
    body: value,
  };
  return expectAnswer(await queries.home(home, { op: 'resolve', ...query }), 'resolve').resolution;
}
