/**
 * The lists and reads with `inspect`, by which a deploy is checked. They show what the token could see over HTTP as an
 * admin. Where HTTP would leave out tasks or values, these calls are refused, because a check would then find no fault.
 */
import { FlowbusError } from '../../../lib/errors.js';
import { AdminRights } from '../../../lib/security/admin-rights.js';
import type { ReadCall } from '../../../lib/wire/calls/tasks.js';
import type { OnBehalf } from '../../../lib/wire/client-call.js';
import { type ListCall, mailboxOfTask, topicOfTarget } from '../../../lib/wire/task.js';
import type { Session } from '../../live/routing/session.js';
import { unavailable } from '../../stored/mailboxes/errors.js';
import type { ConnectionContext } from './context.js';
import { mayExist } from './empty-mailboxes.js';
import { adminOf, type TaskClient } from './task-calls.js';

/** Throws BAD_OPTION or FORBIDDEN. */
export function inspectorOf(
  { guard }: ConnectionContext,
  session: Session,
  call: (ListCall | ReadCall) & OnBehalf,
): TaskClient {
  const task = call.call === 'read' ? call.task : call.turnOf?.task;
  const to = task === undefined ? (call as ListCall).filter.to : mailboxOfTask(task);
  if (!to) throw new FlowbusError('BAD_OPTION', 'inspect needs the filter to, or the address of a task.');
  const rights = guard.rightsOf(session.identity!);
  const admin = new AdminRights(rights);
  const client = { name: session.agent.agentId, rights, session, admin };
  const topic = topicOfTarget(to);
  if (adminOf(client, to) !== undefined && admin.mayRead(topic)) return client;
  throw new FlowbusError(
    'FORBIDDEN',
    `${client.name} may not read the checkpoints of the tasks for ${to}. Its token needs admin: "read", and the right to subscribe to ${topic} or to claim that capability.`,
  );
}

/** A misspelt name has no tasks either. Rejects with NO_MAILBOX or MAILBOX_UNAVAILABLE. */
export async function checkInspectedMailbox(context: ConnectionContext, to: string): Promise<void> {
  if (context.table.named(to) !== undefined) return;
  if (await mayExist(context, to)) throw unavailable(`The mailbox ${to} may be on a node that is away.`);
  throw new FlowbusError(
    'NO_MAILBOX',
    `No agent has ever worked for ${to}, so there is nothing to check. Check the name.`,
  );
}

/** It has the values of checkpoints. It neither waits, nor acts for an attempt. */
export function inspectingRead({ task, createdAt, after, only, input, history }: ReadCall): ReadCall {
  return { call: 'read', task, createdAt, after, only, input, history, values: true };
}
