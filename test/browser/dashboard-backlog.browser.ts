import assert from 'node:assert/strict';
import type { RunningTask, Task, TaskOptions } from '../../lib/client/index.js';
import { OPS_ROUTES } from '../../ops/routes.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, startBroker } from '../integration/broker/node.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { untilCount, useBrowser } from './dashboard.js';

describe("the dashboard's backlog", () => {
  const open = useBrowser();
  let node: RunningNode;
  before(async () => {
    node = await startBroker({ dataDir: tempDir('backlog') }, { routes: OPS_ROUTES });
  });
  afterEach(closeAgents);
  after(() => node.kill());
  it('says who has how much waiting, and a task shows its tenant', async () => {
    const ann = await join(node.url, 'ann');
    for (const [i, tenant] of ['small', 'acme', 'acme'].entries())
      await ann.task({ capability: 'review' }, '', { id: `review-${i}`, tenant, waitForWorker: true });
    const tab = await open(`http://127.0.0.1:${node.address.port}/#mailboxes?name=capability:review`);
    const rows = tab.rows('Waiting by asker and tenant');
    await untilCount(rows, 2);
    assert.match((await rows.allInnerTexts()).join(' '), /ann\s+acme\s+2\s+ann\s+small\s+1/);
    await tab.picture('backlog');
    await tab.page.getByRole('link', { name: 'review-0' }).click();
    await untilCount(rows, 0);
    await tab.sees('small');
  });

  it('says that a task waits for its tenant, a promise or a budget, and what has replaced one', async () => {
    const ann = await join(node.url, 'ann');
    let calls = 0;
    const handler = async (task: RunningTask): Promise<unknown> => {
      if (task.id === 'unpaid') return task.promise('paid/7');
      const fetch = (): Promise<Response> => new Promise(() => calls++);
      const body = JSON.stringify({ model: 'm', max_tokens: 1000, messages: [] });
      await task.fetchWith({ fetch })('http://127.0.0.1/v1/messages', { method: 'POST', body });
    };
    await ann.work('reply', handler, { durable: true, suspendAfter: 0, concurrency: 5 });
    const submit = (id: string, options: TaskOptions = {}): Promise<Task> =>
      ann.task({ capability: 'reply' }, '', { id, ...options });
    const limit = { tenant: 'acme', tenantConcurrency: 1 };
    const budget = { name: 'january', tokens: 1500 };
    const edit = { key: 'ticket', replace: true, delay: 3_600_000 };
    await submit('calls', { ...limit, budget });
    await until('the model call', () => calls === 1);
    const expected: [Task, RegExp][] = [
      [await submit('limited', limit), /the tenant acme runs as many tasks.*1 task of its tenant at a time/s],
      [await submit('unpaid'), /waits for a promise.*the promise paid\/7/s],
      [await submit('unfunded', { tenant: 'acme', budget }), /waits for the budget january/],
      [await submit('old', edit), /Replaced by\s*newest/],
    ];
    await submit('newest', edit);
    const tab = await open(`http://127.0.0.1:${node.address.port}/#tasks`);
    for (const [{ address }, text] of expected) {
      await tab.page.goto(
        `http://127.0.0.1:${node.address.port}/#tasks?${new URLSearchParams({ task: address })}`,
      );
      await tab.sees(text);
    }
  });
});
