/** A broker that has a secret, and otherwise the default settings. */
import assert from 'node:assert/strict';
import { issueToken } from '../../../lib/security/token.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { JsonClient } from '../../support/json-client.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join, startBroker } from '../broker/node.js';
import { call, joinWith, SECRET, tokenFor } from './secured.js';

describe('a token without rights', () => {
  let node: RunningNode;

  before(async () => {
    node = await startBroker({ authSecret: SECRET, dataDir: tempDir('defaults'), expiryGrace: 0 });
  });

  after(async () => {
    await closeAgents();
    await node.stop();
  });

  it("works and asks, but neither reads nor answers another agent's task", async () => {
    await (await joinWith(node, 'payer')).work('payroll', (task) => task.ask('Pay?'));
    const task = await (await joinWith(node, 'hr')).task({ capability: 'payroll' }, 'salary');
    await until('the question', () => task.refresh().then(() => task.state === 'asking'));
    const path = `/v1/tasks/${encodeURIComponent(task.address)}`;
    const token = await tokenFor('worker-7');
    assert.equal((await call(node, token, `GET ${path}/input`)).body.code, 'UNKNOWN_TASK');
    assert.equal((await call(node, token, `POST ${path}/answer`, 'yes')).body.code, 'UNKNOWN_TASK');
    assert.deepEqual((await call(node, token, 'GET /v1/tasks')).body.tasks, []);
    for (const request of ['GET /metrics', 'GET /v1/dead-letters', 'POST /v1/revocations/hr'])
      assert.equal((await call(node, token, request)).status, 403, request);
    await call(node, await tokenFor('boss', { admin: true }), `POST ${path}/answer`, 'no');
    assert.equal((await task.result()).text(), 'no');
  });

  it('loses its connection and its event stream when it expires', async () => {
    const token = await tokenFor('guest', undefined, 3000);
    const client = await JsonClient.join(`${node.url}/?agentId=guest`, { agentId: 'guest', token });
    assert.match(String((await call(node, token, 'GET /v1/subscribe?pattern=a')).body.text), /TOKEN_EXPIRED/);
    assert.equal((await client.ended()).reason, 'TOKEN_EXPIRED');
  });

  it('is refused if it names an audience', async () => {
    const forCanteen = await issueToken(SECRET, 'intern', { audience: 'canteen' });
    await assert.rejects(join(node.url, { token: forCanteen }), {
      code: 'UNAUTHORIZED',
      message: /tokenAudience/,
    });
    assert.equal((await call(node, forCanteen, 'GET /v1/whoami')).status, 401);
  });

  it('sends as its subject over HTTP, and so has message ids of its own', async () => {
    const senders: string[] = [];
    const billing = await joinWith(node, 'billing');
    await billing.subscribe('orders', ({ from }) => void senders.push(from), { group: 'billing' });
    const duplicates = [];
    for (const shop of ['north', 'south', 'north']) {
      const request = 'POST /v1/publish/orders?assured=true&id=order-1';
      duplicates.push((await call(node, await tokenFor(shop), request, 'x')).body.duplicate);
    }
    assert.deepEqual(duplicates, [undefined, undefined, true]);
    await until('both orders', () => senders.length === 2);
    assert.deepEqual(senders.sort(), ['north', 'south']);
  });
});
