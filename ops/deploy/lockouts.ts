/** Finds the tokens that a node of 0.5.0 accepts, and this release refuses. */
import { resolve } from 'node:path';
import { readRightsFile } from '../../lib/config/rights-format.js';
import { AdminRights } from '../../lib/security/admin-rights.js';
import { type Explanation, presumedIdentity } from '../../lib/security/explain.js';
import { isGeneratedName } from '../../lib/security/generated-names.js';
import { suffixIn } from '../../lib/security/names.js';
import { Rights } from '../../lib/security/rights.js';
import { NO_RIGHTS_FILE, type RightsFile } from '../../lib/security/rights-file.js';
import { CommandError, Exit } from '../cli/exit.js';
import { escapeControl } from '../cli/text.js';
import type { DeployedNode, Deployment } from './deployment.js';
import { OPERATOR, OPERATOR_SUBJECT } from './folder.js';
import { fileSettingsOf } from './plan.js';

const MAX_NAMED = 10;

interface AgentPage {
  readonly records: readonly { readonly agentId: string }[];
  readonly cursor: string | null;
}

/** Throws unless the operator and each connected agent will have rights. `node` is any running node. */
export async function refuseLockouts({ folder }: Deployment, node: DeployedNode): Promise<void> {
  const { rightsFile } = Object.fromEntries(fileSettingsOf(folder));
  const file = rightsFile ? await readRightsFile(resolve(folder.path, rightsFile)) : NO_RIGHTS_FILE;
  const operator = new Rights({ ...presumedIdentity(OPERATOR_SUBJECT), grant: OPERATOR }, file);
  if (new AdminRights(operator).refusal('cluster', 'change') !== null)
    throw new CommandError(
      Exit.failed,
      'FORBIDDEN',
      "the rights file would lock out the operator's token",
      `Add "'${OPERATOR_SUBJECT}': { admin: true }" under subjects. Nothing has changed.`,
    );
  const subjects = await lockedOutSubjects(node, file);
  if (subjects.length === 0) return;
  const names = escapeControl(subjects.slice(0, MAX_NAMED).join(', '));
  throw new CommandError(
    Exit.failed,
    'FORBIDDEN',
    `this release refuses tokens without rights or without a subject, and would lock out ${names}${subjects.length > MAX_NAMED ? ' and others' : ''}`,
    'Give those agents new tokens. Or grant their rights in a rights file, and name that as rightsFile in cluster.yaml. Do the same for agents that are offline. Nothing has changed.',
  );
}

async function lockedOutSubjects({ client }: DeployedNode, file: RightsFile): Promise<string[]> {
  const subjects = new Set<string>();
  for (const query = new URLSearchParams({ online: 'true' }); ;) {
    const { records, cursor } = await client.ask<AgentPage>('GET', '/v1/agents', query);
    for (const { agentId } of records) {
      // Any action will do, because only the facts about the token matter.
      const question = new URLSearchParams({ agent: agentId, action: 'admin' });
      const answer = await client.ask<Explanation>('GET', '/v1/can', question);
      if (isLockedOut(agentId, answer, file)) subjects.add(answer.tokenSubject ?? agentId);
    }
    if (cursor === null) return [...subjects].sort();
    query.set('cursor', cursor);
  }
}

function isLockedOut(agentId: string, answer: Explanation, file: RightsFile): boolean {
  const { token, findings, tokenSubject = agentId } = answer;
  if (token !== 'session') return false;
  // A token with a subject gives a generated name its digest.
  if (isGeneratedName(agentId) && suffixIn(agentId) === null) return true;
  if (findings.some(({ source }) => source === 'token')) return false;
  return new Rights(presumedIdentity(tokenSubject), file).admissionRefusal() !== null;
}
