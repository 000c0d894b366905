/** The findings about how the nodes are set up: their settings, rights, addresses, certificates, clocks and zones. */
import type { ClusterNode } from '../mesh.js';
import { rightsOfCluster } from '../security/cluster-rights.js';
import { LOOPBACK, parseAddress } from '../wire/addresses.js';
import { type Finding, REFUSES, type Rows } from './finding.js';
import { isDown } from './findings-of-work.js';
import { counted, showDuration } from './format.js';

/** A certificate is overdue in the last sixth of its life, but at most 14 days before its end. */
const OVERDUE_FRACTION = 1 / 6;
const OVERDUE_AT_MOST = 14 * 86_400_000;
/** Tokens allow for clocks that differ by this much (ms). */
const CLOCK_TOLERANCE = 5000;
/** A home, a copy and a witness. */
export const NODES_FOR_FAILOVER = 3;

/** The names of the nodes that have each value. A node without a value is left out. */
function nodesBy(rows: Rows, pick: (row: ClusterNode) => string | undefined): Map<string, string[]> {
  const groups = new Map<string, string[]>();
  for (const row of rows) {
    const value = pick(row);
    if (value !== undefined) groups.set(value, [...(groups.get(value) ?? []), row.node].sort());
  }
  return groups;
}

/** Null if all nodes with a data directory have the same `replicas`. */
export function differenceOfReplicas(
  rows: readonly Pick<ClusterNode, 'node' | 'journal' | 'replicas'>[],
): Finding | null {
  const nodes = rows.flatMap(({ node, journal, replicas }) => (journal && replicas === 1 ? node : [])).sort();
  if (nodes.length === 0 || !rows.some(({ replicas }) => replicas === 2)) return null;
  const message =
    `The setting replicas is 1 on ${nodes.join(', ')}, and 2 on other nodes. Mailboxes on a node with 1 have no copy, ` +
    'and no new mailbox gets a witness. Give all nodes the same replicas, and restart those that change.';
  return { event: 'replicas-differ', nodes, message };
}

/** Only the nodes that report a setting are compared, so releases may report different ones. */
export function* differencesOfSettings(rows: Rows): Generator<Finding> {
  for (const setting of new Set(rows.flatMap(({ setup }) => Object.keys(setup?.settings ?? {})))) {
    const groups = [...nodesBy(rows, ({ setup }) => setup?.settings[setting])];
    if (groups.length < 2) continue;
    const values = groups.map(([value, nodes]) => `${value} on ${nodes.join(', ')}`).join('; ');
    const message = `The setting ${setting} differs: ${values}. Give all nodes the same ${setting}.`;
    yield { event: 'settings-differ', nodes: groups.flatMap(([, nodes]) => nodes).sort(), setting, message };
  }
}

export function* faultsOfSetup({ node, setup }: ClusterNode, now: number): Generator<Finding> {
  for (const { setting, message } of setup?.contradictions ?? []) {
    const event = setting === 'announce' ? 'announce-unusable' : 'settings-contradict';
    yield { event, nodes: [node], setting, message: `On ${node}, ${message}.` };
  }
  if (setup?.certificate === undefined) return;
  const { start, end } = setup.certificate;
  if (end - now >= Math.min(OVERDUE_AT_MOST, (end - start) * OVERDUE_FRACTION)) return;
  const when = end > now ? `ends in ${showDuration(end - now)}` : 'has ended';
  const message = `The certificate of ${node}, or one in its chain, ${when}. Renew it: the node reads its files again by itself.`;
  yield { event: 'certificate-ends', nodes: [node], ...(end <= now && REFUSES), message };
}

/** Judges the addresses by their text. Only `flowbus cluster check` also connects to them. */
export function* unusableAddresses(rows: Rows): Generator<Finding> {
  const urls = new Map(rows.map((row) => [row, parseAddress(row.announce ?? '')]));
  const known = [...urls.values()].filter((url) => url !== null);
  // A cluster without any announced address is fine: its agents have all URLs, or a load balancer.
  if (known.length === 0) return;
  const isSpread =
    nodesBy(rows, ({ machine }) => machine).size > 1 ||
    known.some(({ hostname }) => !LOOPBACK.test(hostname));
  const faultOf = (url: URL | null): string | undefined => {
    if (url === null) return 'no address, although other nodes do, so agents cannot learn of it';
    if (url.hostname === '0.0.0.0' || url.hostname === '[::]') return `${url.origin}, which names no machine`;
    if (isSpread && LOOPBACK.test(url.hostname)) return `${url.origin}, which other machines cannot reach`;
    if (known.some((other) => other !== url && other.href === url.href))
      return `${url.origin}, as another node does`;
    if (url.protocol === 'ws:' && known.some(({ protocol }) => protocol === 'wss:'))
      return `${url.origin}, which the agents that use TLS on other nodes ignore`;
    return undefined;
  };
  for (const [{ node, version }, url] of urls) {
    // A node without a link has reported nothing, not even its version.
    const fault = version === undefined ? undefined : faultOf(url);
    if (fault === undefined) continue;
    const message = `${node} announces ${fault}. Set announce to a URL at which agents reach this very node.`;
    yield { event: 'announce-unusable', nodes: [node], setting: 'announce', message };
  }
}

