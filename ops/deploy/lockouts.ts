/** Finds the agents whose tokens a node of 0.5.0 accepts, and this release refuses. */
import { resolve } from 'node:path';
import { readRightsFile } from '../../lib/config/rights-format.js';
import { type Explanation, presumedIdentity } from '../../lib/security/explain.js';
import { isGeneratedName } from '../../lib/security/generated-names.js';
import { suffixIn } from '../../lib/security/names.js';
import { Rights } from '../../lib/security/rights.js';
import { NO_RIGHTS_FILE } from '../../lib/security/rights-file.js';
import { CommandError, Exit } from '../cli/exit.js';
import { escapeControl } from '../cli/text.js';
import type { DeployedNode, Deployment } from './deployment.js';
import { fileSettingsOf } from './plan.js';

const MAX_NAMED = 10;

/** Throws unless each connected agent will have rights. `node` is any running node. */
export async function refuseLockouts({ folder }: Deployment, { client }: DeployedNode): Promise<void> {
  const { rightsFile } = Object.fromEntries(fileSettingsOf(folder));
  const file = rightsFile ? await readRightsFile(resolve(folder.path, rightsFile)) : NO_RIGHTS_FILE;
  const lockedOut = new Set<string>();
  for (const query = new URLSearchParams({ online: 'true' }); ;) {
    const { records, cursor } = await client.ask<AgentPage>('GET', '/v1/agents', query);
    for (const { agentId } of records) {
      const question = new URLSearchParams({ agent: agentId, action: 'admin' });
      const {
        token,
        findings,
        tokenSubject = agentId,
      } = await client.ask<Explanation>('GET', '/v1/can', question);
      // A token with a subject gives a generated name its digest.
      const namesNobody = isGeneratedName(agentId) && suffixIn(agentId) === null;
      const hasRights =
        findings.length > 0 || new Rights(presumedIdentity(tokenSubject), file).admissionRefusal() === null;
      if (token === 'session' && (namesNobody || !hasRights)) lockedOut.add(tokenSubject);
    }
    if (cursor === null) break;
    query.set('cursor', cursor);
  }
  if (lockedOut.size === 0) return;
  const names = escapeControl([...lockedOut].sort().slice(0, MAX_NAMED).join(', '));
  throw new CommandError(
    Exit.failed,
    'FORBIDDEN',
    `this release refuses tokens without rights or without a subject, and would lock out ${names}${lockedOut.size > MAX_NAMED ? ' and others' : ''}`,
    'Give those agents new tokens. Or grant their rights in a rights file, and name that as rightsFile in cluster.yaml. Do the same for agents that are offline. Nothing has changed.',
  );
}

interface AgentPage {
  readonly records: readonly { readonly agentId: string }[];
  readonly cursor: string | null;
}
