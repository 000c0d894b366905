/** Dead letters leave a node that retires. */
import assert from 'node:assert/strict';
import { closeAgents, join } from '../integration/broker/node.js';
import { Command, endAll, type Run } from '../integration/cli/run.js';
import { Member, untilComplete } from '../integration/member.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

describe('flowbus cluster retire', function () {
  this.timeout(120_000);
  const runs: Run[] = [];

  after(async () => {
    await closeAgents();
    await endAll(runs);
  });

  it('moves the dead letters, which can then be replayed', async () => {
    const dir = tempDir('retired');
    const member = (name: string, ...flags: string[]) =>
      new Member(dir, runs, name, '--shards', '1', '--mesh-port', '0', '--data-dir', name, ...flags);
    const leaver = member('leaver');
    await leaver.start();
    const flowbus = async (line: string): Promise<string[]> => {
      const command = new Command(line.split(' '), leaver.url);
      assert.equal(await command.exit(), 0, command.err);
      return command.lines;
    };
    const untilLettersOn = (node: string) =>
      until(`two dead letters on ${node}`, async () => {
        const ids = (await flowbus('dlq ls --json')).map((line) => JSON.parse(line).id as string);
        return ids.length === 2 && ids.every((id) => id.endsWith(`@${node}`));
      });
    const agent = await join(leaver.url, 'worker');
    let deliveries = 0;
    await agent.subscribe(
      'jobs.*',
      (job) => (++deliveries > 2 ? undefined : job.nack('torn', { retry: false })),
      { group: 'crew' },
    );
    for (const page of [1, 2]) await agent.publish('jobs.scan', page, { assured: true });
    await untilLettersOn('leaver');
    const heir = member('heir', '--join', leaver.address);
    await heir.start();
    await untilComplete([leaver, heir]);
    // The shard learns a moment after the mesh engine that the other node can take mailboxes.
    await until(
      'a retirement',
      async () => (await new Command(['cluster', 'retire'], leaver.url).exit()) === 0,
    );

    assert.deepEqual(await flowbus('cluster retire --json'), [
      '{"event":"retiring","node":"leaver","left":0,"deadLetters":0}',
    ]);
    await untilLettersOn('heir');
    await flowbus('dlq replay --all');
    await until('the replayed jobs', () => deliveries === 4);
  });

  it('leaves no gap in the lists of a node that starts after the retired one has left', async () => {
    const dir = tempDir('retired');
    const member = (name: string, ...flags: string[]) =>
      new Member(dir, runs, name, '--shards', '1', '--mesh-port', '0', '--data-dir', name, ...flags);
    const heir = member('heir');
    await heir.start();
    const [leaver, other] = ['leaver', 'other'].map((name) => member(name, '--join', heir.address));
    await Promise.all([leaver.start(), other.start()]);
    await untilComplete([heir, leaver, other]);
    await until(
      'a retirement',
      async () => (await new Command(['cluster', 'retire'], leaver.url).exit()) === 0,
    );
    for (const { run } of [leaver, other]) {
      run!.child.kill();
      await run!.ended;
    }
    await other.start();
    await until('the news', async () => (await other.nodes()).some(({ leftEmpty }) => leftEmpty));
    for (const path of ['mailboxes', 'dead-letters', 'stats'])
      assert.deepEqual(
        ((await (await other.fetch(`/v1/${path}`)).json()) as { missing: string[] }).missing,
        [],
        path,
      );
  });
});
