/** The handlers of `/v1/tasks`. See "Tasks" in docs/http.md. */

import { FlowbusError } from '../../../../lib/errors.js';
import type { ReadCall } from '../../../../lib/wire/calls/tasks.js';
import {
  isComplete,
  TASK_MARGIN,
  type TaskAnswer,
  type TaskEvent,
  type TaskRecord,
} from '../../../../lib/wire/task.js';
import { utf8 } from '../../../../lib/wire/text.js';
import { bodyAsJson, eventsAsJson } from '../../../stored/payloads/json-content.js';
import { hasEnded } from '../../../tasks/life/life.js';
import { clientOfRequest } from '../client-of.js';
import { digestOfUpload, reserve, taskBodyOf } from '../uploads.js';
import { type AuthorisedCall, answer, answerEmpty, answerJson, statusOf } from './answer.js';
import type { HttpApi } from './api.js';
import { comeBackHeaders, EVENT_STREAM, EventWriter, RETRY_FIELD } from './event-writer.js';
import { payloadOf } from './publish.js';
import { flagOf } from './query.js';
import { TaskCaller } from './task-caller.js';
import { TaskEvents } from './task-events.js';
import {
  type AskerEvent,
  askCallOf,
  eventCallOf,
  eventsCallOf,
  listCallOf,
  readCallOf,
  signatureOf,
  waitOf,
} from './task-query.js';

/** The socket of a request that waits may be silent for this much longer than the wait (ms). */
const WAIT_MARGIN = 30_000;
const UNAVAILABLE = 503;

type Served = Promise<object | undefined>;
export type TaskHandler = (call: AuthorisedCall, api: HttpApi) => Served;

/** Where a task stands. `result` is its last event, and `question` the event that awaits an answer. */
interface Outcome {
  readonly task: TaskRecord;
  readonly result: object | null;
  readonly question: object | null;
  readonly hidden?: true | undefined;
}

export function handler(
  serve: (call: AuthorisedCall, caller: TaskCaller, api: HttpApi) => Served,
): TaskHandler {
  return async (call, api) => {
    // The client may have left during the token check. Nothing would ever end its wait.
    if (call.res.destroyed) return;
    return serve(call, new TaskCaller(api.context, call), api).catch((error: unknown) => {
      // A client that stops waiting has made no mistake.
      if (call.res.destroyed && error instanceof FlowbusError) return undefined;
      throw error;
    });
  };
}

export const askTask: TaskHandler = handler(async (call, caller, api) => {
  const ask = askCallOf(call);
  const wait = waitOf(call);
  const { body, free, warning } = await bodyOf(call, api);
  const until = beginWait(wait, call, caller, api);
  const { task, isRepeat } = await caller.call({ ...ask, body }, until).catch((error: unknown) => {
    if (!(error instanceof FlowbusError) || statusOf(error.code) !== UNAVAILABLE) throw error;
    // The task may exist. With its id the client can ask again, and gets no second one.
    throw new FlowbusError(error.code, error.message, { messageId: utf8(ask.id) });
  });
  // The mailbox has the payload now, and the wait for the result may be long.
  free();
  call.res.setHeader('Location', `/v1/tasks/${encodeURIComponent(task.address)}`);
  let outcome: Outcome = { task, result: null, question: null };
  try {
    if (wait > 0 || isRepeat)
      outcome = await outcomeOf(caller, { call: 'read', task: task.address, after: 0 }, until);
  } catch (error) {
    // The task is safe, so an error would mislead. The status 202 tells the client to go on at the address.
    if (!(error instanceof FlowbusError) || !error.retriable) throw error;
  }
  answerJson(call, outcome.result === null ? 202 : 200, { ...outcome, duplicate: isRepeat, warning });
  return undefined;
});

export const findTasks: TaskHandler = handler(async (call, caller) =>
  caller.list(listCallOf(call, ['mine', 'turns', 'limit']), flagOf(call.query, 'mine') ?? false),
);

export const showTask: TaskHandler = handler(async (call, caller, api) => {
  const read = readCallOf(call, ['createdAt', 'wait']);
  const outcome = await outcomeOf(caller, read, beginWait(waitOf(call), call, caller, api));
  const [task] = await caller.withWaiting([outcome.task]);
  return { ...outcome, task };
});

