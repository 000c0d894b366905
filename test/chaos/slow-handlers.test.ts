/** A slow handler holds the publishers of its own topics. Its agent still answers requests, and hears other topics. */
import assert from 'node:assert/strict';
import { setTimeout as pause } from 'node:timers/promises';
import type { Agent, ConnectOptions, SubscribeOptions } from '../../lib/client/index.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, fetchPage, join, metric, nameOn, startBroker } from '../integration/broker/node.js';
import { TcpProxy } from '../integration/broker/proxy.js';
import { endAll, type Run } from '../integration/cli/run.js';
import { freePort, Member, untilComplete } from '../integration/member.js';
import { JsonClient } from '../support/json-client.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const KIB = 1024;
const SIZE = 2 * KIB;
/** At least this many documents wait at the broker while it holds their publishers. */
const BACKLOG = 1200;
/** More news than a backlog and a publisher's buffers can take. */
const NEWS = 1500;

interface Way {
  readonly agent?: ConnectOptions;
  readonly subscription?: SubscribeOptions;
  readonly work: () => unknown;
}

const LIMITED: Way = { subscription: { maxInFlight: 1 }, work: () => pause(50) };
const WAYS: Record<string, Way> = {
  'has its own maxInFlight': LIMITED,
  'follows the history': { subscription: { maxInFlight: 1, replay: 0 }, work: () => pause(50) },
  "takes the agent's only slot": { agent: { maxInFlight: 1 }, work: () => pause(50) },
  "takes all of the agent's slots": { agent: { maxInFlight: 8 }, work: () => pause(400) },
  'blocks the process': { work: () => void Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20) },
};

/** An agent with a slow handler for `docs.*` and a fast one for `news`, and the publishers of its documents. */
class Indexer {
  readonly agent: Agent;
  readonly troubles: string[] = [];
  begun = 0;
  news = 0;
  #isSlow = true;
  readonly #sent = new Map<string, number>();
  readonly #next = new Map<string, number>();
  readonly #floods: Promise<void>[] = [];

  private constructor(agent: Agent) {
    this.agent = agent;
  }

