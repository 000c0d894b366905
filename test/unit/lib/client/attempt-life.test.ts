import assert from 'node:assert/strict';
import {
  type AttemptEvent,
  type AttemptState,
  transition,
} from '../../../../lib/client/tasks/attempt-life.js';

/** Null if the attempt has refused one of the events. */
const stateAfter = (...events: AttemptEvent[]): AttemptState | null =>
  events.reduce<AttemptState | null>((state, event) => state && transition(state, event), 'queued');

describe('The state machine of an attempt', () => {
  it('runs its handler once, between its begin and its last step', () => {
    assert.deepEqual(
      [stateAfter('seated', 'begun'), stateAfter('seated', 'begun', 'ended', 'stored'), stateAfter('begun')],
      ['running', 'settled', null],
    );
    assert.equal(stateAfter('seated', 'begun', 'ended', 'ended'), null);
  });

  it('never runs once it is lost', () => {
    assert.equal(stateAfter('seated', 'lost', 'begun'), null);
    assert.equal(stateAfter('recalled', 'seated'), null);
  });

  it('neither gives back nor drops a job whose handler runs', () => {
    assert.deepEqual(
      [stateAfter('seated', 'begun', 'declined'), stateAfter('seated', 'begun', 'recalled')],
      [null, null],
    );
  });
});
