/** Agents whose outage lasts longer than their session. */
import assert from 'node:assert/strict';
import type { Agent } from '../../lib/client/index.js';
import type { MailboxPage } from '../../lib/mailbox.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, fetchPage, join, startBroker } from '../integration/broker/node.js';
import { TcpProxy } from '../integration/broker/proxy.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

describe('an agent whose session ends in an outage', () => {
  let node: RunningNode;
  let proxy: TcpProxy;
  let observer: Agent;

  before(async () => {
    node = await startBroker({ dataDir: tempDir('outages'), resumeWindow: 100 });
  });
  after(() => node.stop());
  beforeEach(async () => {
    proxy = await TcpProxy.open(node.address.port);
    observer = await join(node.url);
  });
  afterEach(async () => {
    proxy.close();
    await closeAgents();
  });

  async function joinBehindProxy(): Promise<Agent> {
    const agent = await join(proxy.url, { reconnect: { minDelay: 5, maxDelay: 20 } });
    return agent.on('disconnect', () => {}).on('gap', () => {});
  }

  async function cutUntilOffline({ agentId }: Agent): Promise<void> {
    proxy.cut();
    await until('the end of the session', async () => {
      const [record] = await observer.agents({ id: agentId });
      return record?.state === 'offline';
    });
  }

  it('acks in drain() the jobs that it finished meanwhile, and starts no others', async () => {
    const worker = await joinBehindProxy();
    const finishers: (() => void)[] = [];
    await worker.subscribe('job.*', () => new Promise<void>((finish) => finishers.push(finish)), {
      group: 'crew',
      retryBase: 1,
    });
    for (const job of [1, 2]) await observer.publish('job.new', job, { assured: true });
    await until('both tasks', () => finishers.length === 2);
    await cutUntilOffline(worker);
    await observer.publish('job.new', 3, { assured: true });
    for (const finish of finishers) finish();
    const drained = worker.drain();
    proxy.release();
    await drained;
    assert.equal(finishers.length, 2);
    await until(
      'one task left',
      async () => {
        const { mailboxes } = JSON.parse((await fetchPage(node, '/v1/mailboxes')).body) as MailboxPage;
        return mailboxes[0].waiting + mailboxes[0].unacked === 1;
      },
      { limit: 10_000 },
    );
  });

  it('learns from flush() that a message went into the dead connection', async () => {
    const got: string[] = [];
    await observer.subscribe('call.*', (message) => got.push(message.text()));
    const agent = await joinBehindProxy();
    agent.publish('call.done', 'before');
    await agent.flush();

    proxy.freeze();
    agent.publish('call.done', 'lost');
    const refused = assert.rejects(agent.flush(), { code: 'MESSAGES_LOST' });
    await cutUntilOffline(agent);
    agent.publish('call.done', 'queued');
    proxy.release();
    await refused;

    agent.publish('call.done', 'after');
    await agent.flush();
    await until('the last message', () => got.includes('after'));
    assert.deepEqual(got, ['before', 'queued', 'after']);
  });
});
