import assert from 'node:assert/strict';
import { type CallSender, Calls } from '../../../../lib/client/connection/calls.js';
import { FlowbusError } from '../../../../lib/errors.js';

describe('the calls of an agent that closes', () => {
  it('report no refusal a second time', async () => {
    const sender: CallSender = { isMoving: false, sendCall: () => true, onCall: () => {} };
    const calls = new Calls(sender);
    const subscribing = calls.subscribe('a');
    calls.end(new FlowbusError('CLOSED'));
    await assert.rejects(subscribing, { code: 'CLOSED' });
    assert.equal(calls.fail(1, new FlowbusError('LIMIT_REACHED')), true);
  });
});
