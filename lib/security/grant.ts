/** A grant lists an agent's rights. It is the claim `flowbus` of a token, or an entry of the rights file. */
import {
  AGENT_PREFIX,
  agentIdProblem,
  CAPABILITY_PREFIX,
  HTTP_SENDER,
  isAddress,
  isReserved,
  patternProblem,
  wildcardWarning,
} from '../topics/topic.js';
import { QUOTA_NAME } from '../wire/quota.js';
import { isDenial, OWN_NAME } from './pattern-sets.js';

/** Each list holds patterns. A missing list grants nothing. */
export interface Grant {
  readonly publish?: readonly string[];
  readonly subscribe?: readonly string[];
  /** The groups that the agent may work for. It also needs the right to subscribe to their patterns. */
  readonly groups?: readonly string[];
  /** The agents that it may write to, by name or by a capability that they have. */
  readonly send?: { readonly agents?: readonly string[]; readonly capabilities?: readonly string[] };
  /** The capabilities that it may claim. */
  readonly capabilities?: readonly string[];
  /** The quotas that it may use, and so also lower and pause. */
  readonly quotas?: readonly string[];
  /** The capabilities whose promises it may resolve. `_agent.<name>` stands for an agent's. */
  readonly resolve?: readonly string[];
  /** Its only possible agentType. */
  readonly type?: string;
  /** True for everything, `read` for looking only, or the topics whose mailboxes and letters it manages. */
  readonly admin?: boolean | 'read' | readonly string[];
  /** Messages a second. */
  readonly rate?: number;
}

/** A mistake in a grant. The message names its place, such as `send.agents`. */
export class GrantError extends Error {}

export const GRANT_FIELDS = [
  'publish',
  'subscribe',
  'groups',
  'send',
  'capabilities',
  'quotas',
  'resolve',
  'type',
  'admin',
  'rate',
];
const SEND_FIELDS = ['agents', 'capabilities'];
const MAX_PATTERNS = 256;
const MAX_NAME_PATTERN = 128;
const MAX_RATE = 1e9;

/** A value as an error quotes it. */
export function shown(value: unknown): string {
  const text = JSON.stringify(value) ?? String(value);
  return text.length > 80 ? `${text.slice(0, 80)}…` : text;
}

/** Returns `value` as an object that has only the fields in `known`. Throws GrantError. */
export function fieldsOf(value: unknown, place: string, known: readonly string[]): Record<string, unknown> {
  if (typeof value !== 'object' || value === null || Array.isArray(value))
    throw new GrantError(`${place} must be an object with some of the fields ${known.join(', ')}`);
  const unknown = Object.keys(value).find((name) => !known.includes(name));
  if (unknown !== undefined)
    throw new GrantError(`${place} has the unknown field ${shown(unknown)}; it may have ${known.join(', ')}`);
  return value as Record<string, unknown>;
}

type PatternCheck = (pattern: string) => string | null;

/** Why `pattern` cannot stand for names, or null if it can. */
export function namePatternProblem(pattern: string): string | null {
  if (pattern === '') return 'the pattern is empty';
  if (pattern.length > MAX_NAME_PATTERN) return `the pattern is longer than ${MAX_NAME_PATTERN} characters`;
  return /\p{Cc}/u.test(pattern) ? 'the pattern has a control character' : null;
}

function topicPatternProblem(pattern: string): string | null {
  if (isAddress(pattern)) return namePatternProblem(pattern);
  return isReserved(pattern) ? 'topics that begin with "_" are reserved' : patternProblem(pattern);
}

function publishPatternProblem(pattern: string): string | null {
  return isAddress(pattern)
    ? 'the right to write to an address is called send'
    : topicPatternProblem(pattern);
}

/** Why no agent or group can have a name that fits `pattern`, or null if one can. */
export function unmatchedName(pattern: string): string | null {
  // The shortest name that fits may be empty or reserved, while one with a letter more is not.
  const shortest = pattern.replaceAll('*', '');
  if (shortest === HTTP_SENDER || agentIdProblem(shortest) === null) return null;
  if (pattern.startsWith(AGENT_PREFIX)) return `write the name without ${AGENT_PREFIX}`;
  if (pattern.includes('.')) return 'no name has a dot, so write "*" for it';
  const problem = agentIdProblem(pattern.replace('*', 'a').replaceAll('*', ''));
  return problem && `no name can match it, because ${problem}`;
}

function unmatchedCapability(pattern: string): string | null {
  if (pattern.startsWith(CAPABILITY_PREFIX)) return `write the capability without ${CAPABILITY_PREFIX}`;
  return /^\s|,\s|\s$/.test(pattern) ? 'it has a stray space; give each pattern as an item of a list' : null;
}

