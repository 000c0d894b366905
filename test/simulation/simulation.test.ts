import assert from 'node:assert/strict';
import { putBack } from './relapses.js';
import { simulate } from './simulate.js';

describe('the simulator', function () {
  this.timeout(180_000);

  // Each scenario runs twice. `chaos/simulator.test.ts` runs the next 30 seeds, and the relapses.
  it('finds nothing in 30 runs', async () => {
    const { status, text } = await simulate('--from', '1', '--runs', '30');
    assert.equal(status, 0, text);
  });

  it('repeats a run, whatever fails in it', async () => {
    const options = ['--seed', '7', '--scenario', 'work', '--nodes', '2'];
    const [first, second] = await Promise.all([simulate(...options), simulate(...options)]);
    assert.match(first.text, /^seed 7, .* fingerprint [0-9a-f]{8}$/m);
    assert.equal(first.text, second.text);
  });

  it('refuses to put back a fault whose place has changed', () => {
    const replacement = { file: 'test/simulation/random.js', right: 'no such text', wrong: '' };
    assert.throws(() => putBack(replacement), /has this text 0 times/);
  });
});
