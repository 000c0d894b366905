/** Moves of a mailbox whose archived tasks take longer than the time limits of a transfer. */
import assert from 'node:assert/strict';
import { closeAgents } from '../integration/broker/node.js';
import { Command, endAll, type Run } from '../integration/cli/run.js';
import { freePort, Member, untilComplete } from '../integration/member.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { FinishedTasks } from './finished-tasks.js';
import { type SlowLine, slowLine } from './slow-line.js';

const BYTES_PER_SECOND = 512 * 1024;
/** The results of 1 MiB in each mailbox. They need over 20 s on the line. */
const RESULTS = 16;

describe('a long history on a slow link', function () {
  this.timeout(240_000);
  const runs: Run[] = [];
  const lines: SlowLine[] = [];

  after(async () => {
    await closeAgents();
    await endAll(runs);
    for (const line of lines) line.close();
  });

  async function startBehindLine(name: string, ...flags: string[]): Promise<Member> {
    const port = await freePort();
    const line = await slowLine(port, BYTES_PER_SECOND);
    lines.push(line);
    const mesh = [`--mesh-port=${port}`, `--mesh-announce=${new URL(line.url).host}`];
    const member = new Member(
      tempDir('slow-move'),
      runs,
      name,
      '--shards=1',
      '--data-dir=data',
      ...mesh,
      ...flags,
    );
    await member.start();
    return member;
  }

  it('delays a rebalance and a retirement, which say what they wait for', async () => {
    const a = await startBehindLine('a');
    const finished = new FinishedTasks(['ocr', 'render']);
    for (let n = 0; n < RESULTS; n++) await finished.add(a, 1);
    await until('the archive', async () => (await a.metric('flowbus_archive_tasks')) === finished.tasks.size);
    const b = await startBehindLine('b', `--join=${a.address}`);
    await untilComplete([a, b]);

    for (const action of ['rebalance', 'retire']) {
      const command = new Command(['cluster', action], a.url);
      await until('b to learn of the copying', async () => (await b.nodes())[1].archiveUncopied === 1);
      assert.equal(await command.exit(), 0, command.err);
      assert.match(command.err, /a is copying the finished tasks of 1 mailbox/);
    }
    await a.kill();
    await finished.check(b);
  });
});
