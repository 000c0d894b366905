import assert from 'node:assert/strict';
import { Flag } from '../../../../../lib/wire/frame.js';
import { Cut } from '../../../../../shards/live/routing/cut.js';
import { FROM_HERE, pathOf, Run } from '../../../../../shards/live/routing/run.js';

const [URGENT, BULK] = [pathOf(2, true), pathOf(2, false)];

function valueFrom(source: number, topic: string): Run {
  const run = new Run(source).setTopic(topic, null);
  run.flags = Flag.retain;
  return run;
}

describe('Cut', () => {
  it('gives each message to exactly one of the two shards, by the mark of its own path', () => {
    const [old, fresh] = [new Cut([2], true), new Cut([2], false)];
    const takers = (source: number): boolean[] => [old, fresh].map((cut) => cut.admits(new Run(source)));
    assert.deepEqual(takers(URGENT), [true, false]);
    for (const cut of [old, fresh]) cut.pass(URGENT);
    assert.deepEqual(takers(URGENT), [false, true]);
    assert.deepEqual(takers(BULK), [true, false]);
    assert.deepEqual(takers(FROM_HERE), [true, false]);
  });

  it('does not wait for the marks of a dead engine', async () => {
    const cut = new Cut([2], true);
    cut.pass(FROM_HERE);
    cut.lost(2);
    await cut.complete;
    assert.equal(cut.admits(new Run(BULK)), false);
  });

  it('repeats a last value of the old shard after an older one of the new shard', () => {
    const cut = new Cut([2], false);
    cut.pass(URGENT);
    assert.equal(cut.admits(valueFrom(BULK, 'door')), false);
    assert.equal(cut.admits(valueFrom(URGENT, 'door')), true);
    assert.equal(cut.admits(valueFrom(BULK, 'door')), true);
    assert.equal(cut.admits(valueFrom(BULK, 'window')), false);
  });
});
