/** The times that a task has stored follow the broker's clock. The shards are processes, so only the workers' is changed. */
import assert from 'node:assert/strict';
import { mock } from 'node:test';
import type { RunningTask } from '../../../lib/client/index.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join, startBroker } from '../broker/node.js';

const HOUR = 3_600_000;

describe('A durable task on workers with wrong clocks', function () {
  this.timeout(60_000);
  const realNow = Date.now;
  let node: RunningNode;

  before(async () => {
    node = await startBroker({ dataDir: tempDir('wrong-clock'), shards: 1 });
  });
  after(() => node.stop());
  afterEach(async () => {
    mock.restoreAll();
    await closeAgents();
  });

  const waits: Record<string, (task: RunningTask, ms: number) => Promise<unknown>> = {
    question: (task, ms) => task.ask('Ship it?', { timeout: ms }).catch(() => {}),
    sleep: (task, ms) => task.sleep('rest', ms),
    date: (task, ms) => task.sleep('rest', new Date(realNow() + ms)),
  };
  for (const [kind, wait] of Object.entries(waits))
    it(`keeps the time of its ${kind} when a note wakes it on another worker`, async () => {
      const agent = await join(node.url);
      let error = -2 * HOUR;
      mock.method(Date, 'now', () => realNow() + error);
      let notes = 0;
      const handler = (task: RunningTask): unknown =>
        Promise.race([
          wait(task, HOUR),
          (async () => {
            for await (const note of task.notes) notes = Number(note.text());
          })(),
        ]);
      await agent.work(kind, handler, { durable: true, suspendAfter: 0 });
      const task = await agent.task({ capability: kind }, '');
      for (const [n, next] of [2 * HOUR, -2 * HOUR, 0, 0].entries()) {
        await until(
          'the suspension',
          async () => notes === n && (await task.refresh()).suspended?.for.includes('note') === true,
        );
        assert.ok(Math.abs(task.suspended!.until! - task.createdAt - HOUR) < 60_000);
        error = next;
        await task.send(`${n + 1}`);
      }
    });
});
