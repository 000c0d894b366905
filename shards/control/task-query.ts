/** The queries that carry calls to the home of a task, and lists to all shards. */
import type { AdminScope } from '../../lib/security/admin-rights.js';
import type { Body, ListCall, TaskAnswer, TaskCall } from '../../lib/wire/task.js';
import { toBase64 } from '../../lib/wire/text.js';

/** The door vouches for all of this. */
export interface Caller {
  readonly name: string;
  /** Its right to the tasks of others in this mailbox. */
  readonly admin?: 'read' | 'change' | undefined;
  /** The home of this task makes the call. `round` counts how often the task was run again. */
  readonly parent?: { readonly address: string; readonly depth: number; readonly round?: number | undefined };
  /** The parent cancels because its deadline has passed. */
  readonly isLate?: true | undefined;
  /** Emergency mode at the door refuses this ask, unless the task exists. Only the home knows that. */
  readonly isShutOut?: true | undefined;
}

export interface TaskQuery<Data = Uint8Array> {
  readonly op: 'task';
  readonly mailbox: string;
  readonly caller: Caller;
  readonly call: TaskCall<Data>;
  /** The size of the caller's frames. */
  readonly room: number;
}

export interface TaskListQuery extends Omit<ListCall, 'call'> {
  readonly op: 'task-list';
  /** Leaves out subtasks, and the tasks of other askers. Null for an admin. */
  readonly owner: string | null;
  readonly scope?: AdminScope | undefined;
  /** A page ends with the record that reaches this many bytes. */
  readonly room: number;
}

// Queries travel between shards as JSON, so their bodies are base64 on that way.

export function packCall(query: TaskQuery): TaskQuery<string> {
  return recodeCall(query, toBase64);
}

export function unpackCall(query: TaskQuery<string>): TaskQuery {
  return recodeCall(query, bytesOf);
}

export function packAnswer(answer: TaskAnswer): TaskAnswer<string> {
  return recodeAnswer(answer, toBase64);
}

export function unpackAnswer(answer: TaskAnswer<string>): TaskAnswer {
  return recodeAnswer(answer, bytesOf);
}

function bytesOf(base64: string): Uint8Array {
  return Buffer.from(base64, 'base64');
}

function recodeCall<From, To>(query: TaskQuery<From>, recode: (data: From) => To): TaskQuery<To> {
  const { call } = query;
  if (call.call === 'read' || call.body === undefined) return query as TaskQuery<never>;
  return { ...query, call: { ...call, body: { ...call.body, data: recode(call.body.data) } } };
}

function recodeAnswer<From, To>(answer: TaskAnswer<From>, recode: (data: From) => To): TaskAnswer<To> {
  const { steps, input } = answer;
  if (steps.length === 0 && input === undefined) return answer as TaskAnswer<never>;
  const recoded = <B extends Body<From>>(body: B) => ({ ...body, data: recode(body.data) });
  return Object.assign({}, answer, { steps: steps.map(recoded), input: input && recoded(input) });
}