function unmatchedQuota(pattern: string): string | null {
  const samples = [pattern, pattern.replace('*', 'a')].map((one) => one.replaceAll('*', ''));
  return samples.some((name) => QUOTA_NAME.test(name)) ? null : 'no quota can have such a name';
}

function unmatchedTopic(pattern: string): string | null {
  if (pattern.startsWith(AGENT_PREFIX)) {
    // `**` may stand for no level.
    const levels = pattern.slice(AGENT_PREFIX.length).split('.');
    return unmatchedName(levels.filter((level) => level !== '**').join('.') || '*');
  }
  const warning = wildcardWarning(pattern);
  return warning && `">", "#" and "+" are no wildcards; write "!${warning.instead}"`;
}

/** The checks for one kind of list. */
interface ListKind {
  readonly pattern: PatternCheck;
  /** Refuses a denial that matches nothing, because it would allow what it was meant to forbid. */
  readonly denial: PatternCheck;
}

const TOPICS: ListKind = { pattern: topicPatternProblem, denial: unmatchedTopic };
const PUBLISHED_TOPICS: ListKind = { pattern: publishPatternProblem, denial: unmatchedTopic };
const NAMES: ListKind = { pattern: namePatternProblem, denial: unmatchedName };
const QUOTAS: ListKind = { pattern: namePatternProblem, denial: unmatchedQuota };
const CAPABILITIES: ListKind = { pattern: namePatternProblem, denial: unmatchedCapability };

/** A single pattern may stand without a list. */
function listOf(value: unknown, place: string, kind: ListKind): string[] | undefined {
  if (value === undefined) return undefined;
  const list = typeof value === 'string' ? [value] : value;
  if (!Array.isArray(list) || list.length > MAX_PATTERNS || list.some((one) => typeof one !== 'string'))
    throw new GrantError(`${place} must be a list of at most ${MAX_PATTERNS} patterns, not ${shown(value)}`);
  for (const pattern of list as string[]) {
    const sample = pattern.replace(/^!/, '').replaceAll(OWN_NAME, 'a');
    const problem = /\$(?:\{|agentId)/i.test(sample)
      ? `only ${OWN_NAME} is replaced`
      : (kind.pattern(sample) ?? (isDenial(pattern) ? kind.denial(sample) : null));
    if (problem !== null)
      throw new GrantError(`${place} has the invalid pattern ${shown(pattern)}: ${problem}`);
  }
  return list;
}

function sendOf(value: unknown, place: string): Grant['send'] {
  if (value === undefined) return undefined;
  const { agents, capabilities } = fieldsOf(value, place, SEND_FIELDS);
  return {
    agents: listOf(agents, `${place}.agents`, NAMES),
    capabilities: listOf(capabilities, `${place}.capabilities`, CAPABILITIES),
  };
}

function typeOf(value: unknown, place: string): string | undefined {
  if (value === undefined) return undefined;
  const problem = typeof value === 'string' ? agentIdProblem(value) : 'it is not text';
  if (problem !== null) throw new GrantError(`${place} cannot be an agentType: ${problem}`);
  return value as string;
}

function adminOf(value: unknown, place: string): Grant['admin'] {
  if (value === undefined || typeof value === 'boolean' || value === 'read') return value;
  // A single text is refused here, or a mistyped "read" would become a pattern.
  if (Array.isArray(value)) return listOf(value, place, TOPICS);
  throw new GrantError(`${place} must be true, "read" or a list of patterns, not ${shown(value)}`);
}

/** Reads `500` or `500/s`. Throws GrantError. */
export function rateOf(value: unknown, place: string): number | undefined {
  if (value === undefined) return undefined;
  const rate = typeof value === 'string' ? Number(/^(\d+(?:\.\d+)?)(?:\/s)?$/.exec(value)?.[1]) : value;
  if (typeof rate === 'number' && rate > 0 && rate <= MAX_RATE) return rate;
  throw new GrantError(`${place} must be a number of messages a second above 0, not ${shown(value)}`);
}

/** Checks an untrusted grant. `place` is its name in an error. Throws GrantError. */
export function parseGrant(value: unknown, place: string): Grant {
  const given = fieldsOf(value, place, GRANT_FIELDS);
  return {
    publish: listOf(given.publish, `${place}.publish`, PUBLISHED_TOPICS),
    subscribe: listOf(given.subscribe, `${place}.subscribe`, TOPICS),
    groups: listOf(given.groups, `${place}.groups`, NAMES),
    send: sendOf(given.send, `${place}.send`),
    capabilities: listOf(given.capabilities, `${place}.capabilities`, CAPABILITIES),
    quotas: listOf(given.quotas, `${place}.quotas`, QUOTAS),
    resolve: listOf(given.resolve, `${place}.resolve`, CAPABILITIES),
    type: typeOf(given.type, `${place}.type`),
    admin: adminOf(given.admin, `${place}.admin`),
    rate: rateOf(given.rate, `${place}.rate`),
  };
}
