import assert from 'node:assert/strict';
import { Tuner } from '../../../../lib/client/tasks/tuner.js';
import { Random } from '../../../simulation/random.js';
import { type Model, type Phase, TunedWorker } from '../../../support/mock-model.js';

const MINUTE = 60_000;

describe('the tuner of concurrency', () => {
  const short = (random: Random) => () => random.between(50, 150);
  const wide = (random: Random) => () => random.magnitude(100, 2 * MINUTE);
  const reasons = ({ changes }: Phase) => [...new Set(changes.map(({ reason }) => reason))];

  function engineOf(model: Partial<Model>, min?: number, max?: number): TunedWorker {
    return new TunedWorker({ beyond: 'refuses', duration: short(new Random(2)), ...model }, min, max);
  }

  for (const beyond of ['refuses', 'queues'] as const) {
    for (const [calls, durationOf, phase] of [
      ['about 100 ms', short, MINUTE / 2],
      ['100 ms to 2 minutes', wide, 240 * MINUTE],
    ] as const) {
      it(`uses 80 % of a model that admits 12, 4 and 12 calls of ${calls}, and ${beyond} the rest`, () => {
        const worker = engineOf({ beyond, duration: durationOf(new Random(1)) });
        for (const admits of [12, 4, 12]) {
          const { used, refused, changes } = worker.run(admits, phase);
          assert.ok(used >= 0.8 && refused < 0.125, `it used ${used}, and ${refused} were refused`);
          // A fixed `max` of 64 would use all of the model too.
          const mean = changes.reduce((sum, { to }) => sum + to, 0) / changes.length;
          assert.ok(mean <= 32, `it ran ${mean} for a model that admits ${admits}`);
        }
      });
    }
  }

  it('adds one slot for each round, and none that the worker would not fill', () => {
    const { changes } = engineOf({ duration: () => 100 }).run(64, 1000);
    assert.ok(changes.length >= 8 && changes.length <= 10, `it made ${changes.length} changes`);
    assert.ok(changes.every(({ from, to }) => to === from + 1));
    assert.deepEqual(engineOf({ gap: () => 100 }, 4).run(12, 2 * MINUTE).changes, []);
  });

  it('cuts once for the tasks that ran together', () => {
    const tuner = new Tuner(1, 16, () => {});
    while (tuner.limit < 16) tuner.end({ since: 0, others: 15 }, 'done', 1);
    for (let others = 0; others < 16; others++) tuner.end({ since: 1, others }, 'timeout', 2 + others);
    assert.equal(tuner.limit, 12);
    tuner.end({ since: 20, others: 11 }, 'later', 21);
    assert.equal(tuner.limit, 9);
  });

  it('does not cut again for the durations from before a cut', () => {
    const tuner = new Tuner(1, 10, () => {});
    for (let task = 0; task < 90; task++) tuner.end({ since: 0, others: 9 }, 'done', 10);
    for (let task = 0; task < 29; task++) tuner.end({ since: 10, others: 9 }, 'done', 100);
    tuner.end({ since: 10, others: 9 }, 'later', 100);
    for (let task = 0; task < 9; task++) tuner.end({ since: 10, others: 9 }, 'done', 101);
    assert.equal(tuner.limit, 7);
  });

  for (const share of [0.3, 0.9]) {
    it(`grows to max although ${100 * share} % of the tasks fail for their input`, () => {
      const random = new Random(4);
      const worker = engineOf({ outcome: () => (random.chance(share) ? undefined : 'done') }, 1, 16);
      const phase = worker.run(16, MINUTE);
      assert.deepEqual([phase.limit, reasons(phase)], [16, ['more-done']]);
    });
  }

  it('is back within a few rounds after an outage', () => {
    const random = new Random(5);
    const worker = engineOf({ duration: () => random.between(5000, 15_000) }, 1, 32);
    worker.run(32, 20 * MINUTE);
    for (let outage = 0; outage < 3; outage++) {
      assert.equal(worker.run(0, MINUTE / 2).limit, 1);
      assert.ok(worker.run(32, MINUTE).limit >= 24);
      assert.ok(worker.run(32, 19 * MINUTE).used > 0.98);
    }
  });

  it('uses a model that has room, however the durations vary', () => {
    const random = new Random(6);
    let calls = 0;
    for (const duration of [
      wide(random),
      () => (random.chance(0.5) ? 5 : 10_000),
      () => (Math.floor(calls++ / 500) % 2 === 0 ? 2000 : 20_000),
    ]) {
      const { used } = engineOf({ duration }, 1, 16).run(16, 60 * MINUTE);
      assert.ok(used >= 0.8, `it used ${used} with ${duration}`);
    }
  });

  it('stays between min and max, and names the reason of each change', () => {
    for (const [beyond, reason] of [
      ['refuses', 'put-off'],
      ['queues', 'slower'],
    ] as const) {
      const worker = engineOf({ beyond }, 3, 10);
      const grown = worker.run(12, 5000);
      assert.deepEqual([grown.limit, reasons(grown)], [10, ['more-done']]);
      const { changes } = worker.run(1, MINUTE);
      const least = Math.min(...changes.map(({ to }) => to));
      assert.ok(least === 3 || least === 4, `it fell to ${least}`);
      assert.ok(
        changes.every((change) => change.reason === (change.to < change.from ? reason : 'more-done')),
      );
    }
  });
});
