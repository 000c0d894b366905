/** Turns the parameters of `/v1/tasks` into calls. lib/wire/calls/ has the rules. Bad input throws BAD_OPTION. */
import { randomUUID } from 'node:crypto';
import { FlowbusError } from '../../../../lib/errors.js';
import { type BulkAction, statesFor } from '../../../../lib/wire/bulk.js';
import { parameterOf, parametersOf, type Row, type Rows } from '../../../../lib/wire/calls/kinds.js';
import { askCallFrom, eventCallFrom, readCallFrom } from '../../../../lib/wire/calls/rules.js';
import type { AskCall, EventCall, ReadCall } from '../../../../lib/wire/calls/tasks.js';
import {
  FORK_OPTIONS,
  OWN_OPTIONS,
  RETRY_OPTIONS,
  SHARED_OPTIONS,
} from '../../../../lib/wire/calls/tasks.js';
import { Extension, GREATEST_SIZE } from '../../../../lib/wire/extensions.js';
import { Fields } from '../../../../lib/wire/fields.js';
import {
  type ASKER_EVENTS,
  type Body,
  hasEnded,
  type ListCall,
  MAX_TASK_PAGE,
  TASK_STATES,
  type TaskFilter,
} from '../../../../lib/wire/task.js';
import { generatedId } from '../../../../lib/wire/task-ids.js';
import { listCallFrom, signatureFrom, taskFilterFrom } from '../../../../lib/wire/task-parser.js';
import type { HttpCall } from './answer.js';
import { laneOf, optionText, switchOf } from './publish.js';
import {
  ACCESS_TOKEN,
  badParameter,
  checkNames,
  flagOf,
  fromPath,
  isConfirmed,
  limitOf,
  textOf,
} from './query.js';

type Given = Pick<HttpCall, 'req' | 'query'>;
export type AskerEvent = (typeof ASKER_EVENTS)[number] | 'wake' | 'fork';

/** The longest `wait` (ms). Nothing is sent meanwhile, so only this limit ends the wait of a dead client. */
const MAX_WAIT = 3_600_000;

/** The parameters that a task and a schedule share, besides the lists `header` and `label`. */
export const SUBMISSION_PARAMETERS: readonly string[] = [
  ...['capability', 'agent', 'priority', 'signature'],
  ...parametersOf(SHARED_OPTIONS),
];
const ASK_PARAMETERS = [...SUBMISSION_PARAMETERS, ...parametersOf(OWN_OPTIONS), 'wait'];
const EVENT_PARAMETERS: Readonly<Record<AskerEvent, readonly string[]>> = {
  answer: ['id', 'signature', 'question'],
  note: ['id', 'signature'],
  cancelled: [],
  wake: ['id'],
  fork: parametersOf(FORK_OPTIONS),
  retry: ['id', ...parametersOf(RETRY_OPTIONS)],
};
/** The parameters of a POST. Each may also be given as the header `flowbus-<name>`. */
export const TASK_PARAMETERS: readonly string[] = [
  ...ASK_PARAMETERS,
  ...Object.values(EVENT_PARAMETERS).flat(),
];

/** The filters whose parameter is their field's text. */
const TEXT_FILTERS = ['id', 'idPrefix', 'asker', 'worker', 'conversation', 'tenant', 'parent', 'error'];
const FILTERS = [...TEXT_FILTERS, 'state', 'capability', 'agent', 'since', 'until', 'subtasks', 'history'];

/** The fields of a call whose parameter has another name. */
const PARAMETER_OF: Readonly<Record<string, string>> = {
  states: 'state',
  headers: 'header',
  labels: 'label',
  token: 'id',
};

/** Its errors name the parameter that the client gave. */
export class Parameters extends Fields {
  constructor(values: object) {
    super(values, 'BAD_OPTION', 'query');
  }

  override refuse(name: string, must: string): never {
    if (name === 'task') throw new FlowbusError('BAD_OPTION', `The task in the path must be ${must}.`);
    if (name === 'to') throw new FlowbusError('BAD_OPTION', `The target must be ${must}.`);
    throw badParameter(PARAMETER_OF[name] ?? name, `must be ${must.replace('an array with', 'a list of')}`);
  }
}

/** Other text stays text, so that the check of the number refuses it. */
export function numberIn(text: string | null): number | string | null {
  return text !== null && /^\d+$/.test(text) ? Number(text) : text;
}

