import assert from 'node:assert/strict';
import { once } from 'node:events';
import { Ability } from '../../../lib/wire/abilities.js';
import { PROTOCOL } from '../../../lib/wire/protocol.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { JsonClient } from '../../support/json-client.js';
import { closeSockets } from '../../support/sockets.js';
import { unnumberedAbilities } from '../../support/unnumbered.js';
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

  for (const [release, bits] of [
    ['0.2.0', 0x0c00_4af9],
    ['0.4.0', 0x4c00_4af9],
    ['0.4.0 that never reconnects', 0x4400_4af9],
  ] as const)
    it(`is missing in an SDK of ${release}, which is refused`, async () => {
      const old = await RawAgent.join(node.url, { agentId: `old-${bits}` });
      old.socket.send(unnumberedAbilities(bits));
      await until('the end of the connection', () => old.closed !== null);
      assert.deepEqual([old.goaway?.code, old.goaway?.reconnect], ['CLIENT_TOO_OLD', false]);
    });

  it('may be missing in a hand-written client', async () => {
    const own = await RawAgent.join(node.url, { agentId: 'own' });
    own.socket.send(unnumberedAbilities(Ability.topicHolds | Ability.payloads | Ability.compactTasks));
    own.socket.ping();
    await once(own.socket, 'pong');
    assert.deepEqual([own.errors, own.closed], [[], null]);
  });
});
