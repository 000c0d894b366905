import assert from 'node:assert/strict';
import { planAgentMoves, rebalanceAgents } from '../../../../../shards/serving/admin/agent-moves.js';

/** The nodes are a, b, c and so on. Those in `silent` announce no address. */
function plan(counts: number[], silent = ''): [moves: string[], surplus: number] {
  const nodes = counts.map((agents, i) => {
    const node = 'abcdef'[i];
    return { node, agents, announce: silent.includes(node) ? undefined : `wss://${node}.test` };
  });
  const { moves, surplus } = planAgentMoves(nodes);
  for (const { to, url } of moves) assert.equal(url, `wss://${to}.test`);
  return [moves.map(({ from, to, count }) => `${count} ${from}>${to}`), surplus];
}

describe('the plan that evens out agents', () => {
  it('gives each node its portion with the fewest moves', () => {
    assert.deepEqual(plan([0, 10, 0]), [['3 b>a', '3 b>c'], 6]);
    assert.deepEqual(plan([7, 6, 0]), [['2 a>c', '2 b>c'], 4]);
  });

  it('moves nobody if the nodes differ by one', () => {
    assert.deepEqual(plan([3, 4, 4]), [[], 0]);
  });

  it('sends nobody to a node without an address, and counts those agents as surplus', () => {
    assert.deepEqual(plan([9, 0, 0], 'ab'), [['3 a>c'], 6]);
  });
});

describe('a rebalance of agents', () => {
  it('sends none to a node with trouble', async () => {
    const parts = {
      directory: { query: () => ({ records: Array(4).fill({ node: 'a' }), cursor: null }) },
      chores: { runPaced: (_name: string, steps: Iterable<unknown>) => [...steps] },
    };
    const moved = async (trouble?: string): Promise<number> => {
      const nodes = [
        { node: 'a', state: 'alive' },
        { node: 'b', state: 'alive', announce: 'ws://b', trouble },
      ];
      return (await rebalanceAgents(parts as never, nodes as never, true, 0)).moved;
    };
    assert.deepEqual([await moved(), await moved('it gives way')], [2, 0]);
  });
});
