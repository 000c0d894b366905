/** How doors get their names. test/chaos/door-names.test.ts has two nodes and a restart. */
import assert from 'node:assert/strict';
import { type Agent, connect } from '../../../lib/client/index.js';
import { agentIdProblem } from '../../../lib/topics/topic.js';
import type { ClientOptions } from '../../../ops/cli/options.js';
import { explanation } from '../../../ops/doors/explain.js';
import { folderName, join } from '../../../ops/doors/join.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { JsonClient } from '../../support/json-client.js';
import { freePort } from '../../support/ports.js';
import { closeSockets } from '../../support/sockets.js';
import { until } from '../../support/until.js';
import { metric, nameOn, startBroker } from '../broker/node.js';
import { TcpProxy } from '../broker/proxy.js';
import { startSecured, tokenFor } from '../security/secured.js';

describe('the name of a door', () => {
  let node: RunningNode;
  const agents: Agent[] = [];
  const proxies: TcpProxy[] = [];

  async function door(name: string, options: ClientOptions = {}): Promise<Agent> {
    const reconnect = { minDelay: 5, maxDelay: 20 };
    const agent = await join({ url: [node.url], ...options }, name, { reconnect });
    agents.push(agent);
    return agent;
  }

  async function proxied(): Promise<TcpProxy> {
    const proxy = await TcpProxy.open(node.address.port);
    proxies.push(proxy);
    return proxy;
  }

  const failure = (attempt: Promise<unknown>): Promise<string> =>
    attempt.then(() => 'no failure', explanation);

  before(async () => {
    node = await startBroker({ shards: 4 });
  });
  afterEach(async () => {
    await Promise.all(agents.splice(0).map((agent) => agent.close()));
    await closeSockets();
    for (const proxy of proxies.splice(0)) proxy.close();
    assert.equal(await metric(node, 'flowbus_agents_replaced_total'), 0);
  });
  after(() => node.stop());

  it('is valid whatever the folder is called', () => {
    const names = {
      '/home/ana/my app.v2': 'my-app-v2',
      '/_private': 'private',
      '/.config': 'config',
      '/': 'agent',
      '/* *': 'agent',
      '/flowbus': 'flowbus-agent',
      [`/${'本'.repeat(30)}`]: '本'.repeat(21),
    };
    for (const [folder, name] of Object.entries(names)) {
      assert.equal(folderName(folder), name);
      assert.equal(agentIdProblem(name), null);
    }
  });

  it('gets a number for each further window, also when all start at once', async () => {
    const windows = await Promise.all([door('shop'), door('shop'), door('other', { agentId: 'shop' })]);
    assert.deepEqual(windows.map(({ agentId }) => agentId).sort(), ['shop', 'shop-2', 'shop-3']);
    await door('x'.repeat(64));
    assert.equal((await door('x'.repeat(64))).agentId, `${'x'.repeat(62)}-2`);
  });

  it('is unique when the windows reach different shards, as with TLS', async () => {
    const urls: string[] = [];
    for (const slot of [0, 1, 2, 3]) {
      const proxy = await proxied();
      proxy.target = `/?agentId=${nameOn(slot, 'any', 4)}`;
      urls.push(proxy.url);
    }
    for (let round = 0; round < 5; round++) {
      const options = { agentId: `spread-${round}`, replace: false };
      const outcomes = await Promise.all(urls.map((url) => connect(url, options).catch(({ code }) => code)));
      const winners = outcomes.filter((outcome) => outcome !== 'AGENT_ID_TAKEN');
      agents.push(...winners.filter((winner) => typeof winner !== 'string'));
      assert.deepEqual(
        winners.map(({ connected }) => connected),
        [true],
      );
    }
  });

  it('comes back after a restart, with or without a goodbye', async () => {
    await (await door('again')).close();
    const killed = await JsonClient.join(node.url, { agentId: 'again', replace: false });
    killed.end();
    const watcher = await door('watcher');
    await until('the loss', async () => (await watcher.agents({ id: 'again' }))[0]?.state !== 'online');
    assert.equal((await door('again')).agentId, 'again');
  });

  it('stays with a window that resumes, and is not taken back from a newer window', async () => {
    const proxy = await proxied();
    const first = await door('cut', { url: [proxy.url] });
    const events: unknown[] = [];
    first.on('reconnect', ({ resumed }) => events.push(resumed));
    first.on('disconnect', ({ code, reconnecting }) => reconnecting || events.push(code));
    first.on('error', () => {});
    proxy.cut();
    proxy.release();
    await until('the resume', () => events.length === 1);

    proxy.cut();
    const watcher = await door('watcher');
    await until('the loss', async () => (await watcher.agents({ id: 'cut' }))[0]?.state !== 'online');
    const second = await door('cut');
    proxy.release();
    await until('the refusal', () => events.length === 2);
    assert.deepEqual([events, second.agentId, second.connected], [[true, 'AGENT_ID_TAKEN'], 'cut', true]);
  });

  it("is the token's, and a second window is told how to get its own", async () => {
    const secured = await startSecured({ shards: 1 });
    try {
      const own = { url: [secured.url], token: await tokenFor('ana') };
      assert.equal((await door('shop', own)).agentId, 'ana');
      assert.match(await failure(door('shop', own)), /AGENT_ID_TAKEN.*"flowbus token ana-2 <its rights>/);
    } finally {
      await agents.pop()?.close();
      await secured.stop();
    }
  });

  it('is refused to a JSON client that must not replace it', async () => {
    await door('held');
    const client = await JsonClient.open(node.url);
    client.send({ op: 'hello', agentId: 'held', replace: false });
    await client.ended();
    assert.deepEqual(client.errors, [['AGENT_ID_TAKEN', true]]);
  });

  it('says what to type when the broker is away or has no data directory', async () => {
    const away = door('shop', { url: [`ws://127.0.0.1:${await freePort()}`] });
    assert.match(await failure(away), /CONNECT_FAILED.*"flowbus start --data-dir /);
    const work = (await door('shop')).work('review', () => {});
    assert.match(await failure(work), /no data directory.*"flowbus start --data-dir /);
  });
});
