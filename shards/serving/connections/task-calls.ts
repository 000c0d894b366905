/** Passes a client's call to the home of its task. All three protocols share it, with its rights and limits. */

import { FlowbusError } from '../../../lib/errors.js';
import { type AdminAction, type AdminRights, insideOf } from '../../../lib/security/admin-rights.js';
import type { Identity } from '../../../lib/security/identity.js';
import { followsFromName } from '../../../lib/security/names.js';
import type { Rights } from '../../../lib/security/rights.js';
import { HTTP_SENDER } from '../../../lib/topics/topic.js';
import type { AskCall, EventCall, ReadCall, TaskCall } from '../../../lib/wire/calls/tasks.js';
import { Encoding } from '../../../lib/wire/frame.js';
import { extensionsSize } from '../../../lib/wire/outgoing-extensions.js';
import { STAND_IN_BODY, standInOfBody } from '../../../lib/wire/stand-in.js';
import {
  type Body,
  isCleanUp,
  MAX_TASK_PAGE,
  mailboxOfTask,
  type PiecesCall,
  TASK_MARGIN,
  type TaskAnswer,
  type TaskPage,
  type TaskRecord,
  topicOfTarget,
} from '../../../lib/wire/task.js';
import { isGeneratedId } from '../../../lib/wire/task-ids.js';
import type { Query } from '../../live/control/query.js';
import { type Caller, type Reply, refuse } from '../../live/control/task-query.js';
import type { Session } from '../../live/routing/session.js';
import { isInvolved } from '../../tasks/attempts/access.js';
import { pageOfCluster } from '../../tasks/reading/paging.js';
import { expectAnswer } from '../admin/answers.js';
import { quoted } from './commands.js';
import type { ConnectionContext } from './context.js';
import { createMailbox } from './empty-mailboxes.js';

/** Bytes of key, signature and headers that `TASK_MARGIN` has room for. So most users need to mind only the payload. */
const USUAL_OPTIONS = 512;

export interface TaskClient {
  readonly name: string;
  /** See `ownerFor`. */
  readonly owner?: string | undefined;
  /** Undefined if nothing limits the client. */
  readonly rights: Rights | undefined;
  /** Lets it reach the tasks of others, as far as these rights go. */
  readonly admin?: AdminRights | undefined;
  /** An HTTP request has none. */
  readonly session?: Session | undefined;
  /** The parts of a large body have not counted against its rate yet. The binary protocol counts each `put`. */
  readonly owesParts?: true | undefined;
}

/** `call` must be well-formed. It fails with the errors that "Tasks" in docs/implementers/protocol.md lists. */
export function callTask(context: ConnectionContext, client: TaskClient, call: TaskCall, reply: Reply): void {
  try {
    if (call.call !== 'read') pay(context, client, call);
    if (call.call !== 'read' && call.body?.encoding === STAND_IN_BODY) checkStandIn(context, client, call);
    if (call.call === 'ask') {
      if (call.parent === undefined) context.publishing.emergency.count(call.lane, 1);
      checkSending(context, client, call.to);
      const making = call.waitForWorker && createMailbox(context, call.to, client.session ?? client.rights);
      if (making)
        passWhen(
          making.then(() => call),
          context,
          client,
          reply,
        );
      else passOn(context, client, call, call.to, reply);
      return;
    }
    const to = mailboxOfTask(call.task);
    if (to !== null) passOn(context, client, call, to, reply);
    else passWhen(withAddress(context, client, call), context, client, reply);
  } catch (error) {
    refuse(reply, error);
  }
}

/** `ready` gives an ask, or a call that names its task by address. */
function passWhen(
  ready: Promise<TaskCall>,
  context: ConnectionContext,
  client: TaskClient,
  reply: Reply,
): void {
  ready
    .then((call) =>
      passOn(context, client, call, call.call === 'ask' ? call.to : mailboxOfTask(call.task)!, reply),
    )
    .catch((error: unknown) => refuse(reply, error));
}

async function withAddress(
  context: ConnectionContext,
  client: TaskClient,
  call: ReadCall | EventCall,
): Promise<TaskCall> {
  return { ...call, task: await addressOfId(context, client, call) };
}

/** Resolves with the first answer. */
export function callTaskOnce(
  context: ConnectionContext,
  client: TaskClient,
  call: TaskCall,
): Promise<TaskAnswer> {
  return new Promise((resolve, fail) => {
    const answer = (first: TaskAnswer): boolean => {
      resolve(first);
      return false;
    };
    callTask(context, client, call, { answer, pieces: () => false, fail });
  });
}

