/**
 * Shows one task as A2A sees it: first as it stands, then as a stream of updates.
 *
 * The text of the worker is the artifact `text`. Its result is the artifact `result`, unless that is empty or only
 * repeats the text. So the last artifact of a completed task is the answer.
 *
 * The history has the first message, and then the questions, answers and notes.
 */
import { createHash, type Hash } from 'node:crypto';
import {
  type Artifact,
  type Message,
  type Part,
  Role,
  type StreamResponse,
  type Task,
  TaskState,
  type TaskStatus,
} from '@a2a-js/sdk';
import type { JsonContent } from '../../../lib/wire/json.js';
import type { TaskState as State, TaskEventKind, TaskFailure, TaskRecord } from '../../../lib/wire/task.js';
import { isMessage, partsOfPayload, payloadOfParts, QUESTION_KEY, textPart } from '../a2a-parts.js';
import type { Caller, HttpEvent } from './caller.js';

export const STATES: Readonly<Record<State, TaskState>> = {
  waiting: TaskState.TASK_STATE_SUBMITTED,
  working: TaskState.TASK_STATE_WORKING,
  asking: TaskState.TASK_STATE_INPUT_REQUIRED,
  done: TaskState.TASK_STATE_COMPLETED,
  failed: TaskState.TASK_STATE_FAILED,
  cancelled: TaskState.TASK_STATE_CANCELED,
};
/** The events that a stream reports as a status. */
const STATE_AFTER: Readonly<Partial<Record<TaskEventKind, State>>> = {
  begin: 'working',
  progress: 'working',
  answer: 'working',
  later: 'waiting',
  interrupted: 'waiting',
  question: 'asking',
  done: 'done',
  failed: 'failed',
  cancelled: 'cancelled',
};
const LAST_OF_STREAM: readonly TaskEventKind[] = ['question', 'done', 'failed', 'cancelled'];
const IN_HISTORY: readonly TaskEventKind[] = ['question', 'answer', 'note'];
/** Each answer of the bridge repeats the history. So the history has only the latest messages, and no large ones. */
const MAX_HISTORY = 100;
const MAX_MESSAGE_BYTES = 64 * 1024;

export interface HistoryOptions {
  /** The most messages. */
  readonly length?: number | undefined;
  /** The parts of the first message, if this call has brought it. */
  readonly first?: Part[] | undefined;
}

/** A task that came through another door may have no conversation. */
export function contextOf({ conversation, address }: TaskRecord): string {
  return conversation ?? address;
}

function artifactOf(name: string, parts: Part[], metadata?: object): Artifact {
  return { artifactId: name, name, description: '', parts, metadata, extensions: [] };
}

export class TaskView {
  readonly #caller: Caller;
  readonly #task: TaskRecord;
  /** A hash of this attempt's text, so that a stream need not keep the text. Null while there is none. */
  #written: Hash | null = null;
  #attempt = 0;
  /** False if the broker dropped text of this attempt before it was read. */
  #isWhole = true;

  constructor(caller: Caller, task: TaskRecord) {
    this.#caller = caller;
    this.#task = task;
  }

  /** The task without artifacts. `event` is its open question or its last event, if that is known. */
  async brief(event: HttpEvent | null): Promise<Task> {
    const task = this.#task;
    // A2A would take `submitted` for a task that has not begun.
    const state = task.state === 'waiting' && task.suspended !== undefined ? 'working' : task.state;
    const status = await this.#status(state, task.updatedAt, event);
    const metadata = task.worker === null ? undefined : { worker: task.worker };
    return { id: task.address, contextId: contextOf(task), status, artifacts: [], history: [], metadata };
  }

