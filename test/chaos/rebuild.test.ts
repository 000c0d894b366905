import assert from 'node:assert/strict';
import { cpSync, readFileSync, rmSync, symlinkSync } from 'node:fs';
import { join as path } from 'node:path';
import { fileURLToPath } from 'node:url';
import { closeAgents, fetchPage, join, nameOn, startBroker } from '../integration/broker/node.js';
import { tempDir } from '../support/temp-dir.js';

/** dist/test/chaos → the checkout. */
const ROOT = fileURLToPath(new URL('../../..', import.meta.url));
const SHARDS = 4;

describe('a node whose files were replaced by a build', () => {
  it('answers its routes without the files of its bundle, and keeps its shards', async () => {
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
      rmSync(bundle, { recursive: true });
      const routes = ['route/a.b', 'activity', 'stats', 'stats/history', 'recovery'];
      const failed: string[] = [];
      for (const route of routes)
        if ((await fetchPage(node, `/v1/${route}`)).status !== 200) failed.push(route);
      assert.deepEqual(failed, []);
      // Each shard gets this call after the queries.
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

  it('has loaded all chunks that it needs at its start', () => {
    const main = readFileSync(path(ROOT, 'dist/programs/shard/main.js'), 'utf8');
    const chunks = [...main.matchAll(/import\(\s*"\.\/(.+?)-\w+\.js"/g)].map(([, name]) => name);
    // The settings decide at the start whether a shard needs these.
    assert.deepEqual(chunks.sort(), ['mmap', 'tls-port', 'token-verifier']);
  });
});
