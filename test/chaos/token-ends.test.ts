/** Tokens end whatever happens to shards and nodes: handovers, kills, restarts and absences. */
import assert from 'node:assert/strict';
import type { RevocationResult } from '../../lib/security/revocations.js';
import { closeAgents, isLive, join, nameOn, pidOf } from '../integration/broker/node.js';
import { Command, endAll, type Run } from '../integration/cli/run.js';
import { freePort, Member } from '../integration/member.js';
import {
  type Bus,
  call,
  jsonWith,
  outcomeOf,
  SECRET,
  startSecured,
  tokenFor,
  wakeAll,
} from '../integration/security/secured.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const greet = ({ url }: Bus, agentId: string, token: string): Promise<string> =>
  outcomeOf(join(url, { agentId, token }));

describe('tokens that end, under faults', function () {
  this.timeout(120_000);

  const runs: Run[] = [];
  let admin: string;

  before(async () => {
    admin = await tokenFor('operator', { admin: true });
  });
  afterEach(async () => {
    await closeAgents();
    await endAll(runs);
  });

  for (const accept of ['primary', 'self'] as const)
    it(`stay revoked on restarted shards of a node without a data directory (accept: ${accept})`, async () => {
      const node = await startSecured({}, { accept });
      try {
        const token = await tokenFor('worker-7');
        const command = new Command(['revoke', 'worker-7', '--token', admin], node.url);
        assert.equal(await command.exit(), 0);
        assert.match(command.err, /no data directory, so it forgets the revocation/);
        const slots = [0, 1, 2, 3];
        const pids = slots.map((slot) => pidOf(node, slot));
        for (const pid of pids) process.kill(pid, 'SIGKILL');
        await until('new shards', () =>
          slots.every((slot) => isLive(node, slot) && pidOf(node, slot) !== pids[slot]),
        );
        for (let i = 0; i < 8; i++) assert.equal(await greet(node, 'worker-7', token), 'TOKEN_REVOKED');
      } finally {
        await node.stop();
      }
    });

  it('stay revoked on a shard that was asleep', async () => {
    const node = await startSecured({ minShards: 1 }, { cores: 4 });
    try {
      const name = nameOn(3, 'worker', 4);
      const token = await tokenFor(name);
      assert.equal((await call(node, admin, `POST /v1/revocations/${name}`)).status, 200);
      assert.equal(node.unstartedShards, 3);
      await wakeAll(node);
      assert.equal(await greet(node, name, token), 'TOKEN_REVOKED');
    } finally {
      await node.stop();
    }
  });

  it('are renewed, expire and are revoked after a handover to another shard', async () => {
    const node = await startSecured({ minShards: 1, expiryGrace: 0 }, { cores: 4 });
    try {
      const names = [nameOn(1, 'renewing', 4), nameOn(2, 'expiring', 4), nameOn(3, 'revoked', 4)];
      let calls = 0;
      let isServed = true;
      const renewing = await join(node.url, {
        agentId: names[0],
        token: () => tokenFor(names[0], {}, 6000).finally(() => calls++),
      });
      const disconnects: string[] = [];
      renewing.on('disconnect', ({ code }) => disconnects.push(code));
      let last = '';
      const expiring = await join(node.url, {
        agentId: names[1],
        token: async () => {
          if (isServed) last = await tokenFor(names[1], {}, 6000);
          return last;
        },
      });
      const expired = new Promise((resolve) => expiring.once('disconnect', ({ code }) => resolve(code)));
      const revoked = await jsonWith(node, names[2]);
      await wakeAll(node);
      await until('the handovers', async () => {
        const agents = await renewing.agents();
        return names.every((name, i) => agents.find(({ agentId }) => agentId === name)?.shard === i + 1);
      });

      isServed = false;
      const callsBefore = calls;
      await call(node, admin, `POST /v1/revocations/${names[2]}`);
      assert.equal((await revoked.ended()).reason, 'TOKEN_REVOKED');
      assert.equal(await expired, 'TOKEN_EXPIRED');
      await until('three renewals', () => calls >= callsBefore + 3);
      assert.deepEqual(disconnects, []);
    } finally {
      await closeAgents();
      await node.stop();
    }
  });

  it('end a running command with a warning and exit code 3', async () => {
    const node = await startSecured({ expiryGrace: 0 });
    try {
      const token = await tokenFor('shell', { subscribe: ['news'] }, 5000);
      const command = new Command(['sub', 'news', '--token', token], node.url);
      assert.equal(await command.exit(), 3);
      assert.match(command.err, /token expires within a minute.*token expired at .* \(TOKEN_EXPIRED\)/s);
    } finally {
      await node.stop();
    }
  });

  it('are revoked on a node that was away until the first node was gone, and after its restart', async () => {
    const dir = tempDir('revocation');
    const ports = await Promise.all([0, 1, 2].map(freePort));
    const [a, b, c] = ['a', 'b', 'c'].map((name, i) => {
      const seeds = ports.filter((port) => port !== ports[i]).map((port) => `--join=127.0.0.1:${port}`);
      const flags = ['--shards=2', '--min-shards=2', `--mesh-port=${ports[i]}`, `--data-dir=${name}`];
      return new Member(
        dir,
        runs,
        name,
        `--auth-secret=${SECRET}`,
        `--mesh-secret=${SECRET}`,
        ...flags,
        ...seeds,
      );
    });
    await Promise.all([a, b, c].map((member) => member.start()));
    await until('links', async () => {
      const { nodes = [] } = (await call(a, admin, 'GET /v1/cluster')).body as {
        nodes?: { hasRevocations?: true }[];
      };
      return nodes.filter(({ hasRevocations }) => hasRevocations).length === 2;
    });
    const token = await tokenFor('worker-7');
    const client = await jsonWith(b, 'worker-7');
    await c.kill();

    const command = new Command(['revoke', 'worker-7', '--json', '--token', admin], a.url);
    assert.equal(await command.exit(), 0, command.err);
    await a.kill();
    const { stored, missing } = JSON.parse(command.out) as RevocationResult;
    assert.deepEqual({ stored, missing }, { stored: true, missing: ['c'] });
    assert.equal((await client.ended()).reason, 'TOKEN_REVOKED');

    await c.start();
    assert.equal(await greet(c, 'worker-7', token), 'TOKEN_REVOKED');
    await Promise.all([b.kill(), c.kill()]);
    await c.start();
    assert.equal(await greet(c, 'worker-7', token), 'TOKEN_REVOKED');
    assert.equal(await greet(c, 'worker-7', await tokenFor('worker-7')), 'ok');
  });
});
