/**
 * A model of shards/serving/cluster/voting/founding.ts. Several nodes create one mailbox, and the search visits every state.
 *
 * A question or an answer may come late, often or never, which covers each partition. What a node learns by gossip is
 * left out, because that only makes it refuse more. Node 0 ranks highest, unless another has its placement.
 */
import assert from 'node:assert/strict';

const RULES = ['majority', 'rivals answer', 'voters store', 'only the highest'] as const;
type Rule = (typeof RULES)[number];

/** Sets of creators are bit masks. */
interface State {
  readonly placed: number;
  /** By node: the homes that it knows. */
  readonly known: readonly number[];
  /** By creator, then by node: the fewest rivals that an answer has named, or -1 without an answer. */
  readonly answers: readonly (readonly number[])[];
}

const bit = (node: number): number => 1 << node;

function* successors(state: State, without: Rule | null): Generator<State> {
  const { placed, known, answers } = state;
  const holds = (rule: Rule): boolean => rule !== without;
  const isHighest = (home: number, node: number): boolean =>
    (placed & bit(node)) === 0 && (known[node] & (bit(home) - 1)) === 0;
  for (const [home, got] of answers.entries()) {
    if (placed & bit(home)) continue;
    for (const node of known.keys()) {
      if (node === home) continue;
      const rivals = known[node] & ~bit(home) & got[node];
      const answered = isHighest(home, node) || !holds('only the highest') ? got.with(node, rivals) : got;
      yield {
        placed,
        known: known.with(node, known[node] | bit(home)),
        answers: answers.with(home, answered),
      };
    }
    for (let heard = 0; heard < bit(known.length); heard++) {
      const voters = [...known.keys()].filter((node) => heard & bit(node));
      if (voters.some((node) => got[node] < 0)) continue;
      const rivals = voters.reduce((all, node) => all | got[node], known[home] & ~bit(home));
      if (holds('majority') && 2 * (voters.length + 1) <= known.length) continue;
      if (holds('rivals answer') && (rivals & ~heard) !== 0) continue;
      yield { ...state, placed: placed | bit(home) };
    }
  }
  if (!holds('voters store'))
    for (const node of known.keys()) yield { ...state, known: known.with(node, known[node] & bit(node)) };
}

function search(nodes: number, creators: number, without: Rule | null = null) {
  const first: State = {
    placed: 0,
    known: Array.from({ length: nodes }, (_, node) => (node < creators ? bit(node) : 0)),
    answers: Array(creators).fill(Array(nodes).fill(-1)),
  };
  const states = new Map([[JSON.stringify(first), first]]);
  const winners = new Set<number>();
  for (const state of states.values()) {
    if ((state.placed & (state.placed - 1)) !== 0) return 'two homes';
    if (state.placed !== 0) winners.add(state.placed);
    for (const next of successors(state, without)) states.getOrInsert(JSON.stringify(next), next);
  }
  return `one of ${winners.size}`;
}

describe('the model of a new mailbox (long)', () => {
  for (const [nodes, creators] of [
    [2, 2],
    [3, 3],
    [4, 2],
    [5, 2],
  ])
    it(`places one home if ${creators} of ${nodes} nodes create it`, () => {
      assert.equal(search(nodes, creators), `one of ${nodes === 2 ? 1 : 2}`);
    });

  for (const rule of RULES)
    it(`places two homes without the rule "${rule}"`, () => {
      assert.equal(search(3, 3, rule), 'two homes');
    });
});
