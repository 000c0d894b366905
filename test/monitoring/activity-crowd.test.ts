/** One shard in this process. The clock is replaced, so the length of a turn does not depend on the machine. */
import assert from 'node:assert/strict';
import type { Session } from '../../shards/live/routing/session.js';
import { activityPage } from '../../shards/serving/admin/activity-page.js';
import { ROTATION_SIZE } from '../../shards/serving/admin/checkups.js';
import { aloneShard, cycle } from '../unit/shards/fake-client.js';
import { Counter, HELLO } from '../unit/shards/wires.js';

/** A generous price for one checkup, or for judging one agent (ms). */
const COST = 0.02;
const HANGING = { running: 1, longest: 60_000, topic: 't', queued: 0 };

describe('the activity of a crowd', () => {
  let steps: number;
  /** The time that the test has skipped (ms). */
  let skipped: number;
  /** The ids of the agents that got a checkup. */
  let checked: string[];

  beforeEach(() => {
    [steps, skipped, checked] = [0, 0, []];
    const began = performance.now();
    performance.now = () => began + skipped + steps * COST;
  });
  afterEach(() => Reflect.deleteProperty(performance, 'now'));

  async function crowdOf(agents: number) {
    const { shard } = aloneShard();
    const { sessions, exchange, queries } = shard;
    const open = (agentId: string): Session => {
      const { session } = sessions.open({ ...HELLO, agentId });
      const checkUp = (): void => {
        checked.push(agentId);
        steps++;
        session.tally.answered(exchange.clock);
      };
      sessions.attach(session, Object.assign(new Counter(), { checkUp }));
      // Each verdict reads this field.
      Object.defineProperty(session.tally, 'warnAfter', { get: () => 0 * steps++ });
      return session;
    };
    const all = Array.from({ length: agents }, (_, i) => open(`agent-${agents - i}`));
    shard.check(0);
    while (!exchange.chores.isIdle) await cycle();
    return { all, ask: (search: string, limit: number) => activityPage(queries, { search, limit }) };
  }

  it('takes short turns with 10,000 agents, wakes few of them, and keeps the answer small', async () => {
    const { all, ask } = await crowdOf(10_000);
    all[5].tally.handlers = HANGING;
    assert.deepEqual(checked, []);

    let isDone = false;
    const asking = Promise.all([ask('', 500), ask('', 3)]).finally(() => {
      isDone = true;
    });
    while (!isDone) {
      const before: { steps: number; checkups: number } = { steps, checkups: checked.length };
      await cycle();
      assert.ok((steps - before.steps) * COST < 10, `a turn took ${steps - before.steps} steps`);
      assert.ok(checked.length - before.checkups <= 10, 'the checkups came as a burst');
    }
    const [large, small] = await asking;
    assert.ok(steps >= 2 * all.length, 'the verdicts were not counted');
    assert.ok(checked.length <= 500 + ROTATION_SIZE, `${checked.length} checkups`);
    assert.deepEqual(
      small.agents.map(({ agentId }) => agentId),
      ['agent-9995', 'agent-1', 'agent-10'],
    );
    assert.deepEqual(large.totals, { stuck: 1, slow: 0, away: 0, ok: 9999 });
    assert.ok(large.agents.length > 100 && JSON.stringify(large).length < 70_000);
    assert.ok(large.agents.every(({ roundTrip }) => roundTrip !== null));
  });

  it('asks the agent of a search and a stuck one each time, and all others in turn', async () => {
    const { all, ask } = await crowdOf(3 * ROTATION_SIZE);
    all.at(-1)!.tally.handlers = HANGING;
    for (let round = 0; round < 3; round++) {
      const before = checked.length;
      await ask('agent-321', 100);
      assert.deepEqual(checked.slice(before, before + 2), ['agent-1', 'agent-321']);
      skipped += 2000;
    }
    assert.equal(new Set(checked).size, all.length);
  });
});
