/** One capability as an A2A agent, for one caller. The id of an A2A task is the address of the flowbus task. */
import { randomUUID } from 'node:crypto';
import type {
  GetTaskRequest,
  ListTasksRequest,
  ListTasksResponse,
  Message,
  SendMessageRequest,
  StreamResponse,
  Task,
} from '@a2a-js/sdk';
import {
  PushNotificationNotSupportedError,
  RequestMalformedError,
  TaskNotCancelableError,
  UnsupportedOperationError,
} from '@a2a-js/sdk/errors';
import { FlowbusError } from '../../../lib/errors.js';
import {
  hasEnded,
  MAX_TASK_PAGE,
  mailboxOfTask,
  TASK_STATES,
  type TaskRecord,
} from '../../../lib/wire/task.js';
import { payloadOfParts, QUESTION_KEY } from '../a2a-parts.js';
import { checkMediaTypes } from './a2a-card.js';
import { latestChanges } from './a2a-order.js';
import { contextOf, type HistoryOptions, STATES, TaskView } from './a2a-view.js';
import type { Caller, Standing } from './caller.js';

/** The default of A2A. */
const PAGE = 50;
/** A page with artifacts or history is shorter, because each result may have megabytes. */
const PAGE_WITH_ARTIFACTS = 10;

function isAtRest({ state }: TaskRecord): boolean {
  return state === 'asking' || hasEnded(state);
}

/** `sent` is the message of this call, if it has one. */
function historyOptionsOf(
  request: { historyLength?: number | undefined } = {},
  sent?: Message,
): HistoryOptions {
  const { historyLength: length } = request;
  if (length !== undefined && !(length >= 0))
    throw new RequestMalformedError('historyLength must be 0 or more.');
  return { length, first: sent?.taskId ? undefined : sent?.parts };
}

export class A2aAgent {
  readonly #caller: Caller;
  readonly #capability: string;

  constructor(caller: Caller, capability: string) {
    this.#caller = caller;
    this.#capability = capability;
  }

