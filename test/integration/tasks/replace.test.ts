/** `replace` on a real broker, which is killed twice. */
import assert from 'node:assert/strict';
import type { Agent, Task, TaskOptions } from '../../../lib/client/index.js';
import type { TaskRecord } from '../../../lib/wire/task.js';
import { Broker } from '../../chaos/broker.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join } from '../broker/node.js';
import { Run } from '../cli/run.js';

const HOUR = 3_600_000;

describe('replace', function () {
  this.timeout(60_000);
  let broker: Broker;
  let serial = 0;
  let to: { capability: string };
  let asker: Agent;
  let ran: string[];

  const submit = (id: string, options: TaskOptions = {}, by = asker): Promise<Task> =>
    by.task(to, id, { id, key: 'ticket', replace: true, waitForWorker: true, ...options });
  const serve = async (handler = async (): Promise<void> => {}): Promise<unknown> =>
    (await join(broker.url)).work(to.capability, ({ id }) => (ran.push(id) && handler()) || undefined);
  const statesOf = async (tasks: Task[]): Promise<string[]> =>
    (await Promise.all(tasks.map((task) => task.refresh()))).map(({ state }) => state);
  const http = async (path: string, method = 'GET'): Promise<Response> =>
    fetch(`${broker.url.replace('ws', 'http')}${path}`, { method });

  async function command(...words: string[]): Promise<string> {
    const run = new Run([...words, '--url', broker.url]);
    await run.exit();
    return run.out + run.err;
  }

  async function untilArchived(): Promise<void> {
    await until('no finished task in memory', async () => {
      const text = await (await http('/metrics')).text();
      const value = (name: string): string | undefined => text.match(`\n${name}\\S* (\\d+)`)?.[1];
      return value('flowbus_task_records') === value('flowbus_archive_tasks');
    });
  }

  before(async () => {
    broker = await Broker.start({ dataDir: tempDir('replace'), shards: 1 });
  });
  after(() => broker.stop());
  beforeEach(async () => {
    [to, ran] = [{ capability: `edit-${++serial}` }, []];
    asker = (await join(broker.url, `asker-${serial}`)).on('error', () => {});
  });
  afterEach(closeAgents);

  it('runs only the last task of a burst, and names the successor of each other one', async () => {
    const plain = await submit('plain', { replace: false, delay: HOUR });
    const burst = await Promise.all(Array.from({ length: 40 }, (_, i) => submit(`edit-${i}`)));
    const tasks = [plain, ...burst];
    await serve();
    await burst.at(-1)!.result();
    await statesOf(tasks);
    assert.deepEqual(ran, ['edit-39']);
    assert.deepEqual(
      tasks.map(({ replacedBy }) => replacedBy),
      [...burst.map(({ address }) => address), undefined],
    );
    await assert.rejects(plain.result(), { code: 'TASK_CANCELLED', message: /was replaced by/ });
    assert.match(
      await command('task', 'show', plain.address),
      new RegExp(`replaced by:? +${burst[0].address}`),
    );
  });

  it('cancels the earlier task before task() resolves, and leaves other keys, tenants and askers alone', async () => {
    const others = [
      await submit('key', { key: 'other' }),
      await submit('tenant', { tenant: 'acme' }),
      await submit('asker', {}, await join(broker.url)),
    ];
    const first = await submit('first', { key: 'fresh', replace: false });
    await submit('second', { key: 'fresh' });
    await submit('third');
    assert.deepEqual(await statesOf([first, ...others]), ['cancelled', 'waiting', 'waiting', 'waiting']);
  });

  it('lets a begun task end, and follows it', async () => {
    const gate = Promise.withResolvers<void>();
    await serve(() => gate.promise);
    await submit('begun', { replace: false });
    await until('the first task', () => ran.length > 0);
    await submit('middle', { replace: false });
    const last = await submit('last');
    gate.resolve();
    await last.result();
    assert.deepEqual(ran, ['begun', 'last']);
  });

  it('ignores a repeated id, spares a retried task, and refuses to retry a replaced one', async () => {
    const [replaced, retried] = [await submit('replaced'), await submit('retried')];
    await submit('replaced');
    await assert.rejects(replaced.retry(), { code: 'TASK_OUTDATED', message: new RegExp(retried.address) });
    await retried.cancel();
    await retried.retry();
    await submit('third');
    assert.deepEqual(await statesOf([retried, replaced]), ['waiting', 'cancelled']);
  });

  it('begins the delay anew, but not beyond within', async () => {
    const recordOf = async ({ address }: Task): Promise<TaskRecord> =>
      ((await (await http(`/v1/tasks/${address}`)).json()) as { task: TaskRecord }).task;
    const hoursOf = ({ waiting, createdAt }: TaskRecord): number =>
      Math.round((waiting!.until! - createdAt) / HOUR);
    const options = { delay: 9 * HOUR, replace: { within: HOUR } };
    const first = await submit('first', options);
    await until('a later time', () => Date.now() > first.createdAt);
    await submit('second', options);
    const third = await recordOf(await submit('third', options));
    assert.deepEqual([third.replace!.since, hoursOf(third)], [first.createdAt, 1]);
    assert.equal(hoursOf(await recordOf(await submit('last', { delay: 9 * HOUR }))), 9);
  });

  it('cancels a task below the highest order, also when that is archived, until the tenant is erased', async () => {
    const withOrder = (id: string, order: number): Promise<Task> =>
      submit(id, { tenant: 'acme', replace: { order } });
    const [newest, late] = await Promise.all([withOrder('v10', 10), withOrder('v9', 9)]);
    assert.deepEqual([late.state, late.replacedBy], ['cancelled', newest.address]);
    await serve();
    await newest.result();
    await untilArchived();
    await broker.kill();
    await broker.begin();
    assert.equal((await withOrder('v8', 8)).replacedBy, newest.address);
    await (await withOrder('v10-again', 10)).result();
    assert.match(await command('task', 'rm', '--yes', '--tenant=acme', `--capability=${to.capability}`), /4/);
    await (await withOrder('v1', 1)).result();
    assert.deepEqual(ran, ['v10', 'v10-again', 'v1']);
  });

  it('replaces a task from before a restart', async () => {
    const first = await submit('first');
    await broker.kill();
    await broker.begin();
    await submit('second');
    assert.deepEqual(await statesOf([first]), ['cancelled']);
  });

  it('replaces a subtask of the same parent, and a retry of that parent does not bring it back', async () => {
    const worker = (await join(broker.url)).on('error', () => {});
    await worker.work('parent', async (task) => {
      const options = { key: 'ticket', replace: true, waitForWorker: true };
      for (const id of ['old', 'new']) await task.subtask(to, '', { id, ...options });
      if (task.attempt === 1) throw new Error('once');
    });
    const parent = await asker.task({ capability: 'parent' }, '');
    await assert.rejects(parent.result(), { code: 'TASK_FAILED' });
    await parent.retry();
    await parent.result();
    await serve();
    await (await submit('after')).result();
    assert.ok(!ran.includes('old'), ran.join());
  });

  it('is an option of HTTP and of the command line', async () => {
    const path = `/v1/tasks?capability=${to.capability}&key=k&waitForWorker=true&replaceOrder=5`;
    const { task } = (await (await http(path, 'POST')).json()) as { task: Task };
    const output = await command(
      'task',
      'run',
      to.capability,
      'x',
      '--key=k',
      '--replace-order=0',
      '--wait-for-worker',
    );
    assert.ok(output.includes(`replaced by ${task.address}`), output);
  });

  it('refuses a task without a key, and bad values', async () => {
    await assert.rejects(submit('bad', { key: undefined }), { code: 'BAD_OPTION', message: /key/ });
    for (const replace of [{ order: -1 }, { order: 1.5 }, { within: 0 }, { oder: 1 }, 'yes'])
      await assert.rejects(submit('bad', { replace } as TaskOptions), {
        code: 'BAD_OPTION',
        message: /replace/,
      });
  });
});
