/** Adds up the reports of several shards or nodes about one topic, and keeps a report within its bounds. */

import {
  MAX_NEAR_MISSES,
  MAX_RECEIVERS,
  MISS_REASONS,
  type NearMiss,
  type RoutedAgent,
  type RoutedGroup,
  type RoutedMailbox,
  type RouteReport,
} from '../../../lib/topics/route-report.js';
import { partition } from '../../base/queues/partition.js';
import { PAGE_BYTES } from './page-writer.js';

export function emptyReport(topic: string): RouteReport {
  const counts = { agents: 0, groups: 0, mailboxes: 0 };
  return { topic, agents: [], groups: [], mailboxes: [], counts, nodes: [], nearMisses: [], missing: [] };
}

/** Keeps `list` sorted by key, and drops the entries beyond `most`. */
function insert<T>(list: T[], item: T, keyOf: (item: T) => string, most = MAX_RECEIVERS): void {
  const key = keyOf(item);
  const at = partition(list.length, (i) => keyOf(list[i]) <= key);
  list.splice(at, 0, item);
  if (list.length > most) list.pop();
}

export function listAgent({ agents }: RouteReport, agent: RoutedAgent): void {
  insert(agents, agent, ({ agentId }) => agentId);
}

export function listGroup({ groups }: RouteReport, group: RoutedGroup): void {
  insert(groups, group, ({ mailbox }) => mailbox);
}

export function listMailbox({ mailboxes }: RouteReport, mailbox: RoutedMailbox): void {
  insert(mailboxes, mailbox, ({ name }) => name);
}

/** Lists each pattern once. */
export function listNearMiss({ nearMisses }: RouteReport, miss: NearMiss): void {
  if (nearMisses.some(({ pattern }) => pattern === miss.pattern)) return;
  insert(nearMisses, miss, ({ reason, pattern }) => MISS_REASONS.indexOf(reason) + pattern, MAX_NEAR_MISSES);
}

export function hasReceivers({ counts }: RouteReport): boolean {
  return counts.agents + counts.mailboxes > 0;
}

/** `silent` names the sources that gave no report. */
export function mergeReports(
  topic: string,
  parts: readonly RouteReport[],
  silent: readonly string[],
): RouteReport {
  const sum = emptyReport(topic);
  const agentIds = new Set<string>();
  for (const part of parts) {
    // Both shards of a handover report its agent. Either one alone could miss it, as they search at different times.
    for (const agent of part.agents) {
      if (agent.stream !== true && agentIds.has(agent.agentId)) sum.counts.agents--;
      else listAgent(sum, agent);
      agentIds.add(agent.agentId);
    }
    for (const group of part.groups) listGroup(sum, group);
    for (const mailbox of part.mailboxes) listMailbox(sum, mailbox);
    for (const miss of part.nearMisses) listNearMiss(sum, miss);
    for (const kind of ['agents', 'groups', 'mailboxes'] as const) sum.counts[kind] += part.counts[kind];
  }
  if (hasReceivers(sum)) sum.nearMisses = [];
  sum.nodes = [...new Set(parts.flatMap(({ nodes }) => nodes))].sort();
  sum.missing = [...silent, ...parts.flatMap(({ missing }) => missing)];
  return shorten(sum);
}

/** Halves the lists of `report` until its JSON fits into `bytes`. */
export function shorten(report: RouteReport, bytes = PAGE_BYTES): RouteReport {
  const lists = [report.agents, report.groups, report.mailboxes, report.nearMisses];
  for (let most = MAX_RECEIVERS; most > 0 && Buffer.byteLength(JSON.stringify(report)) > bytes;) {
    most >>= 1;
    for (const list of lists) list.splice(most);
  }
  return report;
}
