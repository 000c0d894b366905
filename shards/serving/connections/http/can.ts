/** `GET /v1/can` says whether an agent may do something. It decides with the token of a connected agent. */
import { type Explanation, explain, presumedIdentity } from '../../../../lib/security/explain.js';
import { askForIdentity } from '../../admin/session-grants.js';
import type { HttpCall } from './answer.js';
import type { HttpApi } from './api.js';
import { canQueryOf } from './query.js';

export async function can({ query }: HttpCall, { context }: HttpApi): Promise<Explanation> {
  const question = canQueryOf(query);
  const { queries, guard, authorise, tokens } = context;
  const { directory } = context.sessions;
  const presumed = presumedIdentity(question.agentId);
  // Without tokens, no client has a subject.
  const known =
    authorise === null ? { subject: undefined } : await askForIdentity(queries, directory, presumed.name);
  const identity = { ...presumed, ...known };
  const { name } = identity;
  const before = tokens.revocations.latest(identity);
  return {
    ...explain(guard.rightsOf(identity), question, directory),
    token: authorise === null ? 'not-required' : known === undefined ? 'unknown' : 'session',
    revokedBefore: before * 1000 || undefined,
    tokenSubject: known?.subject === name ? undefined : known?.subject,
  };
}
