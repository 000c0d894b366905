/** Decides who may hear the events of the bus. That takes an admin's right to read their target. */
import { hasAddress, isEvent, targetOfEvent } from '../topics/events.js';
import { agentAddress, capabilityAddress } from '../topics/topic.js';
import { allowsEverywhere, watchedTopics } from './admin-rights.js';
import { isDenial } from './pattern-sets.js';
import type { Rights, RightsSource } from './rights.js';

/**
 * Returns a test for the topic or pattern of events. Any admin may use a pattern for several targets, because no
 * pattern could express a right such as `_agent.red-*`. So each event must pass the test too.
 */
export function eventFilter(rights: Rights): (pattern: string) => boolean {
  const filters = rights.sources.map(filterOf);
  return (pattern) => filters.every((allows) => allows(pattern));
}

/** Like `eventFilter`, for the token or the rights file alone. */
export function filterOf(source: RightsSource): (pattern: string) => boolean {
  const watched = watchedTopics(source);
  const readsCluster = allowsEverywhere(source, 'read');
  return (pattern) => {
    const target = targetOfEvent(pattern);
    if (target === null) return watched.patterns.length > 0;
    const { kind, name } = target;
    if (!hasAddress(kind)) return readsCluster;
    // A name that did not fit into the topic may be a denied one.
    if (name === '') return readsCluster && !watched.patterns.some(isDenial);
    return watched.has(kind === 'agent' ? agentAddress(name) : capabilityAddress(name));
  };
}

/** Like `Rights.subscribeRefusal`, for a pattern that may be one of events. */
export function listenRefusal(rights: Rights, pattern: string): string | null {
  if (!isEvent(pattern)) return rights.subscribeRefusal(pattern);
  if (eventFilter(rights)(pattern)) return null;
  return `${rights.identity.name} may not subscribe to ${pattern}. Grant admin: "read", or admin for the target, such as _capability.ocr.`;
}
