/** The SDK and the commands behind proxies, and with host names that have several addresses. All of it runs on the loopback. */
import assert from 'node:assert/strict';
import dns from 'node:dns';
import { once } from 'node:events';
import { createServer, type IncomingHttpHeaders } from 'node:http';
import { syncBuiltinESMExports } from 'node:module';
import net, { type AddressInfo, type Socket } from 'node:net';
import type { Duplex } from 'node:stream';
import { mock } from 'node:test';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { needsLinux } from '../../support/linux.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join, startBroker } from '../broker/node.js';
import { Command } from './run.js';

describe('ways to a broker', () => {
  let node: RunningNode;
  let dataDir: string;
  let port: number;
  const endings: (() => void)[] = [];
  const environment = process.env;
  before(async () => {
    dataDir = tempDir('test');
    node = await startBroker({ shards: 1, dataDir, allowedOrigins: ['http://bus.test'] });
    port = node.address.port;
  });
  after(() => node.stop());
  beforeEach(() => {
    process.env = Object.fromEntries(Object.entries(environment).filter(([name]) => !/_proxy$/i.test(name)));
  });
  afterEach(async () => {
    await closeAgents();
    process.env = environment;
    mock.restoreAll();
    syncBuiltinESMExports();
    for (const end of endings.splice(0)) end();
  });

  async function listen(server: net.Server): Promise<number> {
    await once(server.listen(0, '127.0.0.1'), 'listening');
    endings.push(() => server.close());
    return (server.address() as AddressInfo).port;
  }

  function passOn(socket: Duplex, rewrite = (chunk: Buffer): Buffer => chunk): void {
    const broker = net.connect(port, '127.0.0.1');
    for (const end of [socket, broker]) {
      end.on('error', () => {});
      endings.push(() => end.destroy());
    }
    socket.on('data', (chunk) => broker.write(rewrite(chunk))).on('end', () => broker.end());
    broker.pipe(socket);
  }

  function resolveTo(...addresses: string[]): void {
    const all = addresses.map((address) => ({ address, family: net.isIP(address) }));
    mock.method(dns, 'lookup', (_host: string, _options: object, done: (e: null, all: object) => void) =>
      done(null, all),
    );
  }

  /** Makes tunnels to the broker for the user "ann". Returns the targets that it was asked for. */
  async function companyProxy(password: string): Promise<string[]> {
    const targets: string[] = [];
    const server = createServer().on('connect', ({ url, headers }, socket) => {
      targets.push(url!);
      if (headers['proxy-authorization'] !== `Basic ${btoa('ann:p@ss')}`)
        socket.end('HTTP/1.1 407 Who?\r\n\r\n');
      else socket.write('HTTP/1.1 200 OK\r\n\r\n', () => passOn(socket));
    });
    process.env.HTTPS_PROXY = `http://ann:${encodeURIComponent(password)}@127.0.0.1:${await listen(server)}`;
    return targets;
  }

  it('goes through HTTPS_PROXY with the SDK and with every kind of command', async () => {
    const targets = await companyProxy('p@ss');
    await join('ws://bus.test:81');
    for (const args of [
      ['pub', 'a', 'x'],
      ['mailbox', 'ls'],
    ]) {
      const command = new Command(args, 'ws://bus.test:81');
      assert.equal(await command.exit(), 0, command.err);
    }
    assert.deepEqual(targets, Array(3).fill('bus.test:81'));
  });

  it('names the proxy that refuses, without its password, and bypasses it with NO_PROXY', async () => {
    const targets = await companyProxy('hunter2');
    resolveTo('127.0.0.1');
    const command = new Command(['dlq', 'ls'], `ws://bus.test:${port}`);
    assert.equal(await command.exit(), 3);
    assert.match(command.err, /the proxy 127\.0\.0\.1:\d+ did not open a tunnel: 407.*NO_PROXY/);
    assert.ok(!command.err.includes('hunter2'));
    process.env.NO_PROXY = '.test';
    await join(`ws://bus.test:${port}`);
    assert.equal(await new Command(['dlq', 'ls'], `ws://bus.test:${port}`).exit(), 0);
    assert.equal(targets.length, 1);
  });

  it('keeps the path of --url, and the numbers of a dead letter', async () => {
    const paths: string[] = [];
    const proxy = net.createServer((socket) =>
      passOn(socket, (chunk) => {
        const text = chunk.toString('latin1');
        const path = /^[A-Z]+ (\/[^ ?]*)/.exec(text)?.[1];
        if (path === undefined) return chunk;
        paths.push(path);
        return Buffer.from(text.replace(' /bus/', ' /'), 'latin1');
      }),
    );
    const url = `ws://127.0.0.1:${await listen(proxy)}/bus/`;
    const run = async (...args: string[]) => {
      const command = new Command(args, url);
      await command.exit();
      return command.out;
    };
    await (await join(node.url)).subscribe('job', (message) => message.nack('no', { retry: false }), {
      group: 'g',
    });
    await run('pub', 'job', '{"id":1234567890123456789}', '--assured');
    let list = '';
    await until('the letter', async () => {
      list = await run('dlq', 'ls', '--json', '--wait', '5s');
      return list !== '';
    });
    for (const flags of [[], ['--json']])
      assert.match(await run('dlq', 'show', JSON.parse(list).id, ...flags), /\{"id":1234567890123456789\}/);
    assert.match(await run('mailbox', 'ls'), /group:g:job/);
    await run('cluster');
    assert.deepEqual(
      paths.filter((path) => !path.startsWith('/bus/')),
      [],
    );
    assert.ok(paths.includes('/bus/v1/cluster') && paths.includes('/bus/readyz'));
  });

  it('follows a redirect with a command that asks over HTTP', async () => {
    const moved = createServer(({ url }, response) =>
      response.writeHead(308, { location: `http://127.0.0.1:${port}${url}` }).end(),
    );
    const command = new Command(['dlq', 'ls'], `ws://127.0.0.1:${await listen(moved)}`);
    assert.equal(await command.exit(), 0, command.err);
  });

  it("sends the token beside a proxy's password, and neither of them to another origin", async () => {
    const seen: IncomingHttpHeaders[] = [];
    const redirectTo = (target: number): Promise<number> =>
      listen(
        createServer(({ url, headers }, response) => {
          seen.push(headers);
          response.writeHead(308, { location: `http://127.0.0.1:${target}${url}` }).end();
        }),
      );
    const url = `ws://ops:word@127.0.0.1:${await redirectTo(await redirectTo(port))}`;
    const command = new Command(['dlq', 'ls', '--token', 'a.b.c'], url);
    assert.equal(await command.exit(), 0, command.err);
    assert.deepEqual(
      seen.map((headers) => [headers.authorization, headers['flowbus-token']]),
      [
        [`Basic ${btoa('ops:word')}`, 'a.b.c'],
        [undefined, undefined],
      ],
    );
  });

  it('points to the missing final slash when a proxy redirects an agent', async () => {
    const proxy = createServer((_, response) => response.writeHead(301, { location: '/bus/?a=b' }).end());
    await assert.rejects(join(`ws://127.0.0.1:${await listen(proxy)}/bus`), /301 to \/bus\/; .* final slash/);
  });

  it('lets sub --timeout bound the wait for a broker that stays silent (long)', async () => {
    const silent = net.createServer((socket) => endings.push(() => socket.destroy()));
    const command = new Command(['sub', 'a', '--timeout', '1s'], `ws://127.0.0.1:${await listen(silent)}`);
    assert.equal(await command.exit(), 3);
    // The time that the command has used already counts too.
    assert.ok(Number(/within (\d+) ms/.exec(command.err)?.[1]) <= 2000, command.err);
  });

  it('says why each address of a name has failed', async function () {
    needsLinux(this, '127.0.0.2');
    resolveTo('127.0.0.2', '127.0.0.3');
    const both = /ECONNREFUSED 127\.0\.0\.2.*ECONNREFUSED 127\.0\.0\.3/;
    // The commands of this process may still have a connection to bus.test.
    const url = `ws://away.test:${port}`;
    await assert.rejects(join(url), both);
    const command = new Command(['mailbox', 'ls'], url);
    await command.exit();
    assert.match(command.err, both);
  });

  it('waits for a slow address while it tries the next ones, and gives up the others', async () => {
    resolveTo('127.0.0.1', '127.0.0.2', '127.0.0.3');
    const attempts: Socket[] = [];
    mock.method(net, 'connect', () => {
      // The first answers only when the third is tried. The others never do.
      if (attempts.push(new net.Socket()) === 3) attempts[0].connect(port, '127.0.0.1');
      return attempts.at(-1);
    });
    syncBuiltinESMExports();
    await join(`ws://bus.test:${port}`);
    assert.deepEqual(
      attempts.map(({ destroyed }) => destroyed),
      [false, true, true],
    );
  });
});