  async whole(event: HttpEvent | null, { length = MAX_HISTORY, first }: HistoryOptions = {}): Promise<Task> {
    const { id, address } = this.#task;
    const most = Math.min(length, MAX_HISTORY);
    const history: Message[] = [];
    const remember = (messageId: string, role: Role, parts: Part[]): void => {
      if (parts.length > 0 && history.push(this.#message(messageId, role, parts)) > most) history.shift();
    };
    if (most > 0) remember(id, Role.ROLE_USER, await this.#firstParts(first));
    let text = '';
    for await (const earlier of this.#caller.steps(this.#task, ['begin', 'text', ...IN_HISTORY].join())) {
      const role = earlier.kind === 'question' ? Role.ROLE_AGENT : Role.ROLE_USER;
      if (IN_HISTORY.includes(earlier.kind))
        remember(`${address}#${earlier.n}`, role, await this.#smallParts(earlier));
      if (this.#restartsAt(earlier)) text = '';
      if (earlier.kind === 'text') text += await this.#take(earlier);
    }
    const artifacts = [...(text === '' ? [] : [this.#text(text)]), ...(await this.#result(event))];
    return { ...(await this.brief(event)), artifacts, history };
  }

  /** The result, if the worker has made it a message. */
  async reply(event: HttpEvent | null): Promise<Message | null> {
    // A large result would be downloaded twice only to find that it is no message.
    if (event?.kind !== 'done' || event.payload !== undefined) return null;
    const content = await this.#caller.contentOf(event);
    const parts = isMessage(content) ? partsOfPayload(content) : [];
    return parts.length === 0
      ? null
      : this.#message(`${this.#task.address}#${event.n}`, Role.ROLE_AGENT, parts);
  }

  /** The updates that follow `whole`, up to a question or the end. */
  async *updates(): AsyncGenerator<StreamResponse> {
    let after = this.#task.steps;
    for await (const event of this.#caller.follow(this.#task)) {
      if (event.n > after + 1) this.#isWhole = false;
      after = event.n;
      const hadText = this.#written !== null;
      if (this.#restartsAt(event) && hadText) yield this.#chunk(this.#text(''), false, false);
      if (event.kind === 'text') {
        const append = this.#written !== null;
        yield this.#chunk(this.#text(await this.#take(event)), append, false);
      }
      const state = STATE_AFTER[event.kind];
      if (state === undefined) continue;
      if (state === 'done' && this.#written !== null) yield this.#chunk(this.#text(''), true, true);
      for (const result of await this.#result(event)) yield this.#chunk(result, false, true);
      yield this.statusUpdate(await this.#status(state, event.at, event));
      if (LAST_OF_STREAM.includes(event.kind)) return;
    }
  }

  statusUpdate(status: TaskStatus | undefined): StreamResponse {
    return { payload: { $case: 'statusUpdate', value: { ...this.#names(), status, metadata: undefined } } };
  }

  async #firstParts(sent: Part[] | undefined): Promise<Part[]> {
    if (sent === undefined) return this.#smallParts(await this.#caller.inputOf(this.#task));
    return payloadOfParts(sent).bytes.length > MAX_MESSAGE_BYTES ? [] : sent;
  }

  async #smallParts(body: JsonContent | null): Promise<Part[]> {
    if (body === null || body.payload !== undefined || body.error !== undefined) return [];
    const content = await this.#caller.contentOf(body);
    return content.payload.length > MAX_MESSAGE_BYTES ? [] : partsOfPayload(content);
  }

  /** A new attempt writes from the start. If the broker has dropped its `begin`, it has dropped its first text too. */
  #restartsAt({ kind, attempt }: HttpEvent): boolean {
    if (kind !== 'begin' && (kind !== 'text' || attempt === this.#attempt)) return false;
    this.#written = null;
    this.#attempt = attempt;
    this.#isWhole = kind === 'begin';
    return true;
  }

  async #take(event: HttpEvent): Promise<string> {
    if (event.gap) this.#isWhole = false;
    const text = Buffer.from((await this.#caller.contentOf(event)).payload).toString();
    this.#written = (this.#written ?? createHash('sha256')).update(text);
    return text;
  }

  #text(text: string): Artifact {
    return artifactOf('text', [textPart(text)], this.#isWhole ? undefined : { incomplete: true });
  }

  async #result(event: HttpEvent | null): Promise<Artifact[]> {
    if (event?.kind !== 'done') return [];
    const content = await this.#caller.contentOf(event);
    const written = content.encoding === 'text' ? this.#written?.copy().digest() : undefined;
    if (written?.equals(createHash('sha256').update(content.payload).digest())) return [];
    return content.payload.length === 0 ? [] : [artifactOf('result', partsOfPayload(content))];
  }

  async #status(state: State, at: number, event: HttpEvent | null): Promise<TaskStatus> {
    const parts: Part[] = [];
    if (event?.kind === 'question' || event?.kind === 'progress')
      parts.push(...partsOfPayload(await this.#caller.contentOf(event)));
    // The stack stays on the bus, because it shows the worker's files.
    if (state === 'failed') parts.push(textPart(((event?.data ?? this.#task.error) as TaskFailure).message));
    const messageId = `${this.#task.address}#${event?.n ?? this.#task.steps}`;
    const metadata = event?.kind === 'question' ? { [QUESTION_KEY]: event.n } : undefined;
    const message = { ...this.#message(messageId, Role.ROLE_AGENT, parts), metadata };
    const timestamp = new Date(at).toISOString();
    return { state: STATES[state], message: parts.length === 0 ? undefined : message, timestamp };
  }

  #message(messageId: string, role: Role, parts: Part[]): Message {
    const about = { metadata: undefined, extensions: [], referenceTaskIds: [] };
    return { ...this.#names(), ...about, messageId, role, parts };
  }

  #chunk(artifact: Artifact, append: boolean, lastChunk: boolean): StreamResponse {
    const value = { ...this.#names(), artifact, append, lastChunk, metadata: undefined };
    return { payload: { $case: 'artifactUpdate', value } };
  }

  #names(): { taskId: string; contextId: string } {
    return { taskId: this.#task.address, contextId: contextOf(this.#task) };
  }
}