export function targetOf(capability: string | null, agent: string | null): string | null {
  if (capability !== null && agent !== null)
    throw badParameter('agent', 'cannot be combined with "capability"');
  if (capability !== null) return `capability:${capability}`;
  return agent === null ? null : `agent:${agent}`;
}

function pairsOf(query: URLSearchParams, name: string): Record<string, string> | null {
  const entries = query.getAll(name).map((text) => {
    const at = text.indexOf('=');
    if (at < 1) throw badParameter(name, 'must be name=value');
    return [text.slice(0, at), text.slice(at + 1)];
  });
  return entries.length === 0 ? null : Object.fromEntries(entries);
}

function labelsOf(query: URLSearchParams): Record<string, string> | null {
  const labels = pairsOf(query, 'label');
  if (labels !== null && Object.keys(labels).length < query.getAll('label').length)
    throw badParameter('label', 'may give each name only once');
  return labels;
}

/** The fields that the request gives for these rows. `owner` is the parameter of the record that has them. */
export function valuesOf(call: Given, rows: Rows, owner?: string): Record<string, unknown> {
  const values: Record<string, unknown> = {};
  for (const [name, row] of Object.entries(rows)) {
    const parameter = parameterOf(name, row, owner);
    const value = fieldOf(call, row, parameter);
    if (value === undefined) continue;
    // The parser of the call would name the field of the record, and not the parameter.
    if (owner !== undefined) row.read(new Parameters({ [parameter]: value }), parameter);
    values[name] = value;
  }
  return values;
}

function fieldOf(call: Given, row: Row<unknown>, parameter: string): unknown {
  const { req, query } = call;
  const fields = row.fields && valuesOf(call, row.fields, parameter);
  const hasFields = fields !== undefined && Object.keys(fields).length > 0;
  const text = row.url ? optionText(req, query, parameter) : null;
  if (text === null) return hasFields ? fields : undefined;
  if (row.url === 'flag') return switchOf(req, query, parameter) && (fields ?? true);
  if (row.isNullable && text === '') return null;
  return row.url === 'number' ? numberIn(text) : text;
}

/** The body of the call is still empty. */
export function askCallOf({ req, query }: HttpCall): AskCall {
  checkNames(query, ASK_PARAMETERS, 'header', 'label');
  const { traceparent } = req.headers;
  const values = {
    ...submissionOf({ req, query }),
    id: generatedId(),
    ...valuesOf({ req, query }, OWN_OPTIONS),
    // A proxy may add this header. One of an unknown version must not fail the request.
    traceparent: traceparent?.length === GREATEST_SIZE[Extension.traceparent] ? traceparent : null,
  };
  return askCallFrom(new Parameters(values));
}

/** The target and the options of a task, as the parser of a call takes them. */
export function submissionOf({ req, query }: Given): object {
  const text = (name: string): string | null => optionText(req, query, name);
  const to = targetOf(text('capability'), text('agent'));
  if (to === null) throw new FlowbusError('BAD_OPTION', 'Name the target with "capability" or with "agent".');
  return {
    to,
    lane: laneOf(req, query),
    ...valuesOf({ req, query }, SHARED_OPTIONS),
    labels: labelsOf(query),
    headers: pairsOf(query, 'header'),
  };
}

export function eventCallOf({ req, query, rest }: HttpCall, kind: AskerEvent, body?: Body): EventCall {
  checkNames(query, EVENT_PARAMETERS[kind]);
  // The token makes the event safe to repeat, for the client and for this door.
  const token = optionText(req, query, 'id') ?? randomUUID();
  const question = numberIn(optionText(req, query, 'question'));
  const options =
    kind === 'fork'
      ? { id: generatedId(), ...valuesOf({ req, query }, FORK_OPTIONS) }
      : valuesOf({ req, query }, RETRY_OPTIONS);
  return eventCallFrom(new Parameters({ task: fromPath(rest), kind, token, question, ...options }), body);
}

/** `names` are the parameters that the route has. */
export function readCallOf(
  { query, rest }: HttpCall,
  names: string[],
  after = textOf(query, 'after'),
): ReadCall {
  checkNames(query, names);
  const only = textOf(query, 'only')?.split(',');
  const history = flagOf(query, 'history');
  const createdAt = numberIn(textOf(query, 'createdAt'));
  return readCallFrom(
    new Parameters({ task: fromPath(rest), createdAt, after: numberIn(after), only, history }),
  );
}

