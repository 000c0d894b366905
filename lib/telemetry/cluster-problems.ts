/**
 * The verdict on health: a function from what the nodes report to findings. `flowbus cluster check`, `/readyz`, the
 * metrics and the dashboard show it, and judge nothing themselves. A lone broker is a cluster of one node.
 */
import type { ClusterNode, Obstacle } from '../mesh.js';
import { rightsOfCluster } from '../security/cluster-rights.js';
import { LOOPBACK, parseAddress } from '../wire/addresses.js';
import { damageReports } from './damage-reports.js';
import { counted, showDuration } from './format.js';
import { OBSTACLE_CODES, type ObstacleCode, showObstacle } from './obstacles.js';

/** The codes are stable. They are the values of `event`, and of the label `code` in the metrics. */
export const FINDING_CODES = [
  'node-down',
  'node-sick',
  'trouble',
  'broken-link',
  'no-majority',
  'mailboxes-away',
  'mailboxes-wait',
  ...OBSTACLE_CODES,
  'archive-uncopied',
  'disk-slow',
  'data-lost',
  'clock-wrong',
  'certificate-ends',
  'replicas-differ',
  'settings-differ',
  'settings-contradict',
  'rights-differ',
  'announce-unusable',
  'zone-missing',
  'zone-critical',
  'too-few-nodes',
] as const;

export interface ClusterProblem {
  readonly event: (typeof FINDING_CODES)[number];
  readonly nodes: readonly string[];
  readonly setting?: string;
  /** The first names of the mailboxes that it is about. */
  readonly mailboxes?: readonly string[];
  /** The bus refuses some work for this reason, or is about to. */
  readonly refuses?: true;
  readonly message: string;
}

/** The answer of `GET /v1/findings`. */
export interface FindingsPage {
  readonly findings: readonly ClusterProblem[];
  /** The facts behind the findings. Empty for an admin of only some topics. */
  readonly nodes: readonly ClusterNode[];
}

type Rows = readonly ClusterNode[];

const REFUSES = { refuses: true } as const;

/** A certificate is overdue in the last sixth of its life, but at most 14 days before its end. */
const OVERDUE_SHARE = 1 / 6;
const OVERDUE_AT_MOST = 14 * 86_400_000;
/** Tokens allow for clocks that differ by this much (ms). */
const CLOCK_TOLERANCE = 5000;
/** A home, a copy and a witness. */
export const NODES_FOR_FAILOVER = 3;

function namesOf(rows: Rows): string[] {
  return rows.map(({ node }) => node).sort();
}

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
): ClusterProblem | null {
  const nodes = rows.flatMap(({ node, journal, replicas }) => (journal && replicas === 1 ? node : [])).sort();
  if (nodes.length === 0 || !rows.some(({ replicas }) => replicas === 2)) return null;
  const message =
    `The setting replicas is 1 on ${nodes.join(', ')}, and 2 on other nodes. Mailboxes on a node with 1 have no copy, ` +
    'and no new mailbox gets a witness. Give all nodes the same replicas, and restart those that change.';
  return { event: 'replicas-differ', nodes, message };
}

/** Only the nodes that report a setting are compared, so releases may report different ones. */
function* differencesOfSettings(rows: Rows): Generator<ClusterProblem> {
  for (const setting of new Set(rows.flatMap(({ setup }) => Object.keys(setup?.settings ?? {})))) {
    const groups = [...nodesBy(rows, ({ setup }) => setup?.settings[setting])];
    if (groups.length < 2) continue;
    const values = groups.map(([value, nodes]) => `${value} on ${nodes.join(', ')}`).join('; ');
    const message = `The setting ${setting} differs: ${values}. Give all nodes the same ${setting}.`;
    yield { event: 'settings-differ', nodes: groups.flatMap(([, nodes]) => nodes).sort(), setting, message };
  }
}

function* problemsOfSetup({ node, setup }: ClusterNode, now: number): Generator<ClusterProblem> {
  for (const { setting, message } of setup?.contradictions ?? []) {
    const event = setting === 'announce' ? 'announce-unusable' : 'settings-contradict';
    yield { event, nodes: [node], setting, message: `On ${node}, ${message}.` };
  }
  if (setup?.certificate === undefined) return;
  const { start, end } = setup.certificate;
  if (end - now >= Math.min(OVERDUE_AT_MOST, (end - start) * OVERDUE_SHARE)) return;
  const when = end > now ? `ends in ${showDuration(end - now)}` : 'has ended';
  const message = `The certificate of ${node}, or one in its chain, ${when}. Renew it: the node reads its files again by itself.`;
  yield { event: 'certificate-ends', nodes: [node], ...(end <= now && REFUSES), message };
}

