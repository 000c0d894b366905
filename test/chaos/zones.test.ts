/** The setting `zone` on real nodes. unit/shards/serving/cluster/zones.test.ts has the rules. */
import assert from 'node:assert/strict';
import { machineId } from '../../lib/config/machine.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { Command, endAll, type Run } from '../integration/cli/run.js';
import { Member } from '../integration/member.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const PATIENT = { limit: 60_000 };
const MAILBOXES = 24;

describe('nodes in two zones', function () {
  this.timeout(120_000);
  const runs: Run[] = [];
  afterEach(closeAgents);
  after(() => endAll(runs));

  it('are listed with zone and machine, and keep each mailbox in both zones', async () => {
    const dir = tempDir('zones');
    const start = async (name: string, ...more: string[]): Promise<Member> => {
      const flags = ['--shards=1', '--replicas=2', '--mesh-port=0', `--data-dir=${name}`, ...more];
      const member = new Member(dir, runs, name, ...flags);
      await member.start();
      return member;
    };
    const a = await start('a', '--zone=west');
    await Promise.all(['b', 'c'].map((name) => start(name, '--zone=east', `--join=${a.address}`)));
    const reports = async () => (await a.nodes()).filter(({ machine }) => machine === machineId());
    await until('three nodes on this machine', async () => (await reports()).length === 3, PATIENT);

    const agent = await join(a.url);
    for (let n = 0; n < MAILBOXES; n++) await agent.subscribe(`job.${n}`, () => {}, { group: 'g' });
    const hasAll = async (): Promise<boolean> => {
      const [{ mailboxes, copies }] = await a.nodes();
      return mailboxes! + copies! === MAILBOXES;
    };
    await until('the home or the copy of each mailbox in the west', hasAll, PATIENT);

    const command = new Command(['cluster'], a.url);
    assert.equal(await command.exit(), 0, command.err);
    assert.match(command.out, /ZONE\na .* west\nb .* east\nc .* east\n/);
  });
});
