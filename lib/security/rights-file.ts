/** The contents of the rights file, and the entries that apply to an agent. */
import { agentIdProblem } from '../topics/topic.js';
import { claimAt } from './claim-path.js';
import { fieldsOf, type Grant, GrantError, namePatternProblem, parseGrant, unmatchedName } from './grant.js';
import type { Identity } from './identity.js';
import { type Account, type Limits, lowestOf, parseLimits } from './limits.js';
import { suffixIn } from './names.js';
import { fitsName, isDenial } from './pattern-sets.js';

type Entries<T> = readonly (readonly [key: string, value: T])[];

export interface LimitsSection {
  /** By agentId pattern. Each matching subject has the limits for itself, and its agents share them. */
  readonly agents: Entries<Limits>;
  /** By fixed agentType. All agents of the type share the limits. */
  readonly types: Entries<Limits>;
  /** By subject pattern, and shared like those of `agents`. */
  readonly subjects?: Entries<Limits>;
}

/**
 * Plain data, because the primary sends it to the engines. An optional section is left out while it is empty, so
 * that the file has the same digest as on a node of 0.5.0.
 */
export interface RightsFile {
  /** By agentId pattern. */
  readonly agents: Entries<Grant>;
  /** By fixed agentType. */
  readonly types: Entries<Grant>;
  readonly limits: LimitsSection;
  /** By subject pattern. */
  readonly subjects?: Entries<Grant>;
  /** By the path of a claim, and then by a pattern for its values. */
  readonly claims?: Entries<Entries<Grant>>;
}

/** An entry that applies to a client. */
export interface Entry {
  /** Where it stands in the file, such as `claims.groups.red`. */
  readonly place: string;
  readonly grant: Grant;
}

export const NO_RIGHTS_FILE: RightsFile = { agents: [], types: [], limits: { agents: [], types: [] } };

const MAX_ENTRIES = 2000;
const MAX_KEY = 1024;
/** OAuth writes these lists as one text, with spaces between the items. */
const SCOPES = ['scope', 'scp'];

/** True for an e-mail address, a URI or a service account. Such a text can match a `sub`, even with dots. */
export function looksLikeSubject(text: string): boolean {
  return /^\S*[@:/|]\S*$/.test(text);
}

/** Reads a mapping whose keys pass `problemOf`. A missing or empty one has no entries. Throws GrantError. */
function entriesOf<T>(
  mapping: unknown,
  place: string,
  problemOf: (key: string) => string | null,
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
    const problem = problemOf(key);
    if (problem !== null)
      throw new GrantError(`${place} has the invalid key ${JSON.stringify(key)}: ${problem}`);
    return [key, parse(value ?? {}, `${place}.${key}`)];
  });
}

function unlessEmpty<T>(entries: Entries<T>): Entries<T> | undefined {
  return entries.length === 0 ? undefined : entries;
}

/** Why `key` cannot select anything, or null if it can. */
function keyProblem(key: string): string | null {
  if (isDenial(key)) return 'a key cannot deny; put "!" before a right instead';
  if (key.includes('${')) return 'nothing is replaced in a key; write "*" for any text';
  return key === '' || key.length > MAX_KEY ? `a key must have 1 to ${MAX_KEY} characters` : null;
}

function agentKeyProblem(key: string): string | null {
  return namePatternProblem(key) ?? keyProblem(key) ?? (looksLikeSubject(key) ? null : unmatchedName(key));
}

function claimEntriesOf(claims: unknown): Entries<Entries<Grant>> {
  const byPath = entriesOf(claims, 'claims', keyProblem, (values, place) => {
    const entries = entriesOf(values, place, keyProblem, parseGrant);
    if (entries.length > 0) return entries;
    throw new GrantError(`${place} has no entry; name the values of the claim below it`);
  });
  if (byPath.flatMap(([, entries]) => entries).length <= MAX_ENTRIES) return byPath;
  throw new GrantError(`claims has more than ${MAX_ENTRIES} entries; name several values with one pattern`);
}