/** Judges the addresses by their text. Only `flowbus cluster check` also connects to them. */
function* unusableAddresses(rows: Rows): Generator<ClusterProblem> {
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

/** Ends a sentence. A node does not know who has installed it, and `flowbus deploy` must also drop the host from its file. */
export function stepsForLost(nodes: readonly string[]): string {
  const removals = nodes.map((node) => `"flowbus deploy remove ${node} --lost"`).join(' and ');
  return `run "flowbus cluster declare-lost ${nodes.join(' ')}", or ${removals} if you use flowbus deploy.`;
}

export function sickNodes(rows: Rows): ClusterProblem[] {
  return rows.flatMap(({ node, sick, givesUp }) => {
    if (sick === undefined) return [];
    const alone = rows.length > 1 ? 'No other nodes can take over its work, so new' : 'New';
    const work = givesUp ? 'The other nodes take over its work.' : `${alone} tasks and jobs are refused.`;
    const message = `${node} cannot store, because ${sick}. ${work}`;
    return { event: 'node-sick', nodes: [node], ...(!givesUp && REFUSES), message };
  });
}

function* refusalsOf(row: ClusterNode, rows: Rows): Generator<ClusterProblem> {
  const { node, state, unheard, stranded, waiting, givesUp, obstacles = [] } = row;
  const nodes = [node];
  if (unheard) {
    const message =
      `${node} hears no majority of the nodes, so it creates no mailbox, and calls under a quota wait. ` +
      `Start ${unheard.join(' or ')}, or check the network. If none can return, ${stepsForLost(unheard)}`;
    yield { event: 'no-majority', nodes, ...REFUSES, message };
  }
  // `mailboxes-wait` names those that no takeover will bring back.
  if (stranded && !waiting) {
    const isCutOff = state === 'alive' && !givesUp;
    const until =
      rows[0].replicas === 2
        ? 'other nodes have taken over. If that takes over a minute, see their logs'
        : `it is back. ${isCutOff ? `Check its link to ${rows[0].node}` : 'With replicas 2, other nodes would take over'}`;
    const message = `${node} is the home of ${counted(stranded, 'mailbox', 'mailboxes')}, and does not serve. That work waits until ${until}.`;
    yield { event: 'mailboxes-away', nodes, ...REFUSES, message };
  }
  // The work of a node that gives up is about to be elsewhere.
  for (const obstacle of givesUp ? [] : obstacles) {
    const mailboxes = obstacle.mailboxes && { mailboxes: obstacle.mailboxes.names };
    const event = obstacle.code as ObstacleCode;
    yield { event, nodes, ...mailboxes, ...REFUSES, message: showObstacle(node, obstacle) };
  }
}

function slowDisks(rows: Rows): ClusterProblem[] {
  return rows.flatMap(({ node, sick, slowFlush }) => {
    if (slowFlush === undefined || sick !== undefined) return [];
    const message = `The disk of ${node} takes ${showDuration(slowFlush)} for a flush, and each task waits for several. Check that disk, or retire the node.`;
    return { event: 'disk-slow', nodes: [node], message };
  });
}

/** The middle clock counts as right, because the node that was asked may be the wrong one. It comes first in `rows`. */
export function wrongClocks(rows: Rows): ClusterProblem[] {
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

function lostData(rows: Rows, now: number): ClusterProblem[] {
  return damageReports(rows, now).flatMap(({ node, isHealed, message }) =>
    isHealed ? [] : { event: 'data-lost', nodes: [node], message },
  );
}

/** The problems that `flowbus cluster` prints below its table. */
export function problemsOfCluster(rows: Rows, now: number = Date.now()): ClusterProblem[] {
  // Both ends may report a link, so the message is the key.
  const problems = new Map<string, ClusterProblem>();
  const add = (event: ClusterProblem['event'], nodes: string[], message: string, refuses?: typeof REFUSES) =>
    problems.set(message, { event, nodes, ...refuses, message });
  // A preview for one node alone would not show the mailboxes that only several together lose.
  const awaitedNodes = rows.flatMap(({ node, waiting }) => (waiting ? node : []));
  for (const {
    node,
    state,
    unreachable = [],
    trouble,
    givesUp,
    waiting,
    replicas,
    archiveUncopied,
  } of rows) {
    for (const other of unreachable) {
      const ends = [node, other].sort();
      add('broken-link', ends, `The link between ${ends.join(' and ')} is broken. Check their network.`);
    }
    // `node-sick` has the same reason.
    if (trouble !== undefined && !givesUp)
      add('trouble', [node], `${node} is not ready: ${trouble}`, REFUSES);
    if (archiveUncopied && replicas === 2 && !givesUp) {
      const tasks = `the finished tasks of ${counted(archiveUncopied, 'mailbox', 'mailboxes')}`;
      add(
        'archive-uncopied',
        [node],
        `${node} has not yet copied ${tasks}. After a takeover, calls might have to wait for them, so stop no node yet.`,
      );
    }
    if (!waiting) continue;
    const count = waiting === 1 ? '1 mailbox waits' : `${waiting} mailboxes wait`;
    const awaited = state === 'alive' ? `the former data directory of ${node}` : node;
    const advice = `If ${awaitedNodes.length > 1 ? 'none can' : 'it cannot'} return, ${stepsForLost(awaitedNodes)}`;
    add('mailboxes-wait', [node], `${count} for ${awaited}. ${advice}`, REFUSES);
  }
  const voters = rows.filter(({ replicas }) => replicas === 2);
  const zoneless = voters.flatMap(({ node, zone }) => (zone === undefined ? node : []));
  if (zoneless.length > 0 && zoneless.length < voters.length)
    add(
      'zone-missing',
      zoneless,
      `No zone is set on ${zoneless.join(', ')}, so a mailbox may have its copy in its own zone. Give each node --zone.`,
    );
  const difference = differenceOfReplicas(rows);
  if (difference !== null) problems.set(difference.message, difference);
  return [
    ...sickNodes(rows),
    ...rows.flatMap((row) => [...refusalsOf(row, rows)]),
    ...slowDisks(rows),
    ...wrongClocks(rows),
    ...lostData(rows, now),
    ...problems.values(),
    ...differencesOfSettings(rows),
    ...rows.flatMap((row) => [...problemsOfSetup(row, now)]),
    ...unusableAddresses(rows),
  ];
}

function* differencesOfRights(rows: Rows): Generator<ClusterProblem> {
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

function isDown({ state, leftEmpty }: ClusterNode): boolean {
  return state === 'suspect' || state === 'dead' || leftEmpty === false;
}

const isAboutCopy = ({ code }: Obstacle): boolean => code === 'copies-missing';

function* missingNodesAndCopies(rows: Rows): Generator<ClusterProblem> {
  const hasVotes = rows.some(({ replicas }) => replicas === 2);
  for (const row of rows) {
    const { node, state, waiting, uncopied } = row;
    // `mailboxes-wait` already names a node for which mailboxes wait.
    if (isDown(row) && !waiting) {
      const forGood = hasVotes ? ` If it cannot return, ${stepsForLost([node])}` : '';
      const fault =
        state === 'left' ? 'has stopped. Start it again' : `is ${state}. Start it, or check its network`;
      const message = `${node} ${fault}.${forGood}`;
      yield { event: 'node-down', nodes: [node], message };
    } else if (state === 'alive' && uncopied && !row.givesUp && !row.obstacles?.some(isAboutCopy)) {
      const message = `${node} has no complete copy of ${counted(uncopied, 'mailbox', 'mailboxes')}. Stop no node now. If this lasts, the logs say why a node refuses a copy.`;
      yield { event: 'copies-missing', nodes: [node], message };
    }
  }
}

function* singlePointsOfFailure(rows: Rows): Generator<ClusterProblem> {
  // A node that is down or has no link reports no zone, and the remedy is to bring that node back.
  if (rows.some((row) => isDown(row) || (row.state === 'alive' && row.version === undefined))) return;
  const homes = rows.filter(({ journal, retiring }) => journal && !retiring);
  const zones = nodesBy(homes, ({ zone }) => zone);
  const hasCopies = homes.some(({ replicas }) => replicas === 2);
  if (hasCopies && homes.length < NODES_FOR_FAILOVER) {
    const message = `With ${counted(homes.length, 'node')} for mailboxes, there is no failover. Run three nodes with a data directory.`;
    yield { event: 'too-few-nodes', nodes: namesOf(homes), message };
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

/** The verdict. The reasons to refuse work come first. `rows` begins with the node that was asked. */
export function findingsOfCluster(rows: Rows, now: number = Date.now()): ClusterProblem[] {
  return [
    ...missingNodesAndCopies(rows),
    ...problemsOfCluster(rows, now),
    ...differencesOfRights(rows),
    ...singlePointsOfFailure(rows),
  ].sort((a, b) => Number(!a.refuses) - Number(!b.refuses));
}
