/**
 * Stands in for the task line in a dry run. It shows the task as its next run would find it, and sends nothing but reads.
 * A call that would begin something new is *parked*: it never settles.
 */
import type { ClientSession } from '../../lib/client/session.js';
import { ASK_PATIENCE } from '../../lib/client/tasks/asker.js';
import { keyOfChild, NOTE } from '../../lib/client/tasks/durable/actions.js';
import type { Replay } from '../../lib/client/tasks/durable/replay.js';
import type { CallOptions } from '../../lib/client/tasks/task-line.js';
import type { AskCall, ReadCall, TaskCall } from '../../lib/wire/calls/tasks.js';
import { Encoding } from '../../lib/wire/frame.js';
import { isStopped } from '../../lib/wire/stops.js';
import {
  hasEnded,
  type ListCall,
  type TaskAnswer,
  type TaskEvent,
  type TaskEventKind,
  type TaskPage,
  type TaskRecord,
} from '../../lib/wire/task.js';
import { utf8 } from '../../lib/wire/text.js';

export interface DryListener {
  replay(): Replay;
  /** Covers each read from the broker. The handler must not see its errors. */
  reading<T>(read: Promise<T>): Promise<T>;
  park(what: string): Promise<never>;
}

export class DryLine {
  readonly isLive = false;
  readonly maxPayload: number;
  /** The record as the next run would get it. */
  readonly record: TaskRecord;
  /** Whether the handler has come to a wait for an answer, a note or a subtask. */
  hasWaited = false;
  readonly #line: ClientSession['taskLine'];
  readonly #listener: DryListener;
  /** A running task goes on meanwhile, but the dry run sees no event behind this one. */
  readonly #lastStored: number;
  /** The events that would precede the next run. */
  readonly #added: TaskEvent[];
  #lastEvent: number;

  constructor(line: ClientSession['taskLine'], stored: TaskRecord, listener: DryListener) {
    const kinds: TaskEventKind[] = isStopped(stored) ? ['retry', 'begin'] : ['resumed'];
    const attempts = Math.max(stored.attempts, 1);
    const body = { encoding: Encoding.json, data: utf8(JSON.stringify(stored.error)) };
    const fields = { ...body, from: 'flowbus', at: Date.now(), attempt: attempts };
    this.#added = kinds.map((kind, at) => ({ ...fields, kind, n: stored.steps + at + 1 }));
    this.#lastStored = stored.steps;
    this.#lastEvent = stored.steps + kinds.length;
    this.#line = line;
    this.#listener = listener;
    this.maxPayload = line.maxPayload;
    const running = { state: 'working', error: null, endedAt: null, deadlineAt: null } as const;
    this.record = { ...stored, ...running, attempts, steps: this.#lastEvent, updatedAt: fields.at };
  }

  /** A handler lists only its earlier turns. */
  list(call: ListCall): Promise<TaskPage> {
    const inspecting = { ...call, inspect: true };
    return this.#listener.reading(this.#line.list(inspecting, { patience: ASK_PATIENCE }));
  }

  async call(call: TaskCall, { onPush }: CallOptions = {}): Promise<TaskAnswer> {
    if (call.call === 'ask') return this.#ask(call);
    const isOwn = call.task === this.record.address;
    if (call.call === 'step') {
      if (!isOwn) return this.#recordOf(call.task);
      if (call.kind === 'question') return this.#listener.park('a new question');
      if (call.kind === 'unanswered') return this.#listener.park('the timeout of a question');
      return { task: this.record, steps: [], after: ++this.#lastEvent };
    }
    const answer = await (isOwn ? this.#readOwn(call) : this.#read(call));
    onPush?.(answer);
    if (
      !call.wait ||
      answer.steps.length > 0 ||
      answer.after < answer.task.steps ||
      hasEnded(answer.task.state)
    )
      return answer;
    // A suspension that waits for a note counts as an action, and the handler is back at it.
    if (isOwn && call.only?.includes('note')) this.#listener.replay().reach([NOTE]);
    this.hasWaited = true;
    return new Promise(() => {});
  }

  /** The broker would answer with the child that an earlier run has submitted. */
  async #ask({ id, to, onCancel }: AskCall): Promise<TaskAnswer> {
    const replay = this.#listener.replay();
    const kind = onCancel ? 'clean-up' : 'subtask';
    if (!replay.children[kind].has(id)) return this.#listener.park(`a new ${kind} for ${to}`);
    if (onCancel) return { task: this.record, steps: [], after: 0 };
    const { n, subtask } = replay.actions.get(keyOfChild(kind, id))!;
    const answer = await this.#recordOf(subtask!);
    const mayRunAgain = n < replay.retriedAt && answer.task.state === 'failed';
    return mayRunAgain ? this.#listener.park(`the retry of a subtask for ${to}`) : answer;
  }

  #recordOf(task: string): Promise<TaskAnswer> {
    return this.#read({ call: 'read', task, after: 0, only: [] });
  }

  async #readOwn(call: ReadCall): Promise<TaskAnswer> {
    const { record } = this;
    const last = this.#lastStored;
    const page = call.after < last ? await this.#read(call) : { steps: [], after: last };
    if (page.after < last) return { ...page, task: record };
    const added = this.#added.filter(({ n, kind }) => n > call.after && call.only?.includes(kind));
    return {
      task: record,
      steps: [...page.steps.filter(({ n }) => n <= last), ...added],
      after: record.steps,
    };
  }

  #read({ task, createdAt, after, only, input, history }: ReadCall): Promise<TaskAnswer> {
    const call = { call: 'read', task, createdAt, after, only, input, history, inspect: true } as const;
    return this.#listener.reading(this.#line.call(call, { patience: ASK_PATIENCE }));
  }
}
