import assert from 'node:assert/strict';
import { slotOfHandle } from '../../../../../shards/live/control/mailbox-notice.js';
import { ForeignMailboxes } from '../../../../../shards/serving/cluster/foreign-mailboxes.js';

describe('handles for the mailboxes of other nodes', () => {
  it('suffice for 65,000 mailboxes and their copies, and differ after a gateway restart', () => {
    const handles = new Set<number>();
    for (const incarnation of [127, 128]) {
      const foreign = new ForeignMailboxes(4, incarnation);
      for (let i = 0; i < 130_000; i++) handles.add(foreign.allot());
    }
    assert.equal(handles.size, 260_000);
    assert.ok([...handles].every((handle) => slotOfHandle(handle) === 4));
  });
});
