/**
 * Evens out the agents of the cluster. Each call plans anew from this shard's directory, and asks agents one by one
 * until enough have moved. An agent may decline, see agents/moves.ts.
 */

import type { AgentBalance, ClusterNode } from '../../../lib/mesh.js';
import { sleep } from '../../../lib/repeating.js';
import type { Chores } from '../../base/queues/chores.js';
import { listOnline } from '../../live/agents/moves.js';
import type { AgentRecord, Directory } from '../../live/directory.js';
import type { ClusterQuery } from './cluster-query.js';

/** A request begins no second round of questions after this time (ms). The command line waits 15 s for its answer. */
const TIME_LIMIT = 8000;
/** So many agents are asked or under way at a time. */
const AT_ONCE = 128;
/** An agent that has left must be in the directory again within this time (ms), or another one is asked. */
const ARRIVAL = 3000;
const POLL_INTERVAL = 20;

export interface NodeAgents {
  readonly node: string;
  readonly agents: number;
  /** Undefined if agents cannot be sent there. */
  readonly announce?: string | undefined;
}

export interface AgentMove {
  readonly from: string;
  readonly to: string;
  readonly url: string;
  readonly count: number;
}

/** Plans the fewest moves that give each node its portion. `surplus` also counts agents that have no node to go to. */
export function planAgentMoves(nodes: readonly NodeAgents[]): { moves: AgentMove[]; surplus: number } {
  const total = nodes.reduce((sum, { agents }) => sum + agents, 0);
  // The fullest nodes keep the remainder.
  const excesses = nodes
    .toSorted((a, b) => b.agents - a.agents)
    .map((one, i) => {
      const portion = Math.floor(total / nodes.length) + (i < total % nodes.length ? 1 : 0);
      return { ...one, excess: one.agents - portion };
    });
  const surplus = excesses.reduce((sum, { excess }) => sum + Math.max(0, excess), 0);
  const moves: AgentMove[] = [];
  for (const from of excesses)
    for (const to of excesses) {
      const count = Math.min(from.excess, -to.excess);
      if (count <= 0 || to.announce === undefined) continue;
      moves.push({ from: from.node, to: to.node, url: to.announce, count });
      from.excess -= count;
      to.excess += count;
    }
  return { moves, surplus };
}

interface Parts {
  readonly queries: ClusterQuery;
  readonly directory: Directory;
  readonly chores: Chores;
}

/** `began`: when the request came, by `performance.now()`. */
export async function rebalanceAgents(
  parts: Parts,
  nodes: readonly ClusterNode[],
  isDryRun: boolean,
  began: number,
): Promise<AgentBalance> {
  const alive = nodes.filter(({ state, trouble }) => state === 'alive' && trouble === undefined);
  const byNode = new Map(alive.map(({ node }): [string, AgentRecord[]] => [node, []]));
  await parts.chores.runPaced('counting the agents of the nodes', listOnline(parts.directory, byNode));
  const { moves, surplus } = planAgentMoves(
    alive.map(({ node, announce }) => ({ node, announce, agents: byNode.get(node)!.length })),
  );
  const atOnce = Math.ceil(AT_ONCE / moves.length);
  const counts = await Promise.all(
    moves.map((move) =>
      isDryRun ? move.count : carryOut(parts, move, byNode.get(move.from)!, atOnce, began + TIME_LIMIT),
    ),
  );
  const moved = counts.reduce((sum, count) => sum + count, 0);
  const unannounced = alive.flatMap(({ node, announce }) => (announce === undefined ? node : []));
  return { moved, stayed: surplus - moved, unannounced };
}

/** Takes the agents that it asks out of `candidates`. Resolves with the number that have moved. */
async function carryOut(
  parts: Parts,
  move: AgentMove,
  candidates: AgentRecord[],
  atOnce: number,
  end: number,
): Promise<number> {
  let unasked = move.count;
  const askInTurn = async (): Promise<void> => {
    while (unasked > 0 && candidates.length > 0) {
      // The choice is random, so the next call does not spend its time on the same busy agents.
      const [agent] = candidates.splice(Math.floor(Math.random() * candidates.length), 1);
      unasked--;
      if (!(await moveOne(parts, agent, move.url))) unasked++;
      if (performance.now() > end) return;
    }
  };
  await Promise.all(Array.from({ length: atOnce }, askInTurn));
  return move.count - unasked;
}

/** Waits for the arrival too. Otherwise the next plan would not count the agent, and would move others. */
async function moveOne({ queries, directory }: Parts, agent: AgentRecord, url: string): Promise<boolean> {
  const { agentId, node, shard, epoch } = agent;
  const answer = await queries.one(node, { op: 'move-agent', agentId, shard, url });
  if (answer.op !== 'agent-moved' || !answer.hasLeft) return false;
  for (let waited = 0; waited < ARRIVAL; waited += POLL_INTERVAL) {
    const record = directory.get(agentId);
    if (record !== null && record.epoch > epoch) return record.node !== node;
    await sleep(POLL_INTERVAL);
  }
  return false;
}
