/**
 * Decides what a client may do with dead letters, mailboxes and nodes. As with other rights, the grants of one
 * source add up, a denial wins, and every source must allow an action.
 */
import type { Attempt, LetterDetail, LetterSummary } from '../dead-letter.js';
import { AGENT_PREFIX, CAPABILITY_PREFIX } from '../topics/topic.js';
import { isDenial, TopicSet } from './pattern-sets.js';
import { listed, type Rights, type RightsSource } from './rights.js';

/** `topics` are dead letters and mailboxes. `cluster` is everything that belongs to no single topic. */
type AdminArea = 'topics' | 'cluster';
export type AdminAction = 'read' | 'change';

/** `**` alone matches no address. */
export const EVERY_TOPIC: readonly string[] = ['**', `${AGENT_PREFIX}*`, `${CAPABILITY_PREFIX}*`];

/** The topics that an admin is limited to. Plain data, because it travels with a query to other nodes. */
export interface AdminScope {
  /** The name that replaces `${agentId}`. */
  readonly agentId: string;
  /** One list of patterns for each source. A topic must be in all of them. */
  readonly lists: readonly (readonly string[])[];
}

/** Returns a test of whether a topic or a pattern lies wholly inside the scope. No scope means no limit. */
export function insideOf(scope: AdminScope | undefined): (pattern: string) => boolean {
  const sets = scope?.lists.map((list) => new TopicSet(list, scope.agentId)) ?? [];
  return (pattern) => sets.every((set) => set.covers(pattern));
}

/** Whether a source allows the action in the whole cluster. */
export function allowsEverywhere({ grants }: RightsSource, action: AdminAction): boolean {
  return grants.some(({ admin }) => admin === true || (admin === 'read' && action === 'read'));
}

/** The patterns of the topics for which a source allows the action. */
function adminTopics(source: RightsSource, action: AdminAction): string[] {
  return [...(allowsEverywhere(source, action) ? EVERY_TOPIC : []), ...source.list('admin')];
}

/** The topics whose dead letters and mailboxes a source allows to change. */
export function managedTopics(source: RightsSource): TopicSet {
  return new TopicSet(adminTopics(source, 'change'), source.agentId);
}

/** The topics whose dead letters and mailboxes a source allows to see. */
export function watchedTopics(source: RightsSource): TopicSet {
  return new TopicSet(adminTopics(source, 'read'), source.agentId);
}

const DEEDS: Readonly<Record<AdminArea, Readonly<Record<AdminAction, string>>>> = {
  topics: {
    read: 'see dead letters or mailboxes',
    change: 'change dead letters or mailboxes, or delete tasks',
  },
  cluster: {
    read: 'see the state of the whole bus, which needs admin: "read"',
    change: 'manage the whole bus, which needs admin: true',
  },
};

export class AdminRights {
  readonly #rights: Rights;

  constructor(rights: Rights) {
    this.#rights = rights;
  }

  /** Why the client may not act in this area at all, or null if it may. Its `scope` may still limit the topics. */
  refusal(area: AdminArea, action: AdminAction): string | null {
    const { sources } = this.#rights;
    const deed = DEEDS[area][action];
    const source = sources.find((one) =>
      area === 'cluster' ? !allowsEverywhere(one, action) : adminTopics(one, action).every(isDenial),
    );
    return source === undefined ? null : this.#refusal(deed, source);
  }

  /** Why the client may not change the dead letters and mailboxes of this pattern, or null if it may. */
  changeRefusal(pattern: string): string | null {
    const source = this.#rights.sources.find((one) => !managedTopics(one).covers(pattern));
    return source === undefined
      ? this.refusal('topics', 'change')
      : this.#refusal(`change the dead letters or mailboxes of ${pattern}`, source);
  }

  /** The topics of an action that `refusal` allows. Undefined for all topics. */
  scope(action: AdminAction): AdminScope | undefined {
    const { identity, sources } = this.#rights;
    const lists = sources
      .filter((source) => !allowsEverywhere(source, action) || source.list('admin').some(isDenial))
      .map((source) => adminTopics(source, action));
    return lists.length === 0 ? undefined : { agentId: identity.name, lists };
  }

  /**
   * The letter as the client may see it in a list. The reason of a nack counts as content, because the error of
   * a handler often quotes the payload.
   */
  summaryOf(letter: LetterSummary): LetterSummary {
    return this.mayRead(letter.topic) ? letter : { ...letter, reason: '', hidden: true };
  }

  /** The whole letter as the client may see it. */
  detailOf(letter: LetterDetail): LetterDetail {
    if (this.mayRead(letter.topic)) return letter;
    // The visible fields are named, so that a new field stays hidden.
    const { id, kind, cause, mailbox, topic, from, storedAt, diedAt, failures, size, priority } = letter;
    const visible = { id, kind, cause, mailbox, topic, from, storedAt, diedAt, failures, size, priority };
    const blank = { reason: '', headers: {}, messageId: null, key: null, data: null };
    return {
      ...visible,
      ...blank,
      hidden: true,
      attempts: letter.attempts.map(withoutReason),
      lives: letter.lives.map((life) => ({ ...life, attempts: life.attempts.map(withoutReason) })),
    };
  }

  /** Whether the client could have received a message on this topic. */
  mayRead(topic: string): boolean {
    return this.#rights.mayReceive(topic);
  }

  #refusal(deed: string, source: RightsSource): string {
    const { name } = this.#rights.identity;
    const topics = managedTopics(source);
    const granted = [
      ...(allowsEverywhere(source, 'read') && !allowsEverywhere(source, 'change') ? ['admin: "read"'] : []),
      ...(topics.patterns.length > 0 ? [`admin for ${listed(topics)}`] : []),
    ];
    return `${name} may not ${deed}. ${source.title} grants ${granted.join(' and ') || 'no admin right'}.`;
  }
}

function withoutReason(attempt: Attempt): Attempt {
  return { ...attempt, reason: '' };
}
