/** A node that trusts two OpenID providers. The first stands for Kubernetes, and the second is slow to start. */
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { derivedNameOf } from '../../lib/security/names.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, startBroker } from '../integration/broker/node.js';
import { ChangingFile, call } from '../integration/security/secured.js';
import { Authority } from '../support/certificates.js';
import { JsonClient } from '../support/json-client.js';
import { AUDIENCE, Provider } from '../support/provider.js';
import { until } from '../support/until.js';

const CLUSTER = 'https://localhost/cluster';
const flowbus = { subscribe: ['a'] };

describe('two issuers', () => {
  let node: RunningNode;
  let cluster: Provider;
  let people: Provider;
  let wakePeople: (value: unknown) => void;
  const ofCluster = (claims: object) => cluster.sign({ iss: CLUSTER, flowbus, ...claims });
  const statusWith = async (token: string) => (await call(node, token, 'GET /v1/whoami')).status;

  before(async () => {
    const authority = new Authority();
    cluster = await Provider.start(authority.issue());
    people = await Provider.start();
    people.pause = new Promise((resolve) => {
      wakePeople = resolve;
    });
    node = await startBroker({
      shards: 4,
      issuer: [CLUSTER, people.url],
      tokenAudience: AUDIENCE,
      jwksUrl: `${cluster.url}/keys`,
      jwksCaFile: authority.caFile,
      jwksTokenFile: new ChangingFile(Buffer.from('own-token')).path,
    });
    const token = await ofCluster({ sub: 'first' });
    await until('the keys of the cluster', async () => (await statusWith(token)) === 200);
  });
  afterEach(closeAgents);
  after(async () => {
    await node.stop();
    cluster.stop();
    people.stop();
  });

  it('serve while one is slow, and keep equal subs apart', async () => {
    const personal = await people.sign({ sub: 'ann', flowbus });
    await join(node.url, { agentId: 'ann', token: await ofCluster({ sub: 'ann' }) });
    wakePeople(null);
    await until('the keys for people', async () => (await statusWith(personal)) === 200);
    await assert.rejects(join(node.url, { agentId: 'ann', token: personal }), /made for another agent/);
    const person = await join(node.url, { token: personal });
    assert.equal(person.agentId, derivedNameOf(`${people.url}#ann`));
  });

  it('send the token of the node only to the first', () => {
    assert.deepEqual(cluster.requests[0], { path: '/keys', authorization: 'Bearer own-token' });
    assert.deepEqual(people.requests[0], {
      path: '/.well-known/openid-configuration',
      authorization: undefined,
    });
  });

  it('take a token with 440 groups in both hellos, a renewal, a header and a URL', async () => {
    const groups = Array.from({ length: 440 }, () => randomUUID());
    const token = await ofCluster({ sub: 'big', groups });
    assert.ok(token.length > 23_000);
    const agent = await join(node.url, { agentId: 'big', token });
    await agent.subscribe('a', () => {});
    await agent.close();
    // Without an agentId in the URL, the hello may have to move to another shard.
    const client = await JsonClient.open(node.url);
    await client.ask({ op: 'hello', agentId: 'big', token }, 'welcome');
    await client.ask({ op: 'renew', token });
    client.socket.terminate();
    assert.equal(await statusWith(token), 200);
    const stream = await fetch(
      `${node.url.replace('ws', 'http')}/v1/subscribe?pattern=a&access_token=${token}`,
    );
    assert.equal(stream.status, 200);
    await stream.body?.cancel();
  });

  it('admit a token with rights from a clock that is behind', async () => {
    const exp = Math.floor(Date.now() / 1000) - 30;
    assert.equal(await statusWith(await ofCluster({ sub: 'late', exp })), 200);
  });
});
