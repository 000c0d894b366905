/** Finds the token and the age of a connected agent, on any shard or node. `flowbus can` needs the token. */

import { FlowbusError } from '../../../lib/errors.js';
import type { Identity } from '../../../lib/security/identity.js';
import { monotonic } from '../../base/runtime/monotonic.js';
import type { Sessions } from '../../live/agents/sessions.js';
import type { Answer } from '../../live/control/query.js';
import type { AgentRecord, Directory } from '../../live/directory.js';
import { Session } from '../../live/routing/session.js';
import { failed } from './answers.js';
import type { ClusterQuery } from './cluster-query.js';

/** The fields that decide the agent's rights. Resolves with undefined if no shard reports a session. */
export async function askForIdentity(
  queries: ClusterQuery,
  directory: Directory,
  agentId: string,
): Promise<Partial<Identity> | undefined> {
  const record = directory.get(agentId);
  if (record === null || record.state === 'offline') return undefined;
  const answer = await askForSession(queries, record);
  if (answer === undefined) return undefined;
  const { grant, subject, claims } = answer;
  return claims === undefined ? { grant } : { grant, subject, claims };
}

/** Resolves with undefined if the record's shard reports no session. */
export async function askForSession(
  queries: ClusterQuery,
  { agentId, node, shard }: AgentRecord,
): Promise<Answer<'grant'> | undefined> {
  const answer = await queries.one(queries.node === '' ? '' : node, { op: 'grant', agentId, shard });
  return answer.op === 'grant' ? answer : undefined;
}

/** Answers for the sessions of this shard. */
export function grantAnswer(sessions: Sessions, agentId: string): Answer {
  const session = sessions.locate(agentId);
  if (!(session instanceof Session) || session.identity === null)
    return failed(new FlowbusError('UNKNOWN_AGENT'));
  const { startedAt } = session.agent;
  const age = startedAt === undefined ? undefined : Math.ceil(monotonic() - startedAt);
  const { grant, subject, claims } = session.identity;
  return { op: 'grant', grant, subject, claims, age };
}
