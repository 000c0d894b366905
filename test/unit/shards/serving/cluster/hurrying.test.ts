import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { nodeOf } from '../../../../../shards/live/control/placement.js';
import { Copies } from '../../../../../shards/stored/replication/copies.js';
import { spec } from '../../two-shards.js';
import {
  type Agent,
  add,
  assured,
  checkAfter,
  cluster,
  consume,
  eachWithCluster,
  end,
  open,
} from './mailbox-cluster.js';
import { BODY, call, MAILBOX, work } from './task-calls.js';

const GROUP = 'group:g:job';
const CALLS: Record<string, [mailbox: string, (agent: Agent) => Promise<unknown>]> = {
  'a task': [
    MAILBOX,
    ({ node }) => call(node, 'boss', { call: 'ask', to: MAILBOX, id: 'x', body: BODY, lane: 2 }),
  ],
  'an assured publish': [GROUP, (agent) => assured(agent, 'job', 'x')],
  'a consumer': [
    GROUP,
    ({ node, session }) => node.shards[0].consuming.consume(session, spec(session, 'g', 'job')),
  ],
};

describe('a mailbox whose home is lost', () => {
  eachWithCluster();

  for (const [caller, [name, makeCall]] of Object.entries(CALLS))
    it(`takes over out of turn if ${caller} waits for it`, async () => {
      for (const node of 'abc') await add(node);
      const first = open(cluster.nodes[0], 0, 'first');
      const { consuming, table } = first.node.shards[0];
      consuming.leave(first.session, await (name === GROUP ? consume(first, 'g', 'job') : work(first)));
      await checkAfter(60_000);
      await checkAfter(60_000);
      const { home, copy, witness } = table.named(name)!.notice.placement!;
      // With thousands of mailboxes, the cycle of this one is far off.
      mock.method(Copies.prototype, 'reachChanged', () => {});
      const agent = open(cluster.named(nodeOf(witness!)), 0, 'caller');
      const homeNow = () => agent.node.shards[0].table.named(name)!.notice.node;
      end(nodeOf(home));
      cluster.tellState(nodeOf(home), 'dead');
      for (let i = 0; i < 4; i++) await checkAfter(500);
      assert.equal(homeNow(), nodeOf(home));
      makeCall(agent).catch(() => {});
      for (let i = 0; i < 3; i++) await checkAfter(250);
      assert.equal(homeNow(), nodeOf(copy));
    });
});
