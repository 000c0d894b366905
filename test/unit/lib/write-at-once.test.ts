import assert from 'node:assert/strict';
import { once } from 'node:events';
import fs from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { type AddressInfo, connect, createServer, type Server, type Socket } from 'node:net';
import { TLSSocket } from 'node:tls';
import { writeAtOnce } from '../../../lib/write-at-once.js';

const TEXT = Buffer.from('<text>');
/** More than the kernel's buffers hold. */
const TOO_MUCH = Buffer.alloc(32 * 1024 * 1024);

describe('writeAtOnce', () => {
  let server: Server;
  let near: Socket;
  let far: Socket;

  beforeEach(async () => {
    server = createServer({ pauseOnConnect: true }).listen(0, '127.0.0.1');
    await once(server, 'listening');
    near = connect((server.address() as AddressInfo).port, '127.0.0.1').on('error', () => {});
    [[far]] = await Promise.all([once(server, 'connection'), once(near, 'connect')]);
  });

  afterEach(() => {
    for (const socket of [near, far]) socket.destroy();
    server.close();
  });

  it('writes the given part of the bytes', async () => {
    assert.equal(writeAtOnce(near, TEXT, 1, 5), 5);
    assert.equal(String(await once(far.resume(), 'data')), 'text');
  });

  it('writes as much as the kernel takes, and nothing once it is full', () => {
    let at = 0;
    for (let before = -1; at !== before; at = writeAtOnce(near, TOO_MUCH, at, TOO_MUCH.length)) before = at;
    assert.ok(at > 0 && at < TOO_MUCH.length, `${at} bytes`);
  });

  it('leaves the bytes to the stream if fs is an empty mock', () => {
    const { writeSync } = fs;
    Object.assign(fs, { writeSync: () => {} });
    syncBuiltinESMExports();
    try {
      assert.equal(writeAtOnce(near, TEXT, 1, 5), 1);
    } finally {
      Object.assign(fs, { writeSync });
      syncBuiltinESMExports();
    }
  });

  const unfit: Record<string, () => Socket> = {
    'is corked': () => {
      near.cork();
      return near;
    },
    'has bytes waiting': () => Object.defineProperty(near, 'writableLength', { value: 1 }),
    'has ended': () => near.end(),
    'is destroyed': () => near.destroy(),
    'speaks TLS': () => new TLSSocket(near).on('error', () => {}),
  };
  for (const [state, socket] of Object.entries(unfit))
    it(`writes nothing to a socket that ${state}`, () => {
      assert.equal(writeAtOnce(socket(), TEXT, 1, 5), 1);
    });
});
