/** The handlers that make and withdraw links. Secrets come in the body, because URLs end up in logs. */
import { randomBytes } from 'node:crypto';
import { shareCallFrom, unshareCallFrom } from '../../../../lib/wire/share.js';
import { share, unshare } from '../share-calls.js';
import type { AuthorisedCall } from './answer.js';
import type { HttpApi } from './api.js';
import { badParameter, checkNames, flagOf, fromPath, textOf } from './query.js';
import { numberIn, Parameters } from './task-query.js';
import { bodyOf, handler } from './tasks.js';

export const shareTask = handler(async (call, caller, api) => {
  const { query, rest } = call;
  checkNames(query, ['answer', 'ttl']);
  if (query.get('answer') === '') throw badParameter('answer', 'must be true or false');
  const secret = (await postedText(call, api)) ?? randomBytes(16).toString('hex');
  const options = { answer: flagOf(query, 'answer'), ttl: numberIn(textOf(query, 'ttl')) ?? undefined };
  return caller.repeat(share, shareCallFrom(new Parameters({ task: fromPath(rest), secret, ...options })));
});

export const unshareTask = handler(async (call, caller, api) => {
  checkNames(call.query, []);
  const link = await postedText(call, api);
  return caller.repeat(unshare, unshareCallFrom(new Parameters({ task: fromPath(call.rest), link })));
});

async function postedText(call: AuthorisedCall, api: HttpApi): Promise<string | undefined> {
  const { body } = await bodyOf(call, api);
  return Buffer.from(body.data).toString().trim() || undefined;
}
