/** The last release is killed with tasks in every state, and this release takes its data directory over. */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { ALL_KINDS, TaskLoad } from '../chaos/task-load.js';
import { LAST_FORMAT } from '../data-dirs/releases.js';
import { TaskStock } from '../data-dirs/task-stock.js';
import { endAll, Run } from '../integration/cli/run.js';
import { Member } from '../integration/member.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { LAST_VERSION, lastRelease } from './last-release.js';
import { Agents, formatOf, TODAY, upgrade } from './upgrading.js';

const TARGET = { plain: 'render', durable: 'review', idle: 'print' };

describe(`a data directory of ${LAST_VERSION}`, function () {
  this.timeout(180_000);
  const old = lastRelease();
  const runs: Run[] = [];
  const agents = new Agents();
  let broker: Member;
  let dataDir: string;

  async function start(resumeWindow: string): Promise<void> {
    const dir = tempDir('task-data');
    dataDir = join(dir, 'data');
    broker = new Member(
      dir,
      runs,
      'node',
      '--shards=2',
      '--data-dir=data',
      `--resume-window=${resumeWindow}`,
    );
    broker.program = old.program;
    await broker.start();
  }

  afterEach(async () => {
    await agents.close();
    await endAll(runs.splice(0));
  });

  /** Starts another broker on the directory, and resolves with the error text with which it ends. */
  async function refusalOf(program: string | undefined): Promise<string> {
    const run = new Run(['start', '--port=0', `--data-dir=${dataDir}`], {}, undefined, program);
    runs.push(run);
    assert.notEqual(await run.exit(), 0);
    return run.err;
  }

  const untilArchived = (count: number): Promise<void> =>
    until(`${count} archived tasks`, async () => (await broker.metric('flowbus_archive_tasks')) === count);

  for (const worker of ['kept', 'lost'] as const)
    it(`shows the same records and steps, and its tasks go on with their worker ${worker}`, async () => {
      await start(worker === 'kept' ? '30s' : '300ms');
      const stock = new TaskStock(TARGET);
      await stock.serve(await agents.join(old, [broker], 'veteran'));
      const oldAsker = await agents.join(old, [broker], 'asker');
      const finished = await stock.addFinished(oldAsker, 'early');
      await untilArchived(finished);
      await stock.addOpen(oldAsker);
      await stock.addFinished(oldAsker, 'late');
      await stock.remember(broker);
      await oldAsker.close();
      await broker.kill();
      if (worker === 'lost') await agents.close();

      broker.program = undefined;
      await broker.start();
      const asker = await agents.join(TODAY, [broker], 'asker');
      await stock.assertUnchanged(broker, asker, worker);
      await untilArchived(2 * finished);
      await stock.assertUnchanged(broker, asker, worker);
      const newcomer = await agents.join(TODAY, [broker], 'newcomer');
      if (worker === 'lost') await stock.serve(newcomer);
      await stock.finish(broker, asker, newcomer, worker);
      // These tasks now have steps of both releases.
      await upgrade(broker);
      await stock.assertUnchanged(broker, asker);
    });

  it('runs none of many ids again', async () => {
    await start('30s');
    const load = new TaskLoad([TARGET]);
    await load.serve(await agents.join(old, [broker]));
    const asker = await agents.join(old, [broker], 'asker');
    await load.runSome(asker, ALL_KINDS, 600);
    await untilArchived(load.stored);
    await load.runSome(asker, ALL_KINDS, 100);
    await broker.kill();

    broker.program = undefined;
    await broker.start();
    await load.runSome(asker, ALL_KINDS, 600);
    await load.check(asker);
  });

  it('is never shared by the two releases', async () => {
    await start('30s');
    const inUse = /Another broker \(process \d+\) keeps its journals/;
    assert.match(await refusalOf(TODAY.program), inUse);
    await upgrade(broker);
    assert.match(await refusalOf(old.program), inUse);
  });

  it('is refused by that release once it has a newer format', async () => {
    await start('30s');
    await upgrade(broker);
    await endAll(runs);
    // While both releases have the same format, this stands for the next one.
    if (formatOf(dataDir) === LAST_FORMAT) writeFileSync(join(dataDir, 'format'), String(LAST_FORMAT + 1));
    const tooNew = new RegExp(`has format ${formatOf(dataDir)}, and this release of flowbus reads`);
    assert.match(await refusalOf(old.program), tooNew);
  });
});
