import assert from 'node:assert/strict';
import { cpSync, readdirSync, rmSync, symlinkSync } from 'node:fs';
import { join as path } from 'node:path';
import { fileURLToPath } from 'node:url';
import { closeAgents, fetchPage, join, nameOn, startBroker } from '../integration/broker/node.js';
import { tempDir } from '../support/temp-dir.js';

/** dist/test/chaos → the checkout. */
const ROOT = fileURLToPath(new URL('../../..', import.meta.url));
const SHARDS = 4;

describe('a node whose files were replaced by a build', () => {
  it('fails a query whose module is gone, and keeps its shards', async () => {
    const copy = tempDir('rebuild');
    const bundle = path(copy, 'dist/programs/shard');
    cpSync(path(ROOT, 'dist/programs/shard'), bundle, { recursive: true });
    cpSync(path(ROOT, 'package.json'), path(copy, 'package.json'));
    symlinkSync(path(ROOT, 'node_modules'), path(copy, 'node_modules'));
    const node = await startBroker({ shards: SHARDS }, { exec: path(bundle, 'main.js') });
    try {
      const before = node.processes().map(({ pid }) => pid);
      const agents = await Promise.all(
        before.map((_, slot) => join(node.url, nameOn(slot, 'agent', SHARDS))),
      );
      for (const file of readdirSync(bundle)) if (file.startsWith('route-search')) rmSync(path(bundle, file));
      assert.equal((await fetchPage(node, '/v1/route/a.b')).status, 500);
      // Each shard gets this call after the query.
      await Promise.all(agents.map((agent) => agent.subscribe('a.b', () => {})));
      assert.deepEqual(
        node.processes().map(({ pid }) => pid),
        before,
      );
    } finally {
      await closeAgents();
      await node.stop();
    }
  });
});
