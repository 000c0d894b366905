import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { TICKET_LEASE } from '../../lib/wire/quota.js';
import { FIRST_SHARD } from '../../ops/programs.js';
import { heaviest } from '../../shards/live/control/rendezvous.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, nameOn } from '../integration/broker/node.js';
import { TcpProxy } from '../integration/broker/proxy.js';
import { hold, untilQuota } from '../integration/broker/quota-users.js';
import { joinWith, startSecured, tokenFor, wakeAll } from '../integration/security/secured.js';
import { until } from '../support/until.js';

const GPU = { name: 'gpu', concurrency: 2 };
const GREEDY_WORKER = `
  const { connect } = await import('${new URL('../../lib/client/index.js', import.meta.url)}');
  const agent = await connect(process.argv[1], { token: process.argv[2] });
  for (let i = 0; i < 10; i++) agent.withQuota(${JSON.stringify(GPU)}, () => new Promise(() => {}));`;

describe('quotas under faults', () => {
  const cleanups: (() => unknown)[] = [];
  afterEach(async () => {
    await closeAgents();
    await Promise.all(cleanups.splice(0).map((cleanup) => cleanup()));
  });

  async function start(...settings: Parameters<typeof startSecured>): Promise<RunningNode> {
    const node = await startSecured(...settings);
    cleanups.push(() => node.kill());
    return node;
  }

  it('free the places of a killed worker, but not those of one that moves and reconnects', async () => {
    const node = await start({ minShards: 1 }, { cores: 4 });
    const proxy = await TcpProxy.open(node.address.port);
    cleanups.push(() => proxy.close());
    const id = nameOn(2, 'steady', 4);
    const steady = await joinWith(proxy, id);
    const release = await hold(steady, GPU);
    const doomed = spawn(process.execPath, [
      '--input-type=module',
      '-e',
      GREEDY_WORKER,
      node.url,
      await tokenFor('doomed'),
    ]);
    cleanups.push(() => doomed.kill('SIGKILL'));
    await untilQuota(node, GPU, 2, 9);
    const waits = [hold(steady, GPU), hold(steady, GPU)];
    await wakeAll(node);
    await until('the handover', async () => (await steady.agents({ id }))[0].shard === 2);
    const back = new Promise((resolve) => steady.once('reconnect', resolve));
    proxy.cut();
    proxy.release();
    await back;
    await untilQuota(node, GPU, 2, 11);
    doomed.kill('SIGKILL');
    const killedAt = performance.now();
    await Promise.race(waits);
    assert.ok(performance.now() - killedAt < TICKET_LEASE / 2);
    assert.equal((await untilQuota(node, GPU, 2, 1)).used.requests, 3);
    release();
    await Promise.all(waits);
  });

  it('hold for two nodes together, and through the death of their home', async () => {
    const [first, second] = heaviest(GPU.name, ['a', 'b']) === 'a' ? 'ab' : 'ba';
    const [mesh, options] = [{ meshPort: 0, shards: 2 }, { mesh: FIRST_SHARD }];
    const home = await start({ ...mesh, node: first }, options);
    const other = await start({ ...mesh, node: second, join: home.meshAddresses }, options);
    const [near, far, late] = await Promise.all([
      joinWith(home, 'near', undefined, { reconnect: false }),
      joinWith(other, nameOn(1, 'far')),
      joinWith(other, 'late'),
    ]);
    await near.subscribe('hello', () => {});
    await until('the link', async () => (await far.route('hello')).agents.length === 1);
    await hold(near, GPU);
    const release = await hold(far, GPU);
    const waits = [hold(late, GPU), hold(late, GPU)];
    assert.equal((await untilQuota(other, GPU, 2, 2)).node, first);
    near.on('disconnect', () => {});
    await home.kill();
    await Promise.race(waits);
    assert.equal((await untilQuota(other, GPU, 2, 1)).node, second);
    release();
    await Promise.all(waits);
  });
});
