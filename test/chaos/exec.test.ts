/** Shell scripts as workers: `flowbus sub --exec`. */
import assert from 'node:assert/strict';
import { existsSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join as path } from 'node:path';
import type { Agent } from '../../lib/client/index.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, fetchPage, isAlive, join, startBroker } from '../integration/broker/node.js';
import { TcpProxy } from '../integration/broker/proxy.js';
import { endAll, Run } from '../integration/cli/run.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

describe('flowbus sub --exec', function () {
  this.timeout(60_000);
  const runs: Run[] = [];
  let dir: string;
  let node: RunningNode;
  let boss: Agent;

  before(async () => {
    dir = tempDir('exec');
    node = await startBroker({ shards: 4, dataDir: path(dir, 'data'), retryBase: 10, lease: 400 });
    boss = await join(node.url, 'boss');
  });
  after(async () => {
    await closeAgents();
    await node.stop();
  });
  afterEach(() => endAll(runs.splice(0)));

  function script(name: string, ...lines: string[]): string {
    writeFileSync(path(dir, name), `#!/bin/sh\n${lines.join('\n')}\n`, { mode: 0o755 });
    return `./${name}`;
  }

  async function start(...args: string[]): Promise<Run> {
    const run = new Run(['sub', ...args], { FLOWBUS_URL: node.url }, dir);
    runs.push(run);
    await run.until('subscription', () => run.err.includes('subscribed to '));
    return run;
  }

  const publish = (topic: string, ...texts: string[]) =>
    Promise.all(
      texts.map((text) => boss.publish(topic, text, { assured: true, headers: { 'x-size': 'A 4' } })),
    );

  async function mailbox(name: string): Promise<{ waiting: number; unacked: number }> {
    const { mailboxes } = JSON.parse((await fetchPage(node, '/v1/mailboxes')).body);
    return mailboxes.find((box: { name: string }) => box.name === name);
  }

  async function deadLetters(): Promise<{ topic: string; attempts: unknown[]; reason: string }[]> {
    return JSON.parse((await fetchPage(node, '/v1/dead-letters')).body).letters;
  }

  const read = (file: string) => (existsSync(path(dir, file)) ? readFileSync(path(dir, file), 'utf8') : '');

  it('passes the whole message to the command, and acks, rejects or retries by its exit code', async () => {
    const work = script(
      'work.sh',
      'read -r job',
      'echo "$job $FLOWBUS_TOPIC $FLOWBUS_FROM $FLOWBUS_ATTEMPT $FLOWBUS_HEADER_X_SIZE $*"',
      'case "$job$FLOWBUS_ATTEMPT" in bad*) echo "no such page" >&2; exit 65;; flaky1) exit 1;; esac',
    );
    const run = await start('page.*', '--group', 'ocr', '--exec', work, 'one', 'two  three', '--', '--four');
    await publish('page.new', 'good', 'bad', 'flaky');
    await run.until('all four', () => run.lines.length === 4);
    const line = (job: string, attempt: number) =>
      `${job} page.new boss ${attempt} A 4 one two  three --four`;
    assert.deepEqual(run.lines.sort(), [line('bad', 1), line('flaky', 1), line('flaky', 2), line('good', 1)]);
    await until('one dead letter', async () => (await deadLetters()).length === 1);
    const [{ reason }] = await deadLetters();
    assert.equal(reason, 'the command ended with exit code 65: no such page');
    assert.match(run.err, /^no such page\n/m);
    assert.match(
      run.err,
      /^flowbus: page\.new from boss: the command ended with exit code 1; it comes again if it has attempts left$/m,
    );
  });

  it('respects --concurrency, and leaves the other messages to the group', async () => {
    const work = script('slow.sh', 'echo + >> log; sleep 0.2; echo - >> log');
    await start('slow.*', '--group', 'crew', '--concurrency', '2', '--exec', work);
    await publish('slow.new', ...'12345678');
    await until('two at work', () => read('log').startsWith('+\n+\n'));
    const { waiting, unacked } = await mailbox('group:crew:slow.*');
    assert.ok(unacked <= 2 && waiting >= 2, `${unacked} taken, ${waiting} left`);
    await until('all done', () => read('log').split('-').length === 9);
    let running = 0;
    for (const sign of read('log').trim().split('\n')) {
      running += sign === '+' ? 1 : -1;
      assert.ok(running <= 2);
    }
  });

  it('keeps a message for as long as its command runs, and answers with the output', async () => {
    // Three leases.
    const work = script('long.sh', 'cat; echo " $FLOWBUS_ATTEMPT" >> attempts; sleep 1.2; echo " is done"');
    await start('--mailbox', '--agent-id', 'scribe', '--exec', work);
    const second = await start('long.*', '--group', 'crew', '--exec', work);
    await publish('long.new', 'x');
    assert.equal((await boss.request('scribe', 'page 4')).text(), 'page 4 is done');
    await second.until('the end', () => second.out.includes('is done'));
    await until('the ack', async () => (await mailbox('group:crew:long.*')).unacked === 0);
    assert.equal(read('attempts'), ' 1\n 1\n');
  });

  it('lets a command finish when its terminal is closed, and leaves the others to the group', async () => {
    const work = script('finish.sh', 'read -r job; echo "$job" >> begun; sleep 0.5; echo "$job" >> finished');
    const run = await start('end.*', '--group', 'crew', '--exec', work);
    await publish('end.new', '1', '2', '3');
    await until('the first', () => read('begun') !== '');
    run.child.kill('SIGHUP');
    assert.equal(await run.exit(), 0, run.err);
    assert.match(run.err, /waiting for 1 command/);
    assert.deepEqual([read('begun'), read('finished')], ['1\n', '1\n']);
    await until('the others', async () => {
      const { waiting, unacked } = await mailbox('group:crew:end.*');
      return waiting === 2 && unacked === 0;
    });
  });

  it('ends at a signal while no broker can be reached', async () => {
    const proxy = await TcpProxy.open(node.address.port);
    try {
      const run = await start(
        'cut',
        '--url',
        proxy.url,
        '--group',
        'crew',
        '--grace',
        '1ms',
        '--exec',
        'true',
      );
      proxy.cut();
      await run.until('the break', () => run.err.includes('connection lost'));
      run.child.kill('SIGTERM');
      assert.equal(await run.exit(), 0, run.err);
    } finally {
      proxy.close();
    }
  });

  it('refuses a waiting request at a signal, so that another agent may get it', async () => {
    const work = script('gate.sh', 'echo begun > gate', 'while [ -e gate ]; do sleep 0.05; done');
    const run = await start('--direct', '--agent-id', 'gated', '--exec', work);
    const ask = (): Promise<string> =>
      boss.request('gated', '', { timeout: 50_000 }).then(
        () => 'done',
        ({ code }) => code,
      );
    const outcomes = Promise.all([ask(), ask()]);
    await until('the command', () => read('gate') !== '');
    run.child.kill('SIGTERM');
    await run.until('notice', () => run.err.includes('waiting for'));
    rmSync(path(dir, 'gate'));
    assert.deepEqual(await outcomes, ['done', 'UNKNOWN_AGENT']);
  });

  it('ends a command that takes longer than --grace, and its message is not a failure', async () => {
    const work = script('hang.sh', 'echo $$ > pid; sleep 60 & wait');
    for (const signals of [1, 2]) {
      rmSync(path(dir, 'pid'), { force: true });
      const grace = signals === 1 ? '100ms' : '1h';
      const run = await start('hang.*', '--group', `crew${signals}`, '--grace', grace, '--exec', work);
      await publish('hang.new', 'x');
      await until('the command', () => read('pid') !== '');
      const pid = Number(read('pid'));
      run.child.kill('SIGTERM');
      await run.until('notice', () => run.err.includes('waiting for'));
      if (signals === 2) {
        // An earlier signal would count as an echo of the first.
        await new Promise((resolve) => setTimeout(resolve, 600));
        run.child.kill('SIGTERM');
      }
      assert.equal(await run.exit(), signals === 1 ? 0 : null, run.err);
      await until('the end of the command', () => !isAlive(pid));
      await until('the message', async () => (await mailbox(`group:crew${signals}:hang.*`)).waiting === 1);
    }
    assert.ok((await deadLetters()).every(({ topic }) => topic !== 'hang.new'));
  });

  for (const signal of ['SIGTERM', 'SIGKILL'] as const) {
    it(`leaves no process behind at ${signal}, even under timeout and deaf to SIGTERM`, async function () {
      if (process.platform !== 'linux') this.skip();
      const work = script(
        'deaf.sh',
        'exec >/dev/null 2>&1',
        // Wait for the input: it arrives only after the watchdog knows the command.
        'cat',
        `trap 'echo asked > ${signal}.log' TERM`,
        `echo $$ > ${signal}.pid`,
        'for second in $(seq 50); do sleep 1 & wait; done',
      );
      const run = await start(signal, '--group', 'crew', '--grace', '1ms', '--exec', 'timeout', '50', work);
      await publish(signal, 'x');
      await until('the command', () => read(`${signal}.pid`) !== '');
      run.child.kill(signal);
      await until('the request to end', () => read(`${signal}.log`) !== '');
      await until('the end of the command', () => !isAlive(Number(read(`${signal}.pid`))));
    });
  }

  it('keeps the message of a stopped command until that has cleaned up', async () => {
    const work = script(
      'tidy.sh',
      "trap 'sleep 0.7; echo clean > tidy; exit 1' TERM",
      'sleep 50 & echo begun > tidy; wait',
    );
    const run = await start('tidy', '--group', 'crew', '--grace', '1ms', '--exec', work);
    await publish('tidy', 'x');
    await until('the command', () => read('tidy') !== '');
    run.child.kill('SIGTERM');
    await run.until('notice', () => run.err.includes('it comes again'));
    assert.equal(read('tidy'), 'clean\n');
  });

  it('says that it stops a command when its agent has ended for good', async () => {
    const work = script('ousted.sh', 'echo begun > ousted; sleep 50');
    const run = await start('ousted', '--group', 'crew', '--agent-id', 'ousted', '--exec', work);
    await publish('ousted', 'x');
    await until('the command', () => read('ousted') !== '');
    await join(node.url, 'ousted');
    await run.exit();
    assert.match(run.err, /stopping 1 command immediately/);
  });

  it('gives the message back and ends when the command is gone', async () => {
    const work = script('gone.sh', 'true');
    const run = await start('gone.*', '--group', 'crew', '--exec', work);
    rmSync(path(dir, work));
    await publish('gone.new', 'x');
    assert.equal(await run.exit(), 2, run.err);
    assert.match(run.err, /there is no \.\/gone\.sh/);
    await until('the message', async () => (await mailbox('group:crew:gone.*')).waiting === 1);
  });
});
