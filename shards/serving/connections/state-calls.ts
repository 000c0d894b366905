/** Finds the place of a call about shared state, and checks the rights to it. All three protocols share this. */
import { FlowbusError } from '../../../lib/errors.js';
import { holderOf } from '../../../lib/security/names.js';
import type { ReadCall } from '../../../lib/wire/calls/tasks.js';
import { STAND_IN_BODY } from '../../../lib/wire/stand-in.js';
import { isWrite, largestValue, type StateAnswer, type StateCall } from '../../../lib/wire/state.js';
import { ADDRESS_DIGITS, ownerOf, type TaskRecord, topicOfTarget } from '../../../lib/wire/task.js';
import type { Query } from '../../live/control/query.js';
import { neverServed, unavailable } from '../../stored/mailboxes/errors.js';
import { recordOf } from '../../tasks/forward.js';
import { expectAnswer } from '../admin/answers.js';
import type { ConnectionContext } from './context.js';
import { mayExist } from './empty-mailboxes.js';
import { adminOf, callTaskOnce, checkSending, pay, type TaskClient } from './task-calls.js';

/** The shard remembers the roots of this many subtasks, and the holders of as many names. */
const MAX_REMEMBERED = 10_000;

interface Place extends Pick<Query<'state'>, 'tree' | 'fork'> {
  readonly to: string;
  readonly owner: string;
  readonly tenant?: string | undefined;
}

class Memory {
  readonly roots = new Map<string, Place>();
  readonly holders = new Map<string, string>();
}
const memories = new WeakMap<ConnectionContext, Memory>();

export async function callState(
  context: ConnectionContext,
  client: TaskClient,
  call: StateCall,
): Promise<StateAnswer> {
  const { table, queries, maxPayload } = context;
  const {
    action,
    name,
    key,
    token,
    durable,
    checkpoint,
    ttl,
    ifVersion,
    lock,
    prefix,
    cursor,
    watch,
    writes,
    receipts,
    body,
  } = call;
  if (body !== undefined && (body.encoding === STAND_IN_BODY || body.data.length > largestValue(maxPayload)))
    throw new FlowbusError(
      'PAYLOAD_TOO_LARGE',
      `A value of a state may have ${largestValue(maxPayload)} bytes, and cannot be compressed. Spread it over several keys.`,
    );
  if (isWrite(call)) pay(context, client, { body });
  if (writes && client.rights)
    context.limiter.charge(client.rights, 'messages', Math.max(writes.length - 1, 0));
  const memory = memories.getOrInsertComputed(context, () => new Memory());
  context.cluster.checkFeature('shared state');
  const { to, owner, tenant, tree, fork } =
    call.to === undefined
      ? await placeOfTask(context, memory, client, call)
      : namedPlace(context, client, call);
  const home = table.named(to);
  if (home === undefined)
    throw (await mayExist(context, to))
      ? unavailable(`The mailbox ${to} may be on a node that is away.`)
      : neverServed(to);
  if (call.parent === undefined) context.taskRouter.noteCall(home, client);
  const answer = await queries.home(home, {
    op: 'state',
    mailbox: to,
    holder: memory.holders.get(owner) ?? remember(memory.holders, owner, holderOf(owner)),
    tenant,
    owner,
    from: client.name,
    task: call.parent?.task,
    tree: call.parent && tree,
    fork,
    request: {
      action,
      name,
      key,
      token,
      durable,
      checkpoint,
      ttl,
      ifVersion,
      lock,
      prefix,
      cursor,
      watch,
      writes,
      receipts,
    },
    encoding: body?.encoding,
    value: body?.data,
  });
  return expectAnswer(answer, 'state').answer;
}

function namedPlace(context: ConnectionContext, client: TaskClient, call: StateCall): Place {
  const place = { to: call.to!, owner: call.owner ?? client.owner ?? client.name, tenant: call.tenant };
  // The home lets an agent forget only its own receipts.
  if (call.action !== 'forget') checkRight(context, client, call, place);
  return place;
}

/** An asker needs the right to submit tasks there. An admin reads only where it may read payloads. */
function checkRight(
  context: ConnectionContext,
  client: TaskClient,
  { action }: StateCall,
  place: Place,
): void {
  const admin = adminOf(client, place.to);
  const isRead = action === 'get' || action === 'read' || action === 'list';
  if ((admin === 'change' || (admin === 'read' && isRead)) && client.admin!.mayRead(topicOfTarget(place.to)))
    return;
  const own = client.owner ?? client.name;
  if (place.owner !== own && holderOf(place.owner) !== holderOf(own))
    throw new FlowbusError(
      'FORBIDDEN',
      `Only its owner, the owner's tasks and the admins that may read ${place.to} can use this state.`,
    );
  checkSending(context, client, place.to);
}

/** Each call of a worker proves that its attempt still has the task. So one that has lost it changes nothing more. */
async function placeOfTask(
  context: ConnectionContext,
  memory: Memory,
  client: TaskClient,
  call: StateCall,
): Promise<Place> {
  const { task = call.task!, run } = call.parent ?? {};
  // Without `input`, the read would count a result as read.
  const how = run === undefined ? { input: true, history: true } : { run, only: [] };
  const read: ReadCall = { call: 'read', task, after: Number.MAX_SAFE_INTEGER, ...how };
  const { task: record } = await callTaskOnce(context, client, read);
  const place = await placeOfTree(context, memory, record);
  if (run === undefined) checkRight(context, client, call, place);
  // Erasing the subtask's tenant would leave its values in the state of another.
  else if (record.tenant !== place.tenant && (isWrite(call) || call.action === 'lock'))
    throw new FlowbusError(
      'FORBIDDEN',
      `The subtask ${record.id} has another tenant than its root task, so it can only read that task's states. Return the value as its result.`,
    );
  return place;
}

async function placeOfTree(context: ConnectionContext, memory: Memory, task: TaskRecord): Promise<Place> {
  if (task.parent === null) return placeOfRoot(task);
  const id = `${task.address} ${task.createdAt}`;
  const known = memory.roots.get(id);
  if (known !== undefined) return known;
  const parent = await recordOf((query, reply) => context.taskRouter.call(query, reply), task.parent);
  if (parent === null)
    throw new FlowbusError(
      'UNKNOWN_TASK',
      `The parent of the task ${task.id} is gone, and with it the way to its state.`,
    );
  const place = await placeOfTree(context, memory, parent);
  const tree = {
    root: place.tree!.root,
    subtask: place.tree!.subtask ?? task.address.slice(0, ADDRESS_DIGITS),
  };
  return remember(memory.roots, id, { ...place, tree });
}

function placeOfRoot(root: TaskRecord): Place {
  const { to, tenant, address, createdAt, forkOf } = root;
  if (forkOf?.states === 'none')
    throw new FlowbusError(
      'BAD_OPTION',
      `The task ${root.id} is the fork of a subtask, so it has no shared state. Fork the root task from before that subtask.`,
    );
  const fork = forkOf?.states === 'own' ? { address, createdAt, source: forkOf.address } : undefined;
  return { to, owner: ownerOf(root), tenant, tree: { root: address.slice(0, ADDRESS_DIGITS) }, fork };
}

function remember<T>(map: Map<string, T>, key: string, value: T): T {
  if (map.size >= MAX_REMEMBERED) map.clear();
  map.set(key, value);
  return value;
}
