import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { Breaker, type BreakerPolicy, LONG_TRIAL, SHORT_TRIAL } from '../../../../lib/queues/breaker.js';
import type { BreakerReason } from '../../../../lib/wire/control.js';

const POLICY: BreakerPolicy = { failures: 3, window: 1000, coolDown: 100, slowAck: 0 };

/** A breaker, and the changes that it has reported. */
class Rig {
  now = 0;
  offset = 0;
  hasHealthyPeer = true;
  readonly said: string[] = [];
  readonly breaker: Breaker;

  constructor(policy: Partial<BreakerPolicy> = {}) {
    this.breaker = new Breaker(
      { ...POLICY, ...policy },
      (reason) => this.said.push(`${this.breaker.state}: ${reason}`),
      () => this.hasHealthyPeer,
    );
  }

  /** Gives it a message, if it admits one. */
  give(): number | null {
    if (!this.breaker.admits(this.now)) return null;
    this.breaker.gave(++this.offset);
    return this.offset;
  }

  /** Waits out the cool-down, and returns the probe. */
  probe(): number {
    this.now = this.breaker.until;
    return this.give()!;
  }

  /** The probe stores `results`, and runs on. Returns the milliseconds after which it has closed the breaker, or else `most`. */
  run(probe: number, results = 0, most = 3_600_000): number {
    for (let i = 0; i < results; i++) this.breaker.advanced(probe);
    let ms = 0;
    for (; ms < most && this.breaker.state !== 'closed'; ms += 1000) this.breaker.ran(probe, 1000);
    return ms;
  }

  /** A probe stores `results`, and fails after `ms`. Returns whether it had closed the breaker. */
  failSlowly(results: number, ms: number): boolean {
    const probe = this.probe();
    this.breaker.ran(probe, ms - this.run(probe, results, ms));
    const wasClosed = this.breaker.state === 'closed';
    this.breaker.failed(probe, 'nack', true, this.now);
    assert.equal(this.breaker.state, 'open');
    return wasClosed;
  }

  succeed(times = 1): void {
    for (let i = 0; i < times; i++) this.breaker.succeeded(this.give()!);
  }

  fail(times = 1, reason: BreakerReason = 'nack', again = false): void {
    for (let i = 0; i < times; i++) this.breaker.failed(this.give()!, reason, again, this.now);
  }
}

