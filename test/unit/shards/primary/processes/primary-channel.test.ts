import assert from 'node:assert/strict';
import { once } from 'node:events';
import { connect, createServer, type Socket } from 'node:net';
import { deserialize, serialize } from 'node:v8';
import type { AdoptedSocket } from '../../../../../shards/base/runtime/read-buffer.js';
import { handleOf } from '../../../../../shards/base/runtime/socket-handle.js';
import { keysOf } from '../../../../../shards/base/runtime/tls-keys.js';
import { adoptConnections } from '../../../../../shards/primary/processes/primary-channel.js';

/** Node's internal handle of a TCP socket. */
interface Handle {
  setNoDelay(on: boolean): number;
}

describe('a connection that a shard adopts', () => {
  it('sends without delay, and starts with the bytes that the primary read', async () => {
    const server = createServer({ pauseOnConnect: true });
    await once(server.listen(0, '127.0.0.1'), 'listening');
    const client = connect(server.address() as { port: number });
    const [accepted] = (await once(server, 'connection')) as [Socket];
    const { _handle: handle } = accepted as unknown as { _handle: Handle };
    const set: boolean[] = [];
    const original = handle.setNoDelay;
    handle.setNoDelay = function (on) {
      set.push(on);
      return original.call(this, on);
    };
    const adopted = await new Promise<Socket>((resolve) =>
      adoptConnections(
        { type: 'connections', serial: 1, connections: [{ head: Buffer.from('GET '), carried: null }] },
        handle,
        resolve,
      ),
    );
    try {
      assert.deepEqual(set, [true]);
      const [bytes] = (await once(adopted, 'data')) as [Buffer];
      assert.equal(bytes.toString(), 'GET ');
    } finally {
      // Two sockets share one handle, and the server counts the first.
      for (const socket of [client, adopted, accepted]) socket.destroy();
      server.close();
    }
  });

  it('keeps its TLS keys, but not the whole message that has brought them', async () => {
    const server = createServer({ pauseOnConnect: true });
    await once(server.listen(0, '127.0.0.1'), 'listening');
    const client = connect(server.address() as { port: number });
    const [accepted] = (await once(server, 'connection')) as [Socket];
    const secrets = [Buffer.alloc(32, 1), Buffer.alloc(48, 2)];
    const log = new Map(['CLIENT', 'SERVER'].map((side) => [`${side}_TRAFFIC_SECRET_0`, secrets]));
    const keys = keysOf({
      protocol: 'TLSv1.3',
      suite: 'TLS_AES_256_GCM_SHA384',
      log,
      serverRandom: secrets[0],
    });
    const tls = { ...keys, maxPlain: 512, unfinished: Uint8Array.of(23), owesUpdate: true, input: 'open' };
    const connections = [{ head: Buffer.alloc(100_000), carried: null, tls }];
    const message = deserialize(serialize({ type: 'connections', serial: 1, connections }));
    const adopted = await new Promise<Socket>((resolve) =>
      adoptConnections(message, handleOf(accepted), resolve),
    );
    try {
      const state = (adopted as AdoptedSocket).tls!.leave();
      assert.deepEqual(state, tls);
      const arrays = [state.reading, state.writing].flatMap(({ secret, key, iv }) => [secret, key, iv]);
      for (const bytes of [state.unfinished, ...arrays]) assert.equal(bytes.buffer.byteLength, bytes.length);
    } finally {
      for (const socket of [client, adopted, accepted]) socket.destroy();
      server.close();
    }
  });
});
