import assert from 'node:assert/strict';
import type { SlowAgent, SlowPage } from '../../../../../lib/telemetry/slow-agents.js';
import type { Answer, Query } from '../../../../../shards/live/control/query.js';
import { expectAnswer } from '../../../../../shards/serving/admin/answers.js';
import { Cluster } from '../../cluster.js';

describe('the slow agents of a cluster', () => {
  let cluster: Cluster;

  beforeEach(async () => {
    cluster = new Cluster();
    for (const name of ['a', 'b', 'c']) {
      const { shards } = await cluster.add(name, 2, { meshPort: 0 });
      for (const { queries } of shards) queries.slowAgents = () => [slowOn(name)];
    }
    cluster.link('a', 'b');
    cluster.link('a', 'c');
    await cluster.run();
  });

  function slowOn(node: string): SlowAgent {
    const holds = [{ agentId: 'robot', topics: ['robot.state'], moreTopics: 0 }];
    return { agentId: `logger-${node}`, node, state: 'slow', waiting: 1, holds, moreHeld: 0 };
  }

  async function askA(): Promise<SlowPage> {
    const question = cluster.named('a').shards[1].queries.all({ op: 'slow' });
    await cluster.run();
    return expectAnswer(await question, 'slow').page;
  }

  it('are listed for all nodes, whichever node is asked', async () => {
    assert.deepEqual(await askA(), { slow: ['a', 'b', 'c'].map(slowOn), missing: [] });
  });

  const QUERIES: Query[] = [
    { op: 'slow' },
    { op: 'tasks', agents: null },
    { op: 'activity', search: '', limit: 10, overdue: [] },
    { op: 'route', topic: 'news' },
    { op: 'mailboxes', kind: null, cursor: null, limit: 10 },
    { op: 'tap', id: 'tap', wanted: null, replyPrefix: null },
  ];
  for (const [state, missing] of [
    ['alive', true],
    ['suspect', true],
    ['dead', true],
    ['left', false],
  ] as const)
    it(`${missing ? 'are' : 'are not'} missing, like all its data, for a node without a link that is ${state}`, async () => {
      cluster.cut('a', 'c');
      cluster.tellState('c', state);
      for (const query of QUERIES) {
        let answer: Answer | undefined;
        const asked = cluster.named('a').shards[1].queries.all(query);
        void asked.then((given) => (answer = given));
        while (answer === undefined) await cluster.step();
        assert.equal(JSON.stringify(answer).includes('"missing":["c"]'), missing, JSON.stringify(answer));
      }
    });
});
