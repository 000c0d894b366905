/** The pool of two shards, with a clock that the test sets. */
import assert from 'node:assert/strict';
import { Encoding } from '../../../../../lib/wire/frame.js';
import { secretOf } from '../../../../../lib/wire/stand-in.js';
import { atOnce, type Strides } from '../../../../../shards/base/queues/chores.js';
import { NumbersInMemory } from '../../../../../shards/base/runtime/shared-numbers.js';
import type { Directory } from '../../../../../shards/live/directory.js';
import type { Exchange } from '../../../../../shards/live/routing/exchange.js';
import { ANY_READER, PayloadPool } from '../../../../../shards/stored/payloads/pool.js';
import { PoolRoom } from '../../../../../shards/stored/payloads/pool-room.js';

const PART = 15 * 1024;
const SIZE = 2 * PART;
const INFO = { encoding: Encoding.bytes, size: SIZE, length: SIZE, isPacked: false };
const BYTES = Buffer.alloc(SIZE, 'payload');

describe('the pool of large payloads', () => {
  let clock: number;
  let pools: PayloadPool[];
  let pool: PayloadPool;
  let peers: { slot: number; incarnation: number; listening: boolean }[];
  const offline = new Set<string>();

  beforeEach(() => {
    clock = 0;
    offline.clear();
    peers = [0, 1].map((slot) => ({ slot, incarnation: 1, listening: true }));
    const numbers = new NumbersInMemory();
    const directory = { get: (name: string) => ({ state: offline.has(name) ? 'offline' : 'online' }) };
    pools = [0, 1].map((slot) => {
      const exchange = {
        settings: { slot, incarnation: 1, node: 'n', maxPayload: 16 * 1024 },
        peers: peers.map((peer) => (peer.slot === slot ? null : peer)),
        counters: new Float64Array(128),
        memory: { isShort: false },
        chores: { background: (_name: string, steps: Strides) => atOnce(steps) },
        get clock() {
          return clock;
        },
      } as unknown as Exchange;
      const room = new PoolRoom(exchange, numbers, { maxMessage: SIZE, payloadPool: 8 * SIZE });
      return new PayloadPool(exchange, directory as unknown as Directory, room);
    });
    [pool] = pools;
  });

  function sent(readers: readonly string[] | null): string {
    const address = pool.add('alice', INFO, BYTES);
    pool.send('alice', address, 'files', readers);
    return secretOf(address);
  }

  function pass(ms: number): void {
    clock += ms;
    pool.check();
  }

  const has = (secret: string, offset = 0): boolean => pool.read(secret, offset, PART) !== null;

  it('shows an upload only when it has all parts, which may come in any order', () => {
    const address = pool.open('alice', INFO, () => true);
    pool.put('alice', address, PART, BYTES.subarray(PART));
    assert.equal(has(secretOf(address), PART), false);
    assert.throws(() => pool.whole('alice', address), { code: 'PAYLOAD_GONE' });
    assert.throws(() => pool.put('bob', address, 0, BYTES.subarray(0, PART)), { code: 'PAYLOAD_GONE' });
    for (const [offset, size] of [
      [0, PART - 1],
      [1, PART],
      [SIZE, 1],
    ])
      assert.throws(() => pool.put('alice', address, offset, BYTES.subarray(0, size)), {
        code: 'BAD_CONTROL',
      });
    pool.put('alice', address, 0, BYTES.subarray(0, PART));
    assert.deepEqual(pool.read(secretOf(address), 0, SIZE)?.data, BYTES);
  });

  it('forgets an upload whose connection has ended, and one that stands still', () => {
    let isOpen = true;
    const broken = pool.open('alice', INFO, () => isOpen);
    const idle = pool.open('alice', INFO, () => true);
    const put = (address: string) => () => pool.put('alice', address, 0, BYTES.subarray(0, PART));
    isOpen = false;
    pass(1);
    assert.throws(put(broken), { code: 'PAYLOAD_GONE' });
    assert.doesNotThrow(put(idle));
    pass(30_000);
    assert.throws(put(idle), { code: 'PAYLOAD_GONE' });
  });

  it('keeps a payload until each of its subscribers has read it', () => {
    const secret = sent(['bob', 'carol']);
    for (const name of ['bob', 'bob', 'a newcomer']) pool.done(name, secret);
    assert.ok(has(secret));
    pool.done('carol', secret);
    assert.equal(has(secret), false);
  });

  it('keeps a payload for the others when its sender has read its own echo', () => {
    const secret = sent(['alice', 'bob']);
    pool.done('alice', secret);
    pool.done('alice', secret);
    assert.ok(has(secret));
  });

  it('drops a reply once it is read, and a payload for nobody at once', () => {
    const reply = sent(ANY_READER);
    assert.ok(has(reply));
    pool.done('bob', reply);
    assert.deepEqual([has(reply), has(sent([]))], [false, false]);
  });

  it('does not wait for a subscriber that has left', () => {
    const secret = sent(['bob']);
    pass(5000);
    assert.ok(has(secret));
    offline.add('bob');
    pass(1);
    assert.equal(has(secret), false);
  });

  it('refuses a reader that comes over a minute late, and lets one finish that has begun', () => {
    const secret = sent(['bob', 'carol']);
    pass(59_000);
    assert.ok(has(secret));
    pass(2000);
    assert.deepEqual([has(secret), has(secret, PART)], [false, true]);
    pass(10_000);
    assert.equal(has(secret, PART), false);
  });

  it('gives each client a quarter of the pool, and all together the whole, over all shards', () => {
    const releases = ['a', 'b', 'c', 'd'].map((name) => {
      pools[0].reserve(name, SIZE);
      const release = pools[1].reserve(name, SIZE);
      assert.throws(() => pools[0].reserve(name, SIZE), { code: 'POOL_FULL', message: /its portion/ });
      return release;
    });
    assert.throws(() => pool.reserve('e', SIZE), { code: 'POOL_FULL' });
    releases[0]();
    releases[0]();
    pool.reserve('e', SIZE);
    assert.throws(() => pool.reserve('f', SIZE), { code: 'POOL_FULL' });
    peers[1].incarnation++;
    assert.doesNotThrow(() => pool.reserve('f', SIZE), 'the payloads of a killed shard still count');
  });
});
