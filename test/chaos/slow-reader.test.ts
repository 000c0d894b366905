/** Slow readers of `flowbus sub`: a program gets every message, and a person on a terminal holds nobody. */
import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import type { Agent } from '../../lib/client/index.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, metric, nameOn, startBroker } from '../integration/broker/node.js';
import { endAll, Run, SCRIPT, TerminalRun } from '../integration/cli/run.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const SHARDS = 4;
const KIB = 1024;
/** More than pipe, sockets and a backlog hold. */
const COUNT = 20_000;
const TEXT = 'x'.repeat(KIB);
/** The settings of a broker that never counts a subscriber as stuck. */
const PATIENT = { backlog: 256 * KIB, stallLimit: 60_000, heartbeatInterval: 60_000 };

describe('flowbus sub with a slow reader', function () {
  this.timeout(90_000);
  const runs: Run[] = [];
  let node: RunningNode;
  let publisher: Agent;
  let dir: string;

  before(async () => {
    dir = tempDir('reader');
    node = await startBroker({ shards: SHARDS, dataDir: dir, ...PATIENT });
  });
  after(() => node.stop());
  beforeEach(async () => {
    publisher = await join(node.url, nameOn(0, 'publisher', SHARDS));
  });
  afterEach(async () => {
    for (const { child } of runs) child.stdout?.resume();
    await endAll(runs.splice(0));
    await closeAgents();
  });

  async function reading<R extends Run>(run: R): Promise<R> {
    runs.push(run);
    await run.until('subscription', () => `${run.out}${run.err}`.includes('subscribed to '));
    run.child.stdout?.pause();
    return run;
  }

  function onTerminal(options = ''): Promise<TerminalRun> {
    return reading(new TerminalRun(`sub 'flood.*' ${options}`, node.url));
  }

  async function endsAtCtrlC(run: TerminalRun): Promise<void> {
    run.child.stdin?.write('\x03');
    assert.equal(await run.exit(), 0);
  }

  async function flood(): Promise<void> {
    for (let i = 0; i < COUNT; i++)
      if (!publisher.publish('flood.x', `${i} ${TEXT}`)) await publisher.drained('flood.x');
  }

  function numbersOf(run: Run): number[] {
    return run.lines.flatMap((line) => {
      const found = /^\w+\.x {2}\S+ {2}(\d+) x+$/.exec(line);
      return found === null ? [] : [Number(found[1])];
    });
  }

  const ALL = Array.from({ length: COUNT }, (_, i) => i);

  /** The reader takes nothing until the publisher has to wait for it; then it gets every message. */
  async function getsAll(run: Run): Promise<void> {
    const flooding = flood();
    await until('the hold', async () => (await metric(node, 'flowbus_holds')) === 1);
    run.child.stdout?.resume();
    await flooding;
    await until('the last message', () => run.out.includes(`  ${COUNT - 1} x`));
    assert.deepEqual(numbersOf(run), ALL);
  }

  it('holds the publishers when a pipe is full, and then prints every message', async () => {
    const run = await reading(new Run(['sub', 'flood.*', '--count', `${COUNT}`], { FLOWBUS_URL: node.url }));
    await getsAll(run);
    assert.equal(await run.exit(), 0);
    assert.equal(run.err, 'flowbus: subscribed to flood.*\n');
  });

  it('acks a group’s messages as the reader takes them', async () => {
    const jobs = 2000;
    const run = await reading(new Run(['sub', 'job.*', '--group', 'readers'], { FLOWBUS_URL: node.url }));
    const texts = ALL.slice(0, jobs).map((i) => `${i} ${TEXT}`);
    await Promise.all(texts.map((text) => publisher.publish('job.x', text, { assured: true })));
    const left = () => metric(node, 'flowbus_mailbox_messages');
    // Pipes and streams have room for some.
    await until('the others to wait', async () => (await left()) > jobs / 2);
    run.child.stdout?.resume();
    await until('the last ack', async () => (await left()) === 0);
    await until('the last message', () => run.out.includes(`  ${jobs - 1} x`));
    assert.deepEqual(numbersOf(run), ALL.slice(0, jobs));
  });

  it('skips messages on a terminal, says how many, and holds nobody', async function () {
    if (!existsSync(SCRIPT)) this.skip();
    const held = await metric(node, 'flowbus_holds_total');
    const run = await onTerminal();
    await flood();
    run.child.stdout?.resume();
    const missed = (): number =>
      run.lines.reduce(
        (sum, line) => sum + Number(/^flowbus: (\d+) messages missed \(skipped\)/.exec(line)?.[1] ?? 0),
        0,
      );
    await until('all, or word of them', () => numbersOf(run).length + missed() >= COUNT);
    assert.equal(numbersOf(run).length + missed(), COUNT);
    assert.ok(missed() > COUNT / 2, `${missed()}`);
    assert.equal(await metric(node, 'flowbus_holds_total'), held);
    await endsAtCtrlC(run);
  });

  it('prints every message on a terminal with --all', async function () {
    if (!existsSync(SCRIPT)) this.skip();
    const run = await onTerminal('--all');
    await getsAll(run);
    await endsAtCtrlC(run);
  });
});
