/** The routes below `/v1/recovery`. They pass each call on to the acting node. */
import { parseDuration } from '../../../../lib/config/units.js';
import { FlowbusError } from '../../../../lib/errors.js';
import {
  ACTION_NAMES,
  type ActionName,
  type RecoveryPage,
  type ShownEntry,
  type Subject,
  WHOLE_CLUSTER,
} from '../../../../lib/telemetry/recovery.js';
import { LANES, type Priority } from '../../../../lib/wire/frame.js';
import type { Command, RecoveryCall } from '../../../live/control/queries/recovery.js';
import type { Answer } from '../../../live/control/query.js';
import { expectAnswer } from '../../admin/answers.js';
import type { ConnectionContext } from '../context.js';
import type { AuthorisedCall } from './answer.js';
import type { HttpApi } from './api.js';
import { badParameter, checkNames, flagOf, fromPath, limitOf, textOf } from './query.js';

const MINUTE = 60_000;
const MIN_DURATION = 1000;
const MAX_DURATION = 7 * 24 * 60 * MINUTE;
const MAX_COUNT = 10_000;
/** Characters of a name, an id or a reason. */
const MAX_TEXT = 400;

type Aim = Omit<Command, 'why' | 'by'>;

interface Form {
  readonly parameters: readonly string[];
  /** `node` is the name of this node. */
  read(query: URLSearchParams, node: string): Aim;
}

const FORMS: Readonly<Record<ActionName, Form>> = {
  reset: {
    parameters: ['agent'],
    read: (query) => ({ subject: subjectOf(query, 'agent'), action: { action: 'reset' }, duration: null }),
  },
  restart: {
    parameters: ['agent'],
    read: (query) => ({ subject: subjectOf(query, 'agent'), action: { action: 'restart' }, duration: null }),
  },
  'route-around': {
    parameters: ['agent', 'mailbox', 'for'],
    read: (query) => ({
      subject: subjectOf(query, eitherOf(query, 'agent', 'mailbox')),
      action: { action: 'route-around' },
      duration: durationOf(query),
    }),
  },
  scale: {
    parameters: ['capability', 'workers', 'node', 'shards', 'for'],
    read: (query, node) => {
      const unit = eitherOf(query, 'workers', 'shards');
      const stray = unit === 'workers' ? 'node' : 'capability';
      if (query.has(stray)) throw badParameter(stray, `does not go with "${unit}"`);
      return {
        subject: unit === 'workers' ? subjectOf(query, 'capability') : subjectOf(query, 'node', node),
        action: { action: 'scale', count: countOf(query, unit) },
        duration: durationOf(query) ?? 60 * MINUTE,
      };
    },
  },
  emergency: {
    parameters: ['keep', 'node', 'for'],
    read: (query) => ({
      subject: query.has('node') ? subjectOf(query, 'node') : WHOLE_CLUSTER,
      action: { action: 'emergency', keep: prioritiesOf(query) },
      duration: durationOf(query) ?? 5 * MINUTE,
    }),
  },
};

/** Rejects with MESH_DOWN, or with the error of the answer. */
export async function askActingNode({ surveyor }: ConnectionContext, call: RecoveryCall): Promise<Answer> {
  const { acting } = await surveyor.members();
  const answer = await surveyor.ask(acting, { op: 'recovery', call });
  if (answer.op !== 'failed' || answer.code !== 'MAILBOX_UNAVAILABLE') return answer;
  throw new FlowbusError(
    'OVERLOADED',
    `The acting node ${acting} does not answer. Repeat the call in a moment.`,
  );
}

/** This node's own record serves if the acting node is silent. It may be a few seconds behind. */
function read(context: ConnectionContext, call: RecoveryCall): Promise<Answer> {
  return askActingNode(context, call).catch(() =>
    context.surveyor.ask(context.node, { op: 'recovery', call }),
  );
}

