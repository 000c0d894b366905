/** Promise values, budgets and schedules count towards `memory`, and one tenant cannot use it up. */
import assert from 'node:assert/strict';
import { keptMessagesFor } from '../../lib/config/memory-plan.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { Broker } from './broker.js';

const MEMORY = 256 * 1024 * 1024;
const ORDER = { capability: 'order' };

/** Adds until the first refusal. */
async function flood(add: (n: number) => Promise<unknown>): Promise<{ count: number; code: string }> {
  let [sent, count, code] = [0, 0, ''];
  const lane = async (): Promise<void> => {
    while (code === '' && sent < 50_000)
      await add(sent++).then(
        () => count++,
        (error) => (code = error.code),
      );
  };
  await Promise.all(Array.from({ length: 200 }, lane));
  return { count, code };
}

describe('The kept messages of one tenant', function () {
  this.timeout(180_000);
  afterEach(closeAgents);

  it('leave room for the others, also after a restart, and make room when they go', async () => {
    const broker = await Broker.start({ dataDir: tempDir('kept'), shards: 1, memory: MEMORY });
    try {
      const agent = await join(broker.url, { reconnect: { minDelay: 10, maxDelay: 100 } });
      await agent.on('error', () => {}).work(ORDER.capability, () => 'done');
      const resolve = (name: unknown, tenant = 'acme') => agent.resolve(ORDER, `paid/${name}`, 9, { tenant });
      const submit = (name: unknown, tenant = 'acme') =>
        agent.task(ORDER, '', { tenant, budget: { name: `${name}`, tokens: 1 } });
      const most = keptMessagesFor(MEMORY, 1);
      assert.deepEqual(await flood(resolve), { count: Math.ceil(most / 2), code: 'TOO_MANY_PROMISES' });
      const budgets = await flood(submit);
      const schedules = await flood((n) => agent.schedule(`s${n}`, ORDER, '', { every: 86_400_000 }));
      assert.deepEqual([budgets.code, schedules.code], ['TOO_MANY_BUDGETS', 'TOO_MANY_SCHEDULES']);
      assert.ok(
        budgets.count <= most / 4 + 1 && schedules.count < most / 4,
        'each takes at most half of the rest',
      );

      await broker.kill();
      await broker.begin();
      await resolve('other', 'globex');
      assert.equal((await (await submit('other', 'globex')).result()).data, 'done');
      await assert.rejects(resolve('more'), { code: 'TOO_MANY_PROMISES' });

      const erasure = `${broker.url.replace('ws', 'http')}/v1/tasks?tenant=acme`;
      const erase = async () => (await (await fetch(erasure, { method: 'DELETE' })).json()).cursor === null;
      await until('the erasure', erase, { limit: 90_000 });
      await resolve('more');
    } finally {
      await broker.stop();
    }
  });
});
