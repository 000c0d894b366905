/** A sample of the property test in test/replays. */
import { assertSeedsPass } from '../../replays/sample.js';

describe('Invented handlers, faults and deploys', function () {
  this.timeout(600_000);
  it('keep the properties of replays', () => assertSeedsPass(150, '--together', '40'));
  it('keep them for 1,000 seeds (long)', () => assertSeedsPass(1000));
});
