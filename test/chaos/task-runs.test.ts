/** The tree of `flowbus task show`, and retries and cancels of all tasks that match. */

import assert from 'node:assert/strict';
import { once } from 'node:events';
import type { Agent } from '../../lib/client/index.js';
import { type BulkApi, planBulk, runBulk } from '../../lib/telemetry/bulk.js';
import { RunReader } from '../../lib/telemetry/run-reader.js';
import type { TaskApi } from '../../lib/telemetry/task-api.js';
import type { TaskPage } from '../../lib/wire/task.js';
import { queryOf } from '../../ops/cli/task-events.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, startBroker } from '../integration/broker/node.js';
import { Command } from '../integration/cli/run.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

describe('runs of many tasks', function () {
  this.timeout(60_000);
  let node: RunningNode;
  let agent: Agent;
  let requests = 0;
  const api: TaskApi = async (method, path, parameters = {}) => {
    requests++;
    const query = queryOf(parameters, Object.keys(parameters));
    const response = await fetch(`http://127.0.0.1:${node.address.port}/v1/tasks${path}?${query}`, {
      method,
    });
    return response.ok ? response.json() : Promise.reject(await response.json());
  };
  const bulk: BulkApi = async (action, parameters, body) => {
    const url = `http://127.0.0.1:${node.address.port}/v1/bulk/${action}?${queryOf(parameters, Object.keys(parameters))}`;
    return (await fetch(url, { method: body ? 'POST' : 'GET', body })).json();
  };
  async function cli(exit: number, ...args: string[]): Promise<string> {
    const command = new Command(['task', ...args], node.url);
    assert.equal(await command.exit(), exit, command.err);
    return command.out;
  }
  const fanOut = (name: string, capability: string, length: number, durable = false) =>
    agent.work(
      name,
      async (task) => {
        const children = await Promise.all(
          Array.from({ length }, (_, i) => task.subtask({ capability }, '', { id: `${task.id}-${i}` })),
        );
        for (const end of await Promise.allSettled(children.map((child) => child.result())))
          if (end.status === 'rejected') throw end.reason;
      },
      { durable },
    );

  before(async () => {
    node = await startBroker({ shards: 1, dataDir: tempDir('runs') });
  });
  beforeEach(async () => {
    agent = await join(node.url, 'agent');
    agent.on('error', () => {});
  });
  afterEach(closeAgents);
  after(() => node.stop());

  it('show the slow one of 1,000 subtasks in few rows, with few requests', async () => {
    const release = new AbortController();
    await agent.work(
      'page',
      (task) => (task.id === 'big-417' ? once(release.signal, 'abort').then(() => '') : ''),
      {
        concurrency: 16,
      },
    );
    await fanOut('site', 'page', 1000);
    const task = await agent.task({ capability: 'site' }, '', { id: 'big' });
    const live = new RunReader(task.address);
    await until(
      'the last subtask to be the slowest',
      async () => {
        if ((await api<TaskPage>('GET', '', { capability: 'page', limit: 1 })).counts.done < 999)
          return false;
        return (await live.read(api, () => undefined, Date.now)).rows.some(
          ({ name, isSlow }) => isSlow && name === 'big-417',
        );
      },
      { limit: 50_000 },
    );
    release.abort();
    await task.result();
    const out = await cli(0, 'show', 'big');
    assert.match(out, /\n {4}big-417 +done .*\d m?s .*█.* slowest, page\n/);
    assert.match(out, /\n {4}960 more +960 done\n/);
    assert.ok(out.split('\n').length < 80);
    const reader = new RunReader(task.address);
    for (const most of [70, 2]) {
      requests = 0;
      await reader.read(api, () => undefined, Date.now);
      assert.ok(requests <= most, `${requests} requests`);
    }
  });

  for (const durable of [false, true])
    it(`end done after one retry, which runs each failed subtask once (durable: ${durable})`, async () => {
      const [root, middle, leaf] = ['root', 'middle', 'leaf'].map((name) => `${name}-${durable}`);
      const reruns: string[] = [];
      let isDown = true;
      await agent.work(leaf, (task) => {
        if (!isDown) reruns.push(task.id);
        else if (task.id.endsWith('1')) throw new Error('model down');
      });
      await fanOut(middle, leaf, 2, durable);
      await fanOut(root, middle, 2, durable);
      const task = await agent.task({ capability: root }, '', { id: 'r' });
      await assert.rejects(task.result());
      isDown = false;
      const stale = await planBulk(bulk, 'retry', {});
      assert.deepEqual([stale.matched, stale.targets.length], [5, 1]);
      assert.match(
        await cli(0, 'retry', '--capability', leaf, '--yes'),
        /^2 tasks match.* 1 failed parent .*\nRetried 1 task\./,
      );
      await (await agent.task({ capability: root }, '', { id: 'r' })).result();
      assert.deepEqual(await runBulk(bulk, stale), { changed: 0, skipped: 1, errors: [] });
      assert.deepEqual(reruns.sort(), ['r-0-1', 'r-1-1']);
      const tree = await cli(0, 'show', task.address);
      assert.match(tree, /\n {6}r-1-1 +done .*\n {8}attempt 1 .*model down\n {8}attempt 2 /);
    });

  it('warn before a retry of a subtask whose parent has handled the failure', async () => {
    await agent.work('pay', () => Promise.reject(new Error('declined')));
    await agent.work('checkout', async (task) => {
      await (await task.subtask({ capability: 'pay' }, '')).result().catch(() => {});
    });
    await (await agent.task({ capability: 'checkout' }, '')).result();
    assert.match(await cli(0, 'retry', '--capability', 'pay', '--dry-run'), /1 subtask will run alone/);
  });

  it('stay cancelled when only a subtask matches a retry', async () => {
    await agent.work('stall', (task) => task.later(600_000));
    await fanOut('unwanted', 'stall', 1);
    const task = await agent.task({ capability: 'unwanted' }, '');
    await until(
      'the subtask',
      async () => (await planBulk(bulk, 'cancel', { capability: 'stall' })).matched === 1,
    );
    await task.cancel();
    const plan = () => planBulk(bulk, 'retry', { capability: 'stall', state: 'cancelled' });
    await until('its cancel', async () => (await plan()).matched === 1);
    assert.deepEqual((await plan()).targets, []);
  });

  it("cancel one tenant's tasks, and none without a clear and confirmed choice", async () => {
    for (const tenant of ['acme', 'acme', 'other'])
      await agent.task({ capability: 'idle' }, '', { tenant, waitForWorker: true });
    for (const args of [['--yes'], ['--tenant', '', '--yes'], ['x', '--all'], ['x', '--dry-run'], ['--all']])
      await cli(2, 'cancel', ...args);
    assert.match(await cli(0, 'cancel', '--all', '--dry-run', '--yes'), /^3 tasks match/);
    assert.match(await cli(0, 'cancel', '--tenant', 'acme', '--yes'), /Cancelled 2 tasks/);
    assert.deepEqual(
      (await agent.tasks({ tenant: 'other' })).tasks.map(({ state }) => state),
      ['waiting'],
    );
  });
});