export const showEvents: TaskHandler = handler(async (call, caller, api) => {
  const read = { ...readCallOf(call, ['createdAt', 'after', 'only', 'wait']), values: true };
  const page = await caller.read(read, beginWait(waitOf(call), call, caller, api));
  const [task] = await caller.withWaiting([page.task]);
  return { task, ...eventsAsJson(page), hidden: page.hidden };
});

export const showInput: TaskHandler = handler(async (call, caller) => {
  const { task, input, hidden } = await caller.call({
    ...readCallOf(call, ['createdAt', 'history']),
    input: true,
  });
  return { task, input: input === undefined ? null : bodyAsJson(input, task.to), hidden };
});

export function addEvent(kind: AskerEvent): TaskHandler {
  return handler(async (call, caller, api) => {
    const posted = kind === 'answer' || kind === 'note' ? await bodyOf(call, api) : undefined;
    const digest = posted && digestOfUpload(posted.upload);
    const { task, isRepeat } = await caller.call({ ...eventCallOf(call, kind, posted?.body), digest });
    return { task, duplicate: isRepeat, warning: posted?.warning };
  });
}

export const followTask: TaskHandler = handler(async (call, caller, { streams }) => {
  const { req } = call;
  const { read, textEnd } = eventsCallOf(call);
  const writer = new EventWriter(call);
  let first: TaskAnswer;
  try {
    streams.hold(call, (reason) => caller.end(reason), writer);
    first = await caller.read(read);
  } catch (error) {
    const isBrowser = req.headers.accept?.toLowerCase().includes(EVENT_STREAM);
    if (!isBrowser || !(error instanceof FlowbusError) || !error.retriable) throw error;
    answer(call, 200, EVENT_STREAM, RETRY_FIELD, comeBackHeaders(error.code));
    return undefined;
  }
  // An EventSource reconnects whenever a stream ends. The status 204 tells it to stop.
  if (first.steps.length === 0 && isComplete(first)) answerEmpty(call, { 'Cache-Control': 'no-store' });
  else if (req.method === 'HEAD') answer(call, 200, `${EVENT_STREAM}; charset=utf-8`, '');
  else await new TaskEvents(writer, { ...read, task: first.task.address }, textEnd).write(caller, first);
  return undefined;
});

/** Returns the time at which the wait ends. Until then the request counts as an event stream. */
function beginWait(wait: number, call: AuthorisedCall, caller: TaskCaller, { streams }: HttpApi): number {
  if (wait === 0) return 0;
  streams.hold(call, (reason) => caller.end(reason));
  call.req.socket.setTimeout(wait + WAIT_MARGIN);
  return performance.now() + wait;
}

/** Resolves when the task has ended, has an open question, or the time `until` has come. */
async function outcomeOf(caller: TaskCaller, first: ReadCall, until: number): Promise<Outcome> {
  let latest: TaskEvent | undefined;
  for (let read: ReadCall = { ...first, only: ['question'] }; ;) {
    const { task, steps, after, hidden } = await caller.read(read, until);
    latest = steps.at(-1) ?? latest;
    read = { ...read, task: task.address, after };
    if (after < task.steps) continue;
    const result = latest !== undefined && hasEnded(task) ? bodyAsJson(latest, task.to) : null;
    const question = latest?.n === task.question ? bodyAsJson(latest, task.to) : null;
    if ((result ?? question) !== null || performance.now() >= until)
      return { task, result, question, hidden };
  }
}

/** A large body stays in the pool until `free`, or until the request has ended. */
export async function bodyOf(call: AuthorisedCall, { bodies, context }: HttpApi) {
  const signature = signatureOf(call);
  const client = clientOfRequest(call.rights);
  const posted = await bodies.read(call, {
    small: context.maxPayload - TASK_MARGIN,
    limit: context.maxMessage,
    reserve: (bytes) => reserve(context, client, bytes),
  });
  if (call.res.destroyed) throw new FlowbusError('DISCONNECTED');
  const { payload, encoding, warning } = payloadOf(call.req.headers['content-type'], posted);
  const upload = { encoding, bytes: payload };
  const { body, free } = taskBodyOf(context, client, upload);
  call.res.once('close', free);
  return { body: { ...body, signature }, upload, free, warning };
}
