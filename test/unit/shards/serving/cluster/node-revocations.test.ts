import assert from 'node:assert/strict';
import { MAX_REVOCATIONS, type Revocation } from '../../../../../lib/security/revocations.js';
import { Encoding, FrameType } from '../../../../../lib/wire/frame.js';
import { utf8 } from '../../../../../lib/wire/text.js';
import { controlFrame } from '../../../../../lib/wire/writer.js';
import { C } from '../../../../../shards/base/telemetry/counters.js';
import type { Node } from '../../cluster.js';
import { answered, begin, cluster, eachWithCluster } from './mailbox-cluster.js';

/** Stands in for the node's primary. Returns the revocations that the gateway has handed to it. */
function storeOf({ gateway }: Node, written: Promise<void> = Promise.resolve()): Revocation[] {
  const stored: Revocation[] = [];
  gateway.revocations.store = async (revocations) => {
    await written;
    stored.push(...revocations);
    gateway.revocations.add(revocations);
  };
  return stored;
}

describe('revocations between nodes', () => {
  eachWithCluster();

  it('reach a node that has no link to the first one', async () => {
    const [a, b, c] = await begin('a', 'b', 'c');
    const stored = [a, b, c].map((node) => storeOf(node));
    cluster.cut('a', 'c');
    a.gateway.revocations.add([['worker-7', 5]]);
    for (let hop = 0; hop < 3; hop++) await cluster.run();
    assert.deepEqual(stored.map(String), ['', 'worker-7,5', 'worker-7,5']);
  });

  it('all reach a node that was away, even with the longest names', async () => {
    const [a, b] = await begin('a', 'b');
    const stored = storeOf(b);
    cluster.cut('a', 'b');
    const all = Array.from({ length: MAX_REVOCATIONS }, (_, i): Revocation => [`${i}`.padEnd(64, '"'), 5]);
    a.gateway.revocations.add(all);
    cluster.link('a', 'b');
    assert.equal(b.gateway.isBriefed, false);
    while (!b.gateway.isBriefed) await cluster.run();
    await b.gateway.revocations.applied;
    assert.deepEqual(stored, all);
  });

  it('hold up a barrier until the other node has stored them', async () => {
    const [a, b] = await begin('a', 'b');
    let finishWrite = (): void => {};
    storeOf(b, new Promise((resolve) => (finishWrite = resolve)));
    a.gateway.revocations.add([['worker-7', 5]]);
    let hasPassed = false;
    const barrier = a.shards[0].barrier.everywhere().then(() => (hasPassed = true));
    for (let i = 0; i < 3; i++) await cluster.run();
    assert.equal(hasPassed, false);
    finishWrite();
    await answered(barrier);
  });

  it('are counted as errors if they are malformed', async () => {
    const [a] = await begin('a', 'b');
    const stored = storeOf(a);
    for (const text of ['[', '[["a",-1]]', '[["_a",5]]'])
      a.gateway.onBatch(
        cluster.way('a', 'b'),
        controlFrame(FrameType.revocations, 0, Encoding.json, utf8(text)),
      );
    await cluster.run();
    assert.deepEqual([stored, a.gateway.exchange.counters[C.protocolErrors]], [[], 3]);
  });
});
