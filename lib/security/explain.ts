/** Explains a decision, for `flowbus can`. `Rights` and `AdminRights` decide, and this file finds the patterns. */
import { FlowbusError } from '../errors.js';
import { isEvent } from '../topics/events.js';
import {
  AGENT_PREFIX,
  agentAddress,
  agentIdProblem,
  CAPABILITY_PREFIX,
  isAddress,
  isReserved,
  patternProblem,
  publishProblem,
  REPLY_PREFIX,
  topicProblem,
} from '../topics/topic.js';
import { AdminRights, allowsEverywhere, EVERY_TOPIC, managedTopics } from './admin-rights.js';
import { filterOf, listenRefusal } from './event-rights.js';
import { namePatternProblem } from './grant.js';
import { type Identity, withoutToken } from './identity.js';
import { derivedNameOf, suffixIn } from './names.js';
import { isDenial, NameSet, TopicSet } from './pattern-sets.js';
import type { CapabilityLookup, ListName, Rights, RightsSource } from './rights.js';
import { looksLikeSubject } from './rights-file.js';

const ACTIONS = [
  'publish',
  'subscribe',
  'group',
  'send',
  'capability',
  'quota',
  'resolve',
  'type',
  'admin',
] as const;
export type Action = (typeof ACTIONS)[number];

export interface Question {
  /** An agentId, or a subject such as an e-mail address. */
  readonly agentId: string;
  readonly action: Action;
  /** A topic, a pattern or a name. Empty for the full admin right. */
  readonly subject: string;
  /** The pattern of a group, or null. */
  readonly pattern: string | null;
}

/** The part of one source in a decision. */
export interface Finding {
  readonly source: RightsSource['kind'];
  readonly allows: boolean;
  /** Its entries that bear on the question, such as `publish: orders.**`. */
  readonly rules: readonly string[];
}

interface Decision {
  readonly allowed: boolean;
  /** For a refusal, this is the message that the agent would get. */
  readonly reason: string;
  /** Empty if neither a token nor the file limits the agent. */
  readonly findings: readonly Finding[];
  /** The places of the file's entries that apply. Left out unless one of them goes by subject or by claim. */
  readonly entries?: readonly string[];
}

/** The answer of `/v1/can`. */
export interface Explanation extends Decision {
  /**
   * Where the agent's token came from: its `session`, or it was `given` to the command. It is `not-required` on
   * an open node. If it is `unknown`, the decision is that for a token without the claim.
   */
  readonly token: 'session' | 'given' | 'not-required' | 'unknown';
  /** The `issuedBefore` of the agent's revocation, if it has one. */
  readonly revokedBefore?: number;
  /** The `sub` of a connected agent's token, if that is not its name. */
  readonly tokenSubject?: string;
}

/** The client that a question means, if no token is at hand. A derived name does not tell its subject. */
export function presumedIdentity(agent: string): Identity {
  if (agentIdProblem(agent) !== null) return { ...withoutToken(derivedNameOf(agent)), subject: agent };
  return { ...withoutToken(agent), subject: suffixIn(agent) === null ? agent : undefined };
}

const SUBJECTS: Readonly<Record<Action, readonly [string, (text: string) => string | null]>> = {
  publish: ['a topic', topicProblem],
  subscribe: ['a pattern', patternProblem],
  group: ['the name of a group', agentIdProblem],
  send: [
    `an agentId or ${CAPABILITY_PREFIX}<name>`,
    (text) => (isAddress(text) ? topicProblem(text) : agentIdProblem(text)),
  ],
  capability: ['a capability', namePatternProblem],
  quota: ['the name of a quota', namePatternProblem],
  resolve: ['a capability', namePatternProblem],
  type: ['an agentType', agentIdProblem],
  admin: ['nothing, "read" or a pattern', (text) => (text === '' ? null : patternProblem(text))],
};

