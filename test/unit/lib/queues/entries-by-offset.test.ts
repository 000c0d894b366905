import assert from 'node:assert/strict';
import fc from 'fast-check';
import { EntriesByOffset } from '../../../../lib/queues/entries-by-offset.js';
import { EntryBlock } from '../../../../lib/queues/entry-block.js';
import { MailboxEntry } from '../../../../lib/queues/mailbox-entry.js';
import { spareEntry } from '../../../../lib/queues/spare-entries.js';

const NOTHING = new Uint8Array(0);

function entryAt(offset: number, lane: number, failures: number): MailboxEntry {
  const entry = new MailboxEntry();
  entry.fill(offset, lane, 'a', 't', '', NOTHING, 0, 0, 1, Number.POSITIVE_INFINITY, 1);
  entry.failures = failures;
  return entry;
}

describe('EntriesByOffset', () => {
  it('looks at few messages for each missing offset, as when most of a backlog was acked', () => {
    const [acked, waiting] = [20_000, 2000];
    const entries = new EntriesByOffset();
    for (let i = 1; i <= waiting; i++) entries.set(entryAt(acked + i, 2, 0));
    const { offsetOf } = EntryBlock.prototype;
    let looks = 0;
    EntryBlock.prototype.offsetOf = function (row) {
      looks++;
      return offsetOf.call(this, row);
    };
    try {
      for (let offset = 1; offset <= acked; offset++) entries.delete(offset);
    } finally {
      EntryBlock.prototype.offsetOf = offsetOf;
    }
    assert.ok(looks < 5 * acked, `${looks} looks`);
  });

  it('has what was set last and not deleted, and gives it out in the order of offsets', () => {
    const step = fc.record({
      offset: fc.oneof(fc.integer({ min: 1, max: 3000 }), fc.integer({ min: 2 ** 40, max: 2 ** 40 + 50 })),
      count: fc.integer({ min: 1, max: 1500 }),
      lane: fc.nat(4),
      failures: fc.constantFrom(0, 0, 0, 2),
      deletes: fc.boolean(),
    });
    fc.assert(
      fc.property(fc.array(step, { maxLength: 30 }), (steps) => {
        const entries = new EntriesByOffset();
        const model = new Map<number, string>();
        for (const { offset: first, count, lane, failures, deletes } of steps)
          for (let offset = first; offset < first + count; offset++) {
            if (deletes) {
              entries.delete(offset);
              model.delete(offset);
              continue;
            }
            const entry = entryAt(offset, lane, failures);
            entries.set(entry);
            spareEntry(entry);
            model.set(offset, `${lane} ${failures}`);
          }
        assert.equal(entries.size, model.size);
        const expected = [...model].sort(([a], [b]) => a - b);
        for (const [offset, text] of expected.slice(0, 20)) {
          const entry = entries.get(offset);
          assert.equal(`${entry?.lane} ${entry?.failures}`, text);
        }
        assert.equal(entries.get(0), null);
        const drained = Array.from(entries.drain(), ({ offset, lane, failures }) => [
          offset,
          `${lane} ${failures}`,
        ]);
        assert.deepEqual(drained, expected);
        assert.equal(entries.size, 0);
      }),
      { numRuns: 60 },
    );
  });
});
