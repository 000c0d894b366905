import assert from 'node:assert/strict';
import { NO_ORDERS, type Orders } from '../../../../../shards/live/control/orders.js';
import type { SeenReport, Workload } from '../../../../../shards/live/control/queries/supervisors.js';
import { RecoveryRecord } from '../../../../../shards/primary/recovery/record.js';
import { SILENCE, Supervisors } from '../../../../../shards/primary/recovery/supervisors.js';

describe('the table of supervisors', () => {
  let now: number;
  let record: RecoveryRecord;
  let table: Supervisors;

  function report(
    id: string,
    load: Partial<Workload>,
    more: Partial<SeenReport> = {},
    orders: Partial<Orders> = {},
  ) {
    const plain = {
      host: 'host',
      capability: 'ocr',
      min: 0,
      max: 4,
      slots: [],
      isFailing: false,
      crashes: [],
    };
    const whole = { needed: 0, nextOffset: 1, takers: 0, ownTakers: 0, ...load };
    return table.heard({ id, ...plain, states: [], load: whole, ...more }, { ...NO_ORDERS, ...orders });
  }

  beforeEach(() => {
    now = 0;
    record = new RecoveryRecord('node');
    table = new Supervisors(record, () => now);
  });

  it('shares the need within each --min and --max, and counts workers that nobody supervises', () => {
    report('b', {}, { min: 1, max: 2 });
    assert.equal(report('a', { needed: 1 }).wanted, 0);
    assert.equal(report('a', { needed: 5 }).wanted, 3);
    assert.equal(report('a', { needed: 99 }).wanted, 4);
    assert.equal(report('a', { needed: 5, takers: 2 }).wanted, 2);
    assert.equal(table.mostWorkers('ocr'), 8);
  });

  it('leaves a worker where it runs, unless its supervisor fails or falls silent', () => {
    report('b', {}, { slots: [1] });
    assert.equal(report('a', { needed: 1 }).wanted, 0);
    assert.deepEqual([table.has('b-1'), table.has('b-2')], [true, false]);
    now += SILENCE + 1;
    assert.equal(report('a', { needed: 1 }).wanted, 1);
    assert.equal(table.has('b-1'), false);
    report('b', {}, { slots: [1], isFailing: true });
    assert.equal(report('a', { needed: 1 }).wanted, 1);
  });

  it('counts the floor of a scale action, a worker that is routed around, and tasks between two reports', () => {
    assert.equal(report('a', {}, {}, { workers: [{ capability: 'ocr', count: 3 }] }).wanted, 3);
    assert.equal(report('a', { needed: 1 }, { slots: [1] }, { avoided: ['a-1'] }).wanted, 2);
    assert.equal(report('a', { nextOffset: 9 }, { slots: [1] }).wanted, 1);
    assert.equal(report('a', { nextOffset: 9 }, { slots: [1] }).wanted, 0);
  });

  it('records added and drained workers, but not the start of --min', () => {
    for (const slots of [[], [1], [1, 2, 3], [1]]) report('a', { needed: 3 }, { min: 1, slots });
    assert.deepEqual(
      record.entries.map(({ what }) => what.replace('The supervisor on host has ', '')),
      ['added 2 workers, and runs 3.', 'drained 2 idle workers, and runs 1.'],
    );
  });

  it('is bounded', () => {
    for (let i = 0; i < 500; i++) report(`s${i}`, {}, { capability: `c${i}` });
    assert.throws(() => report('one-more', {}), { code: 'LIMIT_REACHED' });
  });
});
