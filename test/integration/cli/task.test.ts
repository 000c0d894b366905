/** `flowbus task`. test/chaos/task-http.test.ts has its signals, its terminal and a restart of the broker. */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join as joinPath } from 'node:path';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import type { JsonClient } from '../../support/json-client.js';
import { closeSockets } from '../../support/sockets.js';
import { tempDir } from '../../support/temp-dir.js';
import { closeAgents, join, startBroker } from '../broker/node.js';
import { attempt, joinWorker } from '../tasks/http-callers.js';
import { begin, succeed } from '../tasks/raw-callers.js';
import { Command } from './run.js';

describe('flowbus task', () => {
  let node: RunningNode;
  let serial = 0;
  let capability: string;
  let worker: JsonClient;

  const start = (...args: string[]): Command => new Command(['task', ...args], node.url);

  async function ends(exit: number, ...args: string[]): Promise<Command> {
    const command = start(...args);
    assert.equal(await command.exit(), exit, command.err);
    return command;
  }

  before(async () => {
    node = await startBroker({ shards: 1, dataDir: tempDir('task-cli') });
  });
  beforeEach(async () => {
    capability = `review-${++serial}`;
    worker = await joinWorker(node, 'worker', capability);
  });
  afterEach(() => Promise.all([closeSockets(), closeAgents()]));
  after(() => node.stop());

  it('prints the text as it comes and then the result, and marks a new attempt', async () => {
    const run = start('run', capability, '{"change":17}', '--max-attempts', '2', '--retry-base', '1ms');
    const first = await attempt(worker);
    await first('text', 'Looks ');
    await run.until('text', () => run.out === 'Looks ');
    await first('failed', undefined, { failure: { message: 'model down' } });
    const second = await attempt(worker);
    await second('progress', 'a.ts\x1b[2J');
    await second('text', 'Fine.\n\x1b[31mReally');
    await second('done', { verdict: 'approve' });
    assert.equal(await run.exit(), 0, run.err);
    assert.equal(run.out, 'Looks \nFine.\n\\u001b[31mReally\n{"verdict":"approve"}\n');
    assert.deepEqual(run.err.split('\n').slice(1), [
      'flowbus: begin (worker): attempt 1',
      'flowbus: interrupted (worker): error: model down',
      'flowbus: begin (worker): attempt 2',
      'flowbus: progress (worker): a.ts\\u001b[2J',
      '',
    ]);
  });

  it('says how to answer, takes an answer and a note, and prints steps as JSON', async () => {
    const run = start('run', capability, 'work', '--id', 'asks', '--json');
    const step = await attempt(worker);
    await step('question', 'Strict?');
    await run.until('the question', () => run.err.includes('"event":"question"'));
    assert.match((await ends(0, 'show', 'asks')).out, /\nquestion\n {2}Strict\?\n$/);
    assert.match((await ends(1, 'answer', 'asks', '--question', '1', 'late')).err, /NO_QUESTION/);
    assert.equal((await ends(0, 'answer', 'asks', '{"n":12345678901234567890}')).out, 'asks is working\n');
    await ends(0, 'note', 'asks', 'hurry');
    await step('text', 'Same');
    await step('done', 'Same');
    assert.equal(await run.exit(), 0, run.err);
    const kinds = run.lines.map((line) => JSON.parse(line).kind);
    assert.deepEqual(kinds, ['begin', 'question', 'answer', 'note', 'text', 'done']);
    for (const { out } of [run, await ends(0, 'show', 'asks', '--json')])
      assert.match(out, /12345678901234567890/);
    const late = await ends(0, 'follow', 'asks');
    assert.deepEqual([late.out, late.err.includes('to answer')], ['Same\n', false]);
  });

  it('exits with 1 for a failed task and with 130 for a cancelled one, and runs a failed one again', async () => {
    const run = start('run', capability, 'work', '--id', 'flaky');
    await (await attempt(worker))('failed', undefined, {
      failure: { message: 'boom', stack: 'Error\n at work.js' },
    });
    assert.equal(await run.exit(), 1);
    assert.match(run.err, /error: boom \(TASK_FAILED\): see "flowbus task show \w+@capability:review/);
    assert.match(
      (await ends(0, 'show', 'flaky')).out,
      /\nerror\n {2}error: boom\n {2}Error\n {3}at work\.js\n$/,
    );
    assert.equal((await ends(0, 'retry', 'flaky')).out, 'flaky is waiting\n');
    assert.equal((await ends(0, 'cancel', 'flaky')).out, 'flaky is cancelled\n');
    const { err } = await ends(130, 'run', capability, 'work', '--id', 'flaky');
    assert.match(err, /\(TASK_CANCELLED\)/);
    assert.doesNotMatch(err, /incomplete/);
  });

  it('says that the output is incomplete if old text has given way', async () => {
    const agent = await join(node.url, 'writer');
    await agent.work('write', (task) => task.write('x'.repeat(1_100_000)));
    await (await agent.task({ capability: 'write' }, '', { id: 'long' })).result();
    const { out, err } = await ends(0, 'follow', 'long');
    assert.ok(out.length < 1_100_000);
    assert.match(err, /^flowbus: the output is incomplete before event \d+: .* 1 MiB .*\n$/);
  });

  it('lists and shows a task that an agent asked for, with its children', async () => {
    const planner = await join(node.url, 'planner');
    await planner.task({ capability }, { change: 17 }, { id: 'tree' });
    const [{ address }] = (await ends(0, 'ls', '--asker', 'planner', '--json')).lines.map((line) =>
      JSON.parse(line),
    );
    const step = await begin(worker, address);
    const parent = { task: address, run: step.run };
    await succeed(worker, { op: 'task', to: 'linter', id: 'lint', data: 1, waitForWorker: true, parent });
    await succeed(worker, { ...step, kind: 'text', data: 'one\n\x07two' });
    const listed = await ends(0, 'ls', '--state', 'working', '--capability', capability);
    assert.match(listed.out, /^ID +STATE .*\ntree +working +capability:review-\d+ +planner +worker +1 /);
    assert.equal((await ends(0, 'ls', '--mine', '--capability', capability)).out, '');
    const { out } = await ends(0, 'show', 'tree');
    assert.match(
      out,
      /\ninput\n {2}\{"change":17\}\n\ntimeline \(UTC\)\n.* asked +planner\n.* begin +worker +attempt 1\n/,
    );
    assert.match(
      out,
      /\ntext\n {2}one\n {2}\\u0007two\n\nrun\n.*\n {2}tree +working .*█.*\n {4}lint +waiting .*·.*\n$/,
    );
  });

  it('detaches from a task for an agent, whose payload is a file', async () => {
    const file = joinPath(tempDir('payload'), 'page');
    writeFileSync(file, Buffer.of(0xff, 0));
    const args = ['run', '--agent', 'ocr-1', '--file', file, '--detach', '--deadline', '1h'];
    assert.match((await ends(1, ...args)).err, /\(NO_MAILBOX\): start one, or add --wait-for-worker/);
    const [address] = (await ends(0, ...args, '--wait-for-worker')).lines;
    const { task, input } = JSON.parse((await ends(0, 'show', address, '--json')).out);
    assert.deepEqual(
      [task.to, task.deadlineAt - task.createdAt, input.data],
      ['agent:ocr-1', 3_600_000, '/wA='],
    );
  });

  it('names what is wrong with its arguments', async () => {
    for (const [exit, expected, ...args] of [
      [2, /name a capability/, 'run'],
      [2, /--agent takes the place/, 'run', 'a', 'b', '--agent', 'c'],
      [2, /--file takes the place/, 'run', 'a', 'b', '--file', 'c'],
      [2, /--file: .*ENOENT/, 'run', 'a', '--file', '/nowhere'],
      [2, /"state" must be/, 'ls', '--state', 'lost'],
      [2, /--agent-id has no meaning/, 'ls', '--agent-id', 'a'],
      [1, /UNKNOWN_TASK/, 'show', 'nothing'],
    ] as const)
      assert.match((await ends(exit, ...args)).err, expected);
  });
});
