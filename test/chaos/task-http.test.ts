/** The HTTP routes of tasks and `flowbus task`, while shards die, the node stops, and signals arrive. */
import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import type { BrokerConfig } from '../../lib/config/index.js';
import type { MailboxPage } from '../../lib/mailbox.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { fetchPage, isLive, metric, nameOn, pidOf, startBroker } from '../integration/broker/node.js';
import { Command, endAll, Run, SCRIPT, TerminalRun } from '../integration/cli/run.js';
import { SECRET, tokenFor } from '../integration/security/secured.js';
import { attempt, Curl, joinWorker } from '../integration/tasks/http-callers.js';
import { closeSockets } from '../support/sockets.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

describe('tasks over HTTP, in trouble', () => {
  const runs: Run[] = [];
  let node: RunningNode;

  async function start(config: Partial<BrokerConfig> = {}): Promise<Curl> {
    node = await startBroker({ shards: 1, dataDir: tempDir('task-http'), ...config });
    return new Curl(node);
  }

  function flowbus(...args: string[]): Run {
    runs.push(new Run(['task', ...args], { FLOWBUS_URL: node.url }));
    return runs.at(-1)!;
  }

  const untilStreams = (count: number): Promise<void> =>
    until(`${count} streams`, async () => (await metric(node, 'flowbus_streams')) === count);

  afterEach(async () => {
    await endAll(runs.splice(0));
    await closeSockets();
    await node?.stop();
  });

  it('keeps streams, waits and asks going while the home of the task restarts', async () => {
    const curl = await start({ shards: 4 });
    await curl.call('POST ?capability=review&id=t&waitForWorker=true', 'work');
    await curl.call('POST /t/note', 'before');
    const [{ shard }] = (JSON.parse((await fetchPage(node, '/v1/mailboxes')).body) as MailboxPage).mailboxes;
    // The connections spread over the shards. Those on the killed one break.
    const streams = await Promise.all([0, 1, 2, 3].map(() => curl.follow('/t/events')));
    const waits = [0, 1, 2, 3].map(() => curl.call('GET /t?wait=60000').catch(() => null));
    await untilStreams(8);
    process.kill(pidOf(node, shard), 'SIGKILL');
    await until('the death', () => !isLive(node, shard));
    const asked = await curl.call(
      'POST ?capability=review&id=second&deadline=1&wait=60000&waitForWorker=true',
      'work',
    );
    assert.equal(asked.task?.error?.cause, 'deadline', asked.text);
    const step = await attempt(await joinWorker(node, nameOn((shard + 1) % 4, 'worker', 4), 'review'));
    await step('done', 'fine');
    const survivors = streams.filter(({ response }) => response.errored === null);
    const results = (await Promise.all(waits)).filter((answer) => answer !== null);
    assert.ok(survivors.length > 0 && results.length > 0);
    for (const stream of survivors) assert.deepEqual(await stream.ended(), ['1 note', '2 begin', '3 done']);
    for (const { result } of results) assert.equal(result?.data, 'fine');
  });

  it('reads no further for a stream whose client does not read', async () => {
    const curl = await start();
    const worker = await joinWorker(node, 'worker', 'review');
    await curl.call('POST ?capability=review&id=t', 'work');
    const stream = await curl.follow('/t/events');
    stream.response.pause();
    const step = await attempt(worker);
    // That is more than the sockets hold. The task keeps only its last MiB.
    for (let i = 0; i < 400; i++) await step('text', 'x'.repeat(60_000));
    await step('done', 'fine');
    stream.response.resume();
    const events = await stream.ended();
    assert.equal(events.at(-1), '402 done');
    assert.ok(events.length < 402, 'the shard has buffered every step');
  });

  it('ends a stream and a wait when their token expires', async () => {
    await start({ authSecret: SECRET, expiryGrace: 100 });
    const grant = { send: { capabilities: ['review'] } };
    await new Curl(node, await tokenFor('red', grant)).call(
      'POST ?capability=review&id=t&waitForWorker=true',
      'x',
    );
    const curl = new Curl(node, await tokenFor('red', grant, 3000));
    const [stream, waited] = await Promise.all([curl.follow('/t/events'), curl.call('GET /t?wait=60000')]);
    assert.deepEqual(await stream.ended(), ['goaway TOKEN_EXPIRED']);
    assert.deepEqual([waited.status, waited.code], [401, 'TOKEN_EXPIRED']);
  });

  it('ends streams and waits when the node stops, and task run goes on after the restart', async () => {
    const dataDir = tempDir('task-restart');
    const curl = await start({ dataDir });
    const worker = await joinWorker(node, 'worker', 'review');
    const run = flowbus('run', 'review', '--id', 't');
    run.child.stdin?.end('from\nstandard input');
    await (await attempt(worker))('text', 'before\n');
    await run.until('text', () => run.out === 'before\n');
    assert.equal((await curl.call('GET /t/input')).input?.data, 'from\nstandard input');
    const stream = await curl.follow('/t/events');
    const waited = curl.call('GET /t?wait=60000');
    const asked = curl.call('POST ?capability=other&waitForWorker=true&wait=60000', 'work');
    await untilStreams(4);
    await until('both tasks', async () => (await curl.call('GET')).tasks.length === 2);
    const { port } = node.address;
    await node.stop();
    assert.equal((await stream.ended()).at(-1), 'goaway SHUTTING_DOWN');
    assert.deepEqual([(await waited).code, (await asked).status], ['SHUTTING_DOWN', 202]);

    await start({ dataDir, port });
    await (await attempt(await joinWorker(node, 'worker', 'review')))('done', 'after');
    assert.equal(await run.exit(), 0, run.err);
    assert.equal(run.out, 'before\nafter\n');
  });

  it('cancels the task at Ctrl-C in task run, and leaves it running in task follow', async () => {
    const curl = await start();
    const worker = await joinWorker(node, 'worker', 'review');
    const run = flowbus('run', 'review', 'work', '--id', 't');
    await (await attempt(worker))('question', 'Strict?');
    for (const [command, state] of [
      [flowbus('follow', 't'), 'asking'],
      [run, 'cancelled'],
    ] as const) {
      await command.until('advice', () =>
        /to answer: flowbus task answer \w+@capability:review --question 2 <answer>/.test(command.err),
      );
      command.child.kill('SIGINT');
      assert.equal(await command.exit(), 130, command.err);
      assert.equal((await curl.call('GET /t')).task.state, state);
    }
  });

  it('lets the user type the answers on a terminal', async function () {
    if (!existsSync(SCRIPT)) this.skip();
    const curl = await start();
    const worker = await joinWorker(node, 'worker', 'review');
    const run = new TerminalRun('task run review work --id t', node.url);
    runs.push(run);
    const step = await attempt(worker);
    for (const [i, answer] of ['yes', 'no'].entries()) {
      await step('question', `Question ${i}?`);
      await run.until('the prompt', () => run.out.split('type your answer').length === i + 2);
      run.child.stdin?.write(`${answer}\n`);
      const { steps } = await curl.call(`GET /t/steps?after=${2 * i + 2}&wait=30000`);
      assert.equal(steps[0].data, answer);
    }
    await step('done', 'fine');
    assert.equal(await run.exit(), 0, run.out);
    assert.equal(run.lines.at(-1), 'fine');
  });

  it('names the flag if the broker has no data directory', async () => {
    node = await startBroker({ shards: 1 });
    for (const args of [
      ['run', 'review', 'work'],
      ['run', 'review', 'work', '--wait-for-worker'],
      ['ls'],
      ['show', 't'],
    ]) {
      const command = new Command(['task', ...args], node.url);
      assert.equal(await command.exit(), 1);
      assert.match(command.err, /\(NO_JOURNAL\): .*--data-dir/);
    }
  });
});
