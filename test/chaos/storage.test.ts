/** Full mailboxes and damaged journals, as agents meet them on four shards. */
import assert from 'node:assert/strict';
import { readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join as joinPath } from 'node:path';
import type { FlowbusError } from '../../lib/errors.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, startBroker } from '../integration/broker/node.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const SECTOR = 4096;

describe('stored messages', function () {
  this.timeout(60_000);
  let dataDir: string;
  let node: RunningNode;
  beforeEach(async () => {
    dataDir = tempDir('storage');
    node = await startBroker({ shards: 4, dataDir });
  });
  afterEach(async () => {
    await closeAgents();
    await node.stop();
  });

  it('survive lost sectors around them, also the first sector, which names their mailbox', async () => {
    const boss = await join(node.url, 'boss');
    await boss.subscribe('job.*', () => {}, { group: 'crew', prefetch: 0 });
    const jobs = 200;
    for (let i = 0; i < jobs; i++) await boss.publish('job.x', `${i}`.padEnd(SECTOR / 2), { assured: true });
    await closeAgents();
    await node.stop();
    const lost = [0, 50 * SECTOR];
    for (const name of readdirSync(dataDir, { recursive: true, encoding: 'utf8' })) {
      if (!name.endsWith('.journal')) continue;
      const bytes = readFileSync(joinPath(dataDir, name));
      for (const at of lost) bytes.subarray(at, at + SECTOR).fill(0);
      writeFileSync(joinPath(dataDir, name), bytes);
    }

    node = await startBroker({ shards: 4, dataDir });
    const got: number[] = [];
    const worker = await join(node.url, 'worker');
    await worker.subscribe('job.*', (message) => void got.push(Number(message.text())), { group: 'crew' });
    await until('the last job', () => got.includes(jobs - 1));
    // A sector touches three jobs at most.
    assert.ok(got.length >= jobs - 3 * lost.length, `${got.length} of ${jobs}`);
  });

  it('reach each group once when a publisher repeats them with the id from MAILBOX_FULL', async () => {
    const boss = await join(node.url, 'boss');
    const got: string[] = [];
    await boss.subscribe('job.*', (message) => void got.push(message.text()), { group: 'crew' });
    await boss.subscribe('job.x', () => {}, { group: 'full', prefetch: 0, maxMessages: 1 });
    await boss.publish('job.x', 'first', { assured: true });
    const { code, messageId } = await boss.publish('job.x', 'second', { assured: true }).then(
      () => assert.fail('the full group took it'),
      (error: FlowbusError) => error,
    );
    assert.equal(code, 'MAILBOX_FULL');
    await assert.rejects(boss.publish('job.x', 'second', { assured: true, messageId }), { code });
    await boss.publish('job.y', 'last', { assured: true });
    await until('the last job', () => got.includes('last'));
    assert.deepEqual(got, ['first', 'second', 'last']);
  });
});
