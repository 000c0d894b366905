/**
 * One attempt at a task, which an A2A agent carries out as a task of its own.
 *
 * An agent need not recognize a repeated messageId, and may forget a task that it has finished. So a message is sent
 * again only if the agent has certainly not taken it. In doubt the attempt fails, and the asker's `retry` decides.
 */
import { createHash, randomUUID } from 'node:crypto';
import {
  type Artifact,
  Message,
  type Part,
  Role,
  SendMessageRequest,
  type StreamResponse,
  TaskState,
  type TaskStatus,
} from '@a2a-js/sdk';
import { RequestMalformedError, TaskNotFoundError, UnsupportedOperationError } from '@a2a-js/sdk/errors';
import type { RunningTask } from '../../../lib/client/index.js';
import { type EncodedPayload, encodePayload, type Payload } from '../../../lib/client/payload.js';
import { describe } from '../../../lib/errors.js';
import { backoff, sleep } from '../../../lib/repeating.js';
import { ENCODING_NAMES } from '../../../lib/wire/frame.js';
import { partsOfPayload, payloadOfParts, QUESTION_KEY, textPart } from '../a2a-parts.js';
import { Artifacts, textOf } from './a2a-artifacts.js';
import { isAway, isOutOfReach, type Remote, reasonOf } from './a2a-client.js';
import { isAppended } from './a2a-replies.js';
import type { SessionIds } from './session-ids.js';
import type { Worker } from './worker.js';

/** The pause between two looks at a task doubles from the first value to the second (ms). */
const FIRST_POLL = 50;
const LAST_POLL = 2000;
/** The pause before a refused answer is sent again doubles in the same way (ms). */
const FIRST_RESEND = 500;
const LAST_RESEND = 30_000;
/** An agent may fail each poll, or show no sign of an answer that broke off, for this long (ms). */
const PATIENCE = 30_000;
/** How long a cancel waits for the agent to name its task, and then for its answer (ms). */
const CANCEL_TIMEOUT = 5000;

/** A state that we do not know may be followed by one that we do. */
const RUNNING = [
  TaskState.UNRECOGNIZED,
  TaskState.TASK_STATE_UNSPECIFIED,
  TaskState.TASK_STATE_SUBMITTED,
  TaskState.TASK_STATE_WORKING,
];
const FAILURES: Partial<Record<TaskState, string>> = {
  [TaskState.TASK_STATE_REJECTED]: 'rejected the task',
  [TaskState.TASK_STATE_CANCELED]: 'cancelled the task',
  [TaskState.TASK_STATE_AUTH_REQUIRED]: 'needs an authorisation',
};

/** Derives a UUID that all replicas agree on. Some agents take no other form of id. */
function idOf(...values: unknown[]): string {
  const hex = createHash('sha256').update(JSON.stringify(values)).digest('hex');
  return hex.replace(/^(.{8})(.{4}).(.{3}).(.{3})(.{12}).*/, '$1-$2-8$3-8$4-$5');
}

/** A2A names no error for an unknown context. After these errors, the agent has not begun any work. */
function isRefusal(error: unknown): boolean {
  return [RequestMalformedError, TaskNotFoundError, UnsupportedOperationError].some(
    (kind) => error instanceof kind,
  );
}

function inDoubt(what: string): Error {
  return new Error(
    `The A2A agent ${what}. It may have done the work, so check that before you retry the task.`,
  );
}

export class RemoteTask {
  readonly #remote: Remote;
  readonly #task: RunningTask;
  readonly #worker: Worker;
  readonly #artifacts: Artifacts;
  /** Ends the calls to the agent. */
  readonly #stop = new AbortController();
  /** By conversation: the context that the agent has chosen, if that is not the one that it was offered. */
  readonly #contexts: SessionIds;
  /** Names the task's conversation, and is offered as its context. Empty if it has none. */
  readonly #conversation: string;
  #taskId = '';
  #contextId: string;
  #state = TaskState.TASK_STATE_SUBMITTED;
  /** The parts of the message that came with that state. */
  #said: Part[] = [];
  /** The metadata by which an answer names its question, if the agent is a flowbus bridge. */
  #question: object | undefined;
  /** The agent's last message in this turn. Some agents answer while they work, and then end without a word. */
  #lastWords: Part[] = [];
  /** Tells the latest status from its repeats. An agent shows an answered question until it goes on. */
  #seen = '';
  /** Why this task last had to wait for the agent. The log shows no repeats. */
  #awaited = '';