/** `to` is the mailbox of the call's task. Throws if the client may not make the call. */
function passOn(
  context: ConnectionContext,
  client: TaskClient,
  call: TaskCall,
  to: string,
  reply: Reply,
): void {
  // A subtask passes, because its parent is under way. The parent's home calls in its own name.
  const isShutOut = (call.call === 'ask' && context.publishing.emergency.closes(call.lane)) || undefined;
  const caller = { name: client.name, owner: ownerIn(client, call), admin: adminOf(client, to), isShutOut };
  const isAdmin = caller.admin === 'change' || (caller.admin === 'read' && call.call === 'read');
  if (call.call !== 'ask' && !isAdmin && isOfNamesake(context, client, to))
    throw new FlowbusError('UNKNOWN_TASK');
  if (call.call === 'step' && (call.kind === 'retry' || call.kind === 'fork') && !isAdmin)
    checkSending(context, client, to);
  const mailbox = call.parent === undefined ? to : mailboxOfTask(call.parent.task);
  if (mailbox === null) throw new FlowbusError('TASK_LOST', 'A parent must be named by its address.');
  const mayBeHidden = client.admin !== undefined && call.parent === undefined;
  const isRefused =
    call.call === 'read' && call.values && !(isAdmin && client.admin!.mayRead(topicOfTarget(to)));
  const query = {
    mailbox,
    caller,
    call: isRefused ? { ...call, values: undefined } : call,
    room: context.maxPayload,
  };
  context.taskRouter.call(query, mayBeHidden ? hiding(client, reply) : reply);
}

/**
 * The owner counts only for a task with a chosen id, a conversation, a key or a named limit, and where its shared state
 * could not be found without it. A worker's calls have none.
 */
function ownerIn({ name, owner }: TaskClient, call: TaskCall): string | undefined {
  if (owner === undefined || call.parent !== undefined) return undefined;
  if (call.call !== 'ask') return call.run === undefined ? owner : undefined;
  const { id, conversation, key, tenantConcurrency, budget } = call;
  const isNamed =
    !isGeneratedId(id) || (conversation ?? key ?? tenantConcurrency ?? budget?.name) !== undefined;
  return isNamed || !followsFromName(name, owner) ? owner : undefined;
}

/** Pieces count towards no rate. The event that repeats them does, and the home takes only so many without one. */
export function writePieces(context: ConnectionContext, { name }: TaskClient, call: PiecesCall): void {
  context.taskRouter.sendPieces({ mailbox: call.to, caller: { name }, call });
}

/** The part of a query that says which tasks it lists, and from where. */
export type Listed = Pick<Query<'task-list'>, 'filter' | 'cursor' | 'limit' | 'isUncounted'>;
type Viewer = Pick<Query<'task-list'>, 'owner' | 'ownerOfNames' | 'scope' | 'reader'>;

/** An admin gets the tasks of the topics for which it has the right to `action`. */
export async function listTasks(
  context: ConnectionContext,
  client: TaskClient,
  listed: Listed,
  action: AdminAction = 'read',
): Promise<TaskPage> {
  const viewer = viewerOf(client, listed, action);
  const page = await pageOfTasks(context, listed, viewer);
  const tasks = page.tasks.filter(({ to }) => viewer.owner === null || !isOfNamesake(context, client, to));
  return { ...page, tasks: tasks.map((task) => shownTo(client, task)) };
}

export function viewerOf(
  { admin, name, owner, rights }: TaskClient,
  { filter }: Pick<Listed, 'filter'>,
  action: AdminAction = 'read',
): Viewer {
  if (admin?.refusal('topics', 'read') !== null) return { owner: name, ownerOfNames: owner };
  const reader =
    rights && filter.error
      ? { agentId: name, sources: rights.sources.map(({ grants }) => grants) }
      : undefined;
  return { owner: null, scope: admin.scope(action), reader };
}

/** Its records are whole. Pass them through `shownTo` before a client gets them. */
export function pageOfTasks(
  { queries, maxPayload }: ConnectionContext,
  { filter, cursor, limit, isUncounted }: Listed,
  viewer: Viewer,
): Promise<TaskPage> {
  const room = maxPayload - 2 * TASK_MARGIN;
  const ask = async (query: Query<'task-list'>) => expectAnswer(await queries.all(query), 'task-list').page;
  return pageOfCluster(ask, { op: 'task-list', filter, cursor, limit, isUncounted, room, ...viewer });
}

/** Recent tasks go before older ones, and the client's own before those that it can see as an admin. */
async function addressOfId(
  context: ConnectionContext,
  client: TaskClient,
  { task: id }: { task: string },
): Promise<string> {
  const viewers = client.admin === undefined ? [client] : [{ ...client, admin: undefined }, client];
  for (const history of [undefined, true]) {
    let silent: string | undefined;
    for (const viewer of viewers) {
      const page = await listTasks(context, viewer, {
        filter: { id, history },
        cursor: null,
        limit: MAX_TASK_PAGE,
      });
      const [first, second] = new Set(page.tasks.map(({ address }) => address));
      if (second !== undefined)
        throw new FlowbusError(
          'AMBIGUOUS_TASK',
          `Several tasks have the id ${quoted(id)}. Name one by its address, such as ${first} or ${second}.`,
        );
      if (first !== undefined) return first;
      [silent] = page.missing;
    }
    if (silent !== undefined)
      throw new FlowbusError('MAILBOX_UNAVAILABLE', `The task may be on ${silent}, which does not answer.`);
  }
  throw new FlowbusError('UNKNOWN_TASK', `There is no task ${quoted(id)}, or it belongs to another agent.`);
}

