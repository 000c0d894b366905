import assert from 'node:assert/strict';
import { copyFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { issueToken } from '../../../lib/security/token.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { join as connect, nameOn } from '../broker/node.js';
import { endAll, type Ready, Run } from './run.js';

const SHARDS = 4;

describe('a secret that is replaced while the broker runs', () => {
  const dir = tempDir('secrets');
  const runs: Run[] = [];

  after(() => endAll(runs));

  it('takes effect on every shard, and agents stay while their secret is the old one (long)', async () => {
    const [former, next] = ['f'.repeat(40), 'n'.repeat(40)];
    const [secret, old] = [join(dir, 'secret'), join(dir, 'secret.old')];
    writeFileSync(secret, former);
    const flags = ['--auth-secret-file', secret, '--old-auth-secret-file', old];
    const run = new Run([
      'start',
      '--json',
      '--port',
      '0',
      `--shards=${SHARDS}`,
      `--min-shards=${SHARDS}`,
      '--expiry-grace=0s',
      ...flags,
    ]);
    runs.push(run);
    await run.until('ready line', () => run.lines.length > 0);
    const { url } = JSON.parse(run.lines[0]) as Ready;
    const names = Array.from({ length: SHARDS }, (_, slot) => nameOn(slot, 'agent', SHARDS));
    /** How many shards let an agent in whose token is signed with `key`. */
    const open = async (key: string) => {
      const tries = names.map(async (name) => {
        const agent = await connect(url, {
          agentId: `${name}`,
          token: await issueToken(key, `${name}`, { grant: {} }),
        });
        await agent.close();
      });
      return (await Promise.allSettled(tries)).filter(({ status }) => status === 'fulfilled').length;
    };
    const agent = await connect(url, {
      agentId: 'stays',
      token: await issueToken(former, 'stays', { grant: {} }),
    });
    const losses: unknown[] = [];
    agent.on('disconnect', (event) => losses.push(event));

    copyFileSync(secret, old);
    writeFileSync(secret, next);
    await until('each shard takes the new secret', async () => (await open(next)) === SHARDS);
    assert.equal(await open(former), SHARDS);
    assert.deepEqual([agent.connected, losses], [true, []]);
    copyFileSync(secret, old);
    await until('no shard takes the former one', async () => (await open(former)) === 0);
    assert.equal(await open(next), SHARDS);
    await until('the end of the connection', () => losses.length === 1);
    await agent.close();
  });
});
