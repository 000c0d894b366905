import assert from 'node:assert/strict';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { type AddressInfo, connect } from 'node:net';
import { join } from 'node:path';
import { mock } from 'node:test';
import {
  downloadKeys,
  type KeySource,
  keySetUrlIn,
} from '../../../../../shards/primary/processes/key-download.js';
import { KeyFetcher } from '../../../../../shards/primary/processes/key-fetcher.js';
import { Authority, type Issued } from '../../../../support/certificates.js';
import { Provider } from '../../../../support/provider.js';
import { tempDir } from '../../../../support/temp-dir.js';

describe('the download of keys', () => {
  let caFile: string;
  let certificate: Issued;
  let provider: Provider;
  let tokenFile: string;
  const download = (source: Partial<KeySource> = {}) =>
    downloadKeys(
      { url: provider.url, needsDiscovery: true, caFile, ...source },
      new AbortController().signal,
    );

  before(() => {
    const authority = new Authority();
    caFile = authority.caFile;
    certificate = authority.issue();
    tokenFile = join(tempDir('token'), 'token');
  });
  beforeEach(async () => {
    provider = await Provider.start(certificate);
    writeFileSync(tokenFile, 'first\n');
  });
  afterEach(() => {
    mock.reset();
    provider.stop();
  });

  it('finds them by discovery, with or without a final slash', async () => {
    for (const url of [provider.url, `${provider.url}/`]) assert.equal((await download({ url })).length, 1);
  });

  it('refuses a document of another issuer, or one that names keys without TLS', async () => {
    provider.document = { issuer: `${provider.url}/other` };
    await assert.rejects(download(), /is for the issuer ".*\/other"/);
    for (const url of ['http://id.example/keys', 'http://127.0.0.1/keys', 'file:///keys', 7, undefined]) {
      const document = JSON.stringify({ issuer: provider.url, jwks_uri: url });
      assert.throws(() => keySetUrlIn(document, provider.url), /no https:.. URL as jwks_uri/);
    }
    for (const text of ['<html>', 'null']) assert.throws(() => keySetUrlIn(text, provider.url), /not JSON/);
  });

  it('sends nothing to a server that no known authority vouches for', async () => {
    await assert.rejects(download({ caFile: undefined, tokenFile }), /certificate was refused/);
    assert.deepEqual(provider.requests, []);
  });

  it('trusts an issuing authority without its root', async () => {
    assert.equal((await download({ caFile: join(caFile, '../middle.pem') })).length, 1);
  });

  it('reads the token anew each time, and quotes no file that is wrong', async () => {
    await download({ tokenFile });
    writeFileSync(tokenFile, 'Bearer second');
    await download({ tokenFile, url: `${provider.url}/keys`, needsDiscovery: false });
    const sent = provider.requests.map(({ authorization }) => authorization);
    assert.deepEqual(sent, ['Bearer first', 'Bearer first', 'Bearer second']);
    writeFileSync(tokenFile, 'hidden\nwords');
    await assert.rejects(download({ tokenFile }), /^(?!.*hidden).*must hold one token/s);
  });

  it('keeps the token from a host that only the document names', async () => {
    const other = await Provider.start(certificate);
    try {
      provider.document = { jwks_uri: `${other.url}/keys` };
      other.status = 403;
      await assert.rejects(download({ tokenFile }), /status 403; to send the token .* --jwks-url/);
      assert.deepEqual(other.requests, [{ path: '/keys', authorization: undefined }]);
    } finally {
      other.stop();
    }
  });

  it('goes through the proxy of the environment', async () => {
    const tunnels: unknown[] = [];
    const proxy = createServer().on('connect', ({ url }, socket) => {
      tunnels.push(url);
      const far = connect(Number(new URL(provider.url).port), '127.0.0.1').on('error', () => {});
      socket.on('error', () => {}).write('HTTP/1.1 200 OK\r\n\r\n');
      socket.pipe(far).pipe(socket);
    });
    await once(proxy.listen(0, '127.0.0.1'), 'listening');
    const { env } = process;
    process.env = { HTTPS_PROXY: `http://127.0.0.1:${(proxy.address() as AddressInfo).port}` };
    try {
      assert.equal((await download({ url: 'https://bus.test/keys', needsDiscovery: false })).length, 1);
      assert.deepEqual(tunnels, ['bus.test:443']);
    } finally {
      process.env = env;
      proxy.close();
    }
  });

  it('waits 30 s for a provider, and then reports a failure', async () => {
    const errors: string[] = [];
    const log = { info: () => {}, warn: () => {}, error: (_: object, line: string) => errors.push(line) };
    let onKeys = (): void => {};
    const fetcher = new KeyFetcher({ url: provider.url, needsDiscovery: true, caFile }, log, () => onKeys());
    const hasFailedAfter = (ms: number): Promise<boolean> =>
      new Promise((resolve) => {
        onKeys = () => setImmediate(resolve, fetcher.hasFailed);
        fetcher.start();
        mock.timers.tick(ms);
      });
    mock.timers.enable({ apis: ['setTimeout'] });
    assert.equal(await hasFailedAfter(29_000), false);
    provider.pause = new Promise(() => {});
    assert.equal(await hasFailedAfter(30_000), true);
    fetcher.stop();
    assert.match(errors.join(), /no answer within 30 s; the old keys stay in force$/);
  });
});