/** Checks the parsed text of a rights file. Throws GrantError. */
export function parseRightsFile(content: unknown): RightsFile {
  const given = fieldsOf(content, 'the file', ['agents', 'types', 'limits', 'subjects', 'claims']);
  const limited = fieldsOf(given.limits ?? {}, 'limits', ['agents', 'types', 'subjects']);
  return {
    agents: entriesOf(given.agents, 'agents', agentKeyProblem, parseGrant),
    types: entriesOf(given.types, 'types', agentIdProblem, parseGrant),
    limits: {
      agents: entriesOf(limited.agents, 'limits.agents', agentKeyProblem, parseLimits),
      types: entriesOf(limited.types, 'limits.types', agentIdProblem, parseLimits),
      subjects: unlessEmpty(entriesOf(limited.subjects, 'limits.subjects', keyProblem, parseLimits)),
    },
    subjects: unlessEmpty(entriesOf(given.subjects, 'subjects', keyProblem, parseGrant)),
    claims: unlessEmpty(claimEntriesOf(given.claims)),
  };
}

type Client = Pick<Identity, 'name' | 'subject' | 'claims'>;

/** Stands for a client without a subject. Only `*` matches it. */
const NOBODY = '';

function matching<T>(entries: Entries<T> | undefined, text: string): Entries<T> {
  return entries?.filter(([pattern]) => fitsName(pattern, text)) ?? [];
}

/** The text by which a section `agents` knows a client. It is never the readable part of a derived name, which a client may choose. */
function keyOf({ name, subject }: Client): string {
  return subject ?? (suffixIn(name) === null ? name : NOBODY);
}

/** The texts in a claim. Only a text and a list have any. */
function valuesAt(claims: Client['claims'], path: string): string[] {
  const value = claimAt(claims, path);
  const items: unknown[] =
    typeof value === 'string' && SCOPES.includes(path) ? value.split(' ') : [value].flat();
  return items.filter((item): item is string => typeof item === 'string' && item !== '');
}

function placed(section: string, entries: Entries<Grant>): Entry[] {
  return entries.map(([key, grant]) => ({ place: `${section}.${key}`, grant }));
}

function entriesByClaim({ claims = [] }: RightsFile, client: Client): Entry[] {
  return claims.flatMap(([path, entries]) => {
    const values = valuesAt(client.claims, path);
    // A token may name 200 groups, and each HTTP request comes here.
    const exact = new Set(values);
    const fits = (key: string): boolean =>
      key.includes('*') ? values.some((value) => fitsName(key, value)) : exact.has(key);
    return placed(
      `claims.${path}`,
      entries.filter(([key]) => fits(key)),
    );
  });
}

/** All entries for this client. `type` is the agentType that its token fixes. */
export function entriesIn(file: RightsFile, client: Client, type: string | undefined): Entry[] {
  const byToken = [
    ...placed('subjects', matching(file.subjects, client.subject ?? NOBODY)),
    ...entriesByClaim(file, client),
  ];
  const own = [...placed('agents', matching(file.agents, keyOf(client))), ...byToken];
  const fixed = type ?? own.find(({ grant }) => grant.type !== undefined)?.grant.type;
  return [
    ...own,
    ...placed(
      'types',
      file.types.filter(([name]) => name === fixed),
    ),
  ];
}

/** The owner of a client's account. All agents of one subject share its limits, so more names give it no more. */
export function ownerOf({ name, subject = name }: Client): Pick<Account, 'kind' | 'name'> {
  return { kind: looksLikeSubject(subject) ? 'subject' : 'agent', name: subject };
}

/** The entries of `limits` for the client's owner. */
export function ownLimitsIn({ agents, subjects }: LimitsSection, client: Client): Entries<Limits> {
  return [...matching(agents, keyOf(client)), ...matching(subjects, client.subject ?? NOBODY)];
}

export function typeAccountsOf({ types }: LimitsSection, type: string | null): Account[] {
  return types.filter(([name]) => name === type).map(([name, limits]) => ({ kind: 'type', name, limits }));
}

/** The accounts that a client draws on. `type` is its fixed agentType, or null. */
export function accountsOf(section: LimitsSection, client: Client, type: string | null): Account[] {
  const own = ownLimitsIn(section, client).map(([, limits]) => limits);
  const ofType = typeAccountsOf(section, type);
  return own.length === 0 ? ofType : [{ ...ownerOf(client), limits: lowestOf(own) }, ...ofType];
}
