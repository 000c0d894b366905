import assert from 'node:assert/strict';
import type { Agent } from '../../lib/client/index.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, nameOn, pidOf, startBroker } from '../integration/broker/node.js';

const SHARDS = 4;
const PATIENT = { timeout: 50_000 };

describe('the requests of an agent that has lost its session', function () {
  this.timeout(60_000);
  let node: RunningNode;
  let asker: Agent;
  const next = (event: 'disconnect' | 'reconnect') => new Promise((resolve) => asker.once(event, resolve));

  beforeEach(async () => {
    node = await startBroker({ shards: SHARDS });
    asker = await join(node.url, { agentId: nameOn(0, 'asker', SHARDS) });
    process.kill(pidOf(node, 0), 'SIGKILL');
    await next('disconnect');
  });
  afterEach(async () => {
    await closeAgents();
    await node.stop();
  });

  it('wait for an agent that comes back later, and drain() waits for them', async () => {
    const payload = Buffer.from('first');
    const replies = ['tool', { capability: 'ocr' }].map((target) => asker.request(target, payload, PATIENT));
    payload.write('later');
    await next('reconnect');
    const drained = asker.drain();
    await assert.rejects(asker.request('tool', '', { timeout: 2000 }), { code: /UNKNOWN_AGENT|TIMEOUT/ });
    const tool = await join(node.url, { agentId: 'tool', capabilities: ['ocr'] });
    tool.on('message', (message) => message.text());
    await drained;
    for (const reply of await Promise.all(replies)) assert.equal(reply.text(), 'first');
  });

  it('fail before their timeout if the agent stays away', async () => {
    const began = performance.now();
    await assert.rejects(asker.request('tool', '', PATIENT), { code: 'UNKNOWN_AGENT' });
    assert.ok(performance.now() - began < 30_000);
  });
});
