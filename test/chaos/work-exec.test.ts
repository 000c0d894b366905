/** Shell scripts that serve tasks: `flowbus work`. */
import assert from 'node:assert/strict';
import { existsSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join as path } from 'node:path';
import type { Agent, Task } from '../../lib/client/index.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, isAlive, join, startBroker } from '../integration/broker/node.js';
import { Command, endAll, Run } from '../integration/cli/run.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const MAX_MESSAGE = 1024 * 1024;

describe('flowbus work', function () {
  this.timeout(60_000);
  const runs: Run[] = [];
  let dir: string;
  let node: RunningNode;
  let boss: Agent;

  before(async () => {
    dir = tempDir('work');
    node = await startBroker({ shards: 4, dataDir: path(dir, 'data'), maxMessage: MAX_MESSAGE });
    boss = await join(node.url, 'boss');
  });
  after(async () => {
    await closeAgents();
    await node.stop();
  });
  afterEach(() => endAll(runs.splice(0)));

  /** Serves the capability with a script of the same name. */
  async function start(capability: string, lines: string[], ...args: string[]): Promise<Run> {
    writeFileSync(path(dir, capability), `#!/bin/sh\n${lines.join('\n')}\n`, { mode: 0o755 });
    const run = new Run(
      ['work', capability, '--exec', `./${capability}`, ...args],
      { FLOWBUS_URL: node.url },
      dir,
    );
    runs.push(run);
    await run.until('worker', () => run.err.includes(`working on ${capability}`));
    return run;
  }

  const awaitFile = (file: string): string => `until [ -e ${file} ]; do sleep 0.02; done`;
  const create = (file: string): void => writeFileSync(path(dir, file), '');

  async function firstText(task: Task): Promise<string> {
    for await (const step of task) if (step.kind === 'text') return step.text;
    return assert.fail('The task has no text.');
  }

  it('describes the task to the command, streams its output, and shows its offer', async () => {
    writeFileSync(path(dir, 'schema.json'), '{"type":"string"}');
    const says =
      'echo "$(cat) $FLOWBUS_TASK_ID $FLOWBUS_FROM $FLOWBUS_ATTEMPT $FLOWBUS_CONVERSATION $FLOWBUS_TENANT $FLOWBUS_HEADER_X_SIZE"';
    await start(
      'greet',
      // The two bytes of "é" come apart.
      [says, "printf '\\303'", awaitFile('greet.go'), `printf '\\251 %s\\n' "$FLOWBUS_TASK_ADDRESS"`],
      ...['--agent-id', 'greeter', '--description', 'Greets.', '--input', 'schema.json'],
    );
    const [{ offers }] = await boss.agents({ id: 'greeter' });
    assert.deepEqual(offers, { greet: { description: 'Greets.', input: { type: 'string' } } });
    const options = { id: 'one', conversation: 'chat', tenant: 'acme', headers: { 'x-size': 'A4' } };
    const task = await boss.task({ capability: 'greet' }, 'hello', options);
    assert.equal(await firstText(task), 'hello one boss 1 chat acme A4\n');
    create('greet.go');
    const expected = `hello one boss 1 chat acme A4\né ${task.address}`;
    assert.equal((await task.result()).text(), expected);
    let text = '';
    for await (const step of task) if (step.kind === 'text') text += step.text;
    assert.equal(text, `${expected}\n`);
  });

  it('gives `flowbus task run` the output once, whatever its kind and size', async () => {
    await start('shell', ['exec sh']);
    const numbers = Array.from({ length: 120_000 }, (_, i) => `${i + 1}\n`).join('');
    for (const [script, expected] of [
      ['echo one; echo two', 'one\ntwo\n'],
      [`printf '{\\n  "a": "\\\\u00e9"\\n}\\n'`, '{\n  "a": "\\u00e9"\n}\n'],
      ["printf 'caf\\351\\n'", 'caf\uFFFD\n'],
      ['seq 120000', numbers],
    ]) {
      const command = new Command(['task', 'run', 'shell', script], node.url);
      assert.equal(await command.exit(), 0, command.err);
      assert.equal(command.out, expected);
    }
    const print = async (size: number) =>
      (await boss.task({ capability: 'shell' }, `head -c ${size} /dev/zero`, { retry: true })).result();
    assert.equal((await print(MAX_MESSAGE)).payload.length, MAX_MESSAGE);
    await assert.rejects(print(MAX_MESSAGE + 1), { code: 'TASK_FAILED', message: /its output exceeds/ });
  });

  it('puts a task off at exit code 75, and fails it with standard error at another', async () => {
    const lines = [
      '[ -e put-off ] || { touch put-off; exit 75; }',
      'echo "attempt $FLOWBUS_ATTEMPT broke" >&2',
      'exit 3',
    ];
    await start('moody', lines, '--later', '10ms');
    const task = await boss.task({ capability: 'moody' }, '');
    await assert.rejects(task.result(), { code: 'TASK_FAILED', message: /exit code 3: attempt 1 broke/ });
    assert.ok(existsSync(path(dir, 'put-off')));
  });

  it('fails a task at exit code 65 despite retry', async () => {
    await start('picky', ['echo "bad input" >&2', 'exit 65']);
    const task = await boss.task({ capability: 'picky' }, '', { retry: true });
    await assert.rejects(task.result(), { code: 'TASK_FAILED', message: /exit code 65: bad input/ });
    assert.equal(task.attempts, 1);
  });

  it('ends the command and its children at a cancel, a deadline and the timeout', async () => {
    const lines = ['sleep 600 & echo $! > "$FLOWBUS_TASK_ID.pid"', 'echo started', 'wait'];
    await Promise.all([start('hang', lines, '--concurrency', '2'), start('hurry', lines, '--timeout', '3s')]);
    const tasks = await Promise.all([
      boss.task({ capability: 'hang' }, '', { id: 'cancel' }),
      boss.task({ capability: 'hang' }, '', { id: 'deadline', deadline: 3000 }),
      boss.task({ capability: 'hurry' }, '', { id: 'timeout' }),
    ]);
    await Promise.all(tasks.map(firstText));
    const children = tasks.map(({ id }) => Number(readFileSync(path(dir, `${id}.pid`), 'utf8')));
    await tasks[0].cancel();
    await assert.rejects(tasks[0].result(), { code: 'TASK_CANCELLED' });
    await assert.rejects(tasks[1].result(), { code: 'TASK_FAILED', message: /deadline/ });
    await assert.rejects(tasks[2].result(), { code: 'TASK_FAILED', message: /timeout/ });
    await until('the end of the children', () => !children.some(isAlive));
  });

  it('finishes its task after SIGTERM, and leaves the next one to another worker', async () => {
    const run = await start('slow', ['echo begun', awaitFile('slow.go'), 'echo ended']);
    const first = await boss.task({ capability: 'slow' }, '');
    const second = await boss.task({ capability: 'slow' }, '');
    await firstText(first);
    run.child.kill('SIGTERM');
    await run.until('notice', () => run.err.includes('waiting for 1 command'));
    create('slow.go');
    assert.equal((await first.result()).text(), 'begun\nended');
    assert.equal(await run.exit(), 0);
    await boss.work('slow', (task) => `attempt ${task.attempt}`);
    assert.equal((await second.result()).text(), 'attempt 1');
  });

  it('ends with an error if the command cannot run, and fails no task', async () => {
    for (const [args, error] of [
      [['--exec', './missing.sh'], /there is no \.\/missing\.sh/],
      [['--exec', 'cat', '--input', 'missing.json'], /must be a JSON Schema: there is no such file/],
    ] as const) {
      const command = new Command(['work', 'gone', ...args], node.url);
      assert.equal(await command.exit(), 2);
      assert.match(command.err, error);
    }
    const run = await start('gone', ['true']);
    rmSync(path(dir, 'gone'));
    const task = await boss.task({ capability: 'gone' }, '');
    assert.equal(await run.exit(), 2);
    assert.match(run.err, /there is no \.\/gone/);
    await boss.work('gone', (running) => `attempt ${running.attempt}`);
    assert.equal((await task.result()).text(), 'attempt 1');
  });
});
