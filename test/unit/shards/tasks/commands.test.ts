import assert from 'node:assert/strict';
import type { TaskQuery } from '../../../../shards/live/control/task-query.js';
import { commandOf } from '../../../../shards/tasks/commands/table.js';

const parent = { task: 'p', run: 'r' };
const ofParent = { parent: { address: 'p', depth: 0 } };

describe('the command of a call', () => {
  for (const [command, call, caller] of [
    ['submit', { call: 'ask' }],
    ['submit', { call: 'ask' }, ofParent],
    ['submitSubtask', { call: 'ask', parent }],
    ['registerCleanUp', { call: 'ask', parent, onCancel: true }],
    ['passToSubtask', { call: 'step', kind: 'cancelled', parent }],
    ['passToSubtask', { call: 'read', take: true, parent }],
    ['cancel', { call: 'step', kind: 'cancelled' }],
    ['wake', { call: 'step', kind: 'wake' }],
    ['fork', { call: 'step', kind: 'fork', before: 1 }],
    ['copySubtask', { call: 'step', kind: 'fork', endedBy: 1 }, ofParent],
    ['complete', { call: 'step', kind: 'done' }],
    ['read', { call: 'read', wait: 1000, follow: true }],
    ['read', { call: 'read', take: true }],
    ['unfollow', { call: 'read', ends: 0 }],
    ['freeKey', { call: 'read', run: 'r', stopped: true }],
    ['changePlace', { call: 'read', run: 'r', place: 'take' }],
    ['admitModelCall', { call: 'read', run: 'r', spends: true }],
    ['readSubtask', { call: 'read' }, ofParent],
    ['awaitSubtask', { call: 'read', wait: 1000 }, ofParent],
    ['claimSubtask', { call: 'read', take: true }, ofParent],
    ['chargeAccount', { call: 'read' }, { charge: {} }],
    ['wakeParent', { call: 'read' }, { news: ['c'] }],
    ['watchSubtask', { call: 'read' }, { awaits: true }],
  ] as const)
    it(`is ${command} for ${JSON.stringify({ ...call, caller })}`, () => {
      assert.equal(commandOf({ call, caller: { name: 'a', ...caller } } as TaskQuery), command);
    });
});