describe('Breaker', () => {
  it('opens at the configured number of failures, and admits nothing during the cool-down', () => {
    const rig = new Rig();
    rig.fail(2);
    assert.deepEqual(rig.said, []);
    rig.fail(1, 'timeout');
    assert.deepEqual(rig.said, ['open: timeout']);
    assert.equal(rig.breaker.coolDown, 100);
    rig.now = 99;
    assert.equal(rig.give(), null);
    rig.now = 100;
    assert.notEqual(rig.give(), null);
    assert.deepEqual(rig.said, ['open: timeout', 'half-open: cool-down']);
  });

  it('admits one probe, and closes when it succeeds', () => {
    const rig = new Rig();
    rig.fail(3);
    rig.now = 100;
    const probe = rig.give()!;
    assert.equal(rig.give(), null);
    // Messages from before it opened say nothing about its present health.
    rig.breaker.succeeded(1);
    rig.breaker.failed(2, 'timeout', false, rig.now);
    assert.equal(rig.breaker.state, 'half-open');
    rig.breaker.succeeded(probe);
    assert.equal(rig.said.at(-1), 'closed: recovered');
    // The count starts again.
    rig.fail(2);
    assert.equal(rig.breaker.state, 'closed');
    rig.fail();
    assert.equal(rig.breaker.state, 'open');
    assert.equal(rig.breaker.coolDown, 100);
  });

  it('cools down twice as long after each probe that fails, up to 4 times', () => {
    const rig = new Rig();
    rig.fail(3);
    const coolDowns: number[] = [];
    for (let i = 0; i < 4; i++) {
      coolDowns.push(rig.breaker.coolDown);
      rig.now += rig.breaker.coolDown - 1;
      assert.equal(rig.give(), null);
      rig.now++;
      // This message has failed before, but as the probe it still counts.
      rig.fail(1, 'nack', true);
    }
    assert.deepEqual(coolDowns, [100, 200, 400, 400]);
    rig.now += 400;
    rig.succeed();
    rig.fail(3);
    assert.equal(rig.breaker.coolDown, 100);
  });

  describe('with probes that take long', () => {
    function opened(hasHealthyPeer: boolean): Rig {
      const rig = Object.assign(new Rig({ window: 300_000 }), { hasHealthyPeer });
      rig.fail(3);
      return rig;
    }

    for (const [hasHealthyPeer, results, ms] of [
      [false, 0, SHORT_TRIAL],
      [true, 0, LONG_TRIAL],
      [true, 1, LONG_TRIAL],
      [true, 2, SHORT_TRIAL],
    ] as const)
      it(`closes after ${ms} ms and ${results} results, ${hasHealthyPeer ? 'beside a healthy consumer' : 'alone'}`, () => {
        const rig = opened(hasHealthyPeer);
        assert.equal(rig.run(rig.probe(), results), ms);
      });

    it('is back in seconds after a long outage of slow failures, even if another consumer is back first', () => {
      for (const isSecond of [false, true]) {
        const rig = opened(false);
        for (let i = 0; i < 20; i++) rig.failSlowly(5, 60_000);
        rig.hasHealthyPeer = isSecond;
        assert.deepEqual([rig.breaker.coolDown, rig.run(rig.probe())], [POLICY.coolDown, LONG_TRIAL]);
      }
    });

    it('never closes for probes that store a result and then fail', () => {
      const rig = opened(true);
      for (let i = 0; i < 20; i++) assert.ok(!rig.failSlowly(1, 5000));
    });

    it('is misled only once by probes that get far and then fail, and closes for one that gets further', () => {
      const rig = opened(true);
      const closings = [1, 2, 3].map(() => rig.failSlowly(20, 60_000));
      assert.deepEqual([closings, rig.breaker.coolDown], [[true, false, false], 4 * POLICY.coolDown]);
      assert.equal(rig.run(rig.probe(), 21), SHORT_TRIAL);
    });

    it('adds up probes that end without a verdict', () => {
      const rig = opened(false);
      for (const state of ['half-open', 'closed']) {
        const probe = rig.probe();
        rig.breaker.ran(probe, SHORT_TRIAL / 2);
        rig.breaker.released(probe);
        assert.equal(rig.breaker.state, state);
      }
    });

    it('counts a failure of the probe like any other after an ack, or after a result beyond the window', () => {
      for (const isAcked of [true, false]) {
        const rig = opened(true);
        const probe = rig.probe();
        rig.breaker.ran(probe, isAcked ? LONG_TRIAL : 300_001);
        if (isAcked) rig.succeed();
        else rig.breaker.advanced(probe);
        rig.breaker.failed(probe, 'nack', false, rig.now);
        assert.equal(rig.breaker.state, 'closed');
      }
    });
  });

  it('takes another probe when the first was taken back', () => {
    const rig = new Rig();
    rig.fail(3);
    rig.now = 100;
    const probe = rig.give()!;
    rig.breaker.released(probe - 1);
    assert.equal(rig.give(), null);
    rig.breaker.released(probe);
    rig.succeed();
    assert.equal(rig.breaker.state, 'closed');
  });

  it('stays closed while less than half of the messages fail, and opens at half', () => {
    const rig = new Rig({ failures: 5, window: 1e9 });
    for (let i = 0; i < 100; i++) {
      rig.succeed(2);
      rig.fail();
    }
    assert.deepEqual(rig.said, []);
    rig.succeed(1000);
    rig.fail();
    for (let i = 0; i < 4; i++) {
      assert.equal(rig.breaker.state, 'closed');
      rig.succeed();
      rig.fail();
    }
    assert.equal(rig.breaker.state, 'open');
  });

  it('forgets failures older than its window', () => {
    const rig = new Rig();
    rig.fail(2);
    rig.now = 1001;
    rig.fail(2);
    assert.equal(rig.breaker.state, 'closed');
    rig.now = 2001;
    rig.fail();
    assert.equal(rig.breaker.state, 'open');
  });

  it('counts repeated failures of one message once', () => {
    const rig = new Rig();
    rig.fail();
    rig.fail(10, 'nack', true);
    assert.equal(rig.breaker.state, 'closed');
    rig.fail(2);
    assert.equal(rig.breaker.state, 'open');
  });

  it('stays closed when turned off, and closes when turned off later', () => {
    const rig = new Rig({ failures: 0 });
    rig.fail(1000);
    assert.deepEqual(rig.said, []);
    rig.breaker.adopt(POLICY);
    rig.fail(3);
    assert.equal(rig.breaker.state, 'open');
    rig.breaker.adopt({ ...POLICY, failures: 0 });
    assert.equal(rig.breaker.state, 'closed');
    rig.fail(1000);
    assert.equal(rig.breaker.state, 'closed');
  });

  it('agrees with a model of its rule, and admits nothing while open', async () => {
    const step = fc.record({ ok: fc.boolean(), wait: fc.nat(60) });
    const policies = fc.record({ failures: fc.integer({ min: 1, max: 4 }), window: fc.nat(200) });
    await fc.assert(
      fc.property(policies, fc.array(step, { maxLength: 60 }), (policy, steps) => {
        const rig = new Rig(policy);
        const { failures, window } = policy;
        let outcomes: { ok: boolean; at: number }[] = [];
        for (const { ok, wait } of steps) {
          rig.now += wait;
          const offset = rig.give();
          assert.equal(offset !== null, rig.breaker.state !== 'open');
          if (offset === null) {
            assert.ok(rig.breaker.coolDown > 0);
            continue;
          }
          const wasClosed = rig.breaker.state === 'closed';
          if (ok) rig.breaker.succeeded(offset);
          else rig.breaker.failed(offset, 'nack', false, rig.now);
          if (!wasClosed) {
            assert.equal(rig.breaker.state, ok ? 'closed' : 'open');
            outcomes = [];
            continue;
          }
          outcomes.push({ ok, at: rig.now });
          const bad = outcomes.slice(-2 * failures).filter((one) => !one.ok && rig.now - one.at <= window);
          assert.equal(rig.breaker.state, !ok && bad.length >= failures ? 'open' : 'closed');
        }
        // It always recovers: once the cool-down is over, one success is enough.
        rig.now += 100 * 32;
        if (rig.breaker.state !== 'closed') rig.succeed();
        assert.equal(rig.breaker.state, 'closed');
      }),
    );
  });
});
