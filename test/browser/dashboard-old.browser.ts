/** Old data never looks live: in each view, in a dialog, and on the page of a link. */
import assert from 'node:assert/strict';
import type { Locator } from 'playwright-core';
import type { Agent, Message } from '../../lib/client/index.js';
import { OPS_ROUTES } from '../../ops/routes.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, startBroker } from '../integration/broker/node.js';
import { tempDir } from '../support/temp-dir.js';
import { eventually, PHONE, type Tab, untilCount, useBrowser, VIEWS } from './dashboard.js';

const SILENT = 'The broker does not answer.';
const RELEASE = 'Give its work to others';

const isDimmed = (target: Locator): Promise<boolean> =>
  target.first().evaluate((element) => {
    let opacity = 1;
    for (let one: Element | null = element; one; one = one.matches('dialog') ? null : one.parentElement)
      opacity *= Number(getComputedStyle(one).opacity);
    return opacity < 0.7;
  });

/** Waits until the page says `text` exactly once, on the screen, and has no other notice. */
function saysOnce({ page }: Tab, text: string): Promise<void> {
  return eventually(async () => {
    assert.equal(await page.getByRole('alert').count(), 1);
    const notice = page.getByText(text).filter({ visible: true });
    assert.equal(await notice.count(), 1);
    const { y } = (await notice.boundingBox())!;
    assert.ok(y >= 0 && y < page.viewportSize()!.height / 2, `the notice is at ${y}`);
  });
}

describe('old data', function () {
  this.timeout(120_000);
  const open = useBrowser();
  let node: RunningNode;
  let address: string;
  let agent: Agent;
  let link: string;
  before(async () => {
    node = await startBroker({ shards: 1, dataDir: tempDir('old') }, { routes: OPS_ROUTES });
    address = `http://127.0.0.1:${node.address.port}/`;
    const stuck = await join(node.url, { agentId: 'sleeper', warnAfter: 1000 });
    agent = await join(node.url, 'office');
    for (const one of [stuck, agent]) one.on('warning', () => {}).on('error', () => {});
    const hang = ({ signal }: Message) => new Promise((resolve) => signal.addEventListener('abort', resolve));
    await stuck.subscribe('scan.*', hang, { group: 'scan', lease: 600_000 });
    await agent.publish('scan.page', 1, { assured: true });
    await agent.work('refund', (task) => task.ask('Refund 40 euros?'));
    link = await (await agent.task({ capability: 'refund' }, '', { id: 'r-1' })).share({ answer: true });
  });
  after(async () => {
    await closeAgents();
    await node.kill();
  });

  it('is only the part that the broker cannot give, and an answer such as "not found" replaces it', async () => {
    const tab = await open(address);
    const [row, stuck] = [tab.page.getByRole('link', { name: 'refund' }), tab.page.getByText('sleeper')];
    await Promise.all([row.first().waitFor(), stuck.first().waitFor()]);
    const fail = (status: number, code: string, message: string) =>
      tab.page.route('**/v1/work', (route) => route.fulfill({ status, json: { code, message } }));
    await fail(503, 'OVERLOADED', 'It is too busy.');
    await saysOnce(tab, 'It is too busy.');
    assert.deepEqual([await isDimmed(row), await isDimmed(stuck)], [true, false]);
    await tab.picture('old-part');
    await fail(404, 'NOT_FOUND', 'It is gone.');
    await tab.sees('It is gone.', tab.page.getByRole('main'));
    await untilCount(row, 0);
    await untilCount(tab.page.getByText('keeps trying'), 0);
  });

  it('is a stream of messages that has fallen silent, while other nodes answer', async () => {
    const tab = await open(address);
    await tab.page.clock.install();
    await tab.hold(/\/v1\/tap/);
    const request = tab.page.waitForRequest(/\/v1\/tap/);
    await tab.go('Messages');
    await request;
    await tab.page.clock.fastForward(21_000);
    await tab.page.waitForResponse(/whoami/);
    await tab.page.waitForResponse(/whoami/);
    await saysOnce(tab, SILENT);
  });

  it('is all of Messages and of a link while their node is paused, and no longer', async () => {
    const [tab, shared] = await Promise.all([open(`${address}#messages`, PHONE), open(link, PHONE)]);
    const row = tab.rows('Live messages', 'news');
    await tab.tapped(row, () => agent.publish('news', 1));
    await shared.sees('Refund 40 euros?');
    const signalAll = (signal: string): void => {
      for (const { pid } of node.processes()) process.kill(pid!, signal);
    };
    signalAll('SIGSTOP');
    try {
      await Promise.all([saysOnce(tab, SILENT), saysOnce(shared, SILENT)]);
      assert.ok(await isDimmed(row));
      await untilCount(tab.page.locator('.badge', { hasText: 'live' }), 0);
      await shared.sees('No connection', shared.page.getByRole('heading'));
      await shared.button('Yes').click({ force: true });
      await tab.picture('old-messages');
      await shared.picture('old-link');
    } finally {
      signalAll('SIGCONT');
    }
    await tab.tapping();
    await shared.sees('Needs an answer');
    for (const { page } of [tab, shared]) await untilCount(page.getByRole('alert'), 0);
    assert.ok(!(await isDimmed(row)));
    assert.deepEqual(await shared.changes(), []);
  });

  // This comes last, because it ends the node.
  it('is every view, dialog and link of a killed node, and their buttons do nothing', async () => {
    const [first, agents, task, shared] = await Promise.all([
      open(address, PHONE),
      open(`${address}#agents`),
      open(`${address}#tasks?task=r-1`, PHONE),
      open(link),
    ]);
    await first.sees('Stuck agents');
    await first.sees('Counts include subtasks');
    await first.page.evaluate(() => scrollTo(0, document.body.scrollHeight));
    await agents.button(RELEASE).waitFor();
    await task.button('Cancel').click();
    await shared.sees('Refund 40 euros?');
    await node.kill();
    for (const tab of [first, agents, task, shared]) await saysOnce(tab, SILENT);
    assert.ok(await isDimmed(first.page.getByText('Stuck agents')));
    assert.ok(await isDimmed(task.dialog.getByText('subtasks')));
    assert.ok(await isDimmed(shared.page.getByText('Refund 40 euros?')));
    for (const [tab, name] of [
      [agents, RELEASE],
      [agents, 'Send a message'],
      [task, 'Cancel the task'],
      [shared, 'Yes'],
    ] as const) {
      assert.ok(await tab.button(name).isDisabled(), name);
      await tab.button(name).click({ force: true });
      assert.deepEqual(await tab.changes(), []);
    }
    await Promise.all([first.picture('old-work'), agents.picture('old-agents'), task.picture('old-dialog')]);
    for (const view of VIEWS) {
      await agents.go(view);
      await saysOnce(agents, SILENT);
    }
    await agents.picture('old-charts');
  });
});
