/** The SDKs of earlier releases ask and work on today's broker, and today's SDKs on brokers of 0.2.0 and 0.3.0. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { connect, type RunningTask } from '../../lib/client/index.js';
import { wake } from '../../ops/testing/wake.js';
import { ALL_KINDS, FIRST_KINDS, type Kind, TaskLoad } from '../chaos/task-load.js';
import { endAll, Run } from '../integration/cli/run.js';
import { Member } from '../integration/member.js';
import { assertSeedsPass } from '../replays/sample.js';
import { ModelServer } from '../support/model-server.js';
import { tempDir } from '../support/temp-dir.js';
import { firstReleaseWithArchive, firstReleaseWithTasks, lastRelease } from './first-release.js';
import { ROOT } from './project.js';
import { TaskStock } from './task-stock.js';
import { Agents, TODAY } from './upgrading.js';

describe('the SDKs of releases with tasks', function () {
  this.timeout(180_000);
  const [first, withArchive, last] = [firstReleaseWithTasks(), firstReleaseWithArchive(), lastRelease()];
  const sdks = {
    '0.1.0': { release: first, kinds: FIRST_KINDS },
    '0.2.0': { release: withArchive, kinds: ALL_KINDS },
    '0.3.0': { release: last, kinds: ALL_KINDS },
    today: { release: TODAY, kinds: ALL_KINDS },
  };
  const brokers = { today: TODAY, '0.2.0': withArchive, '0.3.0': last };
  const runs: Run[] = [];
  const agents = new Agents();

  afterEach(async () => {
    await agents.close();
    await endAll(runs.splice(0));
  });

  async function start(release: keyof typeof brokers): Promise<Member> {
    const broker = new Member(
      tempDir('sdks'),
      runs,
      'node',
      '--shards=2',
      '--min-shards=2',
      '--data-dir=data',
    );
    broker.program = brokers[release].program;
    await broker.start();
    return broker;
  }

  it('continue invented handlers that a worker of 0.3.0 has begun', () =>
    assertSeedsPass(200, '--begun-by', last.tree));

  it('declare an ambiguous schedule of 0.2.0 again after the upgrade, but no new one', async () => {
    const broker = await start('0.2.0');
    const declare = async (name: string) => {
      const agent = await agents.join(withArchive, [broker], 'reports');
      const options = { cron: '0 12 * * ? *', timeZone: 'BST', waitForWorker: true };
      return agent.schedule(name, { capability: 'report' }, 'x', options).finally(() => agent.close());
    };
    await declare('old');
    await broker.kill();
    broker.program = TODAY.program;
    await broker.start();
    await declare('old');
    await assert.rejects(declare('new'), { code: 'BAD_OPTION' });
  });

  it('refuse an owner and turns on the broker of 0.2.0, whose tasks belong to that owner after the upgrade', async () => {
    const broker = await start('0.2.0');
    await assert.rejects(connect(broker.url, { owner: 'web' }), { code: 'BROKER_TOO_OLD' });
    const [web, worker] = [
      await agents.join(withArchive, [broker], 'web'),
      await agents.join(TODAY, [broker], 'worker'),
    ];
    await worker.work('chat', (task) =>
      task.turns().then(
        (turns) => turns.length,
        ({ code }) => code,
      ),
    );
    const first = await web.task({ capability: 'chat' }, 'x', { id: 'first', conversation: 'c' });
    assert.equal((await first.result()).text(), 'BROKER_TOO_OLD');
    await web.schedule('nightly', { capability: 'chat' }, 'x', { cron: '0 3 1 7 *' });
    await web.close();
    await broker.kill();
    broker.program = TODAY.program;
    await broker.start();
    await using instance = await connect(broker.url, { owner: 'web' });
    const submit = async (id: string) =>
      (await instance.task({ capability: 'chat' }, 'x', { id, conversation: 'c' })).result();
    assert.deepEqual([(await submit('first')).data, (await submit('second')).data], ['BROKER_TOO_OLD', 1]);
    assert.deepEqual(
      (await instance.schedules()).map(({ name }) => name),
      ['nightly'],
    );
  });

  it('go on in a worker of 0.2.0 when an admin skips their waits', async () => {
    const broker = await start('today');
    const agent = await agents.join(withArchive, [broker], 'worker');
    const handler = async (task: RunningTask) => {
      await task.sleep('day', 86_400_000);
      return task.ask('Go?', { timeout: 86_400_000 }).catch(({ code }) => code);
    };
    await agent.work('wait', handler, { durable: true, suspendAfter: 0 });
    const task = await agent.task({ capability: 'wait' }, 'x');
    for (let waits = 0; waits < 2; waits++) await wake(broker.url, task, undefined);
    assert.equal((await task.result()).text(), 'TIMEOUT');
  });

  for (const [release, names] of [
    ['today', ['0.1.0', '0.2.0', '0.3.0', 'today']],
    ['0.2.0', ['0.2.0', 'today']],
    ['0.3.0', ['0.3.0', 'today']],
  ] as const) {
    it(`ask each other's workers on the broker of ${release}, and read each other's tasks`, async () => {
      const broker = await start(release);
      for (const [i, working] of names.entries()) {
        const load = new TaskLoad([{ plain: `render-${i}`, durable: `review-${i}` }]);
        await load.serve(await agents.join(sdks[working].release, [broker]), sdks[working].kinds);
        for (const [j, asking] of names.entries()) {
          // A label needs only the asker to know it.
          const canWork = (kind: Kind) => kind === 'labelled' || sdks[working].kinds.includes(kind);
          const kinds = sdks[asking].kinds.filter(canWork);
          const asker = await agents.join(sdks[asking].release, [broker], `asker-${i}-${j}`);
          await load.runSome(asker, kinds, 40);
          await load.check(asker);
          await asker.close();
          // The first SDK cannot filter by labels.
          const reader = sdks[asking === 'today' ? '0.2.0' : 'today'];
          await load.check(await agents.join(reader.release, [broker], asker.agentId));
        }
      }
    });

    it(`share one capability on the broker of ${release}, where each takes the second attempt of another`, async () => {
      const broker = await start(release);
      const asker = await agents.join(TODAY, [broker]);
      for (const [failing, mending] of names.flatMap((a) => names.map((b) => [a, b]))) {
        const to = { capability: 'relay' };
        const worker = await agents.join(sdks[failing].release, [broker]);
        let stopped: Promise<void> | undefined;
        const work = await worker.work('relay', () => {
          stopped = work.stop();
          throw new Error('No paper.');
        });
        const task = await asker.task(to, 'input', { retry: { base: 10 }, conversation: 'chat' });
        for await (const { kind } of task) if (kind === 'interrupted') break;
        await stopped;
        const successor = await agents.join(sdks[mending].release, [broker]);
        await successor.work('relay', (job) => [job.id, job.attempt, job.conversation, job.text()]);
        assert.deepEqual(
          (await task.result()).json(),
          [task.id, 2, 'chat', 'input'],
          `${failing}, ${mending}`,
        );
        await Promise.all([worker.close(), successor.close()]);
      }
    });
  }

  for (const [release, name] of [
    ['today', '0.1.0'],
    ['today', '0.2.0'],
    ['today', '0.3.0'],
    ['0.2.0', 'today'],
    ['0.3.0', 'today'],
  ] as const)
    it(`list, answer and retry tasks in every state, with the SDK of ${name} on the broker of ${release}`, async () => {
      const broker = await start(release);
      const stock = new TaskStock({ plain: 'render', durable: 'review', idle: 'print' }, name !== '0.1.0');
      const [worker, asker] = await Promise.all([1, 2].map(() => agents.join(sdks[name].release, [broker])));
      await stock.serve(worker);
      await stock.addOpen(asker);
      await stock.addFinished(asker, 'once');
      await stock.remember(broker);
      await stock.assertUnchanged(broker, asker);
      await stock.finish(broker, asker, worker);
    });

  describe('with answers of a model that 0.2.0 has stored', () => {
    let server: ModelServer;
    before(async () => {
      server = await ModelServer.start();
    });
    after(() => server.close());

    for (const [title, deploys] of [
      ['go on if the requests are unchanged', [{ system: 'Be brief.' }]],
      [
        'stop after an edit, and go on by position',
        [{ system: 'Be short.' }, { system: 'Be short.', byPosition: true }],
      ],
    ] as const)
      it(title, async () => {
        const broker = await start('today');
        const model = server.account();
        let refunds = 0;
        const loop = async (task: RunningTask, { system, ...options }: { system: string }): Promise<void> => {
          const messages: object[] = [{ role: 'system', content: system }];
          for (;;) {
            const body = JSON.stringify({ model: 'm', messages, tools: [{ name: 'refund' }] });
            const response = await task.fetchWith(options)(`${model.url}/chat/completions`, {
              method: 'POST',
              body,
            });
            const { message } = (await response.json()).choices[0];
            if (!message.tool_calls) return;
            messages.push(message);
            for (const { id } of message.tool_calls)
              messages.push({ role: 'tool', content: await task.step(id, () => ++refunds) });
          }
        };
        const deploy = async (release: { sdk: string | undefined }, code: { system: string }) => {
          const worker = (await agents.join(release, [broker])).on('error', () => {});
          const handler = async (task: RunningTask): Promise<void> => {
            await task.step('inner', () => loop(task, { system: 'Look it up.' }));
            await loop(task, code);
            await task.ask('Go on?');
            await loop(task, { system: 'Close the case.' });
          };
          await worker.work('desk', handler, { durable: true, suspendAfter: 0 });
          return worker;
        };
        let worker = await deploy(withArchive, { system: 'Be brief.' });
        const task = await (await agents.join(TODAY, [broker])).task({ capability: 'desk' }, '');
        for await (const { kind } of task) if (kind === 'suspended') break;
        for (const code of deploys) {
          await worker.close();
          worker = await deploy(TODAY, code);
          await (task.state === 'failed' ? task.retry() : task.answer('yes'));
          if (code !== deploys.at(-1)) await assert.rejects(task.result(), /REPLAY_DIVERGED.*byPosition/);
        }
        await task.result();
        assert.deepEqual([model.paid, refunds], [9, 9]);
      });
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

    for (const [release, name] of [
      ['today', '0.2.0'],
      ['today', '0.3.0'],
      ['0.2.0', 'today'],
      ['0.3.0', 'today'],
    ] as const)
      it(`work and ask beside today's TypeScript, with the SDK of ${name} on the broker of ${release}`, async () => {
        const broker = await start(release);
        const env = {
          FLOWBUS_URL: broker.url,
          PYTHONPATH: join(name === 'today' ? ROOT : sdks[name].release.tree, 'lib/python'),
          PYTHONDONTWRITEBYTECODE: '1',
        };
        const peer = new Run([join(ROOT, 'test/package/task-peer.py')], env, undefined, python);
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
