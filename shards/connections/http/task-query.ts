/** Turns the parameters of `/v1/tasks` into calls. lib/wire/task-parser.ts has the rules. Bad input throws BAD_OPTION. */
import { randomUUID } from 'node:crypto';
import { FlowbusError } from '../../../lib/errors.js';
import { Extension, GREATEST_SIZE } from '../../../lib/wire/extensions.js';
import { Fields } from '../../../lib/wire/fields.js';
import {
  type ASKER_STEPS,
  type AskCall,
  type Body,
  type ListCall,
  MAX_TASK_PAGE,
  type ReadCall,
  type StepCall,
} from '../../../lib/wire/task.js';
import {
  askCallFrom,
  listCallFrom,
  readCallFrom,
  signatureFrom,
  stepCallFrom,
  taskFilterFrom,
} from '../../../lib/wire/task-parser.js';
import type { HttpCall } from './answer.js';
import { laneOf, optionText, retryOf, switchOf } from './publish.js';
import { ACCESS_TOKEN, badParameter, checkNames, flagOf, fromPath, limitOf, textOf } from './query.js';

export type AskerStep = (typeof ASKER_STEPS)[number];

/** The longest `wait` (ms). Nothing is sent meanwhile, so only this limit ends the wait of a dead client. */
const MAX_WAIT = 3_600_000;

const ASK_PARAMETERS: readonly string[] = [
  ...['capability', 'agent', 'id', 'key', 'priority', 'delay', 'deadline', 'conversation'],
  ...['maxAttempts', 'retryBase', 'retryCap', 'waitForWorker', 'wait', 'signature'],
];
const STEP_PARAMETERS: Readonly<Record<AskerStep, readonly string[]>> = {
  answer: ['id', 'signature', 'question'],
  note: ['id', 'signature'],
  cancelled: [],
  retry: ['id', 'fresh'],
};
/** The parameters of a POST. Each may also be given as the header `flowbus-<name>`. */
export const TASK_PARAMETERS: readonly string[] = [...ASK_PARAMETERS, ...STEP_PARAMETERS.answer, 'fresh'];

/** The fields of a call whose parameter has another name. */
const PARAMETER_OF: Readonly<Record<string, string>> = { states: 'state', headers: 'header', token: 'id' };

/** Its errors name the parameter that the client gave. */
class Parameters extends Fields {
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
function numberIn(text: string | null): number | string | null {
  return text !== null && /^\d+$/.test(text) ? Number(text) : text;
}

function targetOf(capability: string | null, agent: string | null): string | null {
  if (capability !== null && agent !== null)
    throw badParameter('agent', 'cannot be combined with "capability"');
  if (capability !== null) return `capability:${capability}`;
  return agent === null ? null : `agent:${agent}`;
}

function headersOf(query: URLSearchParams): Record<string, string> | null {
  const entries = query.getAll('header').map((text) => {
    const at = text.indexOf('=');
    if (at < 1) throw badParameter('header', 'must be name=value');
    return [text.slice(0, at), text.slice(at + 1)];
  });
  return entries.length === 0 ? null : Object.fromEntries(entries);
}

/** The body of the call is still empty. */
export function askCallOf({ req, query }: HttpCall): AskCall {
  checkNames(query, ASK_PARAMETERS, 'header');
  const text = (name: string): string | null => optionText(req, query, name);
  const to = targetOf(text('capability'), text('agent'));
  if (to === null) throw new FlowbusError('BAD_OPTION', 'Name the target with "capability" or with "agent".');
  const { traceparent } = req.headers;
  const values = {
    to,
    id: text('id') ?? randomUUID(),
    lane: laneOf(req, query),
    key: text('key'),
    delay: numberIn(text('delay')),
    deadline: numberIn(text('deadline')),
    conversation: text('conversation'),
    headers: headersOf(query),
    // A proxy may add this header. One of an unknown version must not fail the request.
    traceparent: traceparent?.length === GREATEST_SIZE[Extension.traceparent] ? traceparent : null,
    retry: retryOf(req, query),
    waitForWorker: switchOf(req, query, 'waitForWorker'),
  };
  return askCallFrom(new Parameters(values));
}

export function stepCallOf({ req, query, rest }: HttpCall, kind: AskerStep, body?: Body): StepCall {
  checkNames(query, STEP_PARAMETERS[kind]);
  // The token makes the step safe to repeat, for the client and for this door.
  const token = optionText(req, query, 'id') ?? randomUUID();
  const question = numberIn(optionText(req, query, 'question'));
  const fresh = switchOf(req, query, 'fresh');
  return stepCallFrom(new Parameters({ task: fromPath(rest), kind, token, question, fresh }), body);
}

/** `names` are the parameters that the route has. */
export function readCallOf(
  { query, rest }: HttpCall,
  names: string[],
  after = textOf(query, 'after'),
): ReadCall {
  checkNames(query, names);
  const only = textOf(query, 'only')?.split(',');
  return readCallFrom(new Parameters({ task: fromPath(rest), after: numberIn(after), only }));
}

/** The id of a live event has a second number: the bytes of the attempt's text that the client has. */
export function eventsCallOf(call: HttpCall): { read: ReadCall; textEnd: number } {
  const { req, query } = call;
  const live = flagOf(query, 'live') ?? false;
  // A browser keeps its URL when it reconnects, so the header is newer than the parameter.
  const id = req.headersDistinct['last-event-id']?.[0] || textOf(query, 'after');
  const [, after = id, textEnd = 0] = (live && /^(\d+)\.(\d{1,15})$/.exec(id ?? '')) || [];
  const read = readCallOf(call, ['after', 'only', 'live', ACCESS_TOKEN], after);
  return { read: { ...read, live }, textEnd: Number(textEnd) };
}

export function listCallOf({ query }: HttpCall): ListCall {
  const plain = ['id', 'asker', 'worker', 'conversation'];
  checkNames(query, [...plain, 'state', 'capability', 'agent', 'mine', 'cursor', 'limit']);
  const filter = {
    ...Object.fromEntries(plain.map((name) => [name, textOf(query, name)])),
    states: textOf(query, 'state')?.split(','),
    to: targetOf(textOf(query, 'capability'), textOf(query, 'agent')),
  };
  // All lists take the same limits, and any page may be short.
  const page = { cursor: textOf(query, 'cursor'), limit: Math.min(limitOf(query), MAX_TASK_PAGE) };
  return { ...listCallFrom(new Parameters(page)), filter: taskFilterFrom(new Parameters(filter)) };
}

/** Milliseconds, and 0 without the parameter. */
export function waitOf({ req, query }: HttpCall): number {
  const wait = numberIn(optionText(req, query, 'wait'));
  return new Parameters({ wait }).integerOrNull('wait', 0, MAX_WAIT) ?? 0;
}

export function signatureOf({ req, query }: HttpCall): string | undefined {
  return signatureFrom(new Parameters({ signature: optionText(req, query, 'signature') }));
}
