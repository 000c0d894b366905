import assert from 'node:assert/strict';
import { mock } from 'node:test';
import * as fc from 'fast-check';
import { CopiedEntries } from '../../../../../shards/stored/mailbox-queue/copied-entries.js';
import { EntryBlock, ROWS } from '../../../../../shards/stored/mailbox-queue/entry-block.js';
import { blankEntry, type MailboxEntry } from '../../../../../shards/stored/mailbox-queue/mailbox-entry.js';
import { FRAME } from './mailbox-rig.js';

const NEVER = Number.POSITIVE_INFINITY;

function entryAt(offset: number, deadline = NEVER): MailboxEntry {
  return blankEntry().fill(offset, offset % 5, 'p', `t${offset}`, '', FRAME, 0, 1, 1, deadline, 1);
}

function inSegment(entries: CopiedEntries, segment: number): MailboxEntry[] {
  return [...entries.entriesIn(segment)].filter((entry) => entry !== null);
}

describe('CopiedEntries', () => {
  afterEach(() => mock.restoreAll());

  it('packs only whole blocks, and frees a block that is nearly empty', () => {
    const take = mock.method(EntryBlock, 'take');
    const free = mock.method(EntryBlock.prototype, 'free');
    const entries = new CopiedEntries();
    for (let offset = 1; offset < 2 * ROWS; offset++) {
      entries.add(entryAt(offset));
      entries.pack();
    }
    assert.deepEqual([take.mock.callCount(), free.mock.callCount()], [1, 0]);
    for (let offset = 2; offset <= ROWS; offset++) entries.take(offset);
    assert.equal(free.mock.callCount(), 1);
    assert.equal(entries.take(1)?.topic, 't1');
  });

  it('returns each message as it was added and saved, packed or not', async () => {
    const step = fc.record({
      act: fc.constantFrom('add', 'add', 'addExpiring', 'take', 'move'),
      first: fc.integer({ min: 1, max: 4000 }),
      count: fc.integer({ min: 1, max: 2500 }),
      stride: fc.integer({ min: 1, max: 3 }),
    });
    const property = fc.property(fc.array(step, { maxLength: 10, size: 'max' }), (steps) => {
      const entries = new CopiedEntries();
      const model = new Map<number, { deadline: number; segment: number }>();
      const takeAndCheck = (offset: number): void => {
        const entry = entries.take(offset);
        const known = model.get(offset);
        assert.equal(
          entry && [entry.offset, entry.lane, entry.topic, entry.deadline, entry.segment].join(),
          known ? [offset, offset % 5, `t${offset}`, known.deadline, known.segment].join() : null,
        );
        model.delete(offset);
      };
      for (const { act, first, count, stride } of steps) {
        if (act === 'move')
          for (const entry of inSegment(entries, 1).slice(0, count)) {
            entry.segment = 2;
            model.get(entry.offset)!.segment = 2;
            entries.save(entry);
          }
        else
          for (let offset = first; offset < first + count * stride; offset += stride) {
            if (act === 'take') takeAndCheck(offset);
            else if (!entries.has(offset)) {
              const deadline = act === 'add' ? NEVER : 5;
              entries.add(entryAt(offset, deadline));
              model.set(offset, { deadline, segment: 1 });
            }
          }
        entries.pack();
        assert.equal(entries.size, model.size);
      }
      const moved = [...model.values()].filter(({ segment }) => segment === 2);
      assert.equal(inSegment(entries, 2).length, moved.length);
      for (const offset of entries.keys()) takeAndCheck(offset);
      assert.equal(model.size, 0);
    });
    await fc.assert(property, { numRuns: 30 });
  });
});
