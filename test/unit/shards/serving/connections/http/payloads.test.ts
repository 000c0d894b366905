import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mock } from 'node:test';
import { Encoding } from '../../../../../../lib/wire/frame.js';
import { until } from '../../../../../support/until.js';
import { readAll, TestApi } from './test-api.js';

describe('large payloads over HTTP', () => {
  let server: TestApi;

  afterEach(() => {
    return server.close();
  });

  it('gives a slow upload more time for each 4 KiB, and none for a trickle', async () => {
    server = await TestApi.open();
    const timers = mock.method(globalThis, 'setTimeout');
    const socket = server.connect();
    const head =
      'POST /v1/publish/a HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nExpect: 100-continue';
    socket.write(`${head}\r\nContent-Length: ${3 * 4096 + 4095}\r\n\r\n`);
    await once(socket, 'data');
    const { result } = timers.mock.calls.find((one) => one.arguments[1] === 5000)!;
    timers.mock.restore();
    const refresh = mock.method(result as unknown as NodeJS.Timeout, 'refresh');
    for (let i = 0; i < 129; i++) socket.write(Buffer.alloc(127));
    assert.match(await readAll(socket), /^HTTP\/1.1 202 /);
    assert.equal(refresh.mock.callCount(), 3);
  });

  it('reads only as fast as the client, bounds the downloads, and ends one that stalls', async () => {
    server = await TestApi.open({ maxDownloads: 4, stallTime: 100 });
    const size = 2 ** 30;
    let open = (): void => {};
    const opened = new Promise<void>((resolve) => (open = resolve));
    const reads = mock.method(
      server.context.payloads,
      'read',
      async (...[, , offset, length, onPart]: Parameters<typeof server.context.payloads.read>) => {
        await opened;
        const info = { encoding: Encoding.bytes, size, length: size, isPacked: false };
        onPart({ info, readers: { topic: null, owner: 'ann' }, data: Buffer.alloc(length) }, offset);
      },
    );
    const stalled = server.connect().on('error', () => {});
    stalled.write('GET /v1/payloads/a HTTP/1.1\r\nHost: localhost\r\n\r\n');
    await until('the first read', () => reads.mock.callCount() > 0);
    const status = async () => (await fetch(server.url('/v1/payloads/a'), { method: 'HEAD' })).status;
    assert.equal(await status(), 503);
    open();
    await until('a free place', async () => (await status()) === 200);
    const offsets = reads.mock.calls.map((one) => Number(one.arguments[2]));
    assert.ok(Math.max(...offsets) < size / 16);
    stalled.destroy();
  });
});
