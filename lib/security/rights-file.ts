/** The contents of the rights file, and the entries that apply to an agent. */
import { agentIdProblem } from '../topics/topic.js';
import { fieldsOf, type Grant, GrantError, namePatternProblem, parseGrant, unmatchedName } from './grant.js';
import type { Identity } from './identity.js';
import { type Account, type Limits, lowestOf, parseLimits } from './limits.js';
import { fitsName, isDenial } from './pattern-sets.js';

type Entries<T> = readonly (readonly [key: string, value: T])[];

export interface LimitsSection {
  /** By agentId pattern. Each matching agent has the limits for itself. */
  readonly agents: Entries<Limits>;
  /** By fixed agentType. All agents of the type share the limits. */
  readonly types: Entries<Limits>;
}

/** Plain data, because the primary sends it to the workers. */
export interface RightsFile {
  /** By agentId pattern. */
  readonly agents: Entries<Grant>;
  /** By fixed agentType. */
  readonly types: Entries<Grant>;
  readonly limits: LimitsSection;
}

export const NO_RIGHTS_FILE: RightsFile = { agents: [], types: [], limits: { agents: [], types: [] } };

const MAX_ENTRIES = 2000;
/** An e-mail address, a URI or a service account. It can match the `sub` of an HTTP client, even with dots. */
const PROVIDER_NAME = /^\S*[@:/|]\S*$/;

/** Reads a mapping whose keys pass `keyProblem`. A missing or empty one has no entries. Throws GrantError. */
function entriesOf<T>(
  mapping: unknown,
  place: string,
  keyProblem: (key: string) => string | null,
  parse: (value: unknown, place: string) => T,
): Entries<T> {
  if (mapping === undefined || mapping === null) return [];
  if (typeof mapping !== 'object' || Array.isArray(mapping))
    throw new GrantError(`${place} must be a mapping from names to their entries`);
  const entries = Object.entries(mapping);
  if (entries.length > MAX_ENTRIES)
    throw new GrantError(
      `${place} has more than ${MAX_ENTRIES} entries; name several agents with one pattern`,
    );
  return entries.map(([key, value]) => {
    const problem = keyProblem(key);
    if (problem !== null)
      throw new GrantError(`${place} has the invalid key ${JSON.stringify(key)}: ${problem}`);
    return [key, parse(value ?? {}, `${place}.${key}`)];
  });
}

/** Why `key` cannot select agents, or null if it can. The agents that it was meant for might have all rights. */
function agentKeyProblem(key: string): string | null {
  if (isDenial(key)) return 'a key cannot deny; put "!" before a right instead';
  if (key.includes('${')) return 'nothing is replaced in a key; write "*" for any text';
  return namePatternProblem(key) ?? (PROVIDER_NAME.test(key) ? null : unmatchedName(key));
}

/** Checks the parsed text of a rights file. Throws GrantError. */
export function parseRightsFile(content: unknown): RightsFile {
  const { agents, types, limits } = fieldsOf(content, 'the file', ['agents', 'types', 'limits']);
  const limited = fieldsOf(limits ?? {}, 'limits', ['agents', 'types']);
  return {
    agents: entriesOf(agents, 'agents', agentKeyProblem, parseGrant),
    types: entriesOf(types, 'types', agentIdProblem, parseGrant),
    limits: {
      agents: entriesOf(limited.agents, 'limits.agents', agentKeyProblem, parseLimits),
      types: entriesOf(limited.types, 'limits.types', agentIdProblem, parseLimits),
    },
  };
}

type Named = Pick<Identity, 'name' | 'subject'>;

/** The name by which these entries know a client. A `sub` that is no agentId counts once an entry singles it out. */
function nameIn(entries: Entries<unknown>, { name, subject }: Named): string {
  if (subject === undefined) return name;
  return entries.some(([key]) => fitsName(key, subject) && !fitsName(key, name)) ? subject : name;
}

function ofAgent<T>(entries: Entries<T>, agentId: string): T[] {
  return entries.filter(([pattern]) => fitsName(pattern, agentId)).map(([, value]) => value);
}

/** The grants of all entries for this agent. `type` is the agentType that its token fixes. */
export function grantsIn({ agents, types }: RightsFile, client: Named, type: string | undefined): Grant[] {
  const own = ofAgent(agents, nameIn(agents, client));
  const fixed = type ?? own.find((grant) => grant.type !== undefined)?.type;
  return [...own, ...types.filter(([name]) => name === fixed).map(([, grant]) => grant)];
}

/** The accounts that an agent draws on. `type` is its fixed agentType, or null. */
export function accountsOf({ agents, types }: LimitsSection, client: Named, type: string | null): Account[] {
  const accounts: Account[] = [];
  const agentId = nameIn(agents, client);
  const own = ofAgent(agents, agentId);
  if (own.length > 0) accounts.push({ kind: 'agent', name: agentId, limits: lowestOf(own) });
  for (const [name, limits] of types) if (name === type) accounts.push({ kind: 'type', name, limits });
  return accounts;
}
