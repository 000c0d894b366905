import assert from 'node:assert/strict';
import { rmSync, writeFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import type { RunningTask } from '../../../lib/client/index.js';
import { tempDir } from '../../support/temp-dir.js';
import { closeAgents, join } from '../broker/node.js';
import { endAll, type Run } from '../cli/run.js';
import { Member } from '../member.js';

const SLOW_DISK = fileURLToPath(new URL('../../../../test/support/slow-disk.cjs', import.meta.url));

describe('a durable task whose first attempt waits two seconds for the disk', () => {
  const runs: Run[] = [];

  after(async () => {
    await closeAgents();
    await endAll(runs);
  });

  it('sleeps for its whole time', async () => {
    const dir = tempDir('slow-disk');
    const node = new Member(dir, runs, 'a', '--shards=1', '--data-dir=data');
    node.env = {
      NODE_OPTIONS: `--require "${SLOW_DISK}"`,
      FLUSH_LOG: `${dir}/log`,
      FLUSH_GATE: `${dir}/gate`,
    };
    await node.start();
    const agent = await join(node.url);
    let sleptAt = 0;
    const nap = async (task: RunningTask): Promise<void> => {
      sleptAt ||= Date.now();
      // The shorter sleep wakes the task, whose replay then looks at the end of the longer one.
      await Promise.all([task.sleep('long', 3000), task.sleep('short', 1500)]);
    };
    await agent.work('nap', nap, { durable: true, suspendAfter: 0 });
    writeFileSync(`${dir}/gate`, '');
    const asking = agent.task({ capability: 'nap' }, 'x');
    await sleep(2000);
    rmSync(`${dir}/gate`);
    await (await asking).result();
    assert.ok(Date.now() - sleptAt >= 3000, `it slept for ${Date.now() - sleptAt} ms`);
  });
});
