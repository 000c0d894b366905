/** `flowbus cluster check` on real nodes. The rules have unit tests. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { copyFileSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { type AddressInfo, connect } from 'node:net';
import { join } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import { issueToken } from '../../../lib/security/token.js';
import type { Finding } from '../../../lib/telemetry/finding.js';
import { PROTOCOL } from '../../../lib/wire/protocol.js';
import { Authority } from '../../support/certificates.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { startBroker } from '../broker/node.js';
import { Member } from '../member.js';
import { Command, endAll, type Run } from './run.js';

describe('flowbus cluster check', function () {
  this.timeout(120_000);
  const runs: Run[] = [];

  afterEach(() => endAll(runs.splice(0)));

  it('names a node that refuses connections, also if no agent has them', async () => {
    const node = await startBroker({ shards: 1, maxConnections: 3 });
    const sockets = [1, 2, 3].map(() => connect(node.address.port, '127.0.0.1').on('error', () => {}));
    const isFull = async (): Promise<boolean> => {
      const command = new Command(['cluster', 'check', '--json'], node.url);
      await command.exit();
      return command.out.includes('connections-full');
    };
    try {
      for (const socket of sockets) socket.resume().write('GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n');
      await until('the finding', isFull);
      for (const socket of sockets) socket.destroy();
      await until('its end', async () => !(await isFull()));
    } finally {
      for (const socket of sockets) socket.destroy();
      await node.stop();
    }
  });

  it('follows the settings, secrets and certificates of running nodes', async () => {
    const dir = tempDir('check');
    const [secret, other] = ['s'.repeat(40), 'o'.repeat(40)];
    writeFileSync(join(dir, 'a.secret'), secret);
    writeFileSync(join(dir, 'b.secret'), other);
    const authority = new Authority();
    const { files } = authority.issue('DNS:localhost', -1);
    const start = async (name: string, ...flags: string[]): Promise<Member> => {
      const common = ['--shards=1', '--mesh-port=0', '--stop-delay=0', `--auth-secret-file=${name}.secret`];
      common.push(`--mesh-secret=${'m'.repeat(40)}`);
      const member = new Member(dir, runs, name, `--data-dir=${name}`, ...common, ...flags);
      await member.start();
      return member;
    };
    const a = await start('a', '--mailbox-size=32MiB');
    const token = await issueToken(secret, 'operator', { grant: { admin: true } });
    const check = (...flags: string[]) =>
      new Command(['cluster', 'check', '--token', token, ...flags], a.url);
    const finds = async (...expected: string[]): Promise<void> => {
      let found: string[] = [];
      await until(
        () => `${expected} instead of ${found}`,
        async () => {
          const command = check('--json');
          const exit = await command.exit();
          found = command.lines
            .map((line) => JSON.parse(line) as Finding)
            .map((one) => one.setting ?? one.event);
          assert.equal(exit, found.length > 0 ? 1 : 0, command.err);
          return isDeepStrictEqual(found, expected);
        },
      );
    };
    const alone = check();
    assert.deepEqual([await alone.exit(), alone.lines], [0, ['No problems found on 1 node.']]);

    const tls = [`--tls-cert-file=${files.tlsCertFile}`, `--tls-key-file=${files.tlsKeyFile}`];
    const b = await start('b', `--join=${a.address}`, '--max-message=1MiB', '--retry-base=60s', ...tls);
    await finds('certificate-ends', 'retryBase', 'maxMessage', 'mailboxSize', 'authSecret', 'retryBase');
    assert.match(b.run!.err, /"setting":"retryBase"/);
    for (const { protocol } of await a.nodes()) assert.equal(protocol, PROTOCOL);
    const shown = check();
    assert.equal(await shown.exit(), 1);
    assert.match(
      shown.out,
      /16MiB on a; 1MiB on b.*32MiB on a; the default on b.*secret 1 on a; secret 2 on b/s,
    );
    assert.match(shown.err, /6 problems \(CHECK_FAILED\)/);

    writeFileSync(join(dir, 'b.secret'), secret);
    const renewed = authority.issue().files;
    for (const name of ['tlsCertFile', 'tlsKeyFile'] as const) copyFileSync(renewed[name], files[name]);
    await finds('retryBase', 'maxMessage', 'mailboxSize', 'retryBase');
  });

  it('connects to an announced address without the token, unless --no-dial is given', async () => {
    let status = 200;
    const tokens: unknown[] = [];
    const proxy = createServer(({ headers }, response) => {
      tokens.push(headers.authorization);
      response.writeHead(status).end();
    }).unref();
    await once(proxy.listen(0, '127.0.0.1'), 'listening');
    const announce = `--announce=ws://127.0.0.1:${(proxy.address() as AddressInfo).port}`;
    const a = new Member(
      tempDir('check'),
      runs,
      'a',
      '--shards=1',
      '--mesh-port=0',
      '--stop-delay=0',
      announce,
    );
    await a.start();
    const check = (...flags: string[]) => new Command(['cluster', 'check', '--token=t', ...flags], a.url);
    assert.equal(await check().exit(), 0);
    status = 502;
    assert.equal(await check().exit(), 1);
    assert.equal(await check('--no-dial').exit(), 0);
    assert.deepEqual(tokens, [undefined, undefined]);
    proxy.close();
    const refused = check();
    assert.equal(await refused.exit(), 1);
    assert.match(refused.out, /^a announces ws:.*refused/i);
  });
});
