import assert from 'node:assert/strict';
import { TICK } from '../../../../../shards/base/queues/timing-wheel.js';
import { POLICY, Rig } from './mailbox-rig.js';

describe('a consumer that holds messages', () => {
  function stuckRig() {
    const rig = new Rig();
    const stuck = rig.consumer(2, false, 'stuck');
    for (let i = 0; i < 2; i++) {
      rig.put();
      rig.feed();
    }
    const mayTake = (): boolean => {
      rig.mailbox.liftBans(rig.now);
      return stuck.mayTake(rig.now);
    };
    return { rig, stuck, mayTake };
  }

  it('shows progress by renewing or finishing its oldest message, and not by finishing a later one', () => {
    const { rig, stuck } = stuckRig();
    const heldFor = (): number => rig.mailbox.heldFor(stuck, rig.now);
    rig.pass(TICK);
    rig.mailbox.ack(stuck, 2, rig.now);
    assert.equal(heldFor(), TICK);
    rig.mailbox.renew(stuck, 1, rig.now);
    assert.equal(heldFor(), 0);
    rig.put();
    rig.feed();
    rig.pass(TICK);
    rig.mailbox.ack(stuck, 1, rig.now);
    assert.deepEqual([stuck.inFlight, heldFor()], [1, 0]);
  });

  it('loses them without a failure, and gets none for one lease while it is stuck', () => {
    const { rig, stuck, mayTake } = stuckRig();
    assert.equal(rig.mailbox.takeAway(stuck, rig.now, rig.wall), 2);
    assert.deepEqual([rig.failed, rig.mailbox.waiting], [[], 2]);
    stuck.ban?.settled(2, 1);
    rig.pass(POLICY.lease - TICK);
    assert.equal(mayTake(), false);
    rig.pass(TICK);
    assert.equal(mayTake(), true);
  });

  it('lets a busy colleague take the released messages first, even after it has recovered', () => {
    const { rig, stuck, mayTake } = stuckRig();
    const colleague = rig.consumer(1, false, 'colleague');
    rig.mailbox.takeAway(stuck, rig.now, rig.wall);
    stuck.ban?.settled(1, 1);
    assert.equal(rig.feed(), colleague);
    assert.equal(mayTake(), false);
    rig.mailbox.ack(colleague, 1, rig.now);
    assert.equal(rig.feed(), colleague);
    assert.equal(mayTake(), true);
  });

  it('loses them without a failure while the mailbox waits for it to reconnect', () => {
    const { rig, stuck } = stuckRig();
    rig.mailbox.detach(stuck, 'left', rig.wall, rig.now + POLICY.lease);
    const [away] = rig.mailbox.consumersNamed('stuck');
    rig.mailbox.takeAway(away, rig.now, rig.wall);
    assert.deepEqual([rig.failed, rig.mailbox.waiting, rig.mailbox.consumersNamed('stuck')], [[], 2, []]);
  });
});