/** Checks the words of a question. Throws BAD_OPTION. */
export function questionOf(agentId: string, word: string, subject: string, pattern: string | null): Question {
  const check = (what: string, problem: string | null): void => {
    if (problem !== null) throw new FlowbusError('BAD_OPTION', `${what}: ${problem}.`);
  };
  check('The agent is not valid', looksLikeSubject(agentId) ? null : agentIdProblem(agentId));
  const action = ACTIONS.find((one) => one === word);
  if (action === undefined)
    throw new FlowbusError('BAD_OPTION', `The action must be one of ${ACTIONS.join(', ')}.`);
  const [expected, problemOf] = SUBJECTS[action];
  check(`The action ${action} takes ${expected}`, problemOf(subject));
  if (pattern !== null)
    check(
      'The last word is not valid',
      action === 'group' ? patternProblem(pattern) : 'only a group has a pattern',
    );
  return { agentId, action, subject, pattern };
}

export function explain(rights: Rights, question: Question, directory: CapabilityLookup): Decision {
  const { deed, refusal, allows, rules } = inquiryOf(rights, question, directory);
  const reason = rights.admissionRefusal() ?? refusal;
  const entries = rights.entries.map(({ place }) => place);
  return {
    ...(entries.some((place) => /^(?:subjects|claims)\./.test(place)) && { entries }),
    allowed: reason === null,
    reason: reason ?? `${rights.identity.name} may ${deed}.`,
    findings: rights.sources.map((source) => ({
      source: source.kind,
      allows: allows(source),
      rules: [...new Set(rules(source))],
    })),
  };
}

/** One action: its decision, and how to find the part of a source in it. */
interface Inquiry {
  /** The words after "may". */
  readonly deed: string;
  readonly refusal: string | null;
  allows(source: RightsSource): boolean;
  rules(source: RightsSource): string[];
}

function inquiryOf(
  rights: Rights,
  { action, subject, pattern }: Question,
  directory: CapabilityLookup,
): Inquiry {
  switch (action) {
    case 'publish':
      return publishing(rights, subject, directory);
    case 'send':
      return publishing(rights, isAddress(subject) ? subject : agentAddress(subject), directory);
    case 'subscribe':
      return subscribing(rights, subject);
    case 'group': {
      const reading = pattern === null ? null : subscribing(rights, pattern);
      return {
        deed: `work for the group ${subject}${pattern === null ? ', on patterns that it may subscribe to' : ` on ${pattern}`}`,
        refusal: rights.groupRefusal(subject) ?? reading?.refusal ?? null,
        allows: (source) => source.groups.has(subject) && (reading?.allows(source) ?? true),
        rules(source) {
          const ofGroup = nameRules(source, 'groups', [subject]);
          // A refusal must not cite the half that allows.
          if (reading === null || !source.groups.has(subject)) return ofGroup;
          return reading.allows(source) ? [...ofGroup, ...reading.rules(source)] : reading.rules(source);
        },
      };
    }
    case 'capability':
      return {
        deed: `claim the capability ${subject}`,
        refusal: rights.capabilityRefusal(subject),
        allows: (source) => source.capabilities.has(subject),
        rules: (source) => nameRules(source, 'capabilities', [subject]),
      };
    case 'quota':
      return {
        deed: `use the quota ${subject}`,
        refusal: rights.quotaRefusal(subject),
        allows: (source) => source.quotas.has(subject),
        rules: (source) => nameRules(source, 'quotas', [subject]),
      };
    case 'resolve':
      return {
        deed: `resolve the promises of ${subject}`,
        refusal: rights.resolveRefusal(subject),
        allows: (source) => source.resolve.has(subject),
        rules: (source) => nameRules(source, 'resolve', [subject]),
      };
    case 'type':
      return {
        deed: `have the agentType ${subject}`,
        refusal: rights.recordRefusal({ agentType: subject, capabilities: [] }),
        allows: ({ grants }) => grants.every(({ type = subject }) => type === subject),
        rules: ({ grants }) => grants.flatMap(({ type }) => (type === undefined ? [] : `type: ${type}`)),
      };
    case 'admin':
      return administering(new AdminRights(rights), subject);
  }
}

