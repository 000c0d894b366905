import assert from 'node:assert/strict';
import { FlowbusError } from '../../../lib/errors.js';
import type { ClusterNode } from '../../../lib/mesh.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { TestApi } from '../../unit/shards/serving/connections/http/test-api.js';
import { Member, untilComplete } from '../member.js';
import { Command, endAll, type Run } from './run.js';

describe('flowbus cluster wait', function () {
  this.timeout(120_000);
  const runs: Run[] = [];
  const wait = (url: string) => new Command(['cluster', 'wait', '--timeout=1ms'], url);
  const check = (url: string) => new Command(['cluster', 'check'], url);

  afterEach(() => endAll(runs.splice(0)));

  for (const [fault, third, reason] of [
    ['lacks copies', { uncopied: 2 }, /c .* 2 mailboxes/],
    ['lacks copies of finished tasks', { archiveUncopied: 1 }, /c .* finished tasks/],
    ['has a cold standby', { cold: 1 }, /standbys of c/],
    ['has not reported', { uncopied: undefined }, /c has not reported/],
    ['is not ready', { trouble: 'it gives way' }, /c .* it gives way/],
    ['cannot store', { sick: 'its disk is full' }, /c cannot store, because its disk is full/],
    ['has a wrong clock', { clockAhead: 600_000 }, /clock of c/],
    ['has never answered', { state: 'joining' }, /2 of 3 nodes/],
  ] as const)
    it(`fails while the third node ${fault}`, async () => {
      const server = await TestApi.open();
      try {
        const traffic = { roundTrip: null, agents: 0, bytesIn: 0, bytesOut: 0, addresses: [] };
        const sound = { state: 'alive', since: 0, incarnation: 1, replicas: 2, uncopied: 0, ...traffic };
        const rows = [{}, { clockAhead: 0 }, third].map((row, i) => ({ node: 'abc'[i], ...sound, ...row }));
        server.joinCluster().nodes = rows as ClusterNode[];
        const command = wait(server.url('/'));
        assert.equal(await command.exit(), 1);
        assert.match(command.err, reason);
      } finally {
        await server.close();
      }
    });

  it('says what it waits for', async () => {
    const server = await TestApi.open();
    try {
      const node = { node: 'a', state: 'alive', replicas: 1, uncopied: 2 };
      server.joinCluster().nodes = [node as ClusterNode];
      const command = new Command(['cluster', 'wait'], server.url('/'));
      await until('the reason', () =>
        command.err.includes('waiting, because a has no copies of 2 mailboxes'),
      );
      node.uncopied = 0;
      assert.equal(await command.exit(), 0);
    } finally {
      await server.close();
    }
  });

  it('waits for a mesh engine that is down', async () => {
    const server = await TestApi.open();
    try {
      server.joinCluster().nodes = [{ node: 'a', state: 'alive', replicas: 1, uncopied: 0 } as ClusterNode];
      const { cluster } = server.context;
      const { nodes } = cluster;
      let refusals = 2;
      cluster.nodes = () => (refusals-- > 0 ? Promise.reject(new FlowbusError('MESH_DOWN')) : nodes());
      const command = new Command(['cluster', 'wait'], server.url('/'));
      assert.equal(await command.exit(), 0, command.err);
    } finally {
      await server.close();
    }
  });

  it('waits for a node that has stopped, unless it had retired', async () => {
    const dir = tempDir('wait');
    const member = (name: string, ...flags: string[]) =>
      new Member(
        dir,
        runs,
        name,
        '--shards=1',
        '--mesh-port=0',
        '--stop-delay=0',
        '--replicas=1',
        `--data-dir=${name}`,
        ...flags,
      );
    const a = member('a');
    await a.start();
    const [b, c] = ['b', 'c'].map((name) => member(name, `--join=${a.address}`));
    const stop = async ({ name, run }: Member): Promise<void> => {
      run!.child.kill('SIGTERM');
      await run!.ended;
      await until(`the end of ${name}`, async () => (await a.stateOf(name)) === 'left');
    };
    await Promise.all([b.start(), c.start()]);
    await untilComplete([a, b, c]);

    assert.equal(await new Command(['cluster', 'retire'], c.url).exit(), 0);
    await stop(c);
    assert.equal(await wait(a.url).exit(), 0);

    await stop(b);
    assert.equal(await wait(a.url).exit(), 1);
    assert.equal(await check(a.url).exit(), 1);

    // After its restart, b learns from a that c had retired.
    await b.start();
    await untilComplete([a, b]);
    assert.equal(await wait(b.url).exit(), 0);
    assert.equal(await check(b.url).exit(), 0);
  });
});
