/** A broker that stores many messages keeps its turns short and can restart. */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { metric, startBroker } from '../integration/broker/node.js';
import { Crowd } from '../support/crowd.js';
import { tempDir } from '../support/temp-dir.js';

const SIMULATOR = fileURLToPath(new URL('../simulation/main.js', import.meta.url));

/** Peaks differ by up to this share between equal runs, depending on when V8 collects. */
const CHANCE = 0.04;

/** The peak memory of its shards, in KiB. */
function peakOf(node: RunningNode): number {
  const peaks = node
    .processes()
    .map(({ pid }) => /VmHWM:\s+(\d+)/.exec(readFileSync(`/proc/${pid}/status`, 'utf8')));
  return peaks.reduce((sum, peak) => sum + Number(peak?.[1]), 0);
}

describe('a crowded broker', function () {
  this.timeout(300_000);

  it('has no turn whose steps grow with the number of stored messages (long)', () => {
    const { status, stdout, stderr } = spawnSync(process.execPath, [SIMULATOR, '--turns'], {
      encoding: 'utf8',
    });
    assert.equal(status, 0, stdout + stderr);
  });

  it('restarts with a million messages in about the memory that storing them took (alone)', async function () {
    if (process.platform !== 'linux') this.skip();
    const config = { shards: 4, dataDir: tempDir('crowded') };
    const messages = 1_000_000;
    let node = await startBroker(config);
    try {
      await new Crowd(node.url, { messages, mailboxes: 5000, values: 0 }).fill();
      const before = peakOf(node);
      await node.stop();
      node = await startBroker(config);
      const after = peakOf(node);
      assert.ok(after <= before * (1 + CHANCE), `the start took ${after} KiB, the run ${before} KiB`);
      assert.equal(await metric(node, 'flowbus_mailbox_messages'), messages);
    } finally {
      await node.stop();
    }
  });
});
