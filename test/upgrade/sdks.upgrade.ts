/** The SDKs of the last release ask and work on today's broker, and today's TypeScript SDK on the last broker. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import type { RunningTask } from '../../lib/client/index.js';
import { wake } from '../../ops/testing/wake.js';
import { ALL_KINDS, TaskLoad } from '../chaos/task-load.js';
import { TaskStock } from '../data-dirs/task-stock.js';
import { Agents, TODAY } from '../integration/any-release.js';
import { endAll, Run } from '../integration/cli/run.js';
import { Member } from '../integration/member.js';
import { ROOT } from '../package/project.js';
import { assertSeedsPass } from '../replays/sample.js';
import { CALL_TOKENS, PaidModel } from '../support/paid-model.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { LAST_VERSION, lastRelease } from './last-release.js';

describe(`the SDKs of ${LAST_VERSION} and of today`, function () {
  this.timeout(180_000);
  const last = lastRelease();
  const releases = { [LAST_VERSION]: last, today: TODAY };
  const names = [LAST_VERSION, 'today'] as const;
  const runs: Run[] = [];
  const agents = new Agents();
  const brokers: Record<string, Member> = {};

  before(async () => {
    const flags = ['--shards=2', '--min-shards=2', '--data-dir=data'];
    for (const name of names) {
      brokers[name] = new Member(tempDir('sdks'), runs, 'node', ...flags);
      brokers[name].program = releases[name].program;
      await brokers[name].start();
    }
  });
  afterEach(() => agents.close());
  after(() => endAll(runs));

  it(`continue invented handlers that a worker of ${LAST_VERSION} has begun`, () =>
    assertSeedsPass(100, '--begun-by', last.tree));

  it(`go on in a worker of ${LAST_VERSION} when an admin skips their waits`, async () => {
    const broker = brokers.today;
    const agent = await agents.join(last, [broker], 'worker');
    const handler = async (task: RunningTask) => {
      await task.sleep('day', 86_400_000);
      return task.ask('Go?', { timeout: 86_400_000 }).catch(({ code }) => code);
    };
    await agent.work('wait', handler, { durable: true, suspendAfter: 0 });
    const task = await agent.task({ capability: 'wait' }, 'x');
    for (let waits = 0; waits < 2; waits++) await wake(broker.url, task, undefined);
    assert.equal((await task.result()).text(), 'TIMEOUT');
  });

  it(`keep a burst of parallel calls within a named budget in a worker of ${LAST_VERSION}`, async () => {
    const broker = brokers.today;
    const asker = await agents.join(TODAY, [broker], 'asker');
    const model = new PaidModel();
    const { promise: submitted, resolve } = Promise.withResolvers<void>();
    model.pause = () => submitted;
    const handler = (task: RunningTask) => Promise.all([...'abcd'].map((prompt) => model.call(task, prompt)));
    await (await agents.join(last, [broker])).work('reply', handler, { durable: true, concurrency: 20 });
    const budget = { name: 'acme', tokens: 10 * CALL_TOKENS };
    const tasks = await Promise.all(
      Array.from({ length: 20 }, () => asker.task({ capability: 'reply' }, '', { budget })),
    );
    resolve();
    await Promise.allSettled(tasks.map((task) => task.result()));
    // Each call is estimated at a little more than it uses, so the tenth does not fit.
    assert.deepEqual([model.paid, (await asker.budget('acme'))!.used], [9, 9 * CALL_TOKENS]);
  });

  for (const [begins, resumes] of [names, names.toReversed()])
    it(`give an edit its turns in a worker of ${begins}, and the same in a replay by one of ${resumes}`, async () => {
      const broker = brokers.today;
      const asker = await agents.join(TODAY, [broker], 'asker');
      const capability = begins === 'today' ? 'chat' : 'old-chat';
      const handler = async (task: RunningTask) => {
        const turns = (await task.turns()).map(({ input, result }) => `${input}>${result}`).join();
        return task.data === 'edit'
          ? [await task.step('first', () => turns), turns, await task.ask('Go?')]
          : 'ok';
      };
      const work = async (release: keyof typeof releases) =>
        (await agents.join(releases[release], [broker])).work(capability, handler, {
          durable: true,
          suspendAfter: 0,
        });
      const say = (id: string, after?: string) =>
        asker.task({ capability }, id, { id, conversation: 'c', key: 'c', after });
      const first = await work(begins);
      for (const id of ['a', 'b', 'c']) await say(id);
      const edit = await say('edit', 'b');
      await until('the suspension', async () => (await edit.refresh()).suspended !== undefined);
      await first.stop();
      await work(resumes);
      await edit.answer('yes');
      assert.deepEqual((await edit.result()).json(), ['a>ok,b>ok', 'a>ok,b>ok', 'yes']);
    });

  for (const [failing, mending] of [names, names.toReversed()])
    it(`give a worker of ${mending} the second attempt of a task that one of ${failing} has failed`, async () => {
      const [asker, worker, successor] = await Promise.all(
        [TODAY, releases[failing], releases[mending]].map((release) => agents.join(release, [brokers.today])),
      );
      let stopped: Promise<void> | undefined;
      const work = await worker.work('relay', () => {
        stopped = work.stop();
        throw new Error('No paper.');
      });
      const task = await asker.task({ capability: 'relay' }, 'x', {
        retry: { base: 10 },
        conversation: 'chat',
      });
      for await (const { kind } of task) if (kind === 'interrupted') break;
      await stopped;
      await successor.work('relay', (job) => [job.id, job.attempt, job.conversation, job.text()]);
      assert.deepEqual((await task.result()).json(), [task.id, 2, 'chat', 'x']);
    });

  for (const release of names)
    it(`ask each other's workers on the broker of ${release}, and read each other's tasks`, async () => {
      const broker = brokers[release];
      for (const [i, working] of names.entries()) {
        const load = new TaskLoad([{ plain: `render-${i}`, durable: `review-${i}` }]);
        await load.serve(await agents.join(releases[working], [broker]));
        for (const [j, asking] of names.entries()) {
          const asker = await agents.join(releases[asking], [broker], `asker-${i}-${j}`);
          await load.runSome(asker, ALL_KINDS, 40);
          await load.check(asker);
          await asker.close();
          const reader = asking === 'today' ? last : TODAY;
          await load.check(await agents.join(reader, [broker], asker.agentId));
        }
      }
    });

  for (const [release, name] of [
    ['today', LAST_VERSION],
    [LAST_VERSION, 'today'],
  ] as const)
    it(`list, answer and retry tasks in every state, with the SDK of ${name} on the broker of ${release}`, async () => {
      const broker = brokers[release];
      const stock = new TaskStock({ plain: 'bind', durable: 'proof', idle: 'print' });
      const [worker, asker] = await Promise.all([1, 2].map(() => agents.join(releases[name], [broker])));
      await stock.serve(worker);
      await stock.addOpen(asker);
      await stock.addFinished(asker, 'once');
      await stock.remember(broker);
      await stock.assertUnchanged(broker, asker);
      await stock.finish(broker, asker, worker);
    });

  describe('in Python', () => {
    let python: string;

    before(function () {
      // lib/python/check makes this environment.
      python = join(process.env.PYTHON_ENVS ?? '', 'main/bin/python');
      if (process.env.PYTHON_ENVS !== undefined && existsSync(python)) return;
      const prefix = join(tempDir('python'), 'env');
      const create = [
        'create',
        '--yes',
        '--prefix',
        prefix,
        '--override-channels',
        '--channel',
        'conda-forge',
      ];
      try {
        execFileSync('micromamba', [...create, 'python=3.10', 'websockets'], { stdio: 'pipe' });
      } catch (error) {
        if ((error as NodeJS.ErrnoException).code !== 'ENOENT') throw error;
        console.log('      These tests need micromamba.');
        this.skip();
      }
      python = join(prefix, 'bin/python');
    });

    it(`work and ask beside today's TypeScript, with the SDK of ${LAST_VERSION} on today's broker`, async () => {
      const broker = brokers.today;
      const env = {
        FLOWBUS_URL: broker.url,
        PYTHONPATH: join(last.tree, 'lib/python'),
        PYTHONDONTWRITEBYTECODE: '1',
      };
      const peer = new Run([join(ROOT, 'test/upgrade/peer.py')], env, undefined, python);
      runs.push(peer);
      const load = new TaskLoad([{ plain: 'render', durable: 'review' }]);
      const agent = await agents.join(TODAY, [broker]);
      await load.serve(agent);

      // The Python worker passes each task on as a subtask, in its second attempt.
      const options = { retry: { base: 10 }, labels: { user: 'ü' }, tenant: 'acme', waitForWorker: true };
      for (const capability of ['python-plain', 'python-durable']) {
        const task = await agent.task(
          { capability },
          { kind: 'plain' },
          { ...options, onQuestion: () => 'yes' },
        );
        const seen = [task.id, 2, options.labels, 'acme', 'yes', options.labels];
        assert.deepEqual((await task.result()).json(), seen, peer.err);
      }
      peer.child.stdin!.end('ask\n');
      assert.equal(await peer.exit(), 0, peer.err);
      assert.deepEqual(JSON.parse(peer.lines.at(-1)!), {
        plain: 'begin done',
        retried: 'begin interrupted begin done',
        asking: 'begin question answer done',
        durable: 'begin checkpoint done',
        listed: ['asking', 'durable', 'plain', 'retried'],
      });
    });
  });
});
