/** Some paths of a task begin only under load: batches for the archive, and the filter of archived ids. They meet kills here. */
import assert from 'node:assert/strict';
import type { Agent } from '../../lib/client/index.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { endAll, type Run } from '../integration/cli/run.js';
import { Member } from '../integration/member.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { descendantsOf, signalAll } from './process-tree.js';
import { ALL_KINDS, type Kind, TaskLoad } from './task-load.js';

/** Half of the tasks are plain. */
const KINDS: readonly Kind[] = ALL_KINDS.flatMap((kind) => ['plain', kind]);
const IN_FLIGHT = 256;
/** The tasks between two kills. They are more than a batch of the archive. */
const STRETCH = 1000;

describe('tasks and a broker that is killed', function () {
  this.timeout(180_000);
  const runs: Run[] = [];
  let broker: Member;

  async function start(shards: number, window = '30s'): Promise<void> {
    const flags = [
      `--shards=${shards}`,
      `--min-shards=${shards}`,
      '--data-dir=data',
      `--resume-window=${window}`,
    ];
    broker = new Member(tempDir('task-load'), runs, 'node', ...flags);
    await broker.start();
  }

  afterEach(async function () {
    if (this.currentTest?.isFailed()) console.log(broker.run!.err);
    await closeAgents();
    await endAll(runs.splice(0));
  });

  async function agent(agentId: string): Promise<Agent> {
    const joined = await join(broker.url, { agentId, reconnect: { minDelay: 50, maxDelay: 200 } });
    return joined.on('error', () => {});
  }

  /** Kills all processes before it first waits, and starts the broker again. */
  async function crash(): Promise<void> {
    signalAll([...descendantsOf(broker.pid), broker.pid], 'SIGKILL');
    await broker.run!.ended;
    await broker.start();
  }

  const archived = (): Promise<number> => broker.metric('flowbus_archive_tasks');

  it('keep their results, steps and listing through kills under load, and no id runs again', async () => {
    await start(4);
    const load = new TaskLoad([{ plain: 'render', durable: 'review' }]);
    const [worker, asker] = await Promise.all([agent('worker'), agent('asker')]);
    await load.serve(worker);
    let isOver = false;
    const running = load.run(asker, KINDS, IN_FLIGHT, () => isOver);
    const goOn = async (): Promise<void> => {
      const [goal, before] = [load.done + STRETCH, await archived()];
      const isFar = async () => load.done >= goal && (await archived()) > before;
      await Promise.race([running, until('further tasks, some in the archive', isFar, { limit: 60_000 })]);
    };

    try {
      await goOn();
      await load.during(crash);
      await goOn();
      await load.during(crash);
      await goOn();
    } finally {
      isOver = true;
    }
    await running;
    assert.deepEqual(load.repeated, []);
    // The last tasks are still in the journal, and the new shards know the other ids only from the archive.
    await crash();
    await load.check(asker);
    await until('each task in the archive, once', async () => (await archived()) === load.stored);
  });

  it("run once if the kill comes in the handler's first line", async () => {
    await start(1);
    const [worker, asker] = await Promise.all([agent('worker'), agent('asker')]);
    const calls: string[] = [];
    let restarted: Promise<void> | undefined;
    const handle = async ({ id }: { id: string }): Promise<string> => {
      if (calls.push(id) === calls.indexOf(id) + 1) restarted = crash();
      // One handler ends while the broker is down, and the others when they are connected again.
      if (id !== 'quick') await restarted!.then(() => asker.tasks()).then(() => worker.tasks());
      return 'ok';
    };
    await worker.work('plain', handle);
    await worker.work('durable', handle, { durable: true });

    const ids = { quick: 'plain', slow: 'plain', durable: 'durable' };
    for (const [id, capability] of Object.entries(ids)) {
      const task = await asker.task({ capability }, '', { id });
      const result = (await task.result()).text();
      const kinds: string[] = [];
      for await (const { kind } of task) kinds.push(kind);
      assert.deepEqual([id, result, task.attempts, kinds], [id, 'ok', 1, ['begin', 'done']]);
      await restarted;
    }
    assert.deepEqual(calls, Object.keys(ids));
  });

  for (const window of ['100ms', '0'])
    it(`count an attempt that dies with the broker in its first line, with a resumeWindow of ${window}`, async () => {
      await start(1, window);
      const [first, asker] = await Promise.all([agent('first'), agent('asker')]);
      let restarted: Promise<unknown> | undefined;
      await first.work('plain', () => {
        restarted = Promise.all([crash(), first.close()]);
        return new Promise(() => {});
      });
      const task = await asker.task({ capability: 'plain' }, '');
      await until('the kill', () => restarted !== undefined);
      await restarted;
      await (await agent('second')).work('plain', ({ attempt }) => String(attempt));
      assert.equal((await task.result()).text(), '2');
    });
});
