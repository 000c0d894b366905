/** The handlers of `/v1/revocations`. */

import { FlowbusError } from '../../../../lib/errors.js';
import { sleep } from '../../../../lib/repeating.js';
import {
  type Revocation,
  type RevocationPage,
  type RevocationResult,
  type RevocationSummary,
  revokedNameProblem,
  storedNameOf,
} from '../../../../lib/security/revocations.js';
import { isRetirement } from '../../security/signers.js';
import { quoted } from '../commands.js';
import type { ConnectionContext } from '../context.js';
import type { HttpCall } from './answer.js';
import type { HttpApi } from './api.js';
import { checkNames, fromPath, limitOf } from './query.js';

const SECOND = 1000;

export async function revoke({ query, rest }: HttpCall, { context }: HttpApi): Promise<RevocationResult> {
  checkNames(query, []);
  const name = fromPath(rest);
  const problem = revokedNameProblem(name);
  if (problem !== null) throw new FlowbusError('BAD_OPTION', `agentId ${quoted(name)}: ${problem}.`);
  if (context.authorise === null)
    throw new FlowbusError(
      'CANNOT_REVOKE',
      'This node admits agents without a token, so it has none to revoke.',
    );
  if (name === context.tokens.signers.current)
    throw new FlowbusError(
      'CANNOT_REVOKE',
      'This secret is the authSecret of the node, so nobody could connect any more. Give all nodes a new one first.',
    );
  // A token's `iat` has whole seconds. So the revocation covers all of this second, and the answer waits for the
  // next one. A token that is made after the answer is then valid.
  const before = Math.floor(Date.now() / SECOND) + 1;
  const storedName = storedNameOf(name);
  const stored = await context.tokens.store([storedName, before]);
  const missing = await unconfirmedNodes(context);
  await reach(before * SECOND);
  return { ...summaryOf([name, context.tokens.revocations.before(storedName)]), stored, missing };
}

/** The gateway has queued the revocation on all links. A node passes the barrier once it has applied it. */
async function unconfirmedNodes({ barrier, cluster }: ConnectionContext): Promise<string[]> {
  await barrier.everywhere();
  try {
    const [, ...others] = await cluster.nodes();
    return others.filter(({ hasRevocations }) => !hasRevocations).map(({ node }) => node);
  } catch (error) {
    if (!(error instanceof FlowbusError)) throw error;
    return error.code === 'MESH_OFF' ? [] : ['*'];
  }
}

/** Waits for a time of day that is at most a second away. It does not wait for a clock that was set back. */
async function reach(time: number): Promise<void> {
  for (let left = time - Date.now(); left > 0 && left <= SECOND; left = time - Date.now()) await sleep(left);
}

/** Names are only ever added at the end of the table, so a cursor is a position. */
export async function listRevocations({ query }: HttpCall, { context }: HttpApi): Promise<RevocationPage> {
  checkNames(query, ['cursor', 'limit']);
  const cursor = query.get('cursor') || '0';
  if (!/^\d{1,9}$/.test(cursor)) throw new FlowbusError('BAD_OPTION', 'The cursor is not from this list.');
  const end = Number(cursor) + limitOf(query);
  return context.scheduler.run(() => {
    const all = [...context.tokens.revocations].filter((one) => !isRetirement(one));
    return {
      revocations: all.slice(Number(cursor), end).map(summaryOf),
      cursor: end < all.length ? String(end) : null,
    };
  });
}

function summaryOf([agentId, before]: Revocation): RevocationSummary {
  return { agentId, issuedBefore: before * SECOND };
}
