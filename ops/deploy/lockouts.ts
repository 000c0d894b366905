/**
 * Finds the tokens that a node of 0.5.0 accepts, and this release refuses.
 *
 * The old API shows only the tokens of connected agents. And for an agent that has chosen its agentId, it gives the
 * same answer whether the token's `sub` is that name or is missing.
 */
import { resolve } from 'node:path';
import { readRightsFile } from '../../lib/config/rights-format.js';
import { AdminRights } from '../../lib/security/admin-rights.js';
import { type Explanation, presumedIdentity } from '../../lib/security/explain.js';
import { isGeneratedName } from '../../lib/security/generated-names.js';
import { suffixIn } from '../../lib/security/names.js';
import { Rights } from '../../lib/security/rights.js';
import { NO_RIGHTS_FILE, type RightsFile } from '../../lib/security/rights-file.js';
import type { SchedulePage } from '../../lib/wire/schedule.js';
import { CommandError, Exit } from '../cli/exit.js';
import { escapeControl } from '../cli/text.js';
import type { DeployedNode, Deployment } from './deployment.js';
import { OPERATOR, OPERATOR_SUBJECT } from './folder.js';
import { fileSettingsOf } from './plan.js';
import { viewOf } from './safe-stop.js';

const MAX_NAMED = 10;
/** The last release that accepted tokens without rights. */
const LENIENT_RELEASE = '0.5.0';

interface AgentPage {
  readonly records: readonly { readonly agentId: string }[];
  readonly cursor: string | null;
}

/**
 * Throws unless the operator, each connected agent and each schedule will have rights. `node` is one that still runs the
 * old release. `trustsSchedules`: the operator vouches for the schedules that cannot be checked.
 */
export async function refuseLockouts(
  { folder, say }: Deployment,
  node: DeployedNode,
  trustsSchedules: boolean,
): Promise<void> {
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
  const connected = await tokensOfConnected(node);
  const subjects = connected
    .entries()
    .filter(([agentId, answer]) => isLockedOut(agentId, answer, file))
    .map(([agentId, { tokenSubject = agentId }]) => tokenSubject)
    .toArray();
  if (subjects.length > 0)
    throw new CommandError(
      Exit.failed,
      'FORBIDDEN',
      `this release refuses tokens without rights or without a subject, and would lock out ${listOf(subjects)}`,
      'Give those agents new tokens. Or grant their rights in a rights file, and name that as rightsFile in cluster.yaml. Do the same for agents that are offline. Nothing has changed.',
    );
  const [{ version }] = await viewOf(node);
  if (version !== LENIENT_RELEASE) return;
  const owners = trustsSchedules ? [] : await ownersOfSchedules(node);
  const unchecked = owners.filter((owner) => !connected.has(owner) && !hasEntry(owner, file));
  if (unchecked.length > 0)
    throw new CommandError(
      Exit.failed,
      'FORBIDDEN',
      `a schedule stops if it was declared with a token without rights, and ${version} does not show the tokens of these offline owners: ${listOf(unchecked)}`,
      'If their tokens had rights, repeat the command with --yes. Otherwise grant their rights in a rights file, and name that as rightsFile in cluster.yaml. Nothing has changed.',
    );
  say(
    `warning: ${version} does not show the tokens of offline agents and HTTP clients, nor whether the token of a named agent lacks a subject. This release refuses those without rights or without a subject`,
  );
}

function listOf(names: readonly string[]): string {
  const sorted = [...new Set(names)].sort();
  return (
    escapeControl(sorted.slice(0, MAX_NAMED).join(', ')) + (sorted.length > MAX_NAMED ? ' and others' : '')
  );
}

/** The facts about each connected agent's token, by agentId. */
async function tokensOfConnected({ client }: DeployedNode): Promise<Map<string, Explanation>> {
  const tokens = new Map<string, Explanation>();
  for (const query = new URLSearchParams({ online: 'true' }); ;) {
    const { records, cursor } = await client.ask<AgentPage>('GET', '/v1/agents', query);
    for (const { agentId } of records) {
      // Any action will do, because only the facts about the token matter.
      const question = new URLSearchParams({ agent: agentId, action: 'admin' });
      const answer = await client.ask<Explanation>('GET', '/v1/can', question);
      if (answer.token === 'session') tokens.set(agentId, answer);
    }
    if (cursor === null) return tokens;
    query.set('cursor', cursor);
  }
}

async function ownersOfSchedules({ client }: DeployedNode): Promise<string[]> {
  const owners = new Set<string>();
  for (const query = new URLSearchParams(); ;) {
    const { schedules, cursor } = await client.ask<SchedulePage>('GET', '/v1/schedules', query);
    for (const { owner } of schedules) owners.add(owner);
    if (cursor === null) return [...owners];
    query.set('cursor', cursor);
  }
}

function hasEntry(subject: string, file: RightsFile): boolean {
  return new Rights(presumedIdentity(subject), file).admissionRefusal() === null;
}

function isLockedOut(
  agentId: string,
  { findings, tokenSubject = agentId }: Explanation,
  file: RightsFile,
): boolean {
  // A token with a subject gives a generated name its digest.
  if (isGeneratedName(agentId) && suffixIn(agentId) === null) return true;
  return !findings.some(({ source }) => source === 'token') && !hasEntry(tokenSubject, file);
}