export async function list({ query }: AuthorisedCall, { context }: HttpApi): Promise<RecoveryPage> {
  checkNames(query, ['open', 'agent', 'cursor', 'limit']);
  const filter = {
    onlyOpen: flagOf(query, 'open') ?? false,
    agent: shortTextOf(query, 'agent'),
    cursor: shortTextOf(query, 'cursor'),
    limit: limitOf(query),
  };
  return expectAnswer(await read(context, { call: 'list', filter }), 'record').page;
}

export async function show(call: AuthorisedCall, { context }: HttpApi): Promise<ShownEntry> {
  return expectAnswer(await read(context, { call: 'show', id: idOf(call) }), 'entry').entry;
}

export async function act(
  { query, rest, rights }: AuthorisedCall,
  { context }: HttpApi,
): Promise<ShownEntry> {
  const name = ACTION_NAMES.find((action) => action === rest);
  if (name === undefined) throw new FlowbusError('NOT_FOUND', `The actions are ${ACTION_NAMES.join(', ')}.`);
  checkNames(query, [...FORMS[name].parameters, 'why']);
  const by = rights.identity.name;
  const why = shortTextOf(query, 'why') ?? `${by} asked for it.`;
  const command = { ...FORMS[name].read(query, context.node), why, by };
  return expectAnswer(await askActingNode(context, { call: 'act', command }), 'entry').entry;
}

export function approve(call: AuthorisedCall, { context }: HttpApi): Promise<ShownEntry> {
  return decide('approve', call, context);
}

export function undo(call: AuthorisedCall, { context }: HttpApi): Promise<ShownEntry> {
  return decide('undo', call, context);
}

async function decide(
  name: 'approve' | 'undo',
  call: AuthorisedCall,
  context: ConnectionContext,
): Promise<ShownEntry> {
  const answer = await askActingNode(context, { call: name, id: idOf(call), by: call.rights.identity.name });
  return expectAnswer(answer, 'entry').entry;
}

function idOf({ query, rest }: AuthorisedCall): string {
  checkNames(query, []);
  return fromPath(rest).slice(0, MAX_TEXT);
}

function shortTextOf(query: URLSearchParams, name: string): string | null {
  const text = textOf(query, name);
  if (text !== null && text.length > MAX_TEXT) throw badParameter(name, `may have ${MAX_TEXT} characters`);
  return text;
}

function subjectOf(query: URLSearchParams, kind: Subject['kind'], fallback?: string): Subject {
  const name = shortTextOf(query, kind) ?? fallback;
  if (name === undefined) throw badParameter(kind, 'is missing');
  return { kind, name };
}

function eitherOf<Name extends string>(query: URLSearchParams, first: Name, second: Name): Name {
  if (query.has(first) !== query.has(second)) return query.has(first) ? first : second;
  throw new FlowbusError('BAD_OPTION', `Give either the parameter "${first}" or "${second}".`);
}

function countOf(query: URLSearchParams, name: string): number {
  const count = /^\d{1,5}$/.test(query.get(name) ?? '') ? Number(query.get(name)) : 0;
  if (count < 1 || count > MAX_COUNT) throw badParameter(name, `must be 1 to ${MAX_COUNT}`);
  return count;
}

function durationOf(query: URLSearchParams): number | null {
  const text = textOf(query, 'for');
  if (text === null) return null;
  // `m` is short for `min`, as in the windows of the figures.
  const duration = parseDuration(text.replace(/m$/, 'min')) ?? 0;
  if (duration >= MIN_DURATION && duration <= MAX_DURATION) return Math.round(duration);
  throw badParameter('for', 'must be a duration from 1s to 7d, such as 30s or 5m');
}

function prioritiesOf(query: URLSearchParams): Priority[] {
  const names = new Set((query.get('keep') ?? '').split(',').map((name) => name.trim()));
  const keep = LANES.filter((lane) => names.has(lane));
  if (keep.length === names.size && keep.length < LANES.length) return keep;
  throw badParameter('keep', `must name some of ${LANES.join(', ')}, such as critical,high`);
}
