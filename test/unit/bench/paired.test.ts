import assert from 'node:assert/strict';
import { exitOf } from '../../../bench/comparison.js';
import { AGAINST_BULLMQ, judgePaired, type PairedVerdict } from '../../../bench/limits.js';
import { alternate, type Contestant, pairedRatio } from '../../../bench/paired.js';
import type { Report } from '../../../bench/report.js';
import { runOf } from '../../../bench/scenarios/tasks.js';

describe('the paired method', () => {
  let running: Set<string>;
  /** The contestants that were running at each `take`. */
  let seen: string[];

  beforeEach(() => {
    running = new Set('abc');
    seen = [];
  });

  function contestant(name: string): Contestant<{ name: string }> {
    return {
      hold: () => void running.delete(name),
      release: () => void running.add(name),
      async take() {
        seen.push([...running].join(''));
        return { name };
      },
    };
  }

  it('runs one contestant at a time, in a rotating order, and keeps their samples apart', async () => {
    const bursts = await alternate([...'abc'].map(contestant), 3, 1);
    assert.deepEqual(seen, [...'abcbcacab']);
    assert.deepEqual(
      bursts.map((own) => own.map(({ name }) => name).join('')),
      ['aaa', 'bbb', 'ccc'],
    );
    assert.equal(running.size, 3);
  });

  it('lets all contestants go on when one fails', async () => {
    const failing = { ...contestant('b'), take: () => Promise.reject(new Error('wrong result')) };
    await assert.rejects(alternate([contestant('a'), failing, contestant('c')], 3, 1), /wrong result/);
    assert.equal(running.size, 3);
  });

  it('takes the cold rate from the first 3 s, and all else from the bursts after the warm-up', () => {
    const bursts = (count: number, tasks: number): Parameters<typeof runOf>[0] =>
      Array(count).fill({ delays: Array(tasks).fill(2), broker: 60, all: 150, ms: 300 });
    const { values } = runOf([...bursts(10, 3), ...bursts(10, 9), ...bursts(5, 30)], 6);
    assert.deepEqual(values, { tasks: 100, coldTasks: 10, p50: 2000, cpuPerTask: 2000, allCpuPerTask: 5000 });
    assert.equal(runOf(bursts(1, 0), 0).values.cpuPerTask, null);
  });

  it("gives the geometric mean of the runs' ratios, with Student's interval", () => {
    const { ratio, low, high } = pairedRatio([1, 2, 4])!;
    assert.deepEqual(
      [ratio, low!, high!].map((value) => value.toFixed(2)),
      ['2.00', '0.36', '11.18'],
    );
    assert.deepEqual(pairedRatio([1]), { ratio: 1, low: null, high: null });
    assert.equal(pairedRatio([2, null]), null);
  });
});

describe("the gate's verdict on paired ratios", () => {
  function judge(other: string, name: string, ratios: (number | null)[]): [PairedVerdict['verdict'], number] {
    const figures = [{ name, paired: pairedRatio(ratios) }];
    const results = [
      { case: '256 in flight', figures: [{ name }] },
      { case: `256 in flight: flowbus against ${other}`, figures },
    ];
    const tasks = judgePaired({ results } as Report, 0.1);
    assert.equal(tasks.length, 1);
    return [tasks[0].verdict, exitOf({ comparisons: [], incomparable: [], paired: tasks })];
  }

  it('is WORSE when the whole interval lies below the tolerance', () => {
    for (const name of ['tasks', 'delivered', 'requests', 'p50', 'allCpuPerTask', 'cpuPerDelivery']) {
      assert.deepEqual(judge('base', name, [0.8, 0.81, 0.79]), ['WORSE', 3]);
      assert.deepEqual(judge('base', name, [0.95, 0.96, 0.94]), ['ok', 0]);
    }
    assert.deepEqual(judge('base', 'coldTasks', [0.5, 0.5]), ['only shown', 0]);
  });

  it('is unsure, and does not pass, when the runs cannot tell a loss from noise', () => {
    for (const ratios of [[0.6, 0.8, 1.1], [0.8], [1, null]])
      assert.deepEqual(judge('base', 'tasks', ratios), ['unsure', 1]);
  });

  it('sets a cluster no limit against one node', () => {
    assert.deepEqual(judge('one node', 'tasks', [0.2, 0.2]), ['only shown', 0]);
  });

  it('holds the tree to its least ratio against BullMQ', () => {
    const { tasks: least } = AGAINST_BULLMQ['256 in flight'];
    assert.deepEqual(judge('bullmq', 'tasks', [0.95 * least, 0.95 * least]), ['WORSE', 3]);
    assert.deepEqual(judge('bullmq', 'tasks', [1.05 * least, 1.05 * least]), ['ok', 0]);
  });
});
