import assert from 'node:assert/strict';
import { TICK } from '../../../../../shards/base/queues/timing-wheel.js';
import { Consumer } from '../../../../../shards/stored/mailbox-queue/consumer.js';
import { POLICY, Rig } from './mailbox-rig.js';

const WINDOW = 100 * TICK;

describe('Mailbox, while a consumer has lost its connection', () => {
  /** `isBack`: the same process had this name before. */
  function join(rig: Rig, id: number, name: string, isBack: boolean): Consumer {
    const consumer = new Consumer(id, name, 2);
    consumer.isBack = isBack;
    rig.mailbox.attach(consumer, rig.wall);
    return consumer;
  }

  /** Ann has messages 1 (with a key) and 2, and loses her connection. Bob is there. 3 waits for the key. */
  function begin(): { rig: Rig; ann: Consumer; bob: Consumer } {
    const rig = new Rig();
    for (const key of ['repo', '', 'repo']) rig.put(2, undefined, key);
    const ann = join(rig, 1, 'ann', false);
    assert.deepEqual([rig.take(ann), rig.take(ann)], [1, 2]);
    rig.mailbox.detach(ann, 'left', rig.wall, rig.now + WINDOW);
    return { rig, ann, bob: join(rig, 2, 'bob', false) };
  }

  const again = (rig: Rig): number[] => {
    const offsets: number[] = [];
    for (let entry = rig.mailbox.again(rig.now); entry !== null; entry = rig.mailbox.again(rig.now))
      offsets.push(entry.offset);
    return offsets;
  };

  it('keeps its messages in flight and their ordering keys, even past the lease', () => {
    const { rig, bob } = begin();
    assert.ok(WINDOW > POLICY.lease);
    rig.pass(WINDOW - TICK);
    assert.equal(rig.take(bob), null);
    assert.deepEqual([rig.mailbox.inFlight, rig.mailbox.waiting, rig.failed], [2, 1, []]);
  });

  it('resends its messages when its process is back, without a failure', () => {
    const { rig, bob } = begin();
    assert.equal(rig.take(bob), null);
    const back = join(rig, 3, 'ann', true);
    const entry = rig.mailbox.again(rig.now)!;
    assert.deepEqual([entry.offset, entry.consumer, entry.failures, entry.repeated], [1, back, 0, true]);
    assert.deepEqual([again(rig), rig.failed], [[2], []]);
    // Its lease restarts.
    rig.pass(POLICY.lease - TICK);
    assert.deepEqual(rig.unacked(back), [1, 2]);
    assert.notEqual(rig.mailbox.ack(back, 1, rig.now), null);
    assert.equal(rig.feed(), back, 'it goes on with the key');
    assert.equal(rig.take(bob), null);
  });

  it('gives its messages to others when the wait ends, and counts one failure', () => {
    const { rig, bob } = begin();
    rig.pass(WINDOW);
    assert.deepEqual([rig.failed.length, rig.returned], [2, [2, 1]]);
    const [one, two] = [1, 2].map(() => rig.mailbox.take(bob, rig.now, rig.wall)!);
    assert.deepEqual(
      [one, two].map(({ offset, failures }) => [offset, failures]),
      [
        [1, 1],
        [2, 0],
      ],
    );
  });

  it('frees its messages at once when another process takes its name or it is given up', () => {
    for (const end of [
      (rig: Rig) => join(rig, 3, 'ann', false).block(),
      (rig: Rig) => assert.ok(rig.mailbox.forsake(1, 'left', rig.wall)),
    ]) {
      const { rig, bob } = begin();
      end(rig);
      assert.deepEqual([again(rig), rig.take(bob), rig.take(bob)], [[], 1, 2]);
      assert.equal(rig.mailbox.forsake(1, 'left', rig.wall), false);
    }
  });

  it('counts no failure when the mailbox stops waiting for all consumers', () => {
    const { rig, bob } = begin();
    rig.mailbox.forsakeAll(rig.wall);
    assert.deepEqual([rig.failed, rig.take(bob), rig.take(bob)], [[], 1, 2]);
  });

  it('hands its messages over when the process returns before the loss is noticed', () => {
    const rig = new Rig();
    rig.put();
    const ann = join(rig, 1, 'ann', false);
    assert.equal(rig.take(ann), 1);
    const back = join(rig, 2, 'ann', true);
    rig.mailbox.detach(ann, 'left', rig.wall, rig.now + WINDOW);
    assert.deepEqual([again(rig), rig.unacked(back), rig.failed], [[1], [1], []]);
  });

  it('resends later, and to no other consumer, when the path to it is full', () => {
    const { rig, bob } = begin();
    const back = join(rig, 3, 'ann', true);
    assert.equal(rig.mailbox.again(rig.now)!.offset, 1);
    rig.mailbox.giveBack(back, 1, true);
    assert.deepEqual([again(rig), rig.take(bob), rig.mailbox.isOwing], [[], null, true]);
    rig.mailbox.retry();
    assert.deepEqual([again(rig).sort(), rig.mailbox.isOwing], [[1, 2], false]);
  });
});
