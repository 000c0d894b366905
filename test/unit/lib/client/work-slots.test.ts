import assert from 'node:assert/strict';
import { setImmediate as nextCycle } from 'node:timers/promises';
import { type SlotUser, WorkSlots } from '../../../../lib/client/tasks/work-slots.js';

function userOf(address: string, parent: string | null = null, lane = 2): SlotUser {
  return { lane, record: { address, parent } };
}

/** Each user has had a slot, and now waits for a child. */
async function lendAll(slots: WorkSlots, users: readonly SlotUser[]): Promise<void> {
  for (const user of users) {
    await slots.take(user);
    slots.lend(user);
  }
}

describe('the slots of a worker', () => {
  it('go to parents first, then by lane, then by arrival', async () => {
    const slots = new WorkSlots(1, () => {});
    const [parent, holder] = [userOf('parent', null, 4), userOf('holder')];
    await lendAll(slots, [parent]);
    await slots.take(holder);
    const order: string[] = [];
    const runs = [userOf('first'), userOf('second'), userOf('urgent', null, 0), parent].map(async (user) => {
      await slots.take(user);
      order.push(user.record!.address);
      slots.leave(user);
    });
    slots.leave(holder);
    await Promise.all(runs);
    assert.deepEqual(order, ['parent', 'urgent', 'first', 'second']);
  });

  it('let a parent go on as soon as its child has a slot', async () => {
    const slots = new WorkSlots(1, () => {});
    const [top, other, middle] = [userOf('top'), userOf('other'), userOf('middle', 'top')];
    await lendAll(slots, [top, other, middle]);
    await slots.take(userOf('leaf', 'middle'));
    const seated: string[] = [];
    for (const user of [top, other, middle])
      void slots.take(user).then(() => seated.push(user.record!.address));
    await nextCycle();
    assert.deepEqual(seated.sort(), ['middle', 'top']);
  });

  it('look at each parent equally often, however many go on together', async () => {
    const looksAtEach = async (count: number): Promise<number> => {
      let looks = 0;
      const parents = Array.from({ length: count }, (_, i) => ({
        lane: 2,
        get record() {
          looks++;
          return { address: `parent-${i}`, parent: null };
        },
      }));
      const slots = new WorkSlots(8, () => {});
      await lendAll(slots, parents);
      await Promise.all(parents.map((parent) => slots.take(parent).then(() => slots.leave(parent))));
      return looks / count;
    };
    const [few, many] = [await looksAtEach(50), await looksAtEach(500)];
    assert.ok(many < 1.5 * few, `${few} looks became ${many}`);
  });
});
