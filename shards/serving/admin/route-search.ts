/**
 * Finds the receivers of a topic among the sessions and mailboxes of this shard. It reads their patterns, and not
 * the route table, because near misses are among the patterns that do not match.
 */

import { watchedTopics } from '../../../lib/security/admin-rights.js';
import { type RightsSource, sourcesOf, type Viewer } from '../../../lib/security/rights.js';
import { isSubscribable } from '../../../lib/topics/events.js';
import type { MissReason, RouteReport } from '../../../lib/topics/route-report.js';
import {
  AGENT_PREFIX,
  agentAddress,
  capabilityAddress,
  isReserved,
  matches,
  topicProblem,
} from '../../../lib/topics/topic.js';
import type { Strides } from '../../base/queues/chores.js';
import type { Sessions } from '../../live/agents/sessions.js';
import type { MailboxNotice } from '../../live/control/mailbox-notice.js';
import type { Query } from '../../live/control/query.js';
import type { Session } from '../../live/routing/session.js';
import type { MailboxTable } from '../../stored/mailboxes/mailbox-table.js';
import { missReason } from './near-miss.js';
import {
  emptyReport,
  hasReceivers,
  listAgent,
  listGroup,
  listMailbox,
  listNearMiss,
  shorten,
} from './route-reports.js';

/** Many agents share their patterns, so a search remembers its verdict on this many. */
const MAX_REMEMBERED = 4096;

/** Whether a source of rights lets its client address a receiver, or work in its place. */
type Knows = (source: RightsSource) => boolean;

/**
 * Returns the test of whether the viewer may see a receiver's pattern. An admin of the pattern may. Another client
 * must know the receiver, and be free to use every topic of the pattern.
 */
function sightOf(viewer: Viewer | undefined): (pattern: string, knows: Knows) => boolean {
  const sources = sourcesOf(viewer);
  const watched = sources.map(watchedTopics);
  const mayUse = ({ publish, subscribe }: RightsSource, pattern: string): boolean =>
    !isSubscribable(pattern) || publish.covers(pattern) || subscribe.covers(pattern);
  return (pattern, knows) =>
    sources.every((source, i) => watched[i].covers(pattern) || (knows(source) && mayUse(source, pattern)));
}

export function* searchRoute(
  { topic, viewer }: Query<'route'>,
  sessions: Sessions,
  table: MailboxTable,
  { node, slot }: { readonly node: string; readonly slot: number },
): Strides<RouteReport> {
  const report = emptyReport(topic);
  const sees = sightOf(viewer);
  const fits = new Map<string, MissReason | 'match' | null>();

  /** Returns whether the pattern matches and may be shown. Lists it if it nearly matches. */
  const receives = (pattern: string, owner: string, knows: Knows): boolean => {
    let fit = fits.get(pattern);
    if (fit === undefined) {
      fit = matches(pattern, topic) ? 'match' : hasReceivers(report) ? null : missReason(pattern, topic);
      if (fits.size < MAX_REMEMBERED) fits.set(pattern, fit);
    }
    if (fit === 'match') return sees(pattern, knows);
    if (fit !== null && sees(pattern, knows)) listNearMiss(report, { pattern, reason: fit, owner });
    return false;
  };

  for (const session of sessions.all()) {
    yield;
    const { agentId, capabilities } = session.agent;
    const knows: Knows = (source) =>
      source.agentId === agentId || source.allowsSending(agentId, capabilities);
    for (const pattern of patternsOf(session, topic)) {
      if (receives(pattern, agentId, knows)) {
        report.counts.agents++;
        listAgent(report, { agentId, node, pattern, ...(isStream(session) && { stream: true }) });
        break;
      }
      yield;
    }
  }

  for (const ref of table.inSlot(slot)) {
    const { name, kind, pattern } = ref.notice;
    const isCandidate = kind !== 'copy' && ref.isGroup !== isReserved(topic) && table.named(name) === ref;
    if (isCandidate && !ref.home?.isOfBus && receives(pattern, name, knowsMailbox(ref.notice, sessions))) {
      report.counts.mailboxes++;
      listMailbox(report, { name, node, consumers: ref.home?.consumers.size ?? 0 });
      if (ref.isGroup) {
        report.counts.groups++;
        listGroup(report, { group: ownerOf(ref.notice), pattern, mailbox: name });
      }
    }
    yield;
  }

  if (hasReceivers(report)) report.nodes.push(node);
  return shorten(report);
}

function isStream({ sender }: Session): boolean {
  return sender.number === 0;
}

/** The patterns through which a session could get a message on `topic`. */
function* patternsOf(session: Session, topic: string): Generator<string> {
  if (!isReserved(topic)) {
    yield* session.patterns;
    for (const { patterns } of session.replays ?? []) yield* patterns;
  } else if (!topic.startsWith(AGENT_PREFIX)) {
    // A capability may be any text, and one such as `*` must not match as a wildcard.
    yield* session.agent.capabilities.map(capabilityAddress).filter((one) => topicProblem(one) === null);
  } else if (!isStream(session)) yield agentAddress(session.agent.agentId);
}

/** The group, agent or capability that a mailbox belongs to. See `mailboxName`. */
function ownerOf({ name, kind }: MailboxNotice): string {
  return kind === 'group' ? name.split(':')[1].replaceAll('.', ':') : name.slice(kind.length + 1);
}

function knowsMailbox(notice: MailboxNotice, { directory }: Sessions): Knows {
  return (source) => {
    const owner = ownerOf(notice);
    if (notice.kind === 'group') return source.groups.has(owner);
    if (notice.kind === 'capability') return source.sendToCapabilities.has(owner);
    return source.agentId === owner || source.allowsSending(owner, directory.get(owner)?.capabilities ?? []);
  };
}
