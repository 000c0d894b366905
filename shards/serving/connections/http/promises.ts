/** The handler of `/v1/promises`. See "Promises" in docs/http.md. */
import { randomUUID } from 'node:crypto';
import { FlowbusError } from '../../../../lib/errors.js';
import { parametersOf } from '../../../../lib/wire/calls/kinds.js';
import { RESOLVE_OPTIONS, resolveCallFrom } from '../../../../lib/wire/promise.js';
import { resolvePromise } from '../promise-calls.js';
import { optionText } from './publish.js';
import { checkNames, fromPath } from './query.js';
import { Parameters, targetOf, valuesOf } from './task-query.js';
import { bodyOf, handler } from './tasks.js';

export const postValue = handler(async (call, caller, api) => {
  const { req, query, rest } = call;
  checkNames(query, ['capability', 'agent', 'id', ...parametersOf(RESOLVE_OPTIONS)]);
  const text = (name: string): string | null => optionText(req, query, name);
  const to = targetOf(text('capability'), text('agent'));
  if (to === null) throw new FlowbusError('BAD_OPTION', 'Name the target with "capability" or with "agent".');
  const parameters = new Parameters({
    to,
    name: fromPath(rest),
    token: text('id') ?? randomUUID(),
    ...valuesOf(call, RESOLVE_OPTIONS),
  });
  const { body, warning } = await bodyOf(call, api);
  return { ...(await caller.repeat(resolvePromise, resolveCallFrom(parameters, body))), warning };
});