  static async join(url: string, agentId: string, { agent, subscription, work }: Way): Promise<Indexer> {
    const indexer = new Indexer(await join(url, { agentId, ...agent }));
    indexer.agent.on('gap', ({ reason }) => indexer.troubles.push(`a gap: ${reason}`));
    indexer.agent.on('message', () => 'here');
    await indexer.agent.subscribe('news', () => void indexer.news++);
    const documents = await indexer.agent.subscribe(
      'docs.*',
      (message) => {
        const number = Number(message.text());
        if (number !== (indexer.#next.get(message.from) ?? 0))
          indexer.troubles.push(`${number} is out of order`);
        indexer.#next.set(message.from, number + 1);
        indexer.begun++;
        return indexer.#isSlow ? work() : undefined;
      },
      subscription,
    );
    await documents.everywhere();
    return indexer;
  }

  send(publisher: Agent): boolean {
    const { agentId } = publisher;
    const number = this.#sent.get(agentId) ?? 0;
    this.#sent.set(agentId, number + 1);
    return publisher.publish(`docs.${agentId}`, `${number}`.padEnd(SIZE));
  }

  /** Publishes documents as fast as the broker takes them, until `catchUp`. */
  flood(publisher: Agent): void {
    const loop = async (): Promise<void> => {
      while (this.#isSlow && publisher.connected)
        if (!this.send(publisher)) await publisher.drained(`docs.${publisher.agentId}`);
    };
    this.#floods.push(loop().catch((error) => void this.troubles.push(String(error))));
  }

  /** Asks the agent, and sends it many news. All must arrive long before the handler is through its backlog. */
  async assertReachable(other: Agent, news = NEWS): Promise<void> {
    const { begun } = this;
    const expected = this.news + news;
    assert.equal((await other.request(this.agent.agentId, '', { timeout: 120_000 })).text(), 'here');
    for (let i = 0; i < news; i++)
      if (!other.publish('news', new Uint8Array(8 * KIB))) await other.drained('news');
    await until('all news', () => this.news === expected, { limit: 120_000 });
    assert.ok(this.begun - begun < BACKLOG / 2, `${this.begun - begun} documents came first`);
  }

  /** Makes the handler fast, and checks that it gets each document once and in order. */
  async catchUp(): Promise<void> {
    this.#isSlow = false;
    await Promise.all(this.#floods);
    await until('all documents', () => [...this.#sent].every(([id, count]) => this.#next.get(id) === count));
    assert.deepEqual(this.troubles, []);
  }
}

describe('a slow handler', function () {
  this.timeout(180_000);
  afterEach(closeAgents);

  describe('on one node', () => {
    let node: RunningNode;
    before(async () => {
      // The agents share this process. On a busy machine it may stand still for seconds.
      node = await startBroker({ history: ['docs.*'], stallLimit: 60_000 });
    });
    after(() => node.stop());

    const untilHeld = (count = 1) =>
      until('the holds', async () => (await metric(node, 'flowbus_holds')) >= count);
    afterEach(async () => {
      await closeAgents();
      await until('the end of all holds', async () => (await metric(node, 'flowbus_holds')) === 0);
    });

    for (const [name, way] of Object.entries(WAYS))
      it(`holds only its own topics if it ${name}`, async () => {
        const indexer = await Indexer.join(node.url, nameOn(0, 'indexer'), way);
        const publisher = await join(node.url, nameOn(0, 'publisher'));
        indexer.flood(publisher);
        await untilHeld();
        await indexer.assertReachable(publisher);
        await indexer.catchUp();
      });

    it('holds only its own topics of 20 publishers on another shard', async () => {
      const indexer = await Indexer.join(node.url, nameOn(0, 'indexer'), LIMITED);
      const publishers: Agent[] = [];
      for (let i = 0; i < 20; i++)
        publishers.push(
          await join(node.url, { agentId: nameOn(1, `publisher${i}`), maxBuffered: 1024 * KIB }),
        );
      for (const publisher of publishers) indexer.flood(publisher);
      await untilHeld(publishers.length);
      await indexer.assertReachable(await join(node.url, nameOn(1, 'other')));
      await indexer.catchUp();
    });

    it('holds only its own topics after a reconnect', async () => {
      const proxy = await TcpProxy.open(node.address.port);
      try {
        const way = { ...LIMITED, agent: { reconnect: { minDelay: 10, maxDelay: 50 } } };
        const indexer = await Indexer.join(proxy.url, nameOn(0, 'indexer'), way);
        const publisher = await join(node.url, nameOn(1, 'publisher'));
        indexer.flood(publisher);
        await untilHeld();
        const back = new Promise((resolve) => indexer.agent.once('reconnect', resolve));
        proxy.cut();
        proxy.release();
        await back;
        await until('a new hold', async () =>
          (await fetchPage(node, '/v1/activity')).body.includes('"holding"'),
        );
        await untilHeld();
        await indexer.assertReachable(publisher);
      } finally {
        await closeAgents();
        await proxy.close();
      }
    });

    it('holds nobody once it is unsubscribed', async () => {
      const agent = await join(node.url, nameOn(0, 'indexer'));
      const subscription = await agent.subscribe('pages', () => pause(50), { maxInFlight: 1 });
      const publisher = await join(node.url, nameOn(1, 'publisher'));
      await until('the hold', async () => {
        while (publisher.publish('pages', new Uint8Array(SIZE)));
        return (await metric(node, 'flowbus_holds')) > 0;
      });
      await subscription.unsubscribe();
      await publisher.drained('pages');
    });
  });

  it('holds only its own topics on another node', async () => {
    const runs: Run[] = [];
    const dir = tempDir('slow-handlers');
    const flags = ['--shards', '1', '--stall-limit', '1min', '--mesh-port'];
    const a = new Member(dir, runs, 'node-a', ...flags, String(await freePort()));
    try {
      await a.start();
      const b = new Member(dir, runs, 'node-b', ...flags, '0', '--join', a.address);
      await b.start();
      await untilComplete([a, b]);
      const indexer = await Indexer.join(a.url, 'indexer', LIMITED);
      const publisher = await join(b.url, 'publisher');
      await until('the indexer', async () => (await publisher.agents({ id: 'indexer' })).length > 0);
      indexer.flood(publisher);
      await until('its hold', async () => (await a.metric('flowbus_held')) > 0);
      await indexer.assertReachable(publisher);
      await indexer.catchUp();
    } finally {
      await closeAgents();
      await endAll(runs);
    }
  });

  it('holds only its own topics after a handover to another shard (alone)', async () => {
    const node = await startBroker({ minShards: 1, stallLimit: 60_000 }, { cores: 2 });
    try {
      const way = { ...LIMITED, agent: { maxBuffered: 1024 * KIB } };
      const indexer = await Indexer.join(node.url, nameOn(1, 'indexer'), way);
      const publisher = await join(node.url, nameOn(0, 'publisher'));
      const load = await JsonClient.joinAs(node.url, nameOn(0, 'load'));
      const publish = JSON.stringify({ op: 'publish', topic: 'load', data: Array(2000).fill({ a: 1 }) });
      // The agent stays behind, but by so little that it may still move.
      for (let sent = 0; (await publisher.agents({ id: indexer.agent.agentId }))[0].shard === 0;) {
        for (; sent < indexer.begun + 250; sent++) indexer.send(publisher);
        for (let i = 0; i < 500; i++) load.send(publish);
        await load.settle();
      }
      await load.leave();
      indexer.flood(publisher);
      await until('the hold', async () => (await metric(node, 'flowbus_holds')) > 0);
      await indexer.assertReachable(publisher);
      await indexer.catchUp();
    } finally {
      await closeAgents();
      await node.stop();
    }
  });
});