// Rights and limits.

/** Why a schedule or a link may no longer act for its maker, or null. The expiry of the maker's token does not count. */
export function storedIdentityRefusal(
  { tokens, guard, authorise }: ConnectionContext,
  identity: Identity,
): string | null {
  // Every token has an expiry.
  if (authorise !== null && identity.expiresAt === null)
    return 'The broker needs tokens now, and this was declared without one. Declare it again.';
  return tokens.revocationOf(identity) ?? guard.rightsOf(identity).admissionRefusal();
}

export function pay(
  { limiter, maxPayload }: ConnectionContext,
  { name, rights, owesParts }: TaskClient,
  call: Partial<Omit<AskCall, 'call'>>,
): void {
  const { key, headers, traceparent } = call;
  const signatureSize = (call.body?.signature?.length ?? 0) / 2;
  const size = (call.body?.data.length ?? 0) + signatureSize + extensionsSize({ key, headers, traceparent });
  const most = maxPayload - TASK_MARGIN;
  if ((call.body?.data.length ?? 0) > most || size > most + USUAL_OPTIONS)
    throw new FlowbusError(
      'PAYLOAD_TOO_LARGE',
      `The payload has ${size} bytes with its headers, and a task or an event may have ${most}.`,
    );
  if (rights === undefined) return;
  if (name !== rights.identity.name) limiter.noteOwner(rights, name);
  limiter.charge(rights, 'messages', 1);
  const standIn = owesParts && call.body && standInOfBody(call.body);
  limiter.charge(rights, 'bytes', size + (standIn?.length ?? 0));
}

/** The home fetches the parts without asking whose they are. */
function checkStandIn(
  { payloads }: ConnectionContext,
  { name, session }: TaskClient,
  call: AskCall | EventCall,
): void {
  if (call.call === 'step' && (call.kind === 'text' || call.kind === 'progress'))
    throw new FlowbusError('PAYLOAD_TOO_LARGE', `An event of the kind ${call.kind} must fit into a frame.`);
  const standIn = standInOfBody(call.body!);
  if (standIn === null) throw new FlowbusError('BAD_CONTROL', 'The body is no valid stand-in.');
  if (standIn.address !== undefined) payloads.pool.whole(session?.agent.agentId ?? name, standIn.address);
}

export function checkSending({ sessions }: ConnectionContext, { rights }: TaskClient, to: string): void {
  const refusal = rights?.publishRefusal(topicOfTarget(to), sessions.directory) ?? null;
  if (refusal !== null) throw new FlowbusError('FORBIDDEN_TOPIC', refusal);
}

/** Clients with neither a token nor a name share the owner `http`. A task is another's if this one may not ask its target. */
export function isOfNamesake(
  { sessions }: ConnectionContext,
  { name, owner = name, rights }: TaskClient,
  to: string,
): boolean {
  return owner === HTTP_SENDER && Boolean(rights?.publishRefusal(topicOfTarget(to), sessions.directory));
}

export function adminOf({ admin }: TaskClient, to: string): Caller['admin'] {
  if (admin?.refusal('topics', 'read') !== null) return undefined;
  const topic = topicOfTarget(to);
  if (admin.changeRefusal(topic) === null) return 'change';
  return insideOf(admin.scope('read'))(topic) ? 'read' : undefined;
}

/** An admin sees payloads only where it could have received them, as with dead letters. */
function isHidden(client: TaskClient, task: TaskRecord): boolean {
  const { admin } = client;
  return admin !== undefined && !isInvolved(client, task) && !admin.mayRead(topicOfTarget(task.to));
}

export function shownTo(client: TaskClient, task: TaskRecord): TaskRecord {
  return isHidden(client, task) ? withoutReason(task) : task;
}

/** A live read gets its first answer before any piece. */
function hiding(client: TaskClient, reply: Reply): Reply {
  let hides = true;
  return {
    answer: (answer) => {
      hides = isHidden(client, answer.task);
      return reply.answer(hides ? withoutPayloads(answer) : answer);
    },
    pieces: (packed) => hides || reply.pieces(packed),
    fail: (error) => reply.fail(error),
  };
}

/** The error of a handler often quotes the payload, and a key often names a user. */
function withoutReason(task: TaskRecord): TaskRecord {
  return {
    ...task,
    error: task.error && { cause: task.error.cause, message: '' },
    ...(task.waiting?.reason === 'key' && { waiting: { reason: 'key' } }),
  };
}

function withoutPayloads({ task, steps, input, ...answer }: TaskAnswer): TaskAnswer {
  const emptied = <B extends Body>(body: B): B => ({
    ...body,
    encoding: Encoding.bytes,
    data: Buffer.alloc(0),
    signature: undefined,
  });
  return {
    task: withoutReason(task),
    ...answer,
    steps: steps.map((event) => (event.kind === 'child' || isCleanUp(event) ? event : emptied(event))),
    input: input && emptied(input),
    hidden: true,
  };
}
