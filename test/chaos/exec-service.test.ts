/** The commands that run a user's script, as a service: what the script inherits, and a stop of all processes. */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';
import { join as path } from 'node:path';
import type { Agent, Task } from '../../lib/client/index.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, isAlive, join, startBroker } from '../integration/broker/node.js';
import { Command, endAll, Run } from '../integration/cli/run.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { descendantsOf, terminate } from './process-tree.js';

const READY = /working on|subscribed to|answering as/;
/** The script says that it has begun once all its processes exist. */
const HANGS = 'sleep 600 & echo $$ > pid; echo begun >&2; wait';

describe('a script that flowbus runs', function () {
  this.timeout(60_000);
  const runs: Run[] = [];
  let dir: string;
  let node: RunningNode;
  let boss: Agent;

  before(async () => {
    dir = tempDir('service');
    node = await startBroker({ shards: 1, dataDir: path(dir, 'data') });
    boss = await join(node.url, 'boss');
  });
  after(async () => {
    await closeAgents();
    await node.stop();
  });
  afterEach(() => endAll(runs.splice(0)));

  async function start(args: string[], env: NodeJS.ProcessEnv = {}): Promise<Run> {
    const run = new Run(args, { FLOWBUS_URL: node.url, ...env }, dir);
    runs.push(run);
    await run.until('start', () => READY.test(run.err));
    return run;
  }

  const begun = (run: Run): Promise<void> => run.until('script', () => run.err.includes('begun\n'));

  async function assertComesAgain(run: Run, task: Task, capability: string): Promise<void> {
    assert.equal(await run.exit(), 0, run.err);
    await boss.work(capability, ({ attempt }) => `attempt ${attempt}`);
    assert.equal((await task.result()).text(), 'attempt 1');
  }

  it("gets no secret of the broker, but the user's other variables", async () => {
    const env = { FLOWBUS_AUTH_SECRET: 'hidden', FLOWBUS_OLD_MESH_SECRET_FILE: 'hidden', MODEL_KEY: 'kept' };
    await Promise.all([
      start(['work', 'env', '--exec', 'env'], env),
      start(['sub', '--direct', '--agent-id', 'env-sub', '--exec', 'env'], env),
      start(['reply', '--agent-id', 'env-reply', '--exec', 'env'], env),
    ]);
    for (const answer of [
      await (await boss.task({ capability: 'env' }, '')).result(),
      await boss.request('env-sub', '', { timeout: 30_000 }),
      await boss.request('env-reply', '', { timeout: 30_000 }),
    ])
      assert.deepEqual(answer.text().match(/^\w+=(hidden|kept)$/gm), ['MODEL_KEY=kept']);
  });

  it('shows what Python prints while it still runs', async function () {
    if (spawnSync('python3', ['-V']).status !== 0) this.skip();
    const script = `python3 -c 'import time; print("first"); time.sleep(600)'`;
    await start(['work', 'python', '--exec', script], { PYTHONUNBUFFERED: undefined });
    const task = await boss.task({ capability: 'python' }, '');
    for await (const step of task) if (step.kind === 'text') break;
    await task.cancel();
  });

  it('reads a text that Windows has saved as plain UTF-8', async () => {
    await start(['work', 'upper', '--exec', 'tr a-z A-Z']);
    for (const encoding of ['utf8', 'utf16le'] as const) {
      writeFileSync(path(dir, 'prompt.txt'), '\uFEFFcafé', encoding);
      const command = new Command(['task', 'run', 'upper', '--file', path(dir, 'prompt.txt')], node.url);
      assert.deepEqual([await command.exit(), command.out.trimEnd()], [0, 'CAFé']);
    }
  });

  it('leaves its task to the next worker if it dies of the stop before the worker is signalled', async () => {
    const run = await start(['work', 'early', '--exec', HANGS]);
    const task = await boss.task({ capability: 'early' }, '');
    await begun(run);
    const script = Number(readFileSync(path(dir, 'pid'), 'utf8'));
    terminate(descendantsOf(run.child.pid!));
    await until('the end of the script', () => !isAlive(script));
    run.child.kill('SIGTERM');
    await assertComesAgain(run, task, 'early');
  });

  it('leaves its task to the next worker if it catches the signal and exits with an error', async () => {
    const run = await start(['work', 'tidy', '--exec', `trap 'exit 1' TERM; ${HANGS}`]);
    const task = await boss.task({ capability: 'tidy' }, '');
    await begun(run);
    terminate([run.child.pid!, ...descendantsOf(run.child.pid!)]);
    await assertComesAgain(run, task, 'tidy');
  });

  it('fails its task if only the script or only the worker is signalled', async () => {
    const run = await start(['work', 'own', '--exec', 'exec sh']);
    const killed = await boss.task({ capability: 'own' }, 'kill $$');
    await assert.rejects(killed.result(), { code: 'TASK_FAILED', message: /ended by SIGTERM/ });
    const script = 'echo begun >&2; until [ -e go ]; do sleep 0.02; done; exit 3';
    const failing = await boss.task({ capability: 'own' }, script);
    await begun(run);
    run.child.kill('SIGTERM');
    await run.until('notice', () => run.err.includes('waiting for 1 command'));
    writeFileSync(path(dir, 'go'), '');
    await assert.rejects(failing.result(), { code: 'TASK_FAILED', message: /exit code 3/ });
  });

  it('costs the message of `sub` no attempt when all processes are stopped', async () => {
    const group = ['sub', 'page', '--group', 'crew', '--exec'];
    const run = await start([...group, HANGS]);
    await boss.publish('page', 'one', { assured: true, retry: { maxAttempts: 1 } });
    await begun(run);
    terminate([...descendantsOf(run.child.pid!), run.child.pid!]);
    assert.equal(await run.exit(), 0, run.err);
    assert.match(run.err, /; it comes again$/m);
    const next = await start([...group, 'cat']);
    await next.until('message', () => next.out === 'one');
  });
});