  constructor(remote: Remote, task: RunningTask, worker: Worker, contexts: SessionIds) {
    this.#worker = worker;
    this.#contexts = contexts;
    this.#remote = remote;
    this.#task = task;
    this.#artifacts = new Artifacts(worker.agent.maxMessage);
    const tenant = task.tenant === null ? [] : [task.tenant];
    this.#conversation = task.conversation === null ? '' : idOf(task.owner, task.conversation, ...tenant);
    this.#contextId = contexts.get(this.#conversation) ?? this.#conversation;
    task.signal.addEventListener('abort', () => {
      setTimeout(() => this.#stop.abort(), this.#taskId === '' ? CANCEL_TIMEOUT : 0).unref();
    });
  }

  /** Resolves with the result. If the agent has not taken the task, `isAway` holds for the rejection. */
  async run(): Promise<EncodedPayload> {
    const task = this.#task;
    try {
      // A task that was put off keeps its attempt, and so its messageId. Some agents recognize the repeat.
      await this.#send(idOf(task.address ?? randomUUID(), task.attempt), partsOfPayload(task));
      while (this.#state === TaskState.TASK_STATE_INPUT_REQUIRED) {
        const question = this.#said.length > 0 ? payloadOfParts(this.#said) : 'The agent needs more input.';
        const { encoding, bytes } = encodePayload(await task.ask<Payload>(question));
        const answer = partsOfPayload({ encoding: ENCODING_NAMES[encoding], payload: bytes });
        await this.#answer(answer);
      }
      return this.#result();
    } catch (error) {
      await this.#cancel();
      throw error;
    } finally {
      this.#stop.abort();
      this.#rememberContext();
    }
  }

  #noteWait(error: unknown): void {
    const [{ id }, reason] = [this.#task, reasonOf(error)];
    if (reason !== this.#awaited)
      this.#worker.note('away', { id, reason }, `task ${id} waits for the A2A agent: ${reason}`);
    this.#awaited = reason;
  }

  #noteLoss(refusal: unknown): void {
    const reason = describe(refusal);
    this.#worker.note(
      'session-lost',
      { sessionId: this.#contextId, reason },
      `a conversation begins anew: ${reason}`,
    );
  }

  /** Each turn calls this, because the conversation that has rested longest is forgotten first. */
  #rememberContext(): void {
    const [offered, chosen] = [this.#conversation, this.#contextId];
    if (offered !== '' && chosen !== '' && chosen !== offered)
      this.#contexts.remember(offered, chosen, this.#worker);
  }

  /** Putting the task off would begin a second one at the agent. So this attempt waits until the agent is back. */
  async #answer(parts: Part[]): Promise<void> {
    const { signal } = this.#task;
    const messageId = randomUUID();
    for (let failures = 0; ; failures++) {
      try {
        return await this.#send(messageId, parts);
      } catch (error) {
        if (!isAway(error)) throw error;
        this.#noteWait(error);
      }
      await sleep(backoff(failures, FIRST_RESEND, LAST_RESEND), { signal });
    }
  }