/** The id of a live event has a second number: the bytes of the attempt's text that the client has. */
export function eventsCallOf(call: HttpCall): { read: ReadCall; textEnd: number } {
  const { req, query } = call;
  const live = flagOf(query, 'live') ?? false;
  // A browser keeps its URL when it reconnects, so the header is newer than the parameter.
  const id = req.headersDistinct['last-event-id']?.[0] || textOf(query, 'after');
  const [, after = id, textEnd = 0] = (live && /^(\d+)\.(\d{1,15})$/.exec(id ?? '')) || [];
  const read = readCallOf(call, ['after', 'only', 'live', ACCESS_TOKEN], after);
  return { read: { ...read, live, patient: live }, textEnd: Number(textEnd) };
}

/** `names` are the parameters that the route has besides the filters and the cursor. */
export function listCallOf({ query }: HttpCall, names: string[]): ListCall {
  const filter = filterOf(query, names);
  // All lists take the same limits, and any page may be short.
  const page = { cursor: textOf(query, 'cursor'), limit: Math.min(limitOf(query), MAX_TASK_PAGE) };
  const turns = flagOf(query, 'turns');
  return { ...listCallFrom(new Parameters({ ...page, turns })), filter };
}

function filterOf(query: URLSearchParams, names: string[]): TaskFilter {
  checkNames(query, [...FILTERS, 'cursor', ...names], 'label');
  const filter = {
    ...Object.fromEntries(TEXT_FILTERS.map((name) => [name, textOf(query, name)])),
    states: textOf(query, 'state')?.split(','),
    to: targetOf(textOf(query, 'capability'), textOf(query, 'agent')),
    labels: labelsOf(query),
    since: numberIn(textOf(query, 'since')),
    until: numberIn(textOf(query, 'until')),
    subtasks: flagOf(query, 'subtasks'),
    history: flagOf(query, 'history'),
  };
  return taskFilterFrom(new Parameters(filter));
}

/** An unset variable must not widen the choice of tasks to change. */
function checkNoneEmpty(query: URLSearchParams): void {
  for (const name of FILTERS)
    if (query.get(name)?.trim() === '') throw badParameter(name, 'must not be empty');
}

export function bulkFilterOf({ query }: HttpCall, action: BulkAction): TaskFilter {
  const filter = filterOf(query, ['mine']);
  checkNoneEmpty(query);
  const possible = statesFor(action, TASK_STATES);
  if (filter.states?.some((state) => !possible.includes(state)))
    throw badParameter('state', `may name only ${possible.join(', ')}`);
  return filter;
}

/** Lists the tasks to delete. A forgotten parameter must not widen the choice. */
export function deletionCallOf(call: HttpCall): { list: ListCall; endedBy: number | undefined } {
  const list = listCallOf(call, ['all', 'dryRun', 'endedBy']);
  checkNoneEmpty(call.query);
  const { history, ...filter } = list.filter;
  const isFiltered = Object.values(filter).some((value) => value !== undefined);
  if (isFiltered === isConfirmed(call.query, 'all'))
    throw new FlowbusError('BAD_OPTION', 'Choose the tasks in one way: by filters, or with all=true.');
  const states = [...new Set(filter.states ?? TASK_STATES.filter(hasEnded))];
  if (!states.every(hasEnded)) throw badParameter('state', 'may name only done, failed and cancelled');
  const given = new Parameters({ endedBy: numberIn(textOf(call.query, 'endedBy')) });
  return {
    list: { ...list, filter: { ...filter, states, history: history ?? (isFiltered ? undefined : true) } },
    endedBy: given.integerOrNull('endedBy', 0, Number.MAX_SAFE_INTEGER) ?? undefined,
  };
}

/** Milliseconds, and 0 without the parameter. */
export function waitOf({ req, query }: HttpCall): number {
  const wait = numberIn(optionText(req, query, 'wait'));
  return new Parameters({ wait }).integerOrNull('wait', 0, MAX_WAIT) ?? 0;
}

export function signatureOf({ req, query }: HttpCall): string | undefined {
  return signatureFrom(new Parameters({ signature: optionText(req, query, 'signature') }));
}
