/** Builds the paths and parameters of a task, and turns its events into text, for the commands of `flowbus task`. */

import { isUtf8 } from 'node:buffer';
import { isOfPromise, isReuse, showCheckpoint, showCleanUp } from '../../lib/telemetry/checkpoint-labels.js';
import { showBytes, showDuration } from '../../lib/telemetry/format.js';
import { outcomeIn } from '../../lib/telemetry/stored-values.js';
import type { TaskApi } from '../../lib/telemetry/task-api.js';
import { showCall } from '../../lib/telemetry/tokens.js';
import { showWaits } from '../../lib/telemetry/waits.js';
import { RESOLVED } from '../../lib/wire/checkpoint-names.js';
import { asWritten, memberText } from '../../lib/wire/json-text.js';
import {
  type ChildLink,
  isCleanUp,
  isUnanswered,
  mailboxOfTask,
  type TaskEvent,
  type TaskFailure,
  type TaskRecord,
  type Wait,
} from '../../lib/wire/task.js';
import type { HttpClient } from './http-client.js';

export const TASKS = '/v1/tasks';
/** `memberText` runs out of stack on millions of escapes. Only a fetched payload makes JSON longer than this. */
export const MAX_SCANNED = 1024 * 1024;

/** An event as the HTTP API gives it. */
export interface JsonEvent extends Omit<TaskEvent<unknown>, 'encoding'> {
  readonly encoding?: 'base64';
  readonly hidden?: true;
}

/** Names one task for ever, whereas its address passes to the next task with its id. */
export function exactNameOf({ createdAt, address }: TaskRecord): string {
  return `${createdAt}.${address}`;
}

export function splitExactName(given: string): { name: string; createdAt?: string } {
  const [, createdAt, address = ''] = /^(\d+)\.(.+)$/s.exec(given) ?? [];
  return mailboxOfTask(address) === null ? { name: given } : { name: address, createdAt };
}

/** `task` is an id or an address. */
export function pathOf(task: string, rest = ''): string {
  return `${TASKS}/${encodeURIComponent(task)}${rest}`;
}

/**
 * The payload in the JSON of an event or an input. JSON keeps its numbers as written, which parsing would round. A
 * large payload that was not fetched is named by its size.
 */
export function payloadIn(json: string): string {
  const { data, encoding, payload } = JSON.parse(json);
  if (payload !== undefined) return `(a large payload of ${showBytes(payload.size)})`;
  if (encoding !== 'base64') return typeof data === 'string' ? data : dataTextIn(json);
  const bytes = Buffer.from(data, 'base64');
  return isUtf8(bytes) ? bytes.toString() : `base64:${data}`;
}

function dataTextIn(json: string): string {
  if (json.length <= MAX_SCANNED) return memberText(json, 'data') ?? '';
  return json.slice(json.indexOf(',"data":') + ',"data":'.length, -1);
}

function valueIn(name: string, json: string): string {
  const { data } = JSON.parse(json, asWritten);
  if (!(data instanceof Object)) return payloadIn(json);
  const { value, error } = outcomeIn(name, data);
  return JSON.stringify(error ?? value) ?? '';
}

/** Describes an event for a notice or a timeline. `json` is the event before parsing. */
export function summaryOf(
  { kind, attempt, data, from, checkpoint, usage, anew }: JsonEvent,
  json: string,
): string {
  if (anew) return 'a step tries again, so the text begins anew';
  if (kind === 'begin') return `attempt ${attempt}`;
  if (isUnanswered({ kind, from })) return 'nobody has answered in time';
  if (isCleanUp({ checkpoint, from })) return showCleanUp(data as ChildLink);
  if (usage !== undefined) return showCall(usage);
  if (checkpoint !== undefined) {
    const isWrapped = checkpoint.until === undefined && !isReuse(checkpoint) && !isOfPromise(checkpoint);
    const { name } = checkpoint;
    const value = isWrapped ? valueIn(name, json) : name.startsWith(RESOLVED) ? payloadIn(json) : '';
    return `${showCheckpoint(checkpoint, from)}${value && `: ${value}`}`;
  }
  // The data of the bus's own events is an object, unless it is hidden.
  if (typeof data !== 'object') return payloadIn(json);
  if (kind === 'later') return `again in ${showDuration((data as { ms: number }).ms)}`;
  if (kind === 'suspended') return showWaits((data as { waits: Wait[] }).waits);
  if (kind === 'child') return `${(data as ChildLink).id} to ${(data as ChildLink).to}`;
  if (kind !== 'failed' && kind !== 'interrupted' && kind !== 'retry') return payloadIn(json);
  return `${kind === 'retry' ? 'after ' : ''}${(data as TaskFailure).cause}: ${(data as TaskFailure).message}`;
}

/** Turns the options with these names into parameters. A list repeats its parameter. */
export function queryOf(options: object, names: readonly string[]): URLSearchParams {
  const query = new URLSearchParams();
  for (const [name, given] of Object.entries(options))
    if (names.includes(name)) for (const value of [given ?? []].flat()) query.append(name, String(value));
  return query;
}

export function taskApiOf(client: HttpClient): TaskApi {
  return (method, path, parameters = {}) =>
    client.ask(method, `${TASKS}${path}`, queryOf(parameters, Object.keys(parameters)));
}
