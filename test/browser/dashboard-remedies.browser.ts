import assert from 'node:assert/strict';
import type { Locator } from 'playwright-core';
import type { Agent, Task } from '../../lib/client/index.js';
import { OPS_ROUTES } from '../../ops/routes.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, startBroker } from '../integration/broker/node.js';
import { type Code, chat, PROMPTS, review } from '../support/reviewer.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { PHONE, type Tab, untilCount, useBrowser } from './dashboard.js';

describe('the page of a task, and what holds it', function () {
  this.timeout(120_000);
  const open = useBrowser();
  let node: RunningNode;
  let desk: Agent;

  before(async () => {
    node = await startBroker({ shards: 1, dataDir: tempDir('remedies') }, { routes: OPS_ROUTES });
    desk = (await join(node.url, 'desk')).on('error', () => {});
    await desk.work('mail', () => 'sent');
  });
  after(async () => {
    await closeAgents();
    await node.kill();
  });

  const visit = ({ address }: Task): Promise<Tab> =>
    open(`http://127.0.0.1:${node.address.port}/#tasks?${new URLSearchParams({ task: address })}`);
  const panel = (tab: Tab, name: string): Locator => tab.page.getByRole('region', { name, exact: true });
  const causes = (tab: Tab): Locator => tab.page.getByRole('list', { name: 'What holds it' });
  const asks = (task: Task) =>
    until('the question', async () => (await task.refresh()).suspended?.for[0] === 'answer');

  async function pictures(tab: Tab, name: string): Promise<void> {
    await tab.picture(name);
    const wide = tab.page.viewportSize()!;
    await tab.page.setViewportSize(PHONE.viewport);
    assert.ok(await tab.page.evaluate(() => document.documentElement.scrollWidth <= innerWidth));
    await tab.picture(`${name}-phone`);
    await tab.page.setViewportSize(wide);
  }

  it('leads from a task behind a stopped one to the prompt that differs, and offers a fresh retry', async () => {
    let code: Code = {};
    await desk.work('review', (task) => review(task, code), { durable: true, suspendAfter: 0 });
    const first = await desk.task({ capability: 'review' }, '', { id: 'first', key: 'ann' });
    await asks(first);
    const tab = await visit(await desk.task({ capability: 'review' }, '', { id: 'second', key: 'ann' }));
    await tab.sees(/first\s*asking/, causes(tab));
    code = { prompts: PROMPTS.with(1, PROMPTS[1].replace('50', '500')) };
    await first.answer('yes');
    await tab.sees(/first\s*failed/, causes(tab));
    await pictures(tab, 'behind-a-stop');

    await causes(tab).getByRole('link', { name: 'first' }).click();
    const difference = panel(tab, 'Difference');
    assert.deepEqual(
      [await difference.locator('del').innerText(), await difference.locator('ins').innerText()],
      ['50', '500'],
    );
    const calls = panel(tab, 'Timeline').getByRole('listitem').filter({ hasText: 'model call' });
    assert.deepEqual(
      (await calls.allInnerTexts()).map((text) => text.includes('differs')),
      [false, true, false],
    );
    const [named] = /event \d+/.exec(await panel(tab, 'Failure').innerText())!;
    await tab.sees(named, calls.nth(1));
    await untilCount(tab.rows('Run', 'model call').filter({ hasText: 'differs' }), 1);
    await tab.sees('{"at":"1970-01-01T00:00:00.000Z","receipt":"(3 bytes)"}', panel(tab, 'Timeline'));
    await pictures(tab, 'stop');

    await tab.button('Other retries…').click();
    await tab.dialog.getByLabel('Start over').check();
    await pictures(tab, 'retries');
    await tab.button('Run it').click();
    await tab.sees('Close it?', panel(tab, 'Question'));
  });

  it('shows a spent named budget, and raises it', async () => {
    await desk.work(
      'reply',
      (task) => chat(task, 'Reply.', { tokens: 9000 }).then(() => chat(task, 'Again.')),
      {
        durable: true,
      },
    );
    const options = { tenant: 'acme', budget: { name: 'acme/2027-01', tokens: 9500, tasks: 5 } };
    const task = await desk.task({ capability: 'reply' }, '', options);
    await assert.rejects(task.result());
    const tab = await visit(task);
    const budget = panel(tab, 'Budget acme/2027-01');
    await tab.sees(/Limit\s*9,500 tokens\s*Used\s*9,010\s*Left\s*490\s*spent/, budget);
    await tab.lacks('Run again with twice the budget', 'Run again with twice the subtasks');
    await pictures(tab, 'budget');
    await tab.button('Change the limit').click();
    await tab.dialog.getByLabel('Limit of tokens').fill('20000');
    await tab.button('Set the limit').click();
    await tab.sees('10,990', budget);
    await tab.press(tab.button('Run again'));
    await tab.sees('done', tab.page.getByRole('heading'));

    await panel(tab, 'Details').getByRole('link', { name: 'acme' }).click();
    await tab.sees('20,000', tab.rows('Named budgets', 'acme/2027-01'));
    await tab.button('Limit…').click();
    await tab.dialog.getByLabel('Limit of tokens').fill('0');
    await pictures(tab, 'budget-limit');
    await tab.button('Set the limit').click();
    await tab.sees('spent', tab.rows('Named budgets', 'acme/2027-01'));
    await pictures(tab, 'budgets');
    await assert.rejects(desk.task({ capability: 'reply' }, '', options), { code: 'BUDGET_SPENT' });
  });

  it('names the costliest of 75 model calls, and sorts all', async () => {
    await desk.work(
      'audit',
      async (task) => {
        for (let i = 1; i <= 75; i++)
          await chat(task, 'Audit.', { name: `invoice ${i}`, tokens: i === 61 ? 9000 : i });
      },
      { durable: true },
    );
    const task = await desk.task({ capability: 'audit' }, '');
    await task.result();
    const tab = await visit(task);
    await tab.sees(/Costliest:\s*invoice 61\s*9,010 tokens/);
    assert.match(await tab.rows('Run', 'model call').first().innerText(), /invoice \d+: model call mini/);
    await pictures(tab, 'costliest');
    await tab.button('All model calls').click();
    const rows = tab.dialog.locator('tbody tr');
    await untilCount(rows, 75);
    await tab.sees('invoice 75', rows.nth(1));
    await pictures(tab, 'calls');
    await tab.button('Call').click();
    await tab.button('invoice 1', rows.first()).click();
    await tab.sees('Done.', panel(tab, 'Answer'));
  });

  it('runs a task with a clean-up again as its cancel has promised', async () => {
    let bookings = 0;
    await desk.work(
      'trip',
      async (task) => {
        await task.onCancel({ capability: 'mail' }, 'Undo it.');
        await task.step('book', () => ++bookings);
        await task.ask('Go?');
      },
      { durable: true, suspendAfter: 0 },
    );
    const task = await desk.task({ capability: 'trip' }, '');
    await asks(task);
    const tab = await visit(task);
    await tab.button('Cancel').click();
    await tab.sees('run it again only from the start', tab.dialog);
    await tab.button('Cancel the task').click();
    await tab.press(tab.button('Run again from the start'));
    await until('the second booking', () => bookings === 2);
  });

  it('leads to the limit of a tenant, to a mailbox without workers, and to a stopped subtask', async () => {
    const { promise, resolve } = Promise.withResolvers<void>();
    await desk.work('slow', () => promise, { concurrency: 2 });
    const options = { tenant: 'bolt', tenantConcurrency: 1 };
    await desk.task({ capability: 'slow' }, '', { ...options, id: 'running' });
    const tab = await visit(await desk.task({ capability: 'slow' }, '', options));
    await causes(tab).getByRole('link', { name: 'The tasks that fill its limit' }).click();
    await tab.sees('running', tab.rows('Tasks'));
    resolve();

    const show = ({ address }: Task) =>
      tab.page.evaluate((hash) => location.assign(hash), `#tasks?${new URLSearchParams({ task: address })}`);
    await show(await desk.task({ capability: 'nobody' }, '', { waitForWorker: true }));
    await causes(tab).getByRole('link', { name: 'capability:nobody' }).click();
    await panel(tab, 'Jobs of capability:nobody').waitFor();

    const durable = { durable: true, suspendAfter: 0 };
    let amount = 0;
    await desk.work(
      'pay',
      (task) => task.tool('pay', { amount: ++amount }, () => {}).then(() => task.sleep('rest', 1500)),
      durable,
    );
    await desk.work(
      'order',
      async (task) => (await task.subtask({ capability: 'pay' }, '', { id: 'payment' })).result(),
      durable,
    );
    await show(await desk.task({ capability: 'order' }, ''));
    await causes(tab).getByRole('link', { name: 'payment' }).click();
    await tab.sees('the field amount has changed', panel(tab, 'Failure'));
    await tab.sees('differs', tab.rows('Run', 'tool pay'));
  });
});
