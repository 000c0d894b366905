/** The handlers of `/v1/states`. See "Shared state" in docs/http.md. */
import { randomUUID } from 'node:crypto';
import { FlowbusError } from '../../../../lib/errors.js';
import { dataOf } from '../../../../lib/wire/json.js';
import { type StateCall, type StoredEntry, stateCallFrom } from '../../../../lib/wire/state.js';
import { NO_BODY } from '../../../tasks/life/messages.js';
import { quoted } from '../commands.js';
import { callState } from '../state-calls.js';
import type { AuthorisedCall } from './answer.js';
import { switchOf } from './publish.js';
import { checkNames, fromPath } from './query.js';
import type { TaskCaller } from './task-caller.js';
import { numberIn, Parameters, targetOf } from './task-query.js';
import { bodyOf, handler } from './tasks.js';

const PLACE = ['capability', 'agent', 'tenant', 'owner', 'task'];

export const listStates = handler(async (call, caller) => {
  const { states, cursor, hasMore } = await caller.repeat(callState, callOf(call, 'list', ['cursor']));
  return { states, cursor: hasMore ? cursor : null };
});

export const showState = handler(async (call, caller) => {
  const get = callOf(call, call.query.has('key') ? 'get' : 'read', ['key', 'prefix', 'cursor', 'watch']);
  if (get.action === 'read') {
    const page = await caller.repeat(callState, get);
    return { ...page, entries: page.entries!.map(asJson) };
  }
  const { entry } = await caller.repeat(callState, get);
  if (entry !== undefined) return asJson(entry);
  throw new FlowbusError(
    'NOT_FOUND',
    `The state ${quoted(get.name!)} has no entry ${quoted(get.key!)}. Check its key, its tenant and its owner.`,
  );
});

export const setEntry = handler(async (call, caller, api) => {
  const set = callOf(call, 'set', ['key', 'id', 'ifVersion', 'ttl']);
  const { body, warning } = await bodyOf(call, api);
  return { ...(await write(call, caller, { ...set, body })), warning };
});

export const deleteEntry = handler((call, caller) =>
  write(call, caller, callOf(call, 'delete', ['key', 'id', 'ifVersion'])),
);

async function write({ query }: AuthorisedCall, caller: TaskCaller, call: StateCall): Promise<object> {
  const { outcome, version = null, to, receipt } = await caller.repeat(callState, call);
  if (outcome === 'conflict') throw new FlowbusError('STATE_CHANGED');
  // Without an id, the client cannot repeat the write.
  if (receipt !== undefined && !query.has('id'))
    caller
      .repeat(callState, { call: 'state', action: 'forget', to, receipts: [receipt] } as const)
      .catch(() => {});
  return { version, duplicate: outcome === 'duplicate' && query.has('id') };
}

function callOf({ req, query, rest }: AuthorisedCall, action: string, names: string[]): StateCall {
  checkNames(query, [...PLACE, ...names]);
  const to = targetOf(query.get('capability'), query.get('agent'));
  if ((to === null) === !query.has('task'))
    throw new FlowbusError(
      'BAD_OPTION',
      'Name the place of the state with one of "capability", "agent" and "task".',
    );
  const values = {
    ...Object.fromEntries(query),
    action,
    to,
    name: action === 'list' ? null : fromPath(rest),
    token: query.get('id') ?? randomUUID(),
    watch: switchOf(req, query, 'watch'),
    ttl: numberIn(query.get('ttl')),
    ifVersion: numberIn(query.get('ifVersion')),
  };
  return stateCallFrom(new Parameters(values), NO_BODY);
}

function asJson({ encoding, base64, ...entry }: StoredEntry): object {
  if (base64 === undefined) return { ...entry, deleted: true };
  const value = Buffer.from(base64, 'base64');
  return { ...entry, ...dataOf(encoding!, value, 0, value.length) };
}
