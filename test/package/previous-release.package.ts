/** Nodes, SDKs and data directories of the first release with tasks work with today's. */
import assert from 'node:assert/strict';
import type { Agent, FlowbusError, RunningTask, Task } from '../../lib/client/index.js';
import { FinishedTasks } from '../chaos/finished-tasks.js';
import { NodeFaults } from '../chaos/node-faults.js';
import { closeAgents } from '../integration/broker/node.js';
import { endAll, type Run } from '../integration/cli/run.js';
import { freePort, Member, untilComplete } from '../integration/member.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { firstReleaseWithTasks } from './first-release.js';
import { Agents, assertNoWayBack, formatOf, TASK_FORMAT, TODAY, upgrade } from './upgrading.js';

const NAMES = ['a', 'b', 'c'];

const textOf = async (task: Task | Promise<Task>): Promise<string> => (await (await task).result()).text();
const isAsking = (task: Task): Promise<void> =>
  until('a question', async () => (await task.refresh()).state === 'asking');

describe('the first release with tasks', function () {
  this.timeout(600_000);
  const old = firstReleaseWithTasks();
  const runs: Run[] = [];
  const agents = new Agents();
  let faults: NodeFaults | undefined;

  afterEach(async function () {
    await agents.close();
    await closeAgents();
    await faults?.stop(this.currentTest);
    faults = undefined;
    await endAll(runs.splice(0));
  });

  function oldNode(name: string, ...flags: string[]): Member {
    const member = new Member(tempDir('previous'), runs, name, '--shards', '2', '--data-dir', name, ...flags);
    member.program = old.program;
    return member;
  }

  it('is upgraded node by node while both SDKs run tasks, and then loses nothing to a partition', async () => {
    faults = new NodeFaults(NAMES);
    await faults.start(old.program);
    const { cluster, clients } = faults;
    const { members } = cluster;
    const formats = (): number[] => NAMES.map((name) => formatOf(cluster.dataDirOf(name)));
    const sdks = { old, today: TODAY };
    const askers: Agent[] = [];
    for (const [name, release] of Object.entries(sdks)) {
      const worker = await agents.join(release, members);
      await worker.work(`pay-${name}`, (task) => `paid ${task.text()}`);
      await worker.work(
        'order',
        async (task) => {
          const payment = await textOf(task.subtask({ capability: `pay-${name}` }, task.id));
          return task.text() === 'asks' ? `${payment}, ${await task.ask('Ship it?')}` : payment;
        },
        { atOnce: 4 },
      );
      askers.push(await agents.join(release, members));
    }
    faults.mailboxes += ['order', 'pay-old', 'pay-today'].length;
    const order = (asker: Agent, text: string): Promise<Task> =>
      asker.task({ capability: 'order' }, text, { waitForWorker: true });
    const waiting = await Promise.all(askers.map((asker) => order(asker, 'asks')));
    await Promise.all(waiting.map(isAsking));
    let isOver = false;
    let done = 0;
    const load = Promise.all(
      askers.map(async (asker) => {
        for (; !isOver; done++) {
          const task = await order(asker, '');
          assert.equal(await textOf(task), `paid ${task.id}`);
        }
      }),
    );

    for (const member of members) {
      const olderFormats = formats().slice(members.indexOf(member));
      assert.ok(Math.max(...olderFormats) < 3, `the old nodes have the formats ${olderFormats}`);
      await upgrade(member);
      await faults.untilRecovered();
      const before = done;
      await Promise.race([load, until('further orders', () => done > before + 10)]);
    }
    isOver = true;
    await load;
    // The last node is only a witness by now. An old release would ignore its votes, and cast none.
    await until(
      () => `format ${TASK_FORMAT} for the homes and copies, not ${formats()}`,
      () => formats().filter((format) => format === TASK_FORMAT).length >= 2,
    );
    await faults.untilRecovered();

    // The old release says UNKNOWN_TASK while a task's node is away. All other rules hold during the upgrade too.
    clients.history.denials = [];
    await faults.cutOff((await cluster.byHomes())[0]);
    await clients.check();
    for (const task of waiting) {
      await isAsking(task);
      await task.answer('yes');
      assert.equal(await textOf(task), `paid ${task.id}, yes`);
    }
  });

  it('lets a durable task wait until its last node is upgraded, and then its SDK follows that task', async () => {
    const ports = await Promise.all([freePort(), freePort()]);
    const members = ['a', 'b'].map((name, i) =>
      oldNode(name, '--mesh-port', `${ports[i]}`, '--join', `127.0.0.1:${ports[1 - i]}`),
    );
    await Promise.all(members.map((member) => member.start()));
    await untilComplete(members);
    const publish = async (task: RunningTask): Promise<string> => {
      const draft = await task.step('draft', () => 'A post');
      void task.write('Drafted. ');
      const verdict = await task.ask('Publish it?');
      await task.sleep('embargo', 100);
      void task.write('Posted.');
      return `${draft}: ${verdict}`;
    };
    const worker = await agents.join(TODAY, [members[0]]);
    const errors: string[] = [];
    worker.on('error', ({ code }) => void errors.push(code));
    const work = () => worker.work('publish', publish, { durable: true, suspendAfter: 0 });
    await assert.rejects(work(), { code: 'BROKER_TOO_OLD' });

    await upgrade(members[0]);
    await untilComplete(members);
    await until('the worker', () => worker.connected);
    await work();
    const asker = await agents.join(old, [members[0]]);
    const task = await asker.task({ capability: 'publish' }, '', { waitForWorker: true });
    await until('a refusal', () => errors.includes('BROKER_TOO_OLD'));
    assert.equal((await task.refresh()).attempts, 0);
    const to = { capability: 'publish' };
    for (const call of [
      () => worker.task(to, '', { budget: { tasks: 1 } }),
      () => worker.task(to, '', { tenant: 'acme' }),
      () => worker.withQuota({ name: 'gpu', concurrency: 1 }, () => {}),
      () => worker.schedules(),
      async () => (await worker.task({ capability: 'idle' }, '', { waitForWorker: true })).share(),
    ])
      await assert.rejects(call(), { code: 'BROKER_TOO_OLD' });
    const summary = await fetch(`${members[0].url.replace('ws', 'http')}/v1/work`);
    assert.match(await summary.text(), /"missing":\["[^"]*b"\]/);

    await upgrade(members[1]);
    let text = '';
    for await (const step of task) {
      if (step.kind === 'text') text += step.text;
      if (step.kind === 'suspended' && (await task.refresh()).state === 'asking') await task.answer('yes');
    }
    assert.deepEqual([text, await textOf(task)], ['Drafted. Posted.', 'A post: yes']);
  });

  it('does not open a directory that has had a durable task', async () => {
    const member = oldNode('alone');
    await member.start();
    await upgrade(member);
    const agent = await agents.join(TODAY, [member]);
    await agent.work('nap', (task) => task.sleep('nap', 1), { durable: true });
    await textOf(agent.task({ capability: 'nap' }, ''));
    await assertNoWayBack(member, old.program);
  });

  it('leaves finished tasks that move to the archive, and then refuses the directory', async () => {
    const member = oldNode('alone');
    await member.start();
    const finished = new FinishedTasks(['ocr', 'render', 'review']);
    await finished.add(member, 100);

    await upgrade(member);
    await until('the archived tasks', async () => (await member.metric('flowbus_archive_tasks')) === 300);
    await finished.check(member);
    await upgrade(member);
    await finished.check(member);
    await assertNoWayBack(member, old.program);
  });

  it("ignores fail(), which today's SDK reports, and leaves a directory that opens whole", async () => {
    const member = oldNode('alone');
    await member.start();
    const [asker, worker] = await Promise.all([agents.join(TODAY, [member]), agents.join(TODAY, [member])]);
    const errors: FlowbusError[] = [];
    worker.on('error', (error) => void errors.push(error));
    const to = { capability: 'review' };
    const work = await worker.work('review', (task) =>
      task.attempt === 1 ? task.fail('No.') : 'second try',
    );
    const done = await asker.task(to, '', { retry: true });
    assert.deepEqual(
      [await textOf(done), errors.map(({ code }) => code)],
      ['second try', ['BROKER_TOO_OLD']],
    );
    await work.stop();
    const [open, cancelled] = [await asker.task(to, 'open'), await asker.task(to, '')];
    await cancelled.cancel();

    await upgrade(member);
    await worker.work('review', (task) => task.text());
    assert.deepEqual(
      [await textOf(open), await textOf(asker.task(to, '', { id: done.id }))],
      ['open', 'second try'],
    );
    await assert.rejects(cancelled.retry(), { code: 'TASK_ENDED', message: /payload .* is lost/ });
  });
});
