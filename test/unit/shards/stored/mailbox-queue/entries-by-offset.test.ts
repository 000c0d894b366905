import assert from 'node:assert/strict';
import { mock } from 'node:test';
import * as fc from 'fast-check';
import { EntriesByOffset } from '../../../../../shards/stored/mailbox-queue/entries-by-offset.js';
import { EntryBlock } from '../../../../../shards/stored/mailbox-queue/entry-block.js';
import { MailboxEntry } from '../../../../../shards/stored/mailbox-queue/mailbox-entry.js';

const NOTHING = new Uint8Array(0);

function entryAt(offset: number, lane: number, failures: number): MailboxEntry {
  const entry = new MailboxEntry();
  entry.fill(offset, lane, 'a', 't', '', NOTHING, 0, 0, 1, Number.POSITIVE_INFINITY, 1);
  entry.failures = failures;
  return entry;
}

describe('EntriesByOffset', () => {
  it('takes no block for a mailbox with few messages, or for offsets far apart', () => {
    const take = mock.method(EntryBlock, 'take');
    const entries = new EntriesByOffset();
    for (let i = 1; i <= 1000; i++) entries.set(entryAt(100 * i, 2, 0));
    const blocks = take.mock.callCount();
    take.mock.restore();
    assert.equal(blocks, 0);
  });

  it('keeps the last entry set at each offset, and drains in offset order', async () => {
    const step = fc.record({
      offset: fc.oneof(fc.integer({ min: 1, max: 3000 }), fc.integer({ min: 2 ** 40, max: 2 ** 40 + 50 })),
      count: fc.integer({ min: 1, max: 1500 }),
      lane: fc.nat(4),
      failures: fc.constantFrom(0, 0, 0, 2),
      deletes: fc.boolean(),
    });
    await fc.assert(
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
            model.set(offset, `${lane} ${failures}`);
          }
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
        assert.deepEqual([...entries.drain()], []);
      }),
      { numRuns: 60 },
    );
  });
});
