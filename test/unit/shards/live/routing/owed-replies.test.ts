import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { MAX_OWED, OwedReplies } from '../../../../../shards/live/routing/owed-replies.js';

describe('the replies that an agent owes', () => {
  it('are those of a plain list, in any order of answers, also when the clock wraps', async () => {
    const step = fc.record({
      life: fc.nat(400),
      answers: fc.option(fc.nat(40), { freq: 3 }),
      looks: fc.boolean(),
    });
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 300, size: 'max' }), (steps) => {
        const owed = new OwedReplies();
        const deadlines = new Map<number, number>();
        for (const [time, { life, answers, looks }] of steps.entries()) {
          const now = (2 ** 32 - 100 + time) >>> 0;
          owed.add(time, now, life);
          deadlines.set(time, time + life);
          if (answers !== null) {
            owed.answer(time - answers);
            deadlines.delete(time - answers);
          }
          if (looks) assert.equal(owed.count(now), [...deadlines.values()].filter((at) => at >= time).length);
        }
      }),
      { numRuns: 30 },
    );
  });

  it('have a bound, and give their memory back', () => {
    const owed = new OwedReplies();
    for (let hash = 0; hash < MAX_OWED + 10; hash++) owed.add(hash, 0, 1000);
    assert.deepEqual([owed.count(1000), owed.count(1001)], [MAX_OWED, 0]);
    assert.ok(owed.state().byteLength < 100);
  });
});
