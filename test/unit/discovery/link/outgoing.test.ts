import assert from 'node:assert/strict';
import { FRAME_HEADER } from '../../../../discovery/link/frame.js';
import { Outgoing, WINDOW } from '../../../../discovery/link/outgoing.js';
import { MAX_NODE_BATCH } from '../../../../lib/mesh.js';

const BATCH = new Uint8Array(MAX_NODE_BATCH);

describe('Outgoing', () => {
  let outgoing: Outgoing;

  beforeEach(() => {
    outgoing = new Outgoing();
  });

  function append(size: number, count = 1): void {
    for (let i = 0; i < count; i++) outgoing.append(BATCH, 0, size);
  }

  it('stops at the window, and continues when the oldest batches are acknowledged', () => {
    append(MAX_NODE_BATCH, 40);
    let taken = 0;
    while (outgoing.take() !== null) taken++;
    assert.equal(taken, WINDOW / MAX_NODE_BATCH);
    assert.equal(outgoing.inFlight, WINDOW);
    assert.equal(outgoing.acknowledge(3), true);
    while (outgoing.take() !== null) taken++;
    assert.equal(taken, WINDOW / MAX_NODE_BATCH + 3);
    assert.equal(outgoing.unsent, (40 - taken) * MAX_NODE_BATCH);
  });

  it('writes small batches together, up to the size of a write', () => {
    append(1000, 100);
    const sizes: number[] = [];
    for (let bytes = outgoing.take(); bytes !== null; bytes = outgoing.take()) sizes.push(bytes.length);
    assert.equal(sizes.length, 2);
    assert.ok(sizes[0] <= 65_000);
    assert.equal(sizes[0] + sizes[1], 100 * (1000 + FRAME_HEADER));
  });

  it('resends on a new stream only the batches that did not arrive', () => {
    append(100, 10);
    outgoing.take();
    assert.deepEqual([outgoing.unsent, outgoing.sent], [0, 10]);
    assert.equal(outgoing.rewind(4), true);
    assert.deepEqual([outgoing.unsent, outgoing.inFlight, outgoing.sent], [600, 0, 4]);
    assert.equal(outgoing.kept().length, 6);
    assert.equal(outgoing.take()?.length, 6 * (100 + FRAME_HEADER));
  });

  it('rejects an acknowledgement for a batch that was not sent', () => {
    append(100, 5);
    assert.equal(outgoing.acknowledge(1), false);
    outgoing.take();
    assert.equal(outgoing.acknowledge(6), false);
    assert.equal(outgoing.rewind(6), false);
    assert.equal(outgoing.inFlight, 500);
    assert.equal(outgoing.acknowledge(5), true);
    assert.deepEqual(outgoing.kept(), []);
  });

  it('reuses the memory of acknowledged batches, and never that of the others', () => {
    const memory = new Set<ArrayBufferLike>();
    for (let number = 1; number <= 250; number++) {
      outgoing.append(Buffer.alloc(50_000, number), 0, 50_000);
      memory.add(outgoing.take()!.buffer);
      outgoing.acknowledge(number - 15);
      for (const [age, batch] of outgoing.kept().reverse().entries())
        assert.deepEqual([batch[0], batch.at(-1)], [number - age, number - age]);
    }
    assert.ok(memory.size <= 3, String(memory.size));
  });

  it('releases acknowledged batches while more are appended', () => {
    for (let i = 1; i <= 5000; i++) {
      append(10);
      outgoing.take();
      if (i > 10) outgoing.acknowledge(i - 10);
    }
    assert.deepEqual([outgoing.sent, outgoing.inFlight, outgoing.kept().length], [5000, 100, 10]);
  });
});

describe('The outgoing batches of a closing node', () => {
  for (const [what, size, isDrained] of [
    ['a trickle of refusals', 10, true],
    ['the rest of a backlog', 30_000, false],
  ] as const)
    it(`are ${isDrained ? '' : 'not '}drained while ${what} is in flight`, () => {
      const outgoing = new Outgoing();
      const send = () => {
        outgoing.append(new Uint8Array(size), 0, size);
        outgoing.take();
      };
      send();
      assert.equal(outgoing.isDrained(), false);
      for (const _ of [1, 2, 3]) send();
      outgoing.acknowledge(1);
      assert.equal(outgoing.isDrained(), isDrained);
    });
});
