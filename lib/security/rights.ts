/**
 * Decides what one client may do. With tokens, it may do only what its token or the rights file grants, and where
 * both grant it rights, only what both grant.
 *
 * A method that ends in `Refusal` returns the reason as text, or null if the action is allowed.
 */
import { AGENT_PREFIX, agentAddress, CAPABILITY_PREFIX } from '../topics/topic.js';
import type { Grant } from './grant.js';
import type { Identity } from './identity.js';
import { AgentSet, NameSet, TopicSet } from './pattern-sets.js';
import { type Entry, entriesIn, type RightsFile } from './rights-file.js';

/** Part of the directory. */
export interface CapabilityLookup {
  get(agentId: string): { readonly capabilities: readonly string[] } | null;
}

/** The most patterns that a refusal lists. */
const MAX_LISTED = 12;

/** The lists of a grant, by the names that users write. */
const LISTS = {
  publish: ({ publish }) => publish,
  subscribe: ({ subscribe }) => subscribe,
  groups: ({ groups }) => groups,
  capabilities: ({ capabilities }) => capabilities,
  quotas: ({ quotas }) => quotas,
  resolve: ({ resolve }) => resolve,
  'send.agents': ({ send }) => send?.agents,
  'send.capabilities': ({ send }) => send?.capabilities,
  admin: ({ admin }) => (typeof admin === 'object' ? admin : undefined),
} satisfies Record<string, (grant: Grant) => readonly string[] | undefined>;
export type ListName = keyof typeof LISTS;

/** The rights that the token or the file gives to one agent. Its grants add up, and a denial in any of them wins. */
export class RightsSource {
  readonly kind: 'token' | 'file';
  readonly grants: readonly Grant[];
  readonly agentId: string;
  readonly publish: TopicSet;
  readonly subscribe: TopicSet;
  readonly groups: NameSet;
  readonly capabilities: NameSet;
  readonly quotas: NameSet;
  readonly resolve: NameSet;
  readonly sendToAgents: NameSet;
  readonly sendToCapabilities: NameSet;

  constructor(kind: RightsSource['kind'], grants: readonly Grant[], agentId: string) {
    this.kind = kind;
    this.grants = grants;
    this.agentId = agentId;
    this.publish = new TopicSet(this.list('publish'), agentId);
    this.subscribe = new TopicSet(this.list('subscribe'), agentId);
    this.groups = new NameSet(this.list('groups'), agentId);
    this.capabilities = new NameSet(this.list('capabilities'), agentId);
    this.quotas = new NameSet(this.list('quotas'), agentId);
    this.resolve = new NameSet(this.list('resolve'), agentId);
    this.sendToAgents = new AgentSet(this.list('send.agents'), agentId);
    this.sendToCapabilities = new NameSet(this.list('send.capabilities'), agentId);
  }

  /** How a refusal names this source. */
  get title(): string {
    return this.kind === 'token' ? 'Its token' : 'The rights file';
  }

  /** The patterns of one list in all grants, as they were written. */
  list(name: ListName): string[] {
    return this.grants.flatMap((grant) => LISTS[name](grant) ?? []);
  }

  /** Whether it allows writing to the agent `id`, which has these capabilities. */
  allowsSending(id: string, capabilities: readonly string[]): boolean {
    const { sendToAgents: agents, sendToCapabilities: able } = this;
    if (agents.denies(id) || capabilities.some((one) => able.denies(one))) return false;
    return agents.has(id) || capabilities.some((one) => able.has(one));
  }
}

/** Whether a token only gives its agent a type or a rate, and leaves the rights to the file. */
function leavesRightsToFile({ type, rate, ...rights }: Grant): boolean {
  return (type ?? rate) !== undefined && Object.values(rights).every((right) => right === undefined);
}

/** Files begin with `'*': {}` to keep strangers out, so that entry must not let them in. */
function admits({ place, grant }: Entry): boolean {
  return (
    !/^(?:agents|subjects)\.\*$/.test(place) || Object.values(grant).some((right) => right !== undefined)
  );
}

/** Whether a client could get a message on this topic, which may be the address of an agent or a capability. */
export function mayReceive(name: string, sources: readonly RightsSource[], topic: string): boolean {
  if (topic === agentAddress(name) || sources.every(({ subscribe }) => subscribe.covers(topic))) return true;
  const capability = topic.slice(CAPABILITY_PREFIX.length);
  return (
    topic.startsWith(CAPABILITY_PREFIX) && sources.every(({ capabilities }) => capabilities.has(capability))
  );
}

/** The rights of a client, as plain data: the grants of its token, and those of the rights file. */
export interface Viewer {
  readonly agentId: string;
  readonly sources: readonly (readonly Grant[])[];
}

export function sourcesOf(viewer: Viewer | undefined): RightsSource[] {
  return viewer?.sources.map((grants) => new RightsSource('token', grants, viewer.agentId)) ?? [];
}

