import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { CycleMeter } from '../../../../../shards/base/runtime/cycle-meter.js';
import { C, COUNTER_CELLS } from '../../../../../shards/base/telemetry/counters.js';

describe('CycleMeter', () => {
  let counters: Float64Array;
  let meter: CycleMeter;
  let lines: string[];
  /** The processor time so far (ms). */
  let cpu: number;
  const log = { warn: (_fields: object, message: string) => lines.push(message) };
  beforeEach(() => {
    counters = new Float64Array(COUNTER_CELLS);
    meter = new CycleMeter(counters);
    lines = [];
    cpu = 0;
    mock.method(process, 'cpuUsage', () => ({ user: 1000 * cpu, system: 0 }));
  });
  afterEach(() => mock.restoreAll());

  function cycle(at: number, ms: number, occupant = 'compaction', ran = ms): void {
    meter.note(at, occupant);
    cpu += ran;
    meter.end(at + ms);
    meter.report(at + ms, log);
  }

  it('counts turns of more than 10 ms, and logs none of 50 ms', () => {
    for (const ms of [1, 50, 10, 11]) cycle(100, ms);
    assert.deepEqual([counters[C.longTurns], counters[C.turnLongest], lines], [2, 0.05, []]);
  });

  it('charges each of two engines in one process with its own time only', () => {
    const mesh = new CycleMeter(new Float64Array(COUNTER_CELLS));
    mesh.note(0, 'a node');
    meter.note(1, 'an agent');
    meter.end(61);
    mesh.note(61, 'sending');
    mesh.end(63);
    assert.deepEqual([mesh.worked, meter.worked], [3, 60]);
  });

  it('names the client that had most of a long cycle', () => {
    meter.note(0, 'expiry');
    meter.note(5, { occupant: 'agent greedy' });
    meter.note(30);
    cpu += 65;
    cycle(65, 10);
    assert.deepEqual(lines, ['a turn took 75 ms, 60 of them for agent greedy']);
  });

  it('blames no client for a cycle in which the engine hardly ran', () => {
    cycle(0, 40);
    cycle(50, 100, 'agent innocent', 2);
    assert.deepEqual(lines, [
      'a turn took 100 ms, but ran for only 2: it waited for a core or the disk while it served agent innocent',
    ]);
  });

  it('logs the longest cycle of each ten seconds', () => {
    cycle(0, 60, 'a');
    cycle(1000, 90, 'b');
    cycle(2000, 70, 'c');
    cycle(11_000, 1);
    assert.deepEqual(lines, ['a turn took 60 ms, 60 of them for a', 'a turn took 90 ms, 90 of them for b']);
  });

  it('exports the longest cycle for a minute at least', () => {
    cycle(59_000, 30);
    cycle(61_000, 1);
    cycle(119_000, 2);
    assert.equal(counters[C.turnLongest], 0.03);
    cycle(122_000, 1);
    assert.equal(counters[C.turnLongest], 0.002);
  });
});
