import assert from 'node:assert/strict';
import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { connect } from 'node:tls';
import { fileURLToPath } from 'node:url';
import { nats } from '../../bench/buses/nats.js';
import { longestWay } from '../../bench/buses/task-queues.js';
import { onStage, setupOf } from '../../bench/stage.js';
import type { ClusterNode } from '../../lib/mesh.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const CLI = fileURLToPath(new URL('../../ops/cli/main.js', import.meta.url));
const SETUP = setupOf('flowbus', { shards: 1, minShards: null, links: 'auto' });

async function statusOf(url: string): Promise<ClusterNode> {
  const response = await fetch(`${url.replace(/^ws/, 'http')}/v1/cluster`);
  return ((await response.json()) as { nodes: ClusterNode[] }).nodes[0];
}

describe("the bench's clusters", () => {
  it('refuse a node without their secret', () =>
    onStage({ ...SETUP, nodes: 2 }, async ({ url }) => {
      const [address] = (await statusOf(url)).addresses;
      const flags = ['--port', '0', '--mesh-port', '0', '--shards', '1', '--join', address];
      const stranger = spawn(process.execPath, [CLI, 'start', ...flags], { cwd: tempDir('stranger') });
      const ended = once(stranger, 'close');
      let log = '';
      for (const stream of [stranger.stdout, stranger.stderr]) stream.on('data', (part) => (log += part));
      try {
        await until('the node is refused', () => log.includes('MESH_REFUSED'));
      } finally {
        stranger.kill();
        await ended;
      }
    }));

  it('put the worker on the node with the copy, and the asker on the third', () =>
    onStage({ ...SETUP, nodes: 3, data: tempDir('three') }, async ({ urls }) => {
      const [worker, asker] = await Promise.all((await longestWay(urls)).map(statusOf));
      assert.deepEqual([worker.mailboxes, worker.copies, asker.mailboxes, asker.copies], [0, 1, 0, 0]);
    }));

  it('have TLS on the routes of NATS', async function () {
    if (spawnSync('nats-server', ['--version']).status !== 0) this.skip();
    const cluster = { node: 'near', join: [], secret: '', folder: tempDir('route') };
    const server = await nats.start({ ...SETUP, cluster });
    try {
      const port = Number(server.member!.address.split(':')[1]);
      const ca = readFileSync(join(cluster.folder, 'cert'));
      const socket = connect({ host: '127.0.0.1', port, ca });
      await once(socket, 'secureConnect').finally(() => socket.destroy());
    } finally {
      await server.stop();
    }
  });
});
