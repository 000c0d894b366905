import assert from 'node:assert/strict';
import type { WorkerState } from '../../../lib/telemetry/supervision.js';
import {
  decide,
  ended,
  Slot,
  takeRestart,
  type View,
  withStandIns,
} from '../../../ops/cli/supervise/rules.js';
import { renewalIn } from '../../../ops/cli/supervise/tokens.js';

describe('the rules of a supervisor', () => {
  const LIMITS = { min: 0, idle: 60_000, hangAfter: 20_000 };
  const wanting = (wanted: number, fellows = 1, failing = 0) => ({ answer: { wanted, fellows, failing } });
  let slot: Slot;

  function at(now: number, state?: WorkerState, view: Partial<View> = {}, limits = LIMITS) {
    return decide(
      slot,
      { now, state, silentFor: null, mustRestart: false, isEnding: false, ...wanting(1), ...view },
      limits,
    );
  }

  beforeEach(() => {
    slot = new Slot(1);
    assert.equal(at(0), 'start');
  });

  it('fill a slot when so many workers are wanted, or --min says so', () => {
    slot = new Slot(2);
    assert.equal(at(0), null);
    assert.equal(at(0, undefined, { answer: null }), null);
    assert.equal(at(0, undefined, wanting(0), { ...LIMITS, min: 2 }), 'start');
  });

  it('drain a worker after --idle, once the broker has withheld jobs from it and it holds none', () => {
    assert.equal(at(59_000, 'idle', wanting(0)), null);
    assert.equal(slot.isLeaving, false);
    assert.equal(at(60_000, 'idle', wanting(0)), null);
    assert.equal(slot.isLeaving, true);
    assert.equal(at(61_000, 'working', wanting(0)), null);
    assert.equal(at(62_000, 'idle', wanting(0)), 'drain');
    assert.equal(ended(slot, 'ended by SIGTERM', 62_000), null);
    assert.equal(at(63_000, undefined, wanting(0)), null);
  });

  it('keep a leaving worker that is wanted again', () => {
    at(60_000, 'idle', wanting(0));
    assert.equal(at(61_000, 'idle'), null);
    assert.equal(slot.isLeaving, false);
  });

  it('double the wait after each failure up to 30 s, and forget failures after a good minute', () => {
    let now = 0;
    const waits = Array.from({ length: 8 }, () => {
      const { wait, kind } = ended(slot, 'ended with exit code 1', now)!;
      assert.equal(kind, 'cannot-start');
      now += wait;
      assert.deepEqual([at(now - 1, 'offline'), at(now, 'offline')], [null, 'start']);
      return wait / 1000;
    });
    assert.deepEqual(waits, [0.5, 1, 2, 4, 8, 16, 30, 30]);
    at(now + 60_000, 'working');
    assert.deepEqual(ended(slot, 'ended', now + 60_000), { slot: 1, kind: 'died', how: 'ended', wait: 500 });
  });

  it('restart a worker that is blocked or never connects, and none that works for an hour', () => {
    for (const state of ['offline', 'stuck'] as const) {
      assert.deepEqual([at(1000, state), at(20_999, state), at(21_000, state)], [null, null, 'hung']);
      assert.equal(ended(slot, 'ended by SIGKILL', 0)?.kind, 'hung');
      at(1000);
    }
    assert.deepEqual([at(1000, 'working'), at(3_600_000, 'working')], [null, null]);
  });

  it('leave a worker alone that blocks for each task, and answers between two of them', () => {
    const stuck = (now: number, since: number) => at(now, 'stuck', { silentFor: now - since });
    for (let now = 1000; now < 60_000; now += 1000) assert.equal(stuck(now, now - (now % 15_000)), null);
    assert.deepEqual([stuck(64_999, 45_000), stuck(65_000, 45_000)], [null, 'hung']);
  });

  it('let a worker block for the lease of its job, unless --hang-after was given', () => {
    const patient = { ...LIMITS, waitsForLeases: true };
    const blocked = (now: number, holdsJob: boolean) => at(now, 'stuck', { holdsJob }, patient);
    assert.deepEqual(
      [blocked(0, true), blocked(299_000, true), blocked(300_000, false)],
      [null, null, 'hung'],
    );
    ended(slot, 'ended by SIGKILL', 0);
    at(1000);
    const held = { holdsJob: true };
    assert.deepEqual([at(1000, 'stuck', held), at(21_000, 'stuck', held)], [null, 'hung']);
  });

  it('add a worker for each wanted one that must finish its tasks before it gets a new token', () => {
    const used = [1, 2, 4].map((number) => Object.assign(new Slot(number), { renewAt: 1000 }));
    assert.equal(withStandIns(1, used, ['working', 'working', 'working'], 999), 1);
    assert.equal(withStandIns(1, used, ['working', 'working', 'working'], 1000), 3);
    assert.equal(withStandIns(1, used, ['idle', 'working', 'working'], 1000), 1);
  });

  it('carry out a restart once, even if a node lists it again after its end', () => {
    const answers = [['first'], ['first'], [], ['first'], ['second']];
    const taken = answers.map((entries) =>
      takeRestart(
        slot,
        entries.map((entry) => ({ slot: 1, entry })),
      ),
    );
    assert.deepEqual(taken, [true, false, false, false, true]);
  });

  it('give a hung worker ten times as long while most of its fellows fail too', () => {
    at(0, 'stuck');
    assert.equal(at(199_000, 'stuck', wanting(1, 3, 2)), null);
    assert.equal(at(200_000, 'stuck', wanting(1, 3, 2)), 'hung');
  });

  it('neither drain nor blame a worker while no broker answers', () => {
    at(0, 'offline');
    assert.equal(at(600_000, undefined, { answer: null }), null);
    assert.equal(at(601_000, 'offline', wanting(0)), null);
    assert.equal(slot.isLeaving, false);
  });

  it('replace a worker between two tasks before its token expires', () => {
    const now = Date.now() / 1000;
    const claims = Buffer.from(JSON.stringify({ iat: now, exp: now + 100 })).toString('base64url');
    slot.renewAt = renewalIn(`head.${claims}.signature`);
    const moves = [at(35_000, 'idle'), at(36_000, 'idle'), at(61_000, 'working'), at(62_000, 'working')];
    assert.deepEqual([...moves, at(63_000, 'idle')], [null, null, null, null, 'renew']);
    assert.equal(ended(slot, 'ended by SIGTERM', 63_000), null);
    assert.equal(at(63_000, 'offline'), 'start');
    assert.equal(renewalIn('opaque'), Number.POSITIVE_INFINITY);
  });
});
