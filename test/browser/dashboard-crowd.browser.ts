import assert from 'node:assert/strict';
import { dashboardUrl, OPS_ROUTES } from '../../ops/routes.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, startBroker } from '../integration/broker/node.js';
import { JsonClient } from '../support/json-client.js';
import { closeSockets } from '../support/sockets.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { untilCount, useBrowser } from './dashboard.js';

const AGENTS = 10_000;
const AT_ONCE = 200;
/** The flood has up to 50,000 messages a second. */
const BURST = 500;
const BURST_EVERY = 10;
/** The page stays quick because it never holds more than this, however large the bus is. */
const MAX_ELEMENTS = 3000;

describe('the dashboard with 10,000 agents and a flood (alone)', function () {
  this.timeout(180_000);
  const open = useBrowser();
  let node: RunningNode;
  let flood: NodeJS.Timeout;

  before(async () => {
    // A busy machine must not end the sessions of the crowd.
    const patient = { heartbeatInterval: 600_000, upgradeTimeout: 60_000, helloTimeout: 60_000 };
    const config = { shards: 4, stuckAfter: 5000, dataDir: tempDir('crowd'), ...patient };
    node = await startBroker(config, { routes: OPS_ROUTES });
    for (let first = 0; first < AGENTS; first += AT_ONCE)
      await Promise.all(
        Array.from({ length: AT_ONCE }, (_, i) => JsonClient.joinAs(node.url, `crowd-${first + i}`)),
      );
  });
  after(async () => {
    clearInterval(flood);
    await closeAgents();
    await node?.kill();
    await closeSockets();
  });

  it('finds the stuck agent, one agent and one message, and the subscriber loses nothing', async () => {
    // This client never acks. Its name would put it last.
    const stuck = await JsonClient.joinAs(node.url, 'zz-stuck');
    await stuck.ask({ op: 'subscribe', pattern: 'jobs.*', group: 'crew', lease: 600_000 }, 'consuming');
    const [publisher, subscriber] = await Promise.all([
      join(node.url, 'publisher'),
      join(node.url, 'subscriber'),
    ]);
    await publisher.publish('jobs.new', 'job', { assured: true });
    let [sent, received] = [0, 0];
    await subscriber.subscribe('flood.*', () => void received++);
    flood = setInterval(() => {
      if (sent - received > 10 * BURST) return;
      for (let i = 0; i < BURST; i++) publisher.publish(`flood.${i % 5}`, `message ${sent++}`);
    }, BURST_EVERY);

    const tab = await open(`${dashboardUrl(node.url)}#agents`);
    const assertSmall = async () => assert.ok((await tab.page.locator('*').count()) < MAX_ELEMENTS);
    await tab.sees('of 10,003 agents');
    await tab.sees('stuck', tab.rows('Agents', 'zz-stuck').and(tab.rows('Agents').first()));
    await assertSmall();
    await tab.picture('crowd-agents');
    await tab.search('Search by id', 'crowd-9876');
    await untilCount(tab.rows('Agents'), 1);

    await tab.go('Messages');
    await tab.sees('This is a sample.');
    await assertSmall();
    await tab.picture('crowd-messages');
    await tab.page.locator('tbody').hover();
    await tab.sees(/^held$/);
    await tab.rows('Live messages').nth(3).getByRole('button').click();
    await tab.sees(/^message \d+$/, tab.dialog);
    await tab.button('Close').click();
    await tab.search('Topic pattern', 'rare.*');
    await tab.page.mouse.move(0, 0);
    await tab.tapping('?pattern=rare.*', '');
    await tab.tapped(tab.rows('Live messages', 'rare.one'), () => publisher.publish('rare.one', 'needle'));

    clearInterval(flood);
    await until('the whole flood', () => received === sent);
    assert.deepEqual(
      node.processes().map(({ incarnation }) => incarnation),
      [1, 1, 1, 1],
    );
  });
});