export class Rights {
  readonly identity: Identity;
  /** Empty only on a node without tokens, if no entry limits the client. */
  readonly sources: readonly RightsSource[];
  /** The entries of the rights file that apply. */
  readonly entries: readonly Entry[];
  /** The fixed agentType, or null if the agent may choose. */
  readonly type: string | null;
  /** The most messages a second. Infinity without a limit. */
  readonly rate: number;
  readonly #needsTokens: boolean;
  readonly #grants: readonly Grant[];

  constructor(identity: Identity, file: RightsFile, needsTokens = true) {
    const { name, grant } = identity;
    this.entries = entriesIn(file, identity, grant?.type);
    const filed = this.entries.map((entry) => entry.grant);
    const sources: RightsSource[] = [];
    if (grant !== null && !(leavesRightsToFile(grant) && filed.length > 0))
      sources.push(new RightsSource('token', [grant], name));
    if (filed.length > 0 || (grant === null && needsTokens))
      sources.push(new RightsSource('file', filed, name));
    this.identity = identity;
    this.sources = sources;
    this.#needsTokens = needsTokens;
    this.#grants = grant === null ? filed : [grant, ...filed];
    this.type = this.#grants.find(({ type }) => type !== undefined)?.type ?? null;
    this.rate = Math.min(...this.#grants.map(({ rate }) => rate ?? Number.POSITIVE_INFINITY));
  }

  /** A token is refused unless it has rights, or an entry matches. Its holder then learns the cause at once. */
  admissionRefusal(): string | null {
    const { grant, name, subject = name } = this.identity;
    if (!this.#needsTokens || grant !== null || this.entries.some(admits)) return null;
    return `Nothing grants rights to the subject ${JSON.stringify(subject)}. Give it a token with rights, or an entry in the rights file.`;
  }

  mayReceive(topic: string): boolean {
    return mayReceive(this.identity.name, this.sources, topic);
  }

  /**
   * `topic` may be the address of an agent or a capability. A reply address is refused if anything limits the
   * client: only the connection that got a request knows of it.
   */
  publishRefusal(topic: string, directory: CapabilityLookup): string | null {
    if (topic.startsWith(AGENT_PREFIX)) {
      const id = topic.slice(AGENT_PREFIX.length);
      const capabilities = directory.get(id)?.capabilities ?? [];
      const source = this.sources.find((one) => !one.allowsSending(id, capabilities));
      if (source === undefined) return null;
      const { sendToAgents: agents, sendToCapabilities: able } = source;
      return this.#refusal(
        `send to the agent ${id}`,
        source,
        `agents: ${listed(agents)}; capabilities: ${listed(able)}`,
        'send.agents',
      );
    }
    if (topic.startsWith(CAPABILITY_PREFIX)) {
      const capability = topic.slice(CAPABILITY_PREFIX.length);
      return this.#lacking('sendToCapabilities', capability, 'send to the capability');
    }
    return this.#lacking('publish', topic, 'publish on');
  }

  /** A pattern is refused unless the client may read every topic that it matches. */
  subscribeRefusal(pattern: string): string | null {
    const source = this.sources.find(({ subscribe }) => !subscribe.covers(pattern));
    return source === undefined
      ? null
      : this.#refusal(`subscribe to ${pattern}`, source, listed(source.subscribe), 'subscribe');
  }

  groupRefusal(group: string): string | null {
    return this.#lacking('groups', group, 'work for the group');
  }

  capabilityRefusal(capability: string): string | null {
    return this.#lacking('capabilities', capability, 'claim the capability');
  }

  quotaRefusal(quota: string): string | null {
    return this.#lacking('quotas', quota, 'use the quota');
  }

  /** `target` is a capability, or the address of an agent. */
  resolveRefusal(target: string): string | null {
    return this.#lacking('resolve', target, 'resolve the promises of');
  }

  /** Checks the agent's record in the directory. */
  recordRefusal(record: { agentType: string; capabilities: readonly string[] }): string | null {
    const fixed = this.#grants.find(({ type }) => type !== undefined && type !== record.agentType)?.type;
    if (fixed !== undefined)
      return `${this.identity.name} may not have the agentType ${record.agentType}. Its type is fixed as ${fixed}.`;
    for (const capability of record.capabilities) {
      const refusal = this.capabilityRefusal(capability);
      if (refusal !== null) return refusal;
    }
    return null;
  }

  #lacking(
    right: 'publish' | 'groups' | 'capabilities' | 'quotas' | 'resolve' | 'sendToCapabilities',
    text: string,
    action: string,
  ): string | null {
    const source = this.sources.find((one) => !one[right].has(text));
    const list = right === 'sendToCapabilities' ? 'send.capabilities' : right;
    return source === undefined
      ? null
      : this.#refusal(`${action} ${text}`, source, listed(source[right]), list);
  }

  #refusal(action: string, { title }: RightsSource, permitted: string, right: ListName): string {
    return `${this.identity.name} may not ${action}. ${title} permits ${permitted}. The missing right is ${right}.`;
  }
}

/** Lists the patterns of a set for a refusal. */
export function listed({ patterns }: NameSet | TopicSet): string {
  if (patterns.length === 0) return 'none';
  const more = patterns.length - MAX_LISTED;
  return patterns.slice(0, MAX_LISTED).join(', ') + (more > 0 ? ` and ${more} more` : '');
}
