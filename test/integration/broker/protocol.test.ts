import assert from 'node:assert/strict';
import { abilitiesFrame, abilitiesPayload, readAbilities } from '../../../lib/wire/abilities.js';
import { PROTOCOL } from '../../../lib/wire/protocol.js';
import type { RunningNode } from '../../../shards/processes/primary.js';
import { JsonClient } from '../../support/json-client.js';
import { closeSockets } from '../../support/sockets.js';
import { until } from '../../support/until.js';
import { closeAgents, join, startBroker } from './node.js';
import { RawAgent } from './raw-agent.js';

describe('the protocol number', () => {
  let node: RunningNode;
  before(async () => {
    node = await startBroker({ shards: 1 });
  });
  after(() => node.stop());
  afterEach(() => Promise.all([closeAgents(), closeSockets()]));

  it('reaches the SDK and a JSON client', async () => {
    assert.equal((await join(node.url, 'sdk')).protocol, PROTOCOL);
    const json = await JsonClient.open(node.url);
    assert.equal((await json.ask({ op: 'hello' }, 'welcome')).protocol, PROTOCOL);
  });

  it('is 1 for a side that omits it, as 0.4.0 does', () => {
    const payload = abilitiesPayload(1, 1000, 2);
    assert.deepEqual(readAbilities(payload, 0, 8), { bits: 1, maxMessage: 1000, replicas: 0, protocol: 1 });
  });

  it('leaves the SDK of 0.2.0 out', async () => {
    const old = await RawAgent.join(node.url, { agentId: 'old' });
    old.socket.send(abilitiesFrame(0x0c00_4af9));
    await until('the end of the connection', () => old.closed !== null);
    assert.deepEqual(old.errors, ['CLIENT_TOO_OLD']);
  });
});
