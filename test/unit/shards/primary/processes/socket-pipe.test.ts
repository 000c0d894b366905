import assert from 'node:assert/strict';
import { once } from 'node:events';
import { closeSync, fstatSync, openSync } from 'node:fs';
import { connect, createServer, type Socket } from 'node:net';
import { handleOf } from '../../../../../shards/base/runtime/socket-handle.js';
import {
  MAX_SOCKETS,
  receiveSockets,
  sendSockets,
} from '../../../../../shards/primary/processes/socket-pipe.js';
import { needsLinux } from '../../../../support/linux.js';

describe('the socket pipe', () => {
  let ends: Socket[] = [];
  let near: number;
  let far: number;
  let opened: number[] = [];

  before(function () {
    needsLinux(this, 'sendmsg');
  });
  beforeEach(async () => {
    const path = `\0flowbus-test-pipe-${process.pid}`;
    const server = createServer({ pauseOnConnect: true }).listen(path);
    const client = connect(path);
    const [accepted] = (await once(server, 'connection')) as [Socket];
    server.close();
    ends = [client, accepted];
    [near, far] = ends.map((end) => handleOf(end)!.fd!);
  });

  afterEach(() => {
    for (const end of ends) end.destroy();
    for (const fd of opened) closeSync(fd);
    opened = [];
  });

  it('passes the descriptors of each call together and in order', () => {
    const devices = ['/dev/null', '/dev/zero', '/dev/urandom'];
    opened = Array.from({ length: MAX_SOCKETS + 1 }, (_, index) => openSync(devices[index % 3], 'r'));
    const batches = [opened.slice(0, MAX_SOCKETS), opened.slice(MAX_SOCKETS)];
    const inodes = (descriptors: number[]): number[] => descriptors.map((fd) => fstatSync(fd).ino);
    for (const batch of batches) assert.ok(sendSockets(near, batch));
    for (const batch of batches) {
      const received = receiveSockets(far);
      opened.push(...received);
      assert.deepEqual(inodes(received), inodes(batch));
    }
    assert.deepEqual(receiveSockets(far), []);
  });

  it('sends nothing if one descriptor is invalid', () => {
    assert.equal(sendSockets(near, [near, -1]), false);
    assert.deepEqual(receiveSockets(far), []);
  });
});
