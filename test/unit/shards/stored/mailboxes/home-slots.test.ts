import assert from 'node:assert/strict';
import { type ConsumeSpec, nameOf } from '../../../../../shards/live/control/consume-spec.js';
import { Placement } from '../../../../../shards/live/routing/placement.js';
import { HomeSlots } from '../../../../../shards/stored/mailboxes/home-slots.js';

const SHARDS = 5;

describe('HomeSlots', () => {
  const slots = new HomeSlots(SHARDS);
  const place = (kind: ConsumeSpec['kind'], name: string, pattern = '') =>
    slots.ofName(nameOf({ kind, name, pattern } as ConsumeSpec));

  it('puts the mailbox of an agent on the shard of its connections', () => {
    const agents = new Placement(SHARDS, { isLive: () => true, connections: () => 0 });
    for (let i = 0; i < 100; i++) assert.equal(place('agent', `agent-${i}`), agents.place(`agent-${i}`));
  });

  it('spreads other mailboxes, even the patterns of one group', () => {
    const used = new Set(Array.from({ length: 100 }, (_, i) => place('group', 'crew', `job.${i}`)));
    assert.equal(used.size, SHARDS);
    assert.equal(place('group', 'crew', 'job.*'), place('group', 'crew', 'job.*'));
  });
});
