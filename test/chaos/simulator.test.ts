import assert from 'node:assert/strict';
import { draw } from '../simulation/plan.js';
import { RELAPSES } from '../simulation/relapses.js';
import { simulate } from '../simulation/simulate.js';

describe('the simulator (long)', function () {
  this.timeout(600_000);

  it('finds no broken promise in seeds 3 to 54', async () => {
    const { status, text } = await simulate('--from', '3', '--runs', '52');
    assert.equal(status, 0, text);
  });

  it('finds no broken promise in 12 runs of tasks', async () => {
    const search = ['--from', '1007', '--runs', '12', '--seconds', '150'];
    const { status, text } = await simulate('--scenario', 'tasks', ...search);
    assert.equal(status, 0, text);
  });

  it('finds no broken promise in 20 runs of durable tasks', async () => {
    const search = ['--without', 'part', '--from', '3', '--runs', '20', '--seconds', '150'];
    const { status, text } = await simulate('--scenario', 'durable', ...search);
    assert.equal(status, 0, text);
  });

  it('finds no broken promise in 3 runs of tasks with large payloads', async () => {
    const { status, text } = await simulate('--scenario', 'payloads', '--from', '1', '--runs', '3');
    assert.equal(status, 0, text);
  });

  it('finds no broken promise in 10 runs in which shards restart slowly among new mailboxes', async () => {
    const { status, text } = await simulate('--scenario', 'homes', '--from', '40', '--runs', '10');
    assert.equal(status, 0, text);
  });

  it('finds no broken promise in 6 runs of tasks in which shards stall and die', async () => {
    const { status, text } = await simulate('--scenario', 'stalls', '--from', '1', '--runs', '6');
    assert.equal(status, 0, text);
  });

  it('loses no task when a node crashes while it retires, and is lost later', async () => {
    const { status, text } = await simulate('--scenario', 'tasks', '--seed', '1051');
    assert.equal(status, 0, text);
  });

  it('sees no safe task called unknown while its home is away', async () => {
    const { status, text } = await simulate('--scenario', 'tasks', '--seed', '2079');
    assert.equal(status, 0, text);
  });

  it('sees no handler start on an answer that waited while its process was blocked', async () => {
    const { status, text } = await simulate('--scenario', 'tasks', '--seed', '320358', '--without', 'part');
    assert.equal(status, 0, text);
  });

  it('lets a lost attempt get its old answer after a fresh retry', async () => {
    const { status, text } = await simulate('--scenario', 'durable', '--seed', '516', '--without', 'part');
    assert.equal(status, 0, text);
  });

  it('sees no task called unknown by a node that was paused while the mailbox moved', async () => {
    const { status, text } = await simulate('--scenario', 'partitions', '--seed', '1046');
    assert.equal(status, 0, text);
  });

  it('sees a worker start again after a paused node has withdrawn its capability late', async () => {
    const { status, text } = await simulate('--scenario', 'partitions', '--seed', '1700');
    assert.equal(status, 0, text);
  });

  it("sees a parent wake although its subtask's home was unavailable at first", async () => {
    const { status, text } = await simulate('--scenario', 'durable', '--seed', '7099');
    assert.equal(status, 0, text);
  });

  it('sees a task keep its steps when two homes of its mailbox merge', async () => {
    // Archived tasks follow the merge a moment later. Until then a read of one gets UNKNOWN_TASK.
    const options = ['--scenario', 'tasks', '--seed', '500804', '--except', 'unexpected-error'];
    const { status, text } = await simulate(...options);
    assert.equal(status, 0, text);
  });

  it('repeats a run, whatever fails in it', async () => {
    const options = ['--seed', '7', '--scenario', 'work', '--nodes', '2'];
    const [first, second] = await Promise.all([simulate(...options), simulate(...options)]);
    assert.match(first.text, /^seed 7, .* fingerprint [0-9a-f]{8}$/m);
    assert.equal(first.text, second.text);
  });

  for (const [name, { seed }] of Object.entries(RELAPSES)) {
    it(`finds the relapse ${name}`, async () => {
      // A change of the product shifts the timing of each run, so the first seed may miss the fault.
      const search = ['--from', String(seed), '--seconds', '150', '--shrink', '0'];
      const { status, text } = await simulate('--relapse', name, ...search);
      assert.equal(status, 1, text);
    });
  }

  it('sees 40 workers on four shards do 2,000 jobs, while workers, shards and a node die', async () => {
    const { agents, actions } = draw(2, { scenario: 'crew' });
    assert.ok(agents.filter(({ work }) => work > 0).length >= 40);
    for (const fault of ['die', 'cut', 'crash', 'fall'])
      assert.ok(
        actions.some((action) => action.do === fault),
        fault,
      );
    const { status, text } = await simulate('--scenario', 'crew', '--from', '2', '--runs', '1');
    assert.equal(status, 0, text);
    assert.ok(Number(/(\d+) messages published/.exec(text)?.[1]) >= 2000, text);
  });
});
