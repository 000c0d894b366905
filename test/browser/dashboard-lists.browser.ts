/** The lists, forms and charts of the dashboard, by keyboard and on a phone. */
import assert from 'node:assert/strict';
import type { Locator } from 'playwright-core';
import type { Agent } from '../../lib/client/index.js';
import { OPS_ROUTES } from '../../ops/routes.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents } from '../integration/broker/node.js';
import { ADMIN, joinWith, startSecured, tokenFor } from '../integration/security/secured.js';
import { tempDir } from '../support/temp-dir.js';
import { eventually, PHONE, type Tab, untilCount, useBrowser } from './dashboard.js';

const REASON = 'The supplier has refused the order, because the account is closed.';

/** Whether all of an element's text is on the screen. */
const isWhole = (text: Locator): Promise<boolean> =>
  text.first().evaluate((element) => {
    const { scrollWidth, clientWidth, scrollHeight, clientHeight } = element;
    const fits = scrollWidth <= clientWidth && scrollHeight <= clientHeight;
    return fits && clientWidth > 0 && element.getBoundingClientRect().right <= innerWidth;
  });

describe("the dashboard's lists and forms", function () {
  this.timeout(120_000);
  const open = useBrowser();
  let node: RunningNode;
  let agent: Agent;
  before(async () => {
    node = await startSecured({ shards: 1, dataDir: tempDir('lists') }, { routes: OPS_ROUTES });
    agent = await joinWith(node, 'office');
    agent.on('error', () => {});
  });
  after(async () => {
    await closeAgents();
    await node.kill();
  });

  async function visit(view: string, grant = ADMIN): Promise<Tab> {
    const tab = await open(`http://127.0.0.1:${node.address.port}/#${view}`);
    await tab.signIn(await tokenFor('operator', grant));
    return tab;
  }

  it("show a task's whole reason, and keep their filters and page behind Back and All tasks", async () => {
    await agent.work('order', (task) => task.fail(new Error(REASON)));
    for (let i = 0; i < 52; i++)
      await agent.task({ capability: 'order' }, '', {
        id: `order-${i}`,
        tenant: 'acme',
        labels: { shop: 'north' },
      });
    const tab = await visit('tasks');
    const rows = tab.rows('Tasks');
    await tab.search('Capability', 'order');
    await tab.button('failed 52').click();
    await tab.page.waitForResponse(/capability=order.*state=failed|state=failed.*capability=order/);
    await tab.button('Next').click();
    await untilCount(rows, 2);
    assert.ok(await isWhole(rows.getByText(REASON)));
    await tab.picture('list-reason');
    for (const back of [
      () => tab.page.goBack(),
      () => tab.page.getByRole('link', { name: 'All tasks' }).click(),
    ]) {
      await rows.getByRole('link').first().click();
      await tab.sees('Timeline');
      await back();
      await untilCount(rows, 2);
      assert.equal(await tab.page.getByLabel('Capability').inputValue(), 'order');
    }
    await tab.button('Previous').click();
    await untilCount(rows, 50);
    await tab.page.setViewportSize(PHONE.viewport);
    await eventually(async () => assert.ok(await isWhole(rows.getByText(REASON))));
    await tab.picture('list-reason-phone');
  });

  it('keep the order and the page of a long table behind Back', async () => {
    const tab = await visit('mailboxes');
    const mailboxes = Array.from({ length: 102 }, (_, i) => ({ name: `agent:a${i}`, waiting: i, node: 'a' }));
    await tab.page.route(/v1\/mailboxes(\?|$)/, (route) =>
      route.fulfill({
        json: {
          mailboxes: mailboxes.map((one) => ({ ...one, unacked: 0, bytes: 0, consumers: 1, oldest: null })),
          cursor: null,
          missing: [],
        },
      }),
    );
    const rows = tab.rows('Mailboxes');
    await untilCount(rows, 100);
    await tab.button('Waiting').click();
    await tab.button('Next').click();
    await rows.last().getByRole('link', { name: 'agent:a0' }).click();
    await tab.sees('Jobs of agent:a0');
    await tab.page.goBack();
    await untilCount(rows, 2);
    await tab.sees('agent:a0', rows.last());
  });

  it('find dead letters by a part of their mailbox, which a phone shows', async () => {
    for (const group of ['shipping', 'billing']) {
      await agent.subscribe(`${group}.*`, (job) => job.nack(REASON, { retry: false }), {
        group: `${group}-team`,
      });
      await agent.publish(`${group}.letter`, 1, { assured: true });
    }
    const tab = await visit('dead-letters');
    await tab.page.setViewportSize(PHONE.viewport);
    const rows = tab.rows('Dead letters');
    await untilCount(rows, 2);
    await tab.picture('list-letters-phone');
    await tab.search('Mailbox', 'Shipping-team');
    await untilCount(rows, 1);
    for (const text of ['group:shipping-team:shipping.*', REASON])
      assert.ok(await isWhole(rows.getByText(text)), text);
    await tab.button('Purge all').click();
    await tab.press(tab.button('Purge'));
    await tab.sees('Purged 1 dead letter.');
  });

  it('take an answer only from a token that can read the question, and send an object as JSON', async () => {
    await agent.work('approve', async (task) => [await task.ask('How much?'), await task.ask('Sure?')]);
    const task = await agent.task({ capability: 'approve' }, '', { id: 'sum' });
    const blind = await visit('tasks?task=sum', { admin: true });
    await blind.sees('you cannot answer it here');
    await blind.button('Cancel').waitFor();
    await blind.lacks('Answer');
    const tab = await visit('tasks?task=sum');
    for (const [question, answer] of [
      ['How much?', '{"euros": 40}'],
      ['Sure?', '[yes]'],
    ]) {
      await tab.sees(question, tab.page.getByRole('region', { name: 'Question' }));
      await tab.picture('list-question');
      await tab.page.getByLabel('Your answer').fill(answer);
      await tab.button('Answer').click();
    }
    assert.deepEqual((await task.result()).json(), [{ euros: 40 }, '[yes]']);
  });

  it('send a form once while Enter is held, and let the keyboard read a chart', async () => {
    const tab = await visit('charts');
    const { keyboard } = tab.page;
    await tab.button('Send a message').click();
    await tab.dialog.getByLabel('Payload').fill('1');
    await tab.dialog.getByLabel('Topic').fill('news');
    await keyboard.down('Enter');
    await tab.sees('Nobody listens');
    await tab.button('Send').and(tab.page.locator('[aria-disabled=false]')).waitFor();
    await keyboard.down('Enter');
    await keyboard.up('Enter');
    await tab.changes();
    assert.equal(tab.requests.filter((url) => url.includes('/route/')).length, 1);
    await keyboard.press('Escape');

    const chart = tab.page.getByRole('application', { name: 'Rate' });
    await tab.press(chart);
    const minute = () => chart.locator('.u-value').first().innerText();
    await keyboard.press('Home');
    const first = await minute();
    await keyboard.press('ArrowRight');
    await eventually(async () => assert.notEqual(await minute(), first));
    await tab.picture('list-chart');
  });
});
