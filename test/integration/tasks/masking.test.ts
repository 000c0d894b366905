/** The secrets in a handler's error reach neither the asker nor the broker. */
import assert from 'node:assert/strict';
import { inspect } from 'node:util';
import type { Agent } from '../../../lib/client/index.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { filesWith } from '../../support/files-with.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join, startBroker } from '../broker/node.js';
import { Run } from '../cli/run.js';

const KEY = 'AIzaSy0123456789';

function fail(): never {
  const cause = new Error(`postgres://app:${KEY}@db`);
  throw new Error(`https://llm.example.com/v1?key=${KEY} has hung up`, { cause });
}

function isMasked(error: unknown): boolean {
  assert.match(inspect(error), /key=\*\*\* has hung up/);
  assert.doesNotMatch(inspect(error), new RegExp(KEY));
  return true;
}

describe('an error that quotes an API key', () => {
  let dataDir: string;
  let node: RunningNode;
  let worker: Agent;
  let asker: Agent;

  before(async () => {
    dataDir = tempDir('masking');
    node = await startBroker({ shards: 1, dataDir });
    worker = (await join(node.url, 'worker')).on('error', () => {});
    asker = await join(node.url, 'asker');
  });

  after(async () => {
    await closeAgents();
    await node.stop();
  });

  it('is masked in a failed task', async () => {
    await worker.work('call', fail);
    await assert.rejects((await asker.task({ capability: 'call' }, 'x')).result(), isMasked);
    assert.deepEqual(filesWith(KEY, dataDir), []);
  });

  it('is masked if the handler has sent that key with task.fetch', async () => {
    const headers = { 'x-api-key': 'known-from-its-request' };
    await worker.work('vendor', async (task) => {
      await task.fetch(`${node.url.replace('ws', 'http')}/healthz`, { headers });
      throw new Error(`${headers['x-api-key']} is wrong`);
    });
    await assert.rejects((await asker.task({ capability: 'vendor' }, 'x')).result(), /: \*{3} is wrong/);
  });

  it('is masked in a dead letter', async () => {
    await worker.subscribe('jobs', fail, { group: 'callers', maxAttempts: 1 });
    await asker.publish('jobs', 'x', { assured: true });
    const letters = async () => (await fetch(`${node.url.replace('ws', 'http')}/v1/dead-letters`)).text();
    await until('the dead letter', async () => (await letters()).includes('key=*** has hung up'));
    assert.deepEqual(filesWith(KEY, dataDir), []);
  });

  it('is masked in a request that a command of sub --exec fails', async () => {
    const script = `echo "https://llm.example.com/v1?key=${KEY} has hung up" >&2; exit 1`;
    const command = new Run(['sub', '--direct', '--agent-id', 'shell', '--count', '1', '--exec', script], {
      FLOWBUS_URL: node.url,
    });
    await command.until('subscription', () => command.err.includes('subscribed'));
    await assert.rejects(asker.request('shell', 'x'), isMasked);
    await command.exit();
  });

  it('is masked in a failed request', async () => {
    worker.on('message', fail);
    await assert.rejects(asker.request('worker', 'x'), isMasked);
  });
});
