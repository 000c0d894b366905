import assert from 'node:assert/strict';
import type { MailboxSummary } from '../../../../lib/mailbox.js';
import type { HeldJobs } from '../../../../lib/telemetry/activity.js';
import { judgeMailboxes, readMailboxes } from '../../../../lib/telemetry/mailbox-state.js';

describe('the state of mailboxes', () => {
  it('names the worst trouble of each, and puts the worst mailbox first', () => {
    const mailboxes = [
      { name: 'unused', waiting: 0, consumers: 0, oldest: null },
      { name: 'busy', waiting: 900, consumers: 1, oldest: 70_000 },
      { name: 'late', waiting: 1, consumers: 1, oldest: 69_999 },
      { name: 'left', waiting: 1, consumers: 0, oldest: 1 },
      { name: 'early', waiting: 2, delayed: 2, consumers: 0, oldest: null },
      { name: 'resting', waiting: 0, consumers: 1, oldest: null, paused: true },
      { name: 'held', waiting: 0, consumers: 1, oldest: null },
    ] as MailboxSummary[];
    const judged = judgeMailboxes(mailboxes, [{ mailbox: 'held' } as HeldJobs], 100_000);
    assert.deepEqual(
      judged.map(({ name, state }) => `${name}: ${state}`),
      [
        'held: stuck consumer',
        'left: no consumer',
        'resting: paused',
        'late: behind',
        'unused: ok',
        'busy: ok',
        'early: ok',
      ],
    );
  });
});

describe('readMailboxes', () => {
  it('joins pages up to the last one, or up to 20,000 mailboxes', async () => {
    for (const [total, expected] of [
      [1500, [1500, null]],
      [50_000, [20_000, '20000']],
    ] as const) {
      const { mailboxes, cursor, missing } = await readMailboxes(async ({ limit, cursor = '0' }) => {
        const end = Number(cursor) + Number(limit);
        return {
          mailboxes: Array(Number(limit)).fill({}),
          cursor: end < total ? `${end}` : null,
          missing: ['b'],
        };
      });
      assert.deepEqual([mailboxes.length, cursor, missing], [...expected, ['b']]);
    }
  });
});