  async send(request: SendMessageRequest): Promise<Task | Message> {
    const history = historyOptionsOf(request.configuration, request.message);
    const taken = await this.#take(request);
    const waits = taken.step === null && !request.configuration?.returnImmediately;
    const { task, step } = waits ? await this.#caller.wait(taken.task.address) : taken;
    const view = new TaskView(this.#caller, task);
    // A caller that knows the task expects to see it end.
    const reply = request.message?.taskId ? null : await view.reply(step);
    return reply ?? view.whole(step, history);
  }

  async *stream(request: SendMessageRequest): AsyncGenerator<StreamResponse, void, undefined> {
    const history = historyOptionsOf(request.configuration, request.message);
    const standing = await this.#take(request);
    yield* this.#stream(standing, isAtRest(standing.task), history);
  }

  /** A question that is open already does not end this stream. The caller can answer it meanwhile. */
  async *subscribe(id: string): AsyncGenerator<StreamResponse, void, undefined> {
    const standing = await this.#read(id);
    if (hasEnded(standing.task.state))
      throw new UnsupportedOperationError('The task has ended, so it has no stream. Get the task instead.');
    yield* this.#stream(standing, false);
  }

  async get(request: Omit<GetTaskRequest, 'tenant'>): Promise<Task> {
    return this.#whole(await this.#read(request.id), historyOptionsOf(request));
  }

  async cancel(id: string): Promise<Task> {
    const task = await this.#caller.change((await this.#read(id)).task, 'cancel');
    if (task.state !== 'cancelled') throw new TaskNotCancelableError(`The task is ${task.state} already.`);
    return this.#whole({ task, step: null });
  }

  async list(request: ListTasksRequest): Promise<ListTasksResponse> {
    const { contextId, status, pageSize = PAGE, pageToken, statusTimestampAfter, includeArtifacts } = request;
    const since = statusTimestampAfter ? Date.parse(statusTimestampAfter) : 0;
    if (Number.isNaN(since))
      throw new RequestMalformedError('statusTimestampAfter must be a time in ISO 8601.');
    if (!(pageSize >= 1 && pageSize <= MAX_TASK_PAGE))
      throw new RequestMalformedError(`pageSize must be from 1 to ${MAX_TASK_PAGE}.`);
    if (status < 0) throw new RequestMalformedError('status must be a state such as TASK_STATE_WORKING.');
    const { length: historyLength = 0 } = historyOptionsOf(request);
    const isBrief = !includeArtifacts && historyLength === 0;
    const limit = isBrief ? pageSize : Math.min(pageSize, PAGE_WITH_ARTIFACTS);
    const states = TASK_STATES.filter((state) => !status || STATES[state] === status);
    if (states.length === 0) return { tasks: [], nextPageToken: '', pageSize: limit, totalSize: 0 };
    const filter = { capability: this.#capability, conversation: contextId || null, state: states.join() };
    const { records, ...page } = await latestChanges(this.#caller.all(filter), since, pageToken, limit);
    const tasks: Task[] = [];
    for (const record of records) {
      const task = await (isBrief
        ? new TaskView(this.#caller, record).brief(null)
        : this.get({ id: record.address, historyLength }));
      tasks.push(includeArtifacts ? task : { ...task, artifacts: [] });
    }
    return { tasks, ...page, pageSize: limit };
  }

  /** Makes the message a task, an answer or a note. The broker knows a repeat by the messageId. */
  async #take({ message, configuration }: SendMessageRequest): Promise<Standing> {
    if (!message?.messageId || message.parts.length === 0 || message.parts.some(({ content }) => !content))
      throw new RequestMalformedError('A message needs a messageId, and parts with text, data or a file.');
    if (configuration?.taskPushNotificationConfig) throw new PushNotificationNotSupportedError();
    const { messageId: id, contextId, taskId } = message;
    const payload = payloadOfParts(message.parts);
    let task: TaskRecord;
    if (taskId) {
      task = (await this.#read(taskId)).task;
      if (contextId && contextId !== contextOf(task))
        throw new RequestMalformedError(`The task has the contextId ${contextOf(task)}. Send that, or none.`);
      const question = message.metadata?.[QUESTION_KEY];
      if (question !== undefined && !(Number.isSafeInteger(question) && question > 0))
        throw new RequestMalformedError(`The metadata ${QUESTION_KEY} must be that of a question.`);
      const isNote = task.question === null && question === undefined;
      task = await this.#caller.change(task, isNote ? 'note' : 'answer', { id, question }, payload);
    } else {
      await checkMediaTypes(this.#caller, this.#capability, message.parts);
      const give = (conversation: string | null): Promise<TaskRecord> =>
        this.#caller.give({ capability: this.#capability, id, conversation }, payload);
      // The caller will send the contextId that it gets. So the first task must have that conversation too.
      task = await give(contextId || randomUUID()).catch((error: FlowbusError) => {
        if (contextId || error.code !== 'TASK_ID_TAKEN') throw error;
        // A repeated message has got its conversation already.
        return give(null);
      });
    }
    return isAtRest(task) ? this.#caller.read(task.address) : { task, step: null };
  }

  async #read(id: string): Promise<Standing> {
    if (mailboxOfTask(id) !== `capability:${this.#capability}`) throw new FlowbusError('UNKNOWN_TASK');
    return this.#caller.read(id);
  }

  #whole({ task, step }: Standing, history?: HistoryOptions): Promise<Task> {
    return new TaskView(this.#caller, task).whole(step, history);
  }

  async *#stream(
    { task, step }: Standing,
    isOver: boolean,
    history?: HistoryOptions,
  ): AsyncGenerator<StreamResponse> {
    const view = new TaskView(this.#caller, task);
    const value = await view.whole(step, history);
    yield { payload: { $case: 'task', value } };
    // Many clients take a stream for broken unless a status ends it.
    if (isOver) yield view.statusUpdate(value.status);
    else yield* view.updates();
  }
}
