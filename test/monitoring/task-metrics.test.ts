import assert from 'node:assert/strict';
import { once } from 'node:events';
import { isDeepStrictEqual } from 'node:util';
import type { Agent, Task } from '../../lib/client/index.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, metric, pidOf, startBroker } from '../integration/broker/node.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const HOUR = 3_600_000;
/** Their mailboxes lie on all four shards. */
const CAPABILITIES = Array.from({ length: 12 }, (_, i) => `skill-${i}`);
/** The tasks of each capability. No two states have the same number. */
const LOAD = { done: 6, failed: 5, cancelled: 4, waiting: 3, working: 2, asking: 1 };
const ASKED = 21;
/** The figures once the working and the asking tasks have ended. */
const ENDED = { ...LOAD, working: 0, asking: 0, done: 7, cancelled: 6, records: 18, asked: ASKED };
const NO_EVENTS = { asked: 0, done: 0, failed: 0, cancelled: 0 };

describe('the metrics of tasks on four shards', function () {
  this.timeout(120_000);
  let dataDir: string;
  let node: RunningNode;
  let planner: Agent;
  const tasks: Task[] = [];

  before(async () => {
    dataDir = tempDir('tasks');
    node = await startBroker({ shards: 4, dataDir, resumeWindow: 300 });
    planner = await join(node.url, 'planner');
  });
  after(async () => {
    await closeAgents();
    await node.kill();
  });

  async function figures(): Promise<Record<string, number>> {
    const open = (state: string) => metric(node, 'flowbus_tasks', `state="${state}"`);
    const ended = (state: string) => metric(node, 'flowbus_tasks_ended_total', `state="${state}"`);
    return {
      waiting: await open('waiting'),
      working: await open('working'),
      asking: await open('asking'),
      records: await metric(node, 'flowbus_task_records'),
      asked: await metric(node, 'flowbus_tasks_asked_total'),
      done: await ended('done'),
      failed: await ended('failed'),
      cancelled: await ended('cancelled'),
    };
  }

  /** `each` has the figures for one capability. */
  async function reach(each: Record<string, number>): Promise<void> {
    const all = Object.entries(each).map(([name, count]) => [name, count * CAPABILITIES.length]);
    let seen = {};
    await until(
      () => `${all.join(' ')}, not ${JSON.stringify(seen)}`,
      async () => {
        seen = await figures();
        return isDeepStrictEqual(seen, Object.fromEntries(all));
      },
    );
  }

  /** The payload names the state that the task must reach. */
  async function load(capability: string, worker: Agent): Promise<void> {
    await worker.work(
      capability,
      (task) => {
        if (task.text() === 'failed') throw new Error('as ordered');
        if (task.text() === 'asking') return task.ask('Go on?');
        return task.text() === 'working' ? once(task.signal, 'abort') : 'ok';
      },
      { concurrency: 4 },
    );
    for (const [state, count] of Object.entries(LOAD))
      for (let i = 0; i < count; i++) {
        const delay = state === 'waiting' || state === 'cancelled' ? HOUR : 0;
        const task = await planner.task({ capability }, state, { id: `${state}-${i}`, delay });
        if (state === 'cancelled') await task.cancel();
        tasks.push(task);
      }
  }

  it('count a known load', async () => {
    const worker = await join(node.url, { agentId: 'worker', maxInFlight: 100 });
    worker.on('error', () => {});
    await Promise.all(CAPABILITIES.map((capability) => load(capability, worker)));
    await reach({ ...LOAD, records: 15, asked: ASKED });
    for (const slot of [0, 1, 2, 3])
      assert.ok(await metric(node, 'flowbus_tasks_asked_total', `worker="${slot}"`), `shard ${slot}`);
  });

  it('count neither a repeated ask nor a repeated cancel', async () => {
    for (const capability of CAPABILITIES) {
      await planner.task({ capability }, 'done', { id: 'done-0' });
      await (await planner.task({ capability }, 'cancelled', { id: 'cancelled-0' })).cancel();
    }
    await reach({ ...LOAD, records: 15, asked: ASKED });
  });

  it('move a task that ends from its gauge to the records', async () => {
    for (const task of tasks) {
      if (task.id.startsWith('asking')) await task.answer('yes');
      if (task.id.startsWith('working')) await task.cancel();
    }
    await reach(ENDED);
  });

  it('count no task twice after a shard has restarted', async () => {
    const pid = pidOf(node, 1);
    process.kill(pid, 'SIGKILL');
    await until('a new shard', () =>
      node.processes().some((one) => one.slot === 1 && one.live && one.pid !== pid),
    );
    await reach(ENDED);
  });

  it('restore the gauges after a restart, and begin the counters at 0', async () => {
    await closeAgents();
    await node.kill();
    node = await startBroker({ shards: 4, dataDir });
    await reach({ waiting: 3, working: 0, asking: 0, records: 18, ...NO_EVENTS });
  });

  it('count no record that is too old', async () => {
    await node.kill();
    node = await startBroker({ shards: 4, dataDir, taskAge: 1000, archiveAge: 1000 });
    await reach({ waiting: 3, working: 0, asking: 0, records: 0, ...NO_EVENTS });
  });
});
