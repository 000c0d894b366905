/** `concurrency: { min, max }` on a real broker. `unit/lib/client/tuner.test.ts` proves the rule's figures. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { setTimeout as pause } from 'node:timers/promises';
import type { Agent, RunningTask, Tuned, WorkOptions } from '../../lib/client/index.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, fetchPage, join, startBroker } from '../integration/broker/node.js';
import { Command, endAll, Run } from '../integration/cli/run.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

describe('a worker that tunes concurrency', function () {
  this.timeout(120_000);
  const runs: Run[] = [];
  let node: RunningNode;
  let boss: Agent;

  before(async () => {
    node = await startBroker({ shards: 2, dataDir: tempDir('tuning') });
    boss = await join(node.url, 'boss');
  });
  after(async () => {
    await endAll(runs);
    await closeAgents();
    await node.stop();
  });

  /** Keeps so many tasks open until `phases` has ended. */
  async function underLoad(capability: string, open: number, phases: () => Promise<void>): Promise<void> {
    let isOver = false;
    const askers = Array.from({ length: open }, async () => {
      while (!isOver) await (await boss.task({ capability }, '')).result();
    });
    await phases().finally(() => {
      isOver = true;
    });
    await Promise.all(askers);
  }

  it('follows a model that admits 12 calls, then 4, then 12', async () => {
    let [admits, calls] = [12, 0];
    const changes: Tuned[] = [];
    const ask = async (task: RunningTask): Promise<void> => {
      if (calls >= admits) return task.later(10);
      calls++;
      await pause(100);
      calls--;
    };
    const agent = await join(node.url, 'tuned');
    const work = await agent.work('ask', ask, {
      concurrency: { max: 64 },
      onTuned: (one) => changes.push(one),
    });
    assert.equal(work.concurrency, 1);
    await underLoad('ask', 48, async () => {
      for (admits of [12, 4, 12]) {
        const isNear = () => work.concurrency >= 0.8 * admits && work.concurrency <= 1.5 * admits;
        await until(`about ${admits} at once`, isNear, { limit: 60_000 });
      }
    });
    await work.stop();
    assert.equal(changes.at(-1)?.to, work.concurrency);
    assert.ok(changes.some(({ from, to, reason }) => to < from && reason === 'put-off'));
  });

  it('cuts the number at a time-out, but not at a plain failure', async () => {
    const changes: string[] = [];
    const read = async (task: RunningTask): Promise<void> => {
      if (task.text() === 'bad') throw new Error('This is no PDF.');
      if (task.text() === 'slow') await once(task.signal, 'abort');
    };
    const agent = (await join(node.url, 'reader')).on('error', () => {});
    const onTuned = ({ to, reason }: Tuned): number => changes.push(`${to} ${reason}`);
    await agent.work('read', read, { concurrency: { max: 2 }, timeout: 2000, onTuned });
    const run = async (text: string): Promise<unknown> =>
      (await boss.task({ capability: 'read' }, text)).result();
    await run('good');
    for (let i = 0; i < 3; i++) await assert.rejects(run('bad'));
    assert.deepEqual(changes, ['2 more-done']);
    await assert.rejects(run('slow'));
    await until('a cut', () => changes.includes('1 failing'));
  });

  it('leaves the tasks beyond its present number to other workers', async () => {
    let release!: () => void;
    const released = new Promise<void>((resolve) => {
      release = resolve;
    });
    const [slow, quick] = await Promise.all([join(node.url, 'slow'), join(node.url, 'quick')]);
    let begun = 0;
    const hold = async (): Promise<void> => {
      begun++;
      await released;
    };
    await slow.work('share', hold, { concurrency: { min: 2, max: 64 } });
    const tasks = await Promise.all(Array.from({ length: 10 }, () => boss.task({ capability: 'share' }, '')));
    await until('two running tasks', () => begun === 2);
    const { mailboxes } = JSON.parse((await fetchPage(node, '/v1/mailboxes')).body) as {
      mailboxes: { name: string; unacked: number }[];
    };
    assert.equal(mailboxes.find(({ name }) => name === 'capability:share')?.unacked, 2);
    let done = 0;
    await quick.work('share', () => void done++);
    await until('the other eight tasks', () => done === 8);
    release();
    await Promise.all(tasks.map((task) => task.result()));
  });

  it('refuses a bad range, and says what is allowed', async () => {
    for (const [options, message] of [
      [
        { concurrency: { min: 4, max: 2 } },
        /^concurrency\.max is 2, but must be a whole number from 4 to 10000/,
      ],
      [{ concurrency: { min: 0, max: 2 } }, /^concurrency\.min is 0/],
      [{ concurrency: { min: 2 } }, /^concurrency\.max is undefined/],
      [{ concurrency: { most: 2 } }, /^There is no option concurrency\.most/],
      [{ concurrency: [1, 2] }, /a number or \{ min, max \}/],
      [{ onTuned: true }, /^onTuned is true/],
    ] as const) {
      const work = boss.work('bad', () => {}, options as WorkOptions);
      await assert.rejects(work, { code: 'BAD_OPTION', message });
    }
    const command = new Command(['work', 'bad', '--exec', 'true', '--concurrency', '4-2'], node.url);
    assert.equal(await command.exit(), 2);
    assert.match(command.err, /a rising range such as 1-16/);
  });

  it('says each change of `flowbus work --concurrency 1-2`', async () => {
    const run = new Run(['work', 'nap', '--exec', 'sleep 0.1', '--concurrency', '1-2'], {
      FLOWBUS_URL: node.url,
    });
    runs.push(run);
    await run.until('worker', () => run.err.includes('working on nap'));
    await underLoad('nap', 6, () =>
      until('a change', () => run.err.includes('concurrency 2, was 1: more tasks get done')),
    );
  });
});
