/** Ten times the work costs about ten times as much. A quadratic cost would be a hundred times as much. */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import { tempDir } from '../support/temp-dir.js';
import type { Cost } from './cost-meter.js';
import type { Costs, Report } from './growth-program.js';

const PROGRAM = fileURLToPath(new URL('./growth-program.js', import.meta.url));
const FLAGS = ['--expose-gc', '--import', new URL('./cost-meter.js', import.meta.url).href];
const MIB = 1024 * 1024;

/** The largest factors that pass. Only the time depends much on the machine. */
const MOST: Cost = { blocks: 20, copied: 20, time: 40, memory: 12 };
/** A smaller cost counts as this much, because timers and the compiler decide it. */
const LEAST: Cost = { blocks: 50_000, copied: MIB / 4, time: 50, memory: 3 * MIB };

/** A worker asks about each running task every 9 s. So a slow machine does more work, and gets more room (ms). */
const PERIOD = 8000;

function assertLinear([few, many]: [Costs, Costs], most = MOST): void {
  const excess: string[] = [];
  for (const [stage, cost] of Object.entries(few)) {
    assert.ok(cost.blocks > 0, `${stage}: no blocks were counted`);
    const periods = Math.ceil(many[stage].endedAt / PERIOD);
    for (const measure of Object.keys(MOST) as (keyof Cost)[]) {
      const factor = most[measure] * (measure === 'memory' ? 1 : periods);
      const grown = many[stage][measure];
      if (grown > factor * Math.max(cost[measure], LEAST[measure]))
        excess.push(`${stage}: ${measure} grew from ${cost[measure]} to ${grown}`);
    }
  }
  assert.deepEqual(excess, []);
}

describe('the cost for shards and clients', function () {
  this.timeout(240_000);
  let report: Report;

  before(async () => {
    // Precompiled programs have no counters.
    const env = { ...process.env, COST_DIR: tempDir('growth'), TEST_PRECOMPILED: '' };
    const { stdout } = await promisify(execFile)(process.execPath, [...FLAGS, PROGRAM], {
      env,
      timeout: 230_000,
    });
    report = JSON.parse(stdout);
  });

  // One look at every task for each step gives 18.
  it('grows in step with the tasks that wait, run, finish and are listed', () =>
    assertLinear(report.tasks, { ...MOST, blocks: 15 }));

  // A busy machine reads many results of the larger size from the archive, which is dearer than from memory.
  it('grows in step with the tasks that move to the archive', () =>
    assertLinear(report.archive, { ...MOST, blocks: 25 }));

  it('grows in step with the mailboxes that are made and consumed', () => assertLinear(report.mailboxes));

  it('grows in step with the payload of a message, a request, a job and a task', () =>
    assertLinear(report.payload));
});
