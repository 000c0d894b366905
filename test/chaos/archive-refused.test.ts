/** The finished tasks of a mailbox whose copy is on a node with a full archive. */
import assert from 'node:assert/strict';
import { heaviest } from '../../shards/live/control/rendezvous.js';
import { closeAgents } from '../integration/broker/node.js';
import { endAll, type Run } from '../integration/cli/run.js';
import { Member, untilComplete } from '../integration/member.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { FinishedTasks } from './finished-tasks.js';
import { PATIENT } from './proxied-cluster.js';

const CAPABILITY = 'ocr';

describe('Finished tasks that the archive of the copy refuses', function () {
  this.timeout(120_000);
  const runs: Run[] = [];
  const homeName = heaviest(`capability:${CAPABILITY}`, ['a', 'b', 'c']);

  afterEach(async () => {
    await closeAgents();
    await endAll(runs);
  });

  /** Resolves with the home first. The archives of the others are smaller than the first result. */
  async function startWithRefusedTasks(finished: FinishedTasks, ...flags: string[]): Promise<Member[]> {
    const common = ['--shards=1', '--data-dir=data', '--replicas=2', '--mesh-port=0', ...flags];
    const home = new Member(tempDir('refused'), runs, homeName, ...common);
    await home.start();
    const others = ['a', 'b', 'c']
      .filter((name) => name !== homeName)
      .map(
        (name) =>
          new Member(
            tempDir('refused'),
            runs,
            name,
            ...common,
            '--archive-size=128KiB',
            `--join=${home.address}`,
          ),
      );
    await Promise.all(others.map((member) => member.start()));
    await untilComplete([home, ...others]);
    await finished.add(home, 5);
    await until('the refusal', async () => (await home.nodes())[0].archiveUncopied === 1, PATIENT);
    return [home, ...others];
  }

  it('outlast a takeover, and do not run again', async () => {
    const finished = new FinishedTasks([CAPABILITY]);
    const [home, other] = await startWithRefusedTasks(finished);
    // The copy confirms in order, so it has applied all that the home did after the refusal.
    await finished.add(home, 1);
    await home.kill();
    await finished.check(other);
  });

  it('stay in a full mailbox too, and outlast a takeover', async () => {
    const finished = new FinishedTasks([CAPABILITY]);
    const [home, other] = await startWithRefusedTasks(finished, '--mailbox-messages=40');
    for (let round = 0; round < 8; round++) await finished.add(home, 15);
    assert.equal(await home.metric('flowbus_archive_lost_total'), 0);
    await home.kill();
    await finished.check(other);
  });
});
