/** Checks the rights to make and withdraw links, in all three protocols. */
import { hash } from 'node:crypto';
import { FlowbusError } from '../../../lib/errors.js';
import type { ReadCall } from '../../../lib/wire/calls/tasks.js';
import { ENCRYPTION_MARK, isEncrypted } from '../../../lib/wire/encrypted.js';
import { Encoding } from '../../../lib/wire/frame.js';
import {
  encryptedRefusal,
  LINK_KEY,
  type ShareAnswer,
  type ShareCall,
  type SharedTask,
  type UnshareCall,
} from '../../../lib/wire/share.js';
import { addressInMailbox, standInOfBody } from '../../../lib/wire/stand-in.js';
import { type Body, isAskerOf, mailboxOfTask, splitTarget, type TaskRecord } from '../../../lib/wire/task.js';
import { type OpenShare, SHARE_AGENT, type ShareMaker } from '../../live/control/queries/shares.js';
import type { Query } from '../../live/control/query.js';
import { isInvolved } from '../../tasks/attempts/access.js';
import { expectAnswer } from '../admin/answers.js';
import type { ConnectionContext } from './context.js';
import { mayExist } from './empty-mailboxes.js';
import type { ScheduleClient } from './schedule-calls.js';
import { adminOf, callTaskOnce, isOfNamesake, pay, storedIdentityRefusal } from './task-calls.js';

export async function share(
  context: ConnectionContext,
  client: ScheduleClient,
  call: ShareCall,
): Promise<ShareAnswer> {
  const { task, input, isOwn } = await readTask(context, client, call);
  const { to, address, createdAt } = task;
  if (!isOwn) throw new FlowbusError('FORBIDDEN', 'Only its asker and its worker may share a task.');
  if (input && (await isEncryptedInput(context, input, to))) throw encryptedRefusal();
  const { secret, answer, ttl, digest, run, step } = call;
  const path = `/v1/links/${secret}${Buffer.from(to).toString('base64url')}`;
  const maker = {
    ...client.rights.identity,
    name: client.name,
    capability: capabilityBehind(client, call, task),
  };
  const link = { hash: parseLink(path).hash, address, createdAt, maker, answer, ttl, digest, run, step };
  const made = await queryLinks(context, to, { action: 'make', ...link });
  return { path, expiresAt: made!.expiresAt };
}

/** Undefined for the asker, and for the agent that the task names. */
function capabilityBehind(
  client: ScheduleClient,
  { parent }: SharedTask,
  task: TaskRecord,
): string | undefined {
  if (isAskerOf(client, task)) return undefined;
  const { kind, name } = splitTarget((parent && mailboxOfTask(parent.task)) ?? task.to);
  return kind === 'capability' ? name : undefined;
}

export function hasLostAccess(context: ConnectionContext, maker: ShareMaker): boolean {
  if (storedIdentityRefusal(context, maker) !== null) return true;
  const { capability } = maker;
  return capability !== undefined && context.guard.rightsOf(maker).capabilityRefusal(capability) !== null;
}

export async function unshare(
  context: ConnectionContext,
  client: ScheduleClient,
  call: UnshareCall,
): Promise<{ withdrawn: true }> {
  const { task, isOwn } = await readTask(context, client, call);
  if (!isOwn && adminOf(client, task.to) !== 'change')
    throw new FlowbusError(
      'FORBIDDEN',
      `Only its asker, its worker and the admins of ${task.to} may unshare a task.`,
    );
  const link = call.link === undefined ? undefined : parseLink(call.link);
  await queryLinks(context, link?.mailbox ?? task.to, {
    action: 'withdraw',
    address: task.address,
    hash: link?.hash,
  });
  return { withdrawn: true };
}

/** The secret goes no further than this function. */
export function parseLink(link: string): { hash: string; mailbox: string } {
  const [, secret, encoded = ''] = LINK_KEY.exec(link) ?? [];
  const mailbox = Buffer.from(encoded, 'base64url').toString();
  if (!/^(agent|capability):/.test(mailbox)) throw new FlowbusError('UNKNOWN_LINK');
  return { hash: hash('sha256', secret, 'base64url'), mailbox };
}

export async function queryLinks(
  context: ConnectionContext,
  mailbox: string,
  request: Query<'share'>['request'],
): Promise<OpenShare | null> {
  const { table, queries } = context;
  const home = table.named(mailbox);
  if (home !== undefined)
    return expectAnswer(await queries.home(home, { op: 'share', mailbox, request }), 'share').link;
  throw new FlowbusError((await mayExist(context, mailbox)) ? 'MAILBOX_UNAVAILABLE' : 'UNKNOWN_LINK');
}

/** An ordinary read resolves an id, and proves a parent's claim to its subtask. */
async function readTask(context: ConnectionContext, client: ScheduleClient, call: SharedTask) {
  pay(context, client, {});
  const { parent, createdAt } = call;
  const read: ReadCall = { call: 'read', task: call.task, parent, after: 0, input: true, history: true };
  const { task, input } = await callTaskOnce(context, client, read);
  if (createdAt !== undefined && createdAt !== task.createdAt) throw new FlowbusError('UNKNOWN_TASK');
  const isOwn = parent !== undefined || isInvolved(client, task);
  return { task, input, isOwn: isOwn && !isOfNamesake(context, client, task.to) };
}

async function isEncryptedInput({ payloads }: ConnectionContext, input: Body, to: string): Promise<boolean> {
  const large = standInOfBody(input);
  if (large?.address === undefined || large.encoding !== Encoding.bytes)
    return isEncrypted(input.encoding, input.data);
  const reader = { name: SHARE_AGENT, rights: undefined };
  let isMarked = false;
  await payloads.read(reader, addressInMailbox(large.address, to), 0, ENCRYPTION_MARK.length, ({ data }) => {
    isMarked = isEncrypted(large.encoding, data);
  });
  return isMarked;
}
