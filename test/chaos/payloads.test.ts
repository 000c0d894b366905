/** Large payloads in the pool and the mailboxes of one node. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import type { Agent } from '../../lib/client/index.js';
import type { MailboxPage } from '../../lib/mailbox.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import {
  closeAgents,
  fetchPage,
  join,
  metric,
  nameOn,
  pidOf,
  startBroker,
} from '../integration/broker/node.js';
import { PartGate } from '../support/part-gate.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const SHARDS = 4;
const MiB = 1024 * 1024;
const FILE = randomBytes(MiB);

const isFile = (payload: Uint8Array): boolean => FILE.equals(payload);

describe('large payloads on four shards', () => {
  let node: RunningNode;
  before(async () => {
    node = await startBroker({ shards: SHARDS, dataDir: tempDir('payloads'), mailboxSize: 4.5 * MiB });
  });
  after(() => node.stop());
  afterEach(closeAgents);

  const on = (slot: number, name: string): Promise<Agent> => join(node.url, nameOn(slot, name, SHARDS));
  const pooled = (bytes: number): Promise<unknown> =>
    until(
      `${bytes} bytes in the pool`,
      async () => (await metric(node, 'flowbus_payload_pool_bytes')) === bytes,
    );

  async function mailbox(name: string): Promise<MailboxPage['mailboxes'][number] | undefined> {
    const page: MailboxPage = JSON.parse((await fetchPage(node, '/v1/mailboxes')).body);
    return page.mailboxes?.find((one) => one.name === name);
  }

  it('holds a live payload once for all readers, and until the slowest has it', async () => {
    const got: boolean[] = [];
    for (let i = 0; i < 8; i++)
      await (await on(i % SHARDS, `fast${i}`)).subscribe('shots', (msg) => got.push(isFile(msg.payload)));
    const slow = await join(node.url, { agentId: nameOn(3, 'slow', SHARDS), maxInFlight: 1 });
    let goOn: () => void = () => assert.fail('the slow reader is not busy');
    await slow.subscribe('busy', () => new Promise<void>((resolve) => (goOn = resolve)));
    await slow.subscribe('shots', (msg) => got.push(isFile(msg.payload)));

    const camera = await on(0, 'camera');
    camera.publish('busy', '');
    camera.publish('shots', FILE);
    await until('the fast readers', () => got.length === 8);
    await pooled(MiB);
    goOn();
    await pooled(0);
    await until('the slow reader', () => got.length === 9);
    assert.ok(got.every(Boolean));
  });

  it('gives an assured payload to each group and each live subscriber, and a live one to groups too', async () => {
    const got: string[] = [];
    for (const [slot, group] of [undefined, 'ocr', 'index'].entries())
      await (await on(slot, 'reader')).subscribe(
        'scans',
        (msg) => got.push(`${group} ${msg.headers.as} ${isFile(msg.payload)}`),
        { group },
      );
    const scanner = await on(3, 'scanner');
    await scanner.publish('scans', FILE, { assured: true, headers: { as: 'job' } });
    scanner.publish('scans', FILE, { headers: { as: 'live' } });
    await until('six payloads', () => got.length === 6);
    const readers = ['index', 'ocr', 'undefined'];
    assert.deepEqual(
      got.sort(),
      readers.flatMap((name) => [`${name} job true`, `${name} live true`]),
    );
    await until('an empty mailbox', async () => (await mailbox('group:ocr:scans'))?.bytes === 0);
  });

  it('stores whole payloads until the mailbox is full, keeps them through a kill, and each id once', async () => {
    const to = { capability: 'store' };
    const serve = async (handler: (payload: Uint8Array) => void): Promise<Agent> => {
      const agent = await join(node.url, { capabilities: ['store'] });
      await agent.subscribe(to, (msg) => handler(msg.payload));
      return agent;
    };
    await (await serve(() => {})).close();
    const boss = await on(1, 'boss');
    const send = (messageId: string): Promise<unknown> => boss.sendTo(to, FILE, { assured: true, messageId });
    await send('first');
    await send('first');
    const outcomes = await Promise.all(
      [...'abcdef'].map((id) =>
        send(id).then(
          () => 'ok',
          ({ code }) => code,
        ),
      ),
    );
    assert.deepEqual(outcomes.sort(), [...Array(3).fill('MAILBOX_FULL'), ...Array(3).fill('ok')]);
    await boss.close();

    const { shard, waiting, bytes } = (await mailbox('capability:store'))!;
    assert.deepEqual([waiting, Math.round(bytes / MiB)], [4, 4]);
    const pid = pidOf(node, shard);
    process.kill(pid, 'SIGKILL');
    await until('the next process', () => node.processes().every((one) => one.pid && one.pid !== pid));
    await until('the mailbox', async () => (await mailbox('capability:store'))?.waiting === 4);
    const got: boolean[] = [];
    await serve((payload) => got.push(isFile(payload)));
    await until('the parts to leave', async () => (await mailbox('capability:store'))?.bytes === 0);
    assert.deepEqual(got, [true, true, true, true]);
  });

  it('lets old results give way to new tasks, and runs a failed task again with its payload', async () => {
    let mayWork = true;
    const worker = await on(2, 'worker');
    worker.on('error', () => {});
    await worker.work('echo', (task) => (mayWork ? task.payload : assert.fail('broken')));
    const planner = await on(3, 'planner');
    for (let i = 0; i < 8; i++)
      assert.ok(isFile((await (await planner.task({ capability: 'echo' }, FILE)).result()).payload));

    mayWork = false;
    const failed = await planner.task({ capability: 'echo' }, FILE, { id: 'again' });
    await assert.rejects(failed.result(), { code: 'TASK_FAILED' });
    mayWork = true;
    const { host, port } = node.address;
    const url = `http://${host}:${port}/v1/tasks/${encodeURIComponent(failed.address)}/retry`;
    assert.ok((await fetch(url, { method: 'POST' })).ok);
    const again = await planner.task({ capability: 'echo' }, FILE, { id: 'again' });
    assert.ok(isFile((await again.result()).payload));
    await pooled(0);
  });

  it('keeps a result in a full mailbox until its asker has fetched it', async () => {
    const gate = await PartGate.open(node.url);
    try {
      await (await on(0, 'worker')).work('print', () => FILE);
      const planner = await join(gate.url, 'slow-planner');
      const records = (): Promise<number> => metric(node, 'flowbus_task_records');
      const before = await records();
      gate.hold();
      const result = (await planner.task({ capability: 'print' }, 'first')).result();
      await until('the download', () => gate.downloads === 1);
      await until('the record', async () => (await records()) === before + 1);
      const other = await on(1, 'planner');
      for (let i = 0; i < 6; i++) await (await other.task({ capability: 'print' }, 'next')).result();
      gate.release();
      assert.ok(isFile((await result).payload));
      await planner.close();
    } finally {
      gate.close();
    }
  });

  it('takes a large question and its answer into a full mailbox', async () => {
    const planner = await on(1, 'planner');
    const worker = await on(2, 'worker');
    const to = { capability: 'judge' };
    await worker.work('judge', async (task) => {
      await assert.rejects(
        async () => {
          for (;;) await planner.task(to, FILE, { delay: 60_000 });
        },
        { code: 'MAILBOX_FULL' },
      );
      return isFile(await task.ask<Uint8Array>(FILE));
    });
    const task = await planner.task(to, 'first', { onQuestion: ({ payload }) => payload });
    assert.equal((await task.result()).json(), true);
  });
});

describe('large results and a full journal', () => {
  let node: RunningNode;
  before(async () => {
    node = await startBroker({ shards: 1, dataDir: tempDir('payloads-full'), journalSize: 16 * MiB });
  });
  after(() => node.stop());
  afterEach(closeAgents);

  it('ends each task, and gives each asker its result', async () => {
    const report = randomBytes(16 * MiB);
    await (await join(node.url)).work('report', () => report);
    const planner = await join(node.url);
    const tasks = await Promise.all([1, 2].map((n) => planner.task({ capability: 'report' }, n)));
    for (const { payload } of await Promise.all(tasks.map((task) => task.result())))
      assert.ok(report.equals(payload));
  });
});

describe('a large job in a node whose maxPayload is lowered', () => {
  it('arrives whole', async () => {
    const dataDir = tempDir('payloads');
    const got: boolean[] = [];
    let node = await startBroker({ shards: 1, dataDir });
    try {
      await (await join(node.url, { agentId: 'reader', mailbox: true })).close();
      await (await join(node.url)).send('reader', FILE, { assured: true });
      await closeAgents();
      await node.stop();
      node = await startBroker({ shards: 1, dataDir, maxPayload: 16 * 1024 });
      const reader = await join(node.url, { agentId: 'reader', mailbox: true });
      reader.on('message', (msg) => void got.push(isFile(msg.payload)));
      await until('the job', () => got.length > 0);
      assert.deepEqual(got, [true]);
    } finally {
      await closeAgents();
      await node.stop();
    }
  });
});
