/** Tokens for the brokers that the bench starts. They listen only on this machine, and only for one run. */
import type { Grant } from '../../lib/security/grant.js';

export const SECRET = 'the secret of the brokers of the bench';

/** The clients of the scenarios play any role. */
const ANY_ROLE: Grant = {
  publish: ['**'],
  subscribe: ['**'],
  groups: ['*'],
  send: { agents: ['*'], capabilities: ['*'] },
  capabilities: ['*'],
};

/** The token library loads on first use, so that the roles of other scenarios do not carry it. */
export async function tokenOf(agentId: string, grant = ANY_ROLE): Promise<string> {
  const { issueToken } = await import('../../lib/security/token.js');
  return issueToken(SECRET, agentId, { grant });
}
