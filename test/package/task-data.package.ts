/** Each release with tasks is killed with tasks in every state, and this release takes its data directory over. */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { ALL_KINDS, FIRST_KINDS, TaskLoad } from '../chaos/task-load.js';
import { endAll, type Run } from '../integration/cli/run.js';
import { Member } from '../integration/member.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { firstReleaseWithArchive, firstReleaseWithTasks, lastRelease } from './first-release.js';
import { TaskStock } from './task-stock.js';
import { Agents, assertNoWayBack, formatOf, restart, TASK_FORMAT, TODAY, upgrade } from './upgrading.js';

const TARGET = { plain: 'render', durable: 'review', idle: 'print' };

for (const { name, build, format, kinds } of [
  { name: 'the first release with tasks', build: firstReleaseWithTasks, format: 2, kinds: FIRST_KINDS },
  { name: 'release 0.2.0', build: firstReleaseWithArchive, format: 3, kinds: ALL_KINDS },
  { name: 'release 0.3.0', build: lastRelease, format: 4, kinds: ALL_KINDS },
])
  describe(`a data directory of ${name}`, function () {
    this.timeout(180_000);
    const old = build();
    /** Durable tasks and the archive came with the same format. */
    const hasArchive = format >= 3;
    const isOlderFormat = format < TASK_FORMAT;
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

    const untilArchived = (count: number): Promise<void> =>
      until(`${count} archived tasks`, async () => (await broker.metric('flowbus_archive_tasks')) === count);

    for (const worker of ['kept', 'lost'] as const)
      it(`shows the same records and steps, and its tasks go on with their worker ${worker}`, async () => {
        await start(worker === 'kept' ? '30s' : '300ms');
        const stock = new TaskStock(TARGET, hasArchive);
        await stock.serve(await agents.join(old, [broker], 'veteran'));
        const oldAsker = await agents.join(old, [broker], 'asker');
        const finished = await stock.addFinished(oldAsker, 'early');
        if (hasArchive) await untilArchived(finished);
        await stock.addOpen(oldAsker);
        await stock.addFinished(oldAsker, 'late');
        await stock.remember(broker);
        await oldAsker.close();
        await broker.kill();
        if (worker === 'lost') await agents.close();
        assert.equal(formatOf(dataDir), format);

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

    it(`runs none of many ids again, and is ${isOlderFormat ? 'refused' : 'still read'} by that release after new tasks`, async () => {
      await start('30s');
      const load = new TaskLoad([TARGET]);
      await load.serve(await agents.join(old, [broker]), kinds);
      const asker = await agents.join(old, [broker], 'asker');
      await load.runSome(asker, kinds, 600);
      if (hasArchive) await untilArchived(load.stored);
      await load.runSome(asker, kinds, 100);
      await broker.kill();

      broker.program = undefined;
      await broker.start();
      await load.runSome(asker, ['plain'], 1);
      assert.equal(formatOf(dataDir), TASK_FORMAT);
      await load.runSome(asker, kinds, 600);
      await load.check(asker);
      if (isOlderFormat) return assertNoWayBack(broker, old.program);
      await restart(broker, old.program);
      await load.check(asker);
    });
  });
