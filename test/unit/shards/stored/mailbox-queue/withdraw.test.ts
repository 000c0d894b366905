import assert from 'node:assert/strict';
import { atOnce, type Strides } from '../../../../../shards/base/queues/chores.js';
import { Rig } from './mailbox-rig.js';

describe('a message that is withdrawn by its offset', () => {
  const ROOMY = { maxMessages: 10_000, maxBytes: 1_000_000 };
  const withdraw = ({ mailbox }: Rig, offset: number): void => mailbox.withdraw(mailbox.find(offset)!);
  const upTo = (last: number): number[] => Array.from({ length: last }, (_, i) => i + 1);

  function drain(rig: Rig): number[] {
    const consumer = rig.consumer(10_000);
    const offsets: number[] = [];
    for (let offset = rig.take(consumer); offset !== null; offset = rig.take(consumer)) offsets.push(offset);
    return offsets;
  }

  it('leaves a packed backlog, and the others keep their order', () => {
    const rig = new Rig(ROOMY);
    for (let i = 0; i < 5000; i++) rig.put();
    assert.ok(rig.mailbox.pack() > 0);
    const gone = [1, 1025, 3000, 5000];
    for (const offset of gone) withdraw(rig, offset);
    // A message that was only found stays.
    assert.equal(rig.mailbox.find(4000)?.offset, 4000);
    assert.equal(rig.mailbox.find(3000), null);
    assert.equal(rig.mailbox.entries(3000).next().value.offset, 3001);
    assert.deepEqual(
      drain(rig),
      upTo(5000).filter((offset) => !gone.includes(offset)),
    );
  });

  it('passes its key on', () => {
    const rig = new Rig();
    const entries = upTo(3).map(() => rig.put(2, undefined, 'k'));
    const consumer = rig.consumer();
    assert.equal(rig.take(consumer), 1);
    assert.deepEqual(
      entries.map((entry) => rig.mailbox.waitsForKey(entry)),
      [false, true, true],
    );
    assert.equal(rig.take(consumer), null);
    withdraw(rig, 2);
    withdraw(rig, 1);
    assert.deepEqual([consumer.inFlight, rig.take(consumer)], [0, 3]);
  });

  it('stays out while the messages of its consumer are being requeued', () => {
    const rig = new Rig(ROOMY);
    for (let i = 0; i < 600; i++) rig.put();
    drain(rig);
    let requeue!: Strides;
    rig.owner.startChore = (_name, steps) => {
      requeue = steps;
      steps.next();
    };
    rig.mailbox.detach(rig.mailbox.consumers[0], null, rig.wall);
    withdraw(rig, 600);
    atOnce(requeue);
    assert.deepEqual(drain(rig), upTo(599));
  });
});
