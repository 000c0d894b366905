import assert from 'node:assert/strict';
import type { MailboxSummary } from '../../lib/mailbox.js';
import type { ClusterNode } from '../../lib/mesh.js';
import { findingsOfCluster } from '../../lib/telemetry/verdict.js';
import { FIRST_SHARD } from '../../ops/programs.js';
import { OPS_ROUTES } from '../../ops/routes.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, startBroker } from '../integration/broker/node.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { eventually, PHONE, untilCount, useBrowser } from './dashboard.js';

describe("the dashboard's first page", () => {
  const open = useBrowser();
  let node: RunningNode;
  before(async () => {
    node = await startBroker({ dataDir: tempDir('work'), breakerCoolDown: 60_000 }, { routes: OPS_ROUTES });
  });
  afterEach(closeAgents);
  after(() => node.kill());

  it('does not take a silent shard for an empty bus', async () => {
    const tab = await open(`http://127.0.0.1:${node.address.port}/`);
    await tab.sees('No recent tasks');
    await tab.picture('work-empty');
    const totals = { waiting: 0, working: 0, asking: 0, done: 0, failed: 0 };
    await tab.page.route('**/v1/work', (route) =>
      route.fulfill({ json: { rows: [], omitted: 0, totals, missing: ['1'] } }),
    );
    await tab.sees('No answer from shard 1');
    await tab.sees('0 + ?');
  });

  it('counts as the list of tasks does, with subtasks and with tasks older than taskAge', async () => {
    const config = { dataDir: tempDir('counts'), shards: 1, taskAge: 1000, archiveAge: 3_600_000 };
    const hasty = await startBroker(config, { routes: OPS_ROUTES });
    try {
      const agent = await join(hasty.url, 'planner');
      agent.on('error', () => {});
      await agent.work('part', (task) =>
        task.text() === 'ask' ? task.ask('Go on?') : task.fail(new Error('no')),
      );
      await agent.work('whole', async (task) => {
        await task.subtask({ capability: 'part' }, 'ask', { id: 'curious' });
        await task.subtask({ capability: 'part' }, 'fail');
        await task.ask('Finish?');
      });
      await assert.rejects((await agent.task({ capability: 'part' }, 'fail', { id: 'old' })).result());
      await agent.task({ capability: 'whole' }, '');
      const url = `http://127.0.0.1:${hasty.address.port}/`;
      const [work, list] = await Promise.all([open(url), open(`${url}#tasks`)]);
      await until(
        'the old task to leave the list',
        async () => (await agent.tasks({ id: 'old' })).tasks.length === 0,
      );
      await work.sees(/Need an answer\s*2/);
      await list.button('asking 2').waitFor();
      await eventually(async () => {
        const failed = /Failed\s*(\d+)/.exec(await work.page.locator('.figures').innerText())![1];
        assert.ok(Number(failed) < 2);
        assert.equal(await list.button(`failed ${failed}`).count(), 1);
      });
      await untilCount(list.rows('Tasks'), 1);
      await list.button('asking 2').click();
      await list.rows('Tasks', 'curious').waitFor();
    } finally {
      await closeAgents();
      await hasty.kill();
    }
  });

  it('names a dead node, and misses none of its work once other nodes serve it', async function () {
    this.timeout(180_000);
    const nodes: RunningNode[] = [];
    try {
      for (const name of ['a', 'b', 'c']) {
        const config = {
          node: name,
          shards: 1,
          replicas: 2,
          meshPort: 0,
          join: nodes[0]?.meshAddresses ?? [],
        };
        nodes.push(
          await startBroker({ ...config, dataDir: tempDir(name) }, { routes: OPS_ROUTES, mesh: FIRST_SHARD }),
        );
      }
      const read = async (path: string) =>
        (await fetch(`http://127.0.0.1:${nodes[0].address.port}/v1/${path}`)).json();
      const isSettled = async (): Promise<boolean> => {
        const rows: ClusterNode[] = (await read('cluster')).nodes;
        return rows.length === 3 && findingsOfCluster(rows).length === 0;
      };
      await until('the cluster', isSettled, { limit: 60_000 });
      const agent = await join(nodes[0].url, 'planner');
      await agent.task({ capability: 'archive' }, '', { waitForWorker: true });
      await agent.subscribe('scan.*', (job) => job.nack('torn', { retry: false }), { group: 'scan' });
      await agent.publish('scan.page', 1, { assured: true });
      await until('the dead letter', async () => (await read('dead-letters')).letters.length === 1);
      await until('the copy', isSettled, { limit: 60_000 });
      const { mailboxes } = await read('mailboxes');
      const { node: home } = mailboxes.find(({ kind }: MailboxSummary) => kind === 'capability');
      await closeAgents();
      const [dead] = nodes.splice('abc'.indexOf(home), 1);
      await dead.kill();
      const tab = await open(`http://127.0.0.1:${nodes[0].address.port}/`);
      await tab.sees(new RegExp(`${home} is (suspect|dead)`));
      await eventually(() => tab.sees('The bus takes work, but needs attention'));
      await tab.sees(/Waiting\s*1/);
      await tab.go('Agents');
      await tab.sees('The agents there are missing');
      await tab.sees(/^Backlog1$/);
      await tab.picture('failover');
      await tab.go('Mailboxes');
      await tab.rows('Mailboxes', 'capability:archive').waitFor();
      await untilCount(tab.page.getByText('This is incomplete'), 0);
      await tab.go('Dead letters');
      await tab.rows('Dead letters', 'torn').waitFor();
      await untilCount(tab.page.getByText('This is incomplete'), 0);
      await tab.button('Purge all').click();
      await tab.press(tab.button('Purge'));
      await tab.sees(/^Purged 1 dead letter\.$/);
    } finally {
      await Promise.all(nodes.map((one) => one.kill()));
    }
  });

  it('names an outage of the model, and retries the tasks of one error in one action', async () => {
    const [planner, worker] = await Promise.all([join(node.url, 'planner'), join(node.url, 'searcher')]);
    worker.on('error', () => {});
    await worker.work('summarize', (task) => task.addUsage({ model: 'm', input: 1800, output: 420 }));
    await worker.work('search', (task) => {
      const input = task.json();
      throw new Error(
        input === 0 ? 'Unexpected <b>markup</b>' : `The model answered 500 (request req_${input}f3a).`,
      );
    });
    for (let i = 0; i < 30; i++) {
      await planner.task({ capability: 'search' }, i, { retry: i >= 4 });
      await planner.task({ capability: 'summarize' }, i);
    }
    await planner.task({ capability: 'translate' }, '', { waitForWorker: true });
    const tab = await open(`http://127.0.0.1:${node.address.port}/`);
    await tab.sees('The circuit breaker of searcher is open');
    await tab.sees(/Last error: .*The model answered 500/);
    await tab.sees('No worker is connected');
    await tab.sees('<b>markup</b>');
    await tab.picture('work');
    await tab.page.setViewportSize({ ...PHONE.viewport, height: 1100 });
    await tab.picture('work-phone');
    const group = tab.rows('Most frequent errors', 'answered 500');
    assert.match(await group.innerText(), /search\s+3$/);
    await group.getByRole('link').click();
    await untilCount(tab.rows('Tasks'), 3);
    await tab.button('Retry all failed').click();
    await tab.button('Retry 3 tasks').click();
    await until('the retries', async () => (await planner.tasks({ state: 'failed' })).tasks.length === 1);
    await tab.go('Agents');
    await tab.sees('breaker open', tab.rows('Agents', 'searcher'));
  });
});