  /** Resolves when the agent has ended the task, or asks. */
  async #send(messageId: string, parts: Part[]): Promise<void> {
    const { client, card, knock } = this.#remote;
    // A gateway answers alike for an agent that is down, and for one that has died over this very message.
    await knock();
    this.#task.signal.throwIfAborted();
    const ids = { messageId, taskId: this.#taskId, contextId: this.#contextId };
    const metadata = { 'flowbus.from': this.#task.from, ...this.#question };
    const request = SendMessageRequest.fromJSON({
      configuration: { returnImmediately: !card.capabilities?.streaming },
    });
    request.message = Message.fromJSON({ ...ids, role: Role.ROLE_USER, metadata });
    request.message.parts = parts.length > 0 ? parts : [textPart('')];
    this.#state = TaskState.TASK_STATE_SUBMITTED;
    this.#lastWords = [];
    let hasArrived = false;
    try {
      // Without streaming, the client makes one plain call and yields its answer.
      for await (const event of client.sendMessageStream(request, { signal: this.#stop.signal })) {
        hasArrived = true;
        await this.#apply(event);
        if (!RUNNING.includes(this.#state)) return;
      }
    } catch (error) {
      // An agent may accept only the contexts that it has made, and may have forgotten one.
      if (!hasArrived && ids.taskId === '' && ids.contextId !== '' && isRefusal(error)) {
        if (ids.contextId !== this.#conversation) this.#noteLoss(error);
        this.#contextId = '';
        return this.#send(messageId, parts);
      }
      if (this.#task.signal.aborted || (!hasArrived && (isAway(error) || !isOutOfReach(error)))) throw error;
      // The agent goes on after a broken connection. Only a task that it has named can be followed.
      if (this.#taskId === '') throw inDoubt(`gave no answer: ${reasonOf(error)}`);
    }
    if (this.#taskId === '') throw inDoubt('ended its stream without an answer');
    await this.#poll(hasArrived ? undefined : this.#seen);
  }

  /** `doubted` is the status of a question whose answer may not have arrived. Never rejects with `Away`. */
  async #poll(doubted: string | undefined): Promise<void> {
    const { signal } = this.#task;
    // The last message of the history may be the agent's answer.
    const request = { tenant: '', id: this.#taskId, historyLength: 1 };
    let heardAt = performance.now();
    for (let wait = FIRST_POLL; RUNNING.includes(this.#state); wait = backoff(1, wait, LAST_POLL)) {
      await sleep(wait, { signal });
      // A failed poll says nothing about the task, which the agent may still be working on.
      const value = await this.#remote.client.getTask(request, { signal }).catch((error: unknown) => {
        if (error instanceof TaskNotFoundError) throw inDoubt('has forgotten the task');
        if (isOutOfReach(error)) {
          // The task's timeout ends the wait for an agent that stays away.
          heardAt = performance.now();
          this.#noteWait(error);
        } else if (performance.now() - heardAt > PATIENCE) throw error;
      });
      if (value === undefined) continue;
      await this.#apply({ payload: { $case: 'task', value } });
      if (this.#seen !== doubted) heardAt = performance.now();
      if (performance.now() - heardAt > PATIENCE)
        throw inDoubt('has not confirmed the answer to its question');
    }
  }

  async #apply({ payload }: StreamResponse): Promise<void> {
    if (payload === undefined) return;
    const { $case, value } = payload;
    this.#taskId ||= $case === 'task' ? value.id : value.taskId;
    this.#contextId = value.contextId || this.#contextId;
    this.#task.signal.throwIfAborted();
    if ($case === 'message') {
      this.#state = TaskState.TASK_STATE_COMPLETED;
      this.#said = value.parts;
    } else if ($case === 'artifactUpdate') await this.#add(value.artifact, isAppended(value));
    else {
      if ($case === 'task') for (const artifact of value.artifacts ?? []) await this.#add(artifact, false);
      if (value.status !== undefined) this.#note(value.status, $case === 'statusUpdate');
      const last = $case === 'task' ? value.history?.at(-1) : undefined;
      if (this.#state === TaskState.TASK_STATE_COMPLETED && last?.role === Role.ROLE_AGENT)
        this.#lastWords = last.parts;
    }
  }

  async #add(artifact: Artifact | undefined, append: boolean): Promise<void> {
    if (artifact !== undefined) await this.#task.write(this.#artifacts.add(artifact, append));
  }

  #note({ state, message, timestamp }: TaskStatus, isNews: boolean): void {
    const seen = `${state} ${timestamp} ${message?.messageId}`;
    if (seen === this.#seen && !isNews) return;
    this.#seen = seen;
    this.#state = state;
    this.#said = message?.parts ?? [];
    const question = message?.metadata?.[QUESTION_KEY];
    this.#question = question && { [QUESTION_KEY]: question };
    if (!RUNNING.includes(state) || this.#said.length === 0) return;
    this.#lastWords = this.#said;
    try {
      void this.#task.progress(payloadOfParts(this.#said));
    } catch {
      // A report that is too large for a progress must not fail the task.
    }
  }

  /** An agent without artifacts has its result in its last message. */
  #result(): EncodedPayload {
    const said = textOf(this.#said);
    if (this.#state !== TaskState.TASK_STATE_COMPLETED)
      throw new Error(`The A2A agent ${FAILURES[this.#state] ?? 'failed'}${said ? `: ${said}` : '.'}`);
    const { parts } = this.#artifacts;
    if (parts.length > 0) return payloadOfParts(parts);
    const words = this.#said.length > 0 ? this.#said : this.#lastWords;
    void this.#task.write(textOf(words));
    return payloadOfParts(words);
  }

  /** The agent refuses if its task has ended, which does no harm. */
  async #cancel(): Promise<void> {
    if (this.#taskId === '') return;
    const request = { tenant: '', id: this.#taskId, metadata: undefined };
    await this.#remote.client
      .cancelTask(request, { signal: AbortSignal.timeout(CANCEL_TIMEOUT) })
      .catch(() => {});
  }
}