/** The middle clock counts as right, because the node that was asked may be the wrong one. */
export function wrongClocks(rows: Rows): Finding[] {
  const clocks = rows
    .flatMap(({ node, clockAhead }, i) =>
      i > 0 && clockAhead === undefined ? [] : { node, ahead: clockAhead ?? 0 },
    )
    .sort((a, b) => a.ahead - b.ahead);
  const middle = clocks[(clocks.length - 1) >> 1];
  return clocks.flatMap(({ node, ahead }) => {
    const error = ahead - middle.ahead;
    if (Math.abs(error) <= CLOCK_TOLERANCE) return [];
    // Whole seconds keep the text the same from one reading to the next.
    const amount = showDuration(1000 * Math.round(Math.abs(error) / 1000));
    const message =
      `The clock of ${node} is ${amount} ${error > 0 ? 'ahead of' : 'behind'} the other nodes. ` +
      'Tokens and schedules depend on it, so synchronize the clocks.';
    return { event: 'clock-wrong', nodes: [node], message };
  });
}

export function* differencesOfRights(rows: Rows): Generator<Finding> {
  // Where no node requires tokens, no rights are meant to count.
  if (!rows.some(({ rights }) => rights?.tokens)) return;
  const { problems } = rightsOfCluster(rows);
  for (const [kind, fault, remedy] of [
    ['open', 'No tokens are required', 'Give all nodes the same authSecret, keys or issuer'],
    ['other-file', `The rights file is not that of ${rows[0].node}`, 'Give all nodes the same rights file'],
    ['other-admin-rule', 'adminNeedsClaim is false', 'Remove that setting'],
  ]) {
    const nodes = problems.flatMap(({ node, problem }) => (problem === kind ? node : []));
    const message = `${fault} on ${nodes.join(', ')}, so rights do not count. ${remedy}.`;
    if (nodes.length > 0) yield { event: 'rights-differ', nodes, message };
  }
}

export function* missingZones(rows: Rows): Generator<Finding> {
  const voters = rows.filter(({ replicas }) => replicas === 2);
  const nodes = voters.flatMap(({ node, zone }) => (zone === undefined ? node : []));
  if (nodes.length === 0 || nodes.length === voters.length) return;
  const message = `No zone is set on ${nodes.join(', ')}, so a mailbox may have its copy in its own zone. Give each node --zone.`;
  yield { event: 'zone-missing', nodes, message };
}

export function* singlePointsOfFailure(rows: Rows): Generator<Finding> {
  // A node that is down or has no link reports no zone, and the remedy is to bring that node back.
  if (rows.some((row) => isDown(row) || (row.state === 'alive' && row.version === undefined))) return;
  const homes = rows.filter(({ journal, retiring }) => journal && !retiring);
  const zones = nodesBy(homes, ({ zone }) => zone);
  const hasCopies = homes.some(({ replicas }) => replicas === 2);
  if (hasCopies && homes.length < NODES_FOR_FAILOVER) {
    const message = `With ${counted(homes.length, 'node')} for mailboxes, there is no failover. Run three nodes with a data directory.`;
    yield { event: 'too-few-nodes', nodes: homes.map(({ node }) => node).sort(), message };
    return;
  }
  if (hasCopies && (zones.size >= NODES_FOR_FAILOVER || homes.some(({ zone }) => zone === undefined))) return;
  for (const [zone, nodes] of zones) {
    // With copies, a mailbox waits only if it loses two of its three nodes.
    if (hasCopies && nodes.length < 2) continue;
    const remedy = hasCopies ? 'Run nodes in three zones' : 'Set replicas to 2, with nodes in three zones';
    const message = `If zone ${zone} fails (${nodes.join(', ')}), mailboxes wait until it returns. ${remedy}, or remove the setting zone to accept this.`;
    yield { event: 'zone-critical', nodes, message };
  }
}
