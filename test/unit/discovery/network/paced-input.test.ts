import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import { MAX_WAITING, PacedInput } from '../../../../discovery/network/paced-input.js';

describe('the input of a peer', () => {
  let handled: number[];
  let input: PacedInput;

  beforeEach(() => {
    handled = [];
    // Each piece takes a millisecond.
    mock.method(performance, 'now', () => handled.length);
    input = new PacedInput(([first]) => handled.push(first));
    for (let i = 0; i < 5; i++) input.push(Uint8Array.of(i));
  });
  afterEach(() => {
    input.clear();
    mock.reset();
  });

  it('gets 2 ms of each turn', async () => {
    assert.deepEqual(handled, [0, 1]);
    await turn();
    assert.deepEqual(handled, [0, 1, 2, 3]);
  });

  it('is handled at once beyond its bound', () => {
    input.push(new Uint8Array(MAX_WAITING));
    assert.deepEqual(handled, [0, 1, 2, 3, 4]);
  });
});
