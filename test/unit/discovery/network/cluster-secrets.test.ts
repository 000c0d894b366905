import assert from 'node:assert/strict';
import { hkdfSync } from 'node:crypto';
import type { ConnectionProtector, Logger, MessageStream } from '@libp2p/interface';
import { preSharedKey } from '@libp2p/pnet';
import { AbstractMultiaddrConnection, type SendResult } from '@libp2p/utils';
import { multiaddr } from '@multiformats/multiaddr';
import { ClusterSecrets } from '../../../../discovery/network/cluster-secrets.js';

const log: Logger = Object.assign(() => {}, {
  enabled: false,
  error: () => {},
  trace: () => {},
  newScope: () => log,
});
const GREETING = Buffer.from('\x13/multistream/1.0.0\n');

/** One end of a connection in memory. */
class Wire extends AbstractMultiaddrConnection {
  other!: Wire;

  constructor(direction: 'inbound' | 'outbound') {
    super({ log, direction, remoteAddr: multiaddr('/ip4/192.0.2.1/tcp/9081') });
  }

  sendData(data: Parameters<AbstractMultiaddrConnection['sendData']>[0]): SendResult {
    const bytes = data.slice();
    setImmediate(() => this.other.onData(bytes));
    return { sentBytes: bytes.length, canSendMore: true };
  }

  async sendClose(): Promise<void> {
    setImmediate(() => this.other.onTransportClosed());
  }

  sendReset(): void {
    setImmediate(() => this.other.onRemoteReset());
  }

  sendPause(): void {}
  sendResume(): void {}
}

/** libp2p's own connection protector. */
function firstRelease(secret: string): ConnectionProtector {
  const key = Buffer.from(hkdfSync('sha256', secret, 'flowbus', 'mesh secret 1', 32)).toString('hex');
  return preSharedKey({ psk: Buffer.from(`/key/swarm/psk/1.0.0/\n/base16/\n${key}`) })();
}

function received(connection: MessageStream, bytes: number): Promise<Buffer> {
  return new Promise((resolve) => {
    const chunks: Uint8Array[] = [];
    connection.addEventListener('message', ({ data }) => {
      chunks.push(data.slice());
      const all = Buffer.concat(chunks);
      if (all.length >= bytes) resolve(all);
    });
  });
}

/** Whether `from` and `to` can exchange data in both directions. */
async function canTalk(from: ConnectionProtector, to: ConnectionProtector): Promise<boolean> {
  const [near, far] = [new Wire('outbound'), new Wire('inbound')];
  near.other = far;
  far.other = near;
  const accepted = to.protect(far);
  accepted.catch(() => {});
  const dialled = await from.protect(near);
  dialled.send(GREETING);
  const other = await accepted.catch(() => null);
  if (other === null || !(await received(other, GREETING.length)).equals(GREETING)) return false;
  other.send(GREETING);
  assert.deepEqual(await received(dialled, GREETING.length), GREETING);
  // This is more than the cipher can process in one call.
  const large = Buffer.alloc(1_500_000, 'flowbus');
  dialled.send(large);
  assert.deepEqual(await received(other, large.length), large);
  return true;
}

describe('the secrets of a cluster', () => {
  it('admit a node with any one of them, also through libp2p’s own protector', async () => {
    const both = new ClusterSecrets(['new', 'old']);
    for (const secret of ['new', 'old']) {
      assert.equal(await canTalk(firstRelease(secret), both), true, secret);
      assert.equal(await canTalk(new ClusterSecrets([secret]), both), true, secret);
    }
    assert.equal(await canTalk(firstRelease('another'), both), false);
    assert.equal(await canTalk(new ClusterSecrets(['another']), both), false);
  });

  it('are tried in turn, and the one that worked is used again', async () => {
    const both = new ClusterSecrets(['new', 'old']);
    const tries = async (other: ConnectionProtector, count: number) => {
      const results: boolean[] = [];
      while (results.length < count) results.push(await canTalk(both, other));
      return results;
    };
    assert.deepEqual(await tries(firstRelease('old'), 4), [false, true, true, true]);
    assert.deepEqual(await tries(new ClusterSecrets(['new']), 3), [false, true, true]);
    // The other node now has both secrets, and this one has dropped the old one.
    both.replace(['new']);
    assert.deepEqual(await tries(new ClusterSecrets(['old', 'new']), 2), [true, true]);
  });
});
