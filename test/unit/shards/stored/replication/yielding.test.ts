import assert from 'node:assert/strict';
import { NO_REACH, type Reach } from '../../../../../shards/live/control/placement.js';
import type { Home } from '../../../../../shards/stored/mailboxes/home.js';
import type { MailboxTable } from '../../../../../shards/stored/mailboxes/mailbox-table.js';
import { Role } from '../../../../../shards/stored/mailboxes/role.js';
import { Yielding } from '../../../../../shards/stored/replication/yielding.js';

const [A, B] = ['a/aaaaaaaa', 'b/bbbbbbbb'];

describe('A damaged home whose whole keeper lists no copy', () => {
  const placement = { name: 'capability:a', home: A, copy: B, homeStore: '', copyStore: 'store' };
  const home = { role: Role.serving, notice: { name: placement.name, node: 'a', placement } } as Home;
  const table = { isComplete: true, named: () => undefined } as unknown as MailboxTable;
  const unwell: Reach = {
    ...NO_REACH,
    present: [A, B],
    hosts: [B],
    hearsAll: true,
    damagedAt: { aaaaaaaa: 5 },
  };
  const well: Reach = { ...unwell, listsAll: [B] };

  it('is deleted only after that node has been well for a minute', () => {
    const yielding = new Yielding(table);
    const isRemovedAt = (reach: Reach) => (seconds: number) =>
      yielding.wasRemoved(home, reach, 1000 * seconds);
    assert.deepEqual([0, 600].map(isRemovedAt(unwell)), [false, false]);
    assert.deepEqual([601, 660, 661].map(isRemovedAt(well)), [false, false, true]);
  });
});
