import assert from 'node:assert/strict';
import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import { connect as connectTls } from 'node:tls';
import { connect as connectNats } from '@nats-io/transport-node';
import { parse } from 'yaml';
import { cliOf, deployedFlags, nodesAt, placeFlags } from '../../bench/buses/deployed.js';
import { nats, natsCredentials } from '../../bench/buses/nats.js';
import { longestWay } from '../../bench/buses/task-queues.js';
import { onStage, setupOf } from '../../bench/stage.js';
import { connect } from '../../lib/client/index.js';
import { CONFIG_KEYS } from '../../lib/config/keys.js';
import { Folder } from '../../ops/deploy/folder.js';
import { CONFIG_DIR, DATA_DIR, type Facts } from '../../ops/deploy/on-host.js';
import { planFor, portsOf } from '../../ops/deploy/plan.js';
import { Release } from '../../ops/deploy/release.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const SETUP = setupOf('flowbus', { shards: 1, minShards: null });

const FRESH: Facts = {
  nodeProgram: '/usr/bin/node',
  platform: { os: 'linux', cpu: 'x64' },
  missingPrograms: [],
  deployed: null,
  hasData: false,
  releases: [],
  files: {},
  service: 'stopped',
  busyPorts: [],
  unknownHosts: [],
};

describe("the bench's clusters", () => {
  for (const size of [2, 3])
    it(`give ${size} nodes the settings that deploy writes, apart from the addresses to listen on`, async () => {
      const hosts = ['127.0.0.1', 'b', 'c'].slice(0, size);
      const folder = await Folder.create(join(tempDir('deployed'), 'cluster'), hosts);
      const [port, meshPort] = portsOf(folder);
      const [first] = folder.file.hosts;
      const { settings, unit } = planFor(folder, new Release(), first, FRESH, [port, meshPort]).start;
      const { host: _host, meshHost: _meshHost, ...written } = parse(settings);
      const flagOf = (name: string) => CONFIG_KEYS.find((key) => key.name === name)!.flag;
      const deployed = [
        ...Object.entries({ port, ...written }).map(([name, value]) => `${flagOf(name)}=${value}`),
        ...unit.matchAll(/ (--(?!config )[a-z-]+) (\S+)/g).map(([, flag, value]) => `${flag}=${value}`),
      ];
      const [listen, ...others] = hosts.map((host) => `${host}:${meshPort}`);
      const place = { name: first.node, port, listen, announce: listen, join: others };
      const flags = [
        ...placeFlags(place, size, DATA_DIR),
        ...deployedFlags(place, { folder: CONFIG_DIR, ca: '' }),
      ];
      assert.deepEqual(flags.sort(), deployed.sort());
    });

  it('refuse an agent without a token, and a node without their secret', () =>
    onStage({ ...SETUP, nodes: 2 }, async (stage) => {
      const { ca } = await stage.accessOf('stranger');
      await assert.rejects(connect(stage.url, { ca }), { code: 'UNAUTHORIZED' });
      const [address] = (await nodesAt(stage.url, ca))[0].addresses;
      const flags = ['--port', '0', '--mesh-port', '0', '--shards', '1', '--join', address];
      const stranger = spawn(process.execPath, [cliOf(null), 'start', ...flags], {
        cwd: tempDir('stranger'),
      });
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
    onStage({ ...SETUP, nodes: 3, data: tempDir('three') }, async (stage) => {
      const access = await stage.accessOf('founder');
      const urls = await longestWay(stage.urls, access);
      const [[worker], [asker]] = await Promise.all(urls.map((url) => nodesAt(url, access.ca)));
      assert.deepEqual([worker.mailboxes, worker.copies, asker.mailboxes, asker.copies], [0, 1, 0, 0]);
    }));

  it('have TLS on the routes of NATS, and TLS and a token for its clients', async function () {
    if (spawnSync('nats-server', ['--version']).status !== 0) this.skip();
    const credentials = natsCredentials(tempDir('route'));
    const { ca } = credentials;
    const cluster = { name: 'near', join: [], size: 2, credentials, checkout: null };
    const server = await nats.start({ ...SETUP, cluster });
    try {
      const port = Number(server.member!.address.split(':')[1]);
      const socket = connectTls({ host: '127.0.0.1', port, ca });
      await once(socket, 'secureConnect').finally(() => socket.destroy());
      await assert.rejects(connectNats({ servers: server.url, tls: { ca } }), /Authorization Violation/);
    } finally {
      await server.stop();
    }
  });
});
