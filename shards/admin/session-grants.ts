/** Finds the claim and the age of a connected agent, on any shard or node. `flowbus can` needs the claim. */
import type { AgentRecord, Directory } from '../../lib/directory.js';
import { FlowbusError } from '../../lib/errors.js';
import type { Grant } from '../../lib/security/grant.js';
import type { Sessions } from '../agents/sessions.js';
import type { Answer, GrantAnswer } from '../control/query.js';
import { Session } from '../routing/session.js';
import { monotonic } from '../runtime/monotonic.js';
import { failed } from './answers.js';
import type { ClusterQuery } from './cluster-query.js';

/** Resolves with null for a token without the claim, and with undefined if no shard reports a session. */
export async function askForGrant(
  queries: ClusterQuery,
  directory: Directory,
  agentId: string,
): Promise<Grant | null | undefined> {
  const record = directory.get(agentId);
  if (record === null || record.state === 'offline') return undefined;
  return (await askForSession(queries, record))?.grant;
}

/** Resolves with undefined if the record's shard reports no session. */
export async function askForSession(
  queries: ClusterQuery,
  { agentId, node, shard }: AgentRecord,
): Promise<GrantAnswer | undefined> {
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
  return { op: 'grant', grant: session.identity.grant, age };
}
