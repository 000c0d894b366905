/** One message of a task has its record. The other messages must find it, whatever happens to their mailbox. */
import assert from 'node:assert/strict';
import { readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join as pathOf } from 'node:path';
import type { Agent, RunningTask } from '../../lib/client/index.js';
import type { BrokerConfig } from '../../lib/config/index.js';
import { generatedId } from '../../lib/wire/task-ids.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { Database } from '../../shards/stored/archive/database.js';
import { currentArchive } from '../../shards/stored/archive/files.js';
import { usedBytes } from '../../shards/stored/archive/lookups.js';
import { closeAgents, join, metric, startBroker } from '../integration/broker/node.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const to = { capability: 'review' };
const OPTIONS = { id: 'the-id', labels: { user: 'the-label' }, conversation: 'the-conversation' };

describe('the record of a task', () => {
  let dataDir: string;
  let node: RunningNode | undefined;

  async function stop(): Promise<void> {
    await closeAgents();
    await node?.stop();
    node = undefined;
  }

  async function start(settings: Partial<BrokerConfig> = {}): Promise<Agent> {
    await stop();
    node = await startBroker({ dataDir, shards: 1, ...settings });
    return join(node.url, 'ann');
  }

  function journals(): string[] {
    const names = readdirSync(dataDir, { recursive: true, encoding: 'utf8' });
    return names.filter((name) => name.endsWith('.journal')).map((name) => pathOf(dataDir, name));
  }

  async function assertWhole(agent: Agent, state: string, options = OPTIONS): Promise<void> {
    const { tasks } = await agent.tasks({ to, labels: OPTIONS.labels });
    const found = tasks.map(({ id, labels, conversation, state }) => ({ id, labels, conversation, state }));
    assert.deepEqual(found, [{ ...options, state }]);
  }

  async function threeSteps(task: RunningTask): Promise<string> {
    for (const name of ['one', 'two', 'three']) await task.step(name, () => name);
    return 'the-result';
  }

  beforeEach(() => {
    dataDir = tempDir('stored-once');
  });
  afterEach(stop);

  it('is in the journal once, however many steps follow', async () => {
    const agent = await start();
    await agent.work('review', threeSteps, { durable: true });
    await (await agent.task(to, 'the-input', OPTIONS)).result();
    await stop();
    const stored = journals().map((path) => readFileSync(path, 'latin1'));
    for (const text of ['the-label', 'the-conversation', 'the-input', 'the-result'])
      assert.equal(stored.join().split(text).length - 1, 1, text);
  });

  it('takes at most 1.7 kB in the archive, with 100 bytes of input and of result', async () => {
    // Each table and index takes a page even while it is empty, which must not count for much.
    const count = 1500;
    await start();
    // Random names are longer than most chosen ones.
    const [asker, worker] = [await join(node!.url), await join(node!.url)];
    await worker.work('review', (task) => task.text(), { concurrency: 50 });
    await Promise.all(
      Array.from({ length: count }, async () => (await asker.task(to, 'x'.repeat(100))).result()),
    );
    await until('the archive', async () => (await metric(node!, 'flowbus_archive_tasks')) === count);
    const each = usedBytes(new Database(currentArchive(dataDir)!)) / count;
    assert.ok(each <= 1700, `${each} bytes`);
  });

  it('outlasts a restart after a failure, after a retry, and after the result', async () => {
    const settings = { archiveSize: 0 };
    let agent = await start(settings);
    await agent.work('review', (task) => task.fail(new Error('no luck')));
    const task = await agent.task(to, '', OPTIONS);
    await assert.rejects(task.result());

    agent = await start(settings);
    await assertWhole(agent, 'failed');
    await (await agent.task(to, '', OPTIONS)).retry();

    agent = await start(settings);
    await assertWhole(agent, 'waiting');
    await agent.work('review', threeSteps, { durable: true });
    await (await agent.task(to, '', OPTIONS)).result();

    agent = await start(settings);
    await assertWhole(agent, 'done');
    const kinds: string[] = [];
    for await (const { kind } of await agent.task(to, '', OPTIONS)) kinds.push(kind);
    assert.deepEqual([kinds.includes('retry'), kinds.at(-1)], [true, 'done']);
  });

  it('takes only the id and the options with it when its message is damaged', async () => {
    const agent = await start({ archiveSize: 0 });
    await agent.work('review', () => 'the-result');
    const task = await agent.task(to, 'the-input', OPTIONS);
    await task.result();
    await stop();
    for (const path of journals())
      writeFileSync(path, readFileSync(path, 'latin1').replace('the-input', 'the-inpux'), 'latin1');

    const again = await (await start({ archiveSize: 0 })).task(to, 'the-input', OPTIONS);
    assert.equal((await again.result()).text(), 'the-result');
  });

  it('stays when a lower maxPayload takes its job away', async () => {
    const agent = await start();
    await agent.work('review', () => new Promise(() => {}));
    const task = await agent.task(to, 'x'.repeat(30_000), OPTIONS);
    await until('the attempt', async () => (await task.refresh()).state === 'working');
    await node!.stop();
    await assert.rejects((await (await start({ maxPayload: 16_384 })).task(to, '', OPTIONS)).result());
    await assertWhole(await start({ maxPayload: 16_384 }), 'failed');
  });

  it('reaches an archive of only 256 KiB', async () => {
    const agent = await start({ archiveSize: 256 * 1024 });
    await agent.work('review', () => 'the-result');
    await (await agent.task(to, '')).result();
    await until('the archive', async () => (await metric(node!, 'flowbus_archive_tasks')) === 1);
  });

  it('stays in a full archive when the large input that had it gives way (long)', async () => {
    const agent = await start({ archiveSize: 1024 * 1024 });
    await agent.work('review', () => 'the-result');
    // A chosen id keeps its input, so that another input is refused.
    await agent.task(to, 'x'.repeat(60_000), { id: 'chosen' });
    const options = { ...OPTIONS, id: generatedId() };
    await agent.task(to, 'x'.repeat(60_000), options);
    for (let n = 0; n < 29; n++) await agent.task(to, 'x'.repeat(60_000));
    await until('the archive', async () => (await metric(node!, 'flowbus_archive_tasks')) === 31);

    const restarted = await start({ archiveSize: 1024 * 1024 });
    await assertWhole(restarted, 'done', options);
    const task = await restarted.task(to, '', options);
    await assert.rejects(task.input(), { code: 'PAYLOAD_GONE' });
    assert.equal((await task.result()).text(), 'the-result');
    await assert.rejects(restarted.task(to, 'other', { id: 'chosen' }), { code: 'TASK_ID_TAKEN' });
  });
});