function publishing(rights: Rights, topic: string, directory: CapabilityLookup): Inquiry {
  const refusal = publishProblem(topic)?.message ?? rights.publishRefusal(topic, directory);
  if (topic.startsWith(AGENT_PREFIX)) {
    const id = topic.slice(AGENT_PREFIX.length);
    const capabilities = directory.get(id)?.capabilities ?? [];
    return {
      deed: `send to the agent ${id}`,
      refusal,
      allows: (source) => source.allowsSending(id, capabilities),
      rules: (source) => [
        ...nameRules(source, 'send.agents', [id]),
        ...nameRules(source, 'send.capabilities', capabilities),
      ],
    };
  }
  if (topic.startsWith(CAPABILITY_PREFIX)) {
    const capability = topic.slice(CAPABILITY_PREFIX.length);
    return {
      deed: `send to the capability ${capability}`,
      refusal,
      allows: (source) => source.sendToCapabilities.has(capability),
      rules: (source) => nameRules(source, 'send.capabilities', [capability]),
    };
  }
  if (topic.startsWith(REPLY_PREFIX))
    throw new FlowbusError(
      'BAD_OPTION',
      'A reply needs no right. An agent may answer each request that it gets.',
    );
  return {
    deed: `publish on ${topic}`,
    refusal,
    allows: (source) => source.publish.has(topic),
    rules: (source) => topicRules(source, 'publish', topic),
  };
}

function subscribing(rights: Rights, pattern: string): Inquiry {
  if (isEvent(pattern))
    return {
      deed: `subscribe to ${pattern}`,
      refusal: listenRefusal(rights, pattern),
      allows: (source) => filterOf(source)(pattern),
      rules: ({ grants }) => grants.flatMap(({ admin }) => (admin ? `admin: ${admin}` : [])),
    };
  return {
    deed: `subscribe to ${pattern}`,
    refusal: isReserved(pattern)
      ? 'Topics that begin with "_" are reserved.'
      : rights.subscribeRefusal(pattern),
    allows: (source) => source.subscribe.covers(pattern),
    rules: (source) => topicRules(source, 'subscribe', pattern),
  };
}

function administering(admin: AdminRights, subject: string): Inquiry {
  const levels = ({ grants }: RightsSource): string[] =>
    grants.flatMap(({ admin: level }) => (level === true || level === 'read' ? `admin: ${level}` : []));
  if (subject === '' || subject === 'read') {
    const action = subject === '' ? 'change' : 'read';
    return {
      deed: action === 'read' ? 'see the state of the whole bus' : 'manage the whole bus',
      refusal: admin.refusal('cluster', action),
      allows: (source) => allowsEverywhere(source, action),
      rules: levels,
    };
  }
  return {
    deed: `change the dead letters and mailboxes of ${subject}`,
    refusal: admin.changeRefusal(subject),
    allows: (source) => managedTopics(source).covers(subject),
    rules: (source) => [...levels(source), ...topicRules(source, 'admin', subject)],
  };
}

/** A pattern bears on a subject if, written as a denial, it would refuse that subject. */
function asDenial(pattern: string): string {
  return isDenial(pattern) ? pattern : `!${pattern}`;
}

function topicRules(source: RightsSource, list: ListName, subject: string): string[] {
  if (isReserved(subject) && !isAddress(subject)) return [];
  return source
    .list(list)
    .filter((pattern) => !new TopicSet([...EVERY_TOPIC, asDenial(pattern)], source.agentId).covers(subject))
    .map((pattern) => `${list}: ${pattern}`);
}

function nameRules(source: RightsSource, list: ListName, names: readonly string[]): string[] {
  return source
    .list(list)
    .filter((pattern) => names.some((name) => new NameSet([asDenial(pattern)], source.agentId).denies(name)))
    .map((pattern) => `${list}: ${pattern}`);
}
