/** `flowbus attach` when its program keeps failing, and when it is ended itself. */
import assert from 'node:assert/strict';
import { existsSync, rmSync } from 'node:fs';
import { basename, dirname, join as joinPath } from 'node:path';
import type { Agent, Task, TaskOptions } from '../../lib/client/index.js';
import { TOOL_KINDS } from '../../ops/cli/tool-kinds.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, startBroker } from '../integration/broker/node.js';
import { endAll, type Run } from '../integration/cli/run.js';
import type { Step } from '../integration/doors/acp-agent.js';
import { Desk, hasEnded, reportOf, resultOf, speaking } from '../integration/doors/attached.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

describe('flowbus attach under faults', () => {
  let node: RunningNode;
  let asker: Agent;
  let desk: Desk;
  let serial = 0;

  const attach = (...abilities: string[]): Promise<Run> =>
    desk.attach([`code${serial}`], abilities, { FLOWBUS_URL: node.url });
  const give = (steps: Step[], options?: TaskOptions): Promise<Task> =>
    asker.task({ capability: `code${serial}` }, JSON.stringify(steps), options);

  before(async () => {
    node = await startBroker({ shards: 4, dataDir: tempDir('attach') });
    asker = await join(node.url, 'planner');
  });
  beforeEach(() => {
    serial++;
    desk = new Desk();
  });
  afterEach(() => endAll(desk.runs));
  after(async () => {
    await closeAgents();
    await node.stop();
  });

  it('finishes its turn at SIGTERM, and returns with the same name and sessions', async () => {
    const run = await attach('resume', 'close');
    const lost = await reportOf(give([], { conversation: 'lost' }));
    const task = await speaking(give([{ say: ' ' }, { waitFor: 'go' }], { conversation: 'kept' }));
    run.child.kill('SIGTERM');
    await run.until('notice', () => run.err.includes('waiting for 1 task'));
    desk.release('go');
    const { worker, text } = await resultOf(task);
    assert.equal(worker, `code${serial}-${basename(desk.project)}`);
    assert.equal(await run.exit(), 0);
    await until('the end of the program', () => hasEnded(lost.pid));

    rmSync(joinPath(desk.own, lost.session));
    const again = await attach('resume', 'close', 'modes');
    const kept = await reportOf(asker.task(worker, '', { conversation: 'kept' }));
    assert.deepEqual([kept.session, kept.by, kept.mode], [JSON.parse(text).session, 'resume', 'default']);
    assert.equal((await reportOf(give([], { conversation: 'lost' }))).by, 'new');
    await again.until('notice', () => again.err.includes('a conversation begins anew'));
    // A session without a conversation is closed after its turn.
    for (let i = 0; i < 2; i++) assert.equal((await reportOf(give([]))).open, 3);
  });

  it('gives its task back and exits when the agent enters a mode that it cannot leave', async () => {
    const run = await attach('modes');
    const task = await give([{ mode: 'bypassPermissions' }]);
    assert.equal(await run.exit(), 1);
    assert.match(run.err, /"bypassPermissions", and cannot leave it/);
    assert.equal((await task.refresh()).state, 'waiting');
  });

  it('leaves the mode alone when the user allows everything', async () => {
    await desk.attach([`code${serial}`, '--allow', TOOL_KINDS.join()], ['modes', 'stuck'], {
      FLOWBUS_URL: node.url,
    });
    assert.equal((await reportOf(give([]))).mode, 'yolo');
  });

  it('ends a program that ignores a cancel, and leaves nothing behind when it is killed', async () => {
    const run = await attach();
    const deaf = await reportOf(give([]));
    await (await speaking(give([{ say: 'Busy.' }, { waitFor: 'never', isDeaf: true }]))).cancel();
    const { pid, socket, prompts } = await reportOf(give([]));
    assert.ok(hasEnded(deaf.pid));
    assert.doesNotMatch(prompts[0], /interrupted/);
    run.child.kill('SIGKILL');
    await until('the end of the program and its folder', () => hasEnded(pid) && !existsSync(dirname(socket)));
  });

  it('fails a task that kills the program three times, and gives up a program that finishes nothing', async () => {
    const run = await attach();
    await assert.rejects(resultOf(give([{ fault: 'die' }])), /died 3 times .* exit code 7/);
    const task = await give([{ fault: 'babble', once: 'babbled' }, { error: -32000 }]);
    assert.equal(await run.exit(), 1);
    assert.match(run.err, /5 starts have finished no task; at last the program is not logged in/);
    assert.equal((await task.refresh()).state, 'waiting');
  });
});
