/** Without tokens, the ports of a node and of a bridge serve only their own user and root. */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { once } from 'node:events';
import { type AddressInfo, createConnection, createServer, type Socket } from 'node:net';
import { promisify } from 'node:util';
import type { BrokerConfig } from '../../../lib/config/index.js';
import { userOf } from '../../../lib/security/local-user.js';
import { startBridge } from '../../../ops/doors/bridge/server.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { needsLinux } from '../../support/linux.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { startBroker } from '../broker/node.js';
import { endAll, Run } from '../cli/run.js';
import { Member } from '../member.js';
import { SECRET, tokenFor } from './secured.js';

const NOBODY = 65_534;
/** The checkout and Node.js may lie where the other user cannot read, so the program changes its user itself. */
const AS_NOBODY = `process.setuid(${NOBODY});`;

async function runAsNobody(script: string): Promise<string> {
  return (await promisify(execFile)(process.execPath, ['-e', AS_NOBODY + script])).stdout.trim();
}

async function statusForNobody(url: string, init: RequestInit = {}): Promise<number> {
  const call = `fetch('${url.replace(/^ws/, 'http')}', ${JSON.stringify(init)})`;
  return Number(await runAsNobody(`${call}.then(({ status }) => console.log(String(status)))`));
}

describe('another user of the machine', () => {
  const nodes: RunningNode[] = [];
  const runs: Run[] = [];

  async function start(config: Partial<BrokerConfig> = {}): Promise<string> {
    nodes.push(await startBroker({ shards: 1, dataDir: tempDir('other-users'), ...config }));
    return nodes.at(-1)!.url;
  }

  before(function () {
    needsLinux(this, 'the owners of sockets');
    if (process.getuid!() !== 0) this.skip();
  });

  afterEach(() => Promise.all([endAll(runs), ...nodes.splice(0).map((node) => node.stop())]));

  it('is refused by a node without tokens, which still serves its own user', async () => {
    const url = await start();
    assert.equal(await statusForNobody(`${url}/v1/tasks`), 403);
    const socket = `Object.assign(new WebSocket('${url}'), { onopen: () => process.exit(1), onerror: () => console.log('refused') })`;
    assert.equal(await runAsNobody(socket), 'refused');
    assert.equal((await fetch(`${url.replace('ws', 'http')}/v1/tasks`)).status, 200);
  });

  it('is served with allowUnauthenticated, or with a token', async () => {
    assert.equal(await statusForNobody(`${await start({ allowUnauthenticated: true })}/v1/tasks`), 200);
    const headers = { authorization: `Bearer ${await tokenFor('guest')}` };
    assert.equal(await statusForNobody(`${await start({ authSecret: SECRET })}/v1/tasks`, { headers }), 200);
  });

  it('is refused by a bridge exactly if its broker would refuse', async () => {
    for (const allowUnauthenticated of [false, true]) {
      const url = [await start({ allowUnauthenticated })];
      const bridge = await startBridge({ url, host: '127.0.0.1', port: 0, maxBody: 1024 });
      try {
        const status = await statusForNobody(`${bridge.url}/a2a/pay/.well-known/agent-card.json`);
        assert.equal(status === 403, !allowUnauthenticated, String(status));
      } finally {
        bridge.server.close().closeAllConnections();
      }
    }
  });

  it('cannot join a mesh without a secret', async () => {
    const dir = tempDir('other-users');
    const own = new Member(dir, runs, 'own', '--shards=1', '--mesh-port=0');
    await own.start();
    // To the node, a relay that the other user runs is that user's node.
    const target = own.address.split(':')[1];
    const relay = new Run(
      [
        '-e',
        `${AS_NOBODY} const server = net.createServer((near) => stream.pipeline(near, net.connect(${target}, '127.0.0.1'), near, () => {}));
        server.listen(0, '127.0.0.1', () => console.log(String(server.address().port)));`,
      ],
      {},
      dir,
      process.execPath,
    );
    runs.push(relay);
    await relay.until('its port', () => relay.out.includes('\n'));
    const flags = ['--shards=1', '--mesh-port=0', '--allow-unauthenticated'];
    await new Member(dir, runs, 'other', ...flags, `--join=127.0.0.1:${relay.lines[0]}`).start();
    await until('the refusal', () => own.run!.err.includes('a node of another user was refused'));
    assert.deepEqual(
      (await own.nodes()).map(({ node }) => node),
      ['own'],
    );
  });

  it('does not pass for root by closing its socket first', async () => {
    const server = createServer({ pauseOnConnect: true }).listen(0, '127.0.0.1');
    await once(server, 'listening');
    const accepted = once(server, 'connection');
    const { port } = server.address() as AddressInfo;
    await runAsNobody(`net.connect(${port}, '127.0.0.1').write('x', () => process.exit())`);
    const socket: Socket = (await accepted)[0];
    assert.equal(userOf(socket), 'gone');
    socket.destroy();
    server.close();
  });

  it('is not suspected behind a connection that was reset', async () => {
    const server = createServer({ pauseOnConnect: true }).listen(0, '127.0.0.1');
    await once(server, 'listening');
    const client = createConnection((server.address() as AddressInfo).port, '127.0.0.1');
    const [[socket]] = await Promise.all([once(server, 'connection'), once(client, 'connect')]);
    assert.equal(userOf(socket), 'own');
    await once(client.resetAndDestroy(), 'close');
    assert.equal(userOf(socket), 'gone');
    socket.destroy();
    server.close();
  });

  for (const [title, flags] of [
    ['with', []],
    ['without', ['--no-addons']],
  ] as const)
    it(`is told from root ${title} native calls, over IPv4 and IPv6`, async () => {
      const script = `
        const { userOf } = await import('${import.meta.resolve('../../../lib/security/local-user.js')}');
        const { once } = events;
        const server = net.createServer().listen(0);
        await once(server, 'listening');
        const { port, family } = server.address();
        const hasIpv6 = family === 'IPv6' && os.networkInterfaces().lo.some(({ address }) => address === '::1');
        const seen = new Set();
        for (const host of ['127.0.0.1', ...(hasIpv6 ? ['::1', '::ffff:127.0.0.1'] : [])])
          for (const uid of [0, ${NOBODY}]) {
            process.seteuid(uid);
            net.connect(port, host);
            const [socket] = await once(server, 'connection');
            process.seteuid(0);
            seen.add(uid + ' ' + userOf(socket));
          }
        console.log([...seen].join());
        process.exit();`;
      const { stdout } = await promisify(execFile)(process.execPath, [
        ...flags,
        '--input-type=module',
        '-e',
        script,
      ]);
      assert.equal(stdout, `0 own,${NOBODY} other\n`);
    });
});
