/** What the bus has confirmed arrives, and arrives as it was. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import type { Agent, Message, RunningTask } from '../../../lib/client/index.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join, startBroker } from '../broker/node.js';
import { Command, Run } from '../cli/run.js';

const LONG_ID = '{"id":761591733749525123}';

describe('what is confirmed', () => {
  let node: RunningNode;
  let agent: Agent;
  let to: { capability: string };
  let serial = 0;

  async function flowbus(exit: number, args: string[], input?: string): Promise<Command | Run> {
    const command = input === undefined ? new Command(args, node.url) : new Run([...args, '--url', node.url]);
    if (command instanceof Run) command.child.stdin!.end(input);
    assert.equal(await command.exit(), exit, command.err);
    return command;
  }

  before(async () => {
    node = await startBroker({ shards: 1, dataDir: tempDir('confirmed') });
  });
  beforeEach(async () => {
    to = { capability: `work-${++serial}` };
    agent = (await join(node.url)).on('error', () => {});
  });
  afterEach(closeAgents);
  after(() => node.stop());

  it('reaches a group that has been away for longer than its messages last', async () => {
    const got: string[] = [];
    const subscribe = (one: Agent) =>
      one.subscribe('order', (job) => void got.push(job.text()), { group: 'billing', maxAge: 1000 });
    const billing = await join(node.url);
    await subscribe(billing);
    await billing.close();
    await agent.subscribe('order', () => {}, { group: 'mail' });
    const publish = (text: string) => agent.publish('order', text, { assured: true });
    await publish('expires');
    await until('the dead letter', async () => (await flowbus(0, ['dlq', 'ls', '--json'])).out !== '');
    assert.equal((await publish('later')).stored, 2);
    await subscribe(agent);
    await until('the job', () => got.includes('later'));
  });

  it('comes again if its handler returns at its signal', async () => {
    const attempts: number[] = [];
    const handle = async (job: Message) => {
      if (attempts.push(job.redelivered) === 1) await once(job.signal, 'abort');
    };
    await agent.subscribe('scan', handle, { group: 'ocr', lease: 1000 });
    await agent.publish('scan', 'book', { assured: true });
    await until('the second attempt', () => attempts.length === 2);
  });

  it('skips the blank lines of JSON Lines, and keeps those of text', async () => {
    const got: string[] = [];
    await agent.subscribe('lines', (job) => void got.push(job.text()), { group: 'readers' });
    await flowbus(0, ['pub', 'lines', '--assured'], '\uFEFF\r\n[1]\r\n\r\n \t\n[2]\n');
    await flowbus(0, ['pub', 'lines', '--assured', '--encoding=text'], 'a\n\nb\n');
    await until('the last line', () => got.includes('b'));
    assert.deepEqual(got, ['[1]', '[2]', 'a', '', 'b']);
  });

  it('drops the line break from a piped answer or value of one line', async () => {
    await agent.work(
      to.capability,
      (task) => Promise.all([task.ask('Sure?'), task.promise('a'), task.promise('b')]),
      {
        durable: true,
      },
    );
    const task = await agent.task(to, '');
    await until('the question', async () => (await task.refresh()).state === 'asking');
    await flowbus(0, ['task', 'answer', task.address], 'yes\r\n');
    await flowbus(0, ['task', 'resolve', to.capability, 'a'], 'paid\n');
    await flowbus(0, ['task', 'resolve', to.capability, 'b'], 'one\ntwo\n');
    assert.deepEqual((await task.result()).data, ['yes', 'paid', 'one\ntwo\n']);
  });

  it('reads a long integer as a bigint in a promise, an answer and a turn', async () => {
    const post = (path: string) =>
      fetch(`${node.url.replace('ws', 'http')}/v1/${path}`, {
        method: 'POST',
        headers: { 'content-type': 'application/json' },
        body: LONG_ID,
      });
    let got: unknown[] = [];
    await agent.work(
      to.capability,
      async (task) => {
        if (task.id === 'second')
          got = [(await task.turns())[0].input, await task.promise('paid'), await task.ask('Id?')];
      },
      { durable: true },
    );
    await post(`promises/paid?capability=${to.capability}`);
    for (const id of ['first', 'second'])
      await post(`tasks?id=${id}&conversation=c&wait=10000&capability=${to.capability}`);
    await post('tasks/second/answer');
    await until('the values', () => got.length > 0);
    assert.deepEqual(got, Array(3).fill({ id: 761591733749525123n }));
  });

  it('says that the default limit has cut the oldest turns of a chat', async () => {
    await agent.work(to.capability, async (task) => (await task.turns()).gaps ?? [], { durable: true });
    const gaps: unknown[] = [];
    for (let n = 0; n < 22; n++)
      gaps.push((await (await agent.task(to, n, { conversation: 'ann' })).result()).data);
    assert.deepEqual(gaps.slice(20), [[], ['limit']]);
    const [usual, chosen] = [await agent.turns(to, 'ann'), await agent.turns(to, 'ann', { limit: 20 })];
    assert.deepEqual([usual[0].input, usual.gaps, chosen.gaps], [2, ['limit'], undefined]);
  });

  it('keeps its subtasks if its deletion is refused', async () => {
    const handle = async (task: RunningTask) => {
      const below = { top: 'mid', mid: 'pay' }[task.id];
      if (below) await (await task.subtask(to, '', { id: below })).result();
      if (task.id === 'top') await task.ask('Go on?');
    };
    await agent.work(to.capability, handle);
    const top = await agent.task(to, '', { id: 'top' });
    await until('the question', async () => (await top.refresh()).state === 'asking');
    assert.match((await flowbus(1, ['task', 'rm', 'mid'])).err, /TASK_OPEN/);
    await flowbus(0, ['task', 'show', 'pay']);
  });

  it("fails the erasure of a tenant while the tenant's schedule is there", async () => {
    await agent.work(to.capability, () => {});
    const schedule = await agent.schedule('nightly', to, 'private', { every: 86_400_000, tenant: 'acme' });
    const erase = ['task', 'rm', '--tenant=acme', '--yes'];
    assert.match((await flowbus(1, erase)).err, /schedules, such as nightly/);
    await schedule.remove();
    await flowbus(0, erase);
  });

  it('is erased with its clean-up, or the deletion fails', async () => {
    const undo = { capability: 'undo' };
    const release = Promise.withResolvers<void>();
    await agent.work(undo.capability, () => release.promise);
    await agent.work(to.capability, async (task) => {
      await task.onCancel(undo, task.text());
      await task.ask('Extend?');
    });
    const task = await agent.task(to, 'private');
    await until('the question', async () => (await task.refresh()).state === 'asking');
    await task.cancel();
    const remove = ['task', 'rm', '--capability', to.capability, '--yes'];
    assert.match((await flowbus(1, remove)).err, /1 task is left/);
    release.resolve();
    const ls = async (...filter: string[]) =>
      (await flowbus(0, ['task', 'ls', '--json', '--capability=undo', ...filter])).out;
    await until('the clean-up', async () => (await ls('--state=done')) !== '');
    assert.deepEqual([(await flowbus(0, remove)).out, await ls()], ['2 tasks deleted\n', '']);
  });
});
