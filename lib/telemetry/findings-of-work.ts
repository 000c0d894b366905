/** The findings about what hinders work now: nodes and links that are down, disks, limits and missing copies. */
import type { ClusterNode, Obstacle } from '../mesh.js';
import { damageReports } from './damage-reports.js';
import { type Finding, REFUSES, type Rows } from './finding.js';
import { counted, showDuration } from './format.js';
import { type ObstacleCode, showObstacle } from './obstacles.js';

/** Ends a sentence. A node does not know who has installed it, and `flowbus deploy` must also drop the host from its file. */
export function stepsForLost(nodes: readonly string[]): string {
  const removals = nodes.map((node) => `"flowbus deploy remove ${node} --lost"`).join(' and ');
  return `run "flowbus cluster declare-lost ${nodes.join(' ')}", or ${removals} if you use flowbus deploy.`;
}

export function sickNodes(rows: Rows): Finding[] {
  return rows.flatMap(({ node, sick, givesUp }) => {
    if (sick === undefined) return [];
    const alone = rows.length > 1 ? 'No other nodes can take over its work, so new' : 'New';
    const work = givesUp ? 'The other nodes take over its work.' : `${alone} tasks and jobs are refused.`;
    const message = `${node} cannot store, because ${sick}. ${work}`;
    return { event: 'node-sick', nodes: [node], ...(!givesUp && REFUSES), message };
  });
}

export function* refusalsOf(row: ClusterNode, rows: Rows): Generator<Finding> {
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

export function slowDisks(rows: Rows): Finding[] {
  return rows.flatMap(({ node, sick, slowFlush }) => {
    if (slowFlush === undefined || sick !== undefined) return [];
    const message = `The disk of ${node} takes ${showDuration(slowFlush)} for a flush, and each task waits for several. Check that disk, or retire the node.`;
    return { event: 'disk-slow', nodes: [node], message };
  });
}

export function lostData(rows: Rows, now: number): Finding[] {
  return damageReports(rows, now).flatMap(({ node, isHealed, message }) =>
    isHealed ? [] : { event: 'data-lost', nodes: [node], message },
  );
}

export function* troublesOf(row: ClusterNode, rows: Rows): Generator<Finding> {
  const { node, state, unreachable = [], trouble, givesUp, waiting, replicas, archiveUncopied } = row;
  const nodes = [node];
  for (const other of unreachable) {
    // If both ends report the link, the first one names it.
    const earlier = rows.slice(0, rows.indexOf(row));
    if (earlier.some((one) => one.node === other && one.unreachable?.includes(node))) continue;
    const ends = [node, other].sort();
    const message = `The link between ${ends.join(' and ')} is broken. Check their network.`;
    yield { event: 'broken-link', nodes: ends, message };
  }
  // For a node that gives up, `node-sick` has the same reason.
  if (trouble !== undefined && !givesUp)
    yield { event: 'trouble', nodes, ...REFUSES, message: `${node} is not ready: ${trouble}` };
  if (archiveUncopied && replicas === 2 && !givesUp) {
    const tasks = `the finished tasks of ${counted(archiveUncopied, 'mailbox', 'mailboxes')}`;
    const message = `${node} has not yet copied ${tasks}. After a takeover, calls might have to wait for them, so stop no node yet.`;
    yield { event: 'archive-uncopied', nodes, message };
  }
  if (!waiting) return;
  // The advice names them all, because a preview for one node would not show the mailboxes that only several together lose.
  const allAwaited = rows.flatMap((one) => (one.waiting ? one.node : []));
  const count = waiting === 1 ? '1 mailbox waits' : `${waiting} mailboxes wait`;
  const awaited = state === 'alive' ? `the former data directory of ${node}` : node;
  const advice = `If ${allAwaited.length > 1 ? 'none can' : 'it cannot'} return, ${stepsForLost(allAwaited)}`;
  yield { event: 'mailboxes-wait', nodes, ...REFUSES, message: `${count} for ${awaited}. ${advice}` };
}

export function isDown({ state, leftEmpty }: ClusterNode): boolean {
  return state === 'suspect' || state === 'dead' || leftEmpty === false;
}

const isAboutCopy = ({ code }: Obstacle): boolean => code === 'copies-missing';

export function* missingNodesAndCopies(rows: Rows): Generator<Finding> {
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
