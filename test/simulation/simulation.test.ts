import assert from 'node:assert/strict';
import { putBack } from './relapses.js';
import { simulate } from './simulate.js';

describe('the simulator', function () {
  this.timeout(180_000);

  // `chaos/simulator.test.ts` runs the next seeds, which cover every scenario, and the relapses.
  it('finds nothing in 2 runs', async () => {
    const { status, text } = await simulate('--from', '1', '--runs', '2');
    assert.equal(status, 0, text);
  });

  for (const [nodes, where] of [
    ['1', 'one node'],
    ['3', 'three nodes'],
  ]) {
    it(`counts two flushes in a row for a task on ${where}, one for a checkpoint or a job, and none for a request`, async () => {
      const { text } = await simulate('--flushes', '--nodes', nodes);
      assert.deepEqual(JSON.parse(text), { task: 2, checkpoint: 1, job: 1, request: 0 });
    });

    for (const [scenario, loss] of [
      ['power', /step-runs-again|has no record/],
      ['power-jobs', /work-lost/],
    ] as const) {
      const seeds = ['--scenario', scenario, '--nodes', nodes, '--from', '1', '--runs', '5', '--shrink', '0'];

      it(`finds no loss in the scenario ${scenario} on ${where} (long)`, async () => {
        const { status, text } = await simulate(...seeds);
        assert.equal(status, 0, text);
      });

      it(`finds a loss in the scenario ${scenario} on ${where} with fsync: interval (long)`, async () => {
        const { text } = await simulate(...seeds, '--fsync', 'interval', '--keep-going');
        assert.match(text, loss);
      });
    }
  }

  it('finds nothing in a run of tasks on three nodes with copies (long)', async () => {
    const { status, text } = await simulate('--scenario', 'tasks', '--seed', '1028', '--nodes', '3');
    assert.equal(status, 0, text);
    assert.match(text, /"replicas":2/);
  });

  it('finds nothing in 2 runs of durable tasks on three nodes (long)', async () => {
    const { status, text } = await simulate(
      '--scenario',
      'durable',
      '--without',
      'part',
      '--nodes',
      '3',
      '--from',
      '1',
      '--runs',
      '2',
    );
    assert.equal(status, 0, text);
  });

  it('finds nothing in 3 runs with named budgets (long)', async () => {
    const { status, text } = await simulate('--scenario', 'budgets', '--from', '1', '--runs', '3');
    assert.equal(status, 0, text);
  });

  it('finds nothing in 3 runs with shared state (long)', async () => {
    const { status, text } = await simulate('--scenario', 'state', '--from', '1', '--runs', '3');
    assert.equal(status, 0, text);
  });

  it('finds nothing in 2 runs with limited tenants (long)', async () => {
    const { status, text } = await simulate('--scenario', 'tenants', '--from', '1', '--runs', '2');
    assert.equal(status, 0, text);
  });

  it('finds nothing in 2 runs with sticky workers (long)', async () => {
    const { status, text } = await simulate('--scenario', 'sticky', '--from', '1', '--runs', '2');
    assert.equal(status, 0, text);
  });

  it('finds nothing in 20 runs with partitions (long)', async () => {
    const { status, text } = await simulate('--scenario', 'partitions', '--from', '1', '--runs', '20');
    assert.equal(status, 0, text);
  });

  it('finds nothing in 10 runs with failed flushes and power cuts (long)', async () => {
    const { status, text } = await simulate('--scenario', 'disks', '--from', '11', '--runs', '10');
    assert.equal(status, 0, text);
  });

  it('fails no read on a home that restarts with a full disk (long)', async () => {
    const { status, text } = await simulate('--scenario', 'sick', '--seed', '340142');
    assert.equal(status, 0, text);
  });

  it('finds nothing in 10 runs with a damaged node (long)', async () => {
    const { status, text } = await simulate('--scenario', 'damage', '--from', '1', '--runs', '10');
    assert.equal(status, 0, text);
  });

  for (const nodes of ['3', '5'])
    it(`finds nothing in 4 runs on ${nodes} nodes with a second fault before the first is repaired (long)`, async () => {
      const seeds = ['--from', '1', '--runs', '4'];
      const { status, text } = await simulate('--scenario', 'second-faults', '--nodes', nodes, ...seeds);
      assert.equal(status, 0, text);
    });

  it('finds nothing in 10 runs with sick nodes (long)', async () => {
    const { status, text } = await simulate('--scenario', 'sick', '--from', '1', '--runs', '10');
    assert.equal(status, 0, text);
  });

  it('calls no task unknown that is on its way to a partial copy which has taken over (long)', async () => {
    const { status, text } = await simulate('--scenario', 'partitions', '--seed', '9100665');
    assert.equal(status, 0, text);
  });

  it('runs no id again that is on its way to a partial copy which has taken over (long)', async () => {
    const { status, text } = await simulate('--scenario', 'partitions', '--seed', '9102361');
    assert.equal(status, 0, text);
  });

  it('refuses to put back a fault whose place has changed', () => {
    const replacement = { file: 'test/simulation/random.js', right: 'no such text', wrong: '' };
    assert.throws(() => putBack(replacement), /has this text 0 times/);
  });
});
