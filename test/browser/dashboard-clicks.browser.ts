/** An action applies once, and to what the person saw: with double clicks, second tabs and slow answers. */
import assert from 'node:assert/strict';
import type { Agent, RunningTask } from '../../lib/client/index.js';
import { OPS_ROUTES } from '../../ops/routes.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, join, startBroker } from '../integration/broker/node.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { PHONE, type Tab, untilCount, useBrowser } from './dashboard.js';

const HOUR = 3_600_000;

describe('a click in the dashboard', function () {
  this.timeout(120_000);
  const open = useBrowser();
  let node: RunningNode;
  let address: string;
  let agent: Agent;
  before(async () => {
    node = await startBroker({ shards: 1, dataDir: tempDir('clicks') }, { routes: OPS_ROUTES });
    address = `http://127.0.0.1:${node.address.port}/`;
  });
  beforeEach(async () => {
    agent = await join(node.url, 'office');
    agent.on('error', () => {});
  });
  afterEach(closeAgents);
  after(() => node.kill());

  const post = (path: string): Promise<Response> => fetch(`${address}v1/${path}`, { method: 'POST' });
  const question = (tab: Tab, text: string): Promise<void> =>
    tab.sees(text, tab.page.getByRole('region', { name: 'Question' }));
  const type = (tab: Tab, text: string): Promise<void> => tab.page.getByLabel('Your answer').fill(text);

  async function askTwice(id: string) {
    await agent.work(id, async (task) => [
      await task.ask('Send the mail?'),
      await task.ask('Delete it all?'),
    ]);
    const task = await agent.task({ capability: id }, '', { id });
    const tab = await open(`${address}#tasks?task=${id}`);
    await question(tab, 'Send the mail?');
    return { task, tab };
  }

  for (const gap of [150, 500])
    it(`answers one question if a second click follows after ${gap} ms`, async () => {
      const { task, tab } = await askTwice(`double-${gap}`);
      await type(tab, 'yes');
      await tab.clickTwice(tab.button('Answer'), gap, () => question(tab, 'Delete it all?'));
      assert.deepEqual(await tab.changes(), ['answer']);
      await type(tab, 'no');
      await tab.button('Answer').click();
      assert.deepEqual((await task.result()).json(), ['yes', 'no']);
    });

  it('does not reach a question that an answer in another tab has just brought', async () => {
    const { task, tab } = await askTwice('tabs');
    const [second, stale] = [await tab.duplicate(), await tab.duplicate()];
    for (const one of [tab, second, stale]) await type(one, 'yes');
    await stale.hold(/\/steps/);
    const click = await second.aimAt(second.button('Answer'));
    const before = Date.now();
    await tab.button('Answer').click();
    await question(second, 'Delete it all?');
    // Even with a text in the field, the new button takes no click that was under way.
    await type(second, 'yes');
    await click(before + 300);
    // Later, it takes no empty answer.
    await type(second, '');
    await second.button('Answer').click();
    assert.deepEqual(await second.changes(), []);
    await stale.button('Answer').click();
    await stale.sees('NO_QUESTION');
    await type(second, 'no');
    await second.button('Answer').click();
    assert.deepEqual((await task.result()).json(), ['yes', 'no']);
  });

  it("shows a refusal above a subtask's dialog", async () => {
    await agent.work('clerk', (task) => task.ask('Which account?'));
    await agent.work('chief', async (task) =>
      (await task.subtask({ capability: 'clerk' }, '', { id: 'errand' })).result(),
    );
    await agent.task({ capability: 'chief' }, '', { id: 'order' });
    const tab = await open(`${address}#tasks?task=order`, PHONE);
    await tab.button('errand').click();
    await type(tab, '{');
    await tab.page.getByLabel('Format').selectOption('JSON');
    await tab.button('Answer').click();
    await tab.sees('BAD_JSON', tab.dialog);
    await tab.picture('phone-refusal');
    // Playwright clicks only what is on top.
    await tab.button('Hide').click();
  });

  it('pauses and runs a schedule once', async () => {
    await post(`schedules/report?capability=report&every=${HOUR}&waitForWorker=true&overlap=true`);
    const tab = await open(`${address}#schedules?name=report`);
    await tab.clickTwice(tab.button('Run now'), 500, () => tab.sees('Submitted a run of report.'));
    await tab.clickTwice(tab.button('Pause'), 300, () => tab.button('Resume').waitFor());
    assert.deepEqual(await tab.changes(), ['run', 'pause']);
    // Another operator resumes it while this one aims at Resume.
    const click = await tab.aimAt(tab.button('Resume'));
    const before = Date.now();
    await post('schedules/report/resume');
    await tab.button('Pause').waitFor();
    await click(before + 300);
    assert.deepEqual(await tab.changes(), ['run', 'pause']);
  });

  it('sends a message once, and hits nothing that a closed dialog has covered', async () => {
    const tab = await open(`${address}#recovery`, PHONE);
    await tab.button('Send a message').click();
    await tab.dialog.getByLabel('Topic').fill('news');
    await tab.page.getByLabel('Payload').fill('1');
    await tab.clickTwice(tab.button('Send'), 300, () => tab.sees('Nobody listens'));
    assert.deepEqual(await tab.changes(), ['news']);
    await tab.clickTwice(tab.button('Close'), 300, () =>
      // Stands for any button that the layout puts there.
      tab
        .button('Emergency mode')
        .evaluate(({ style }) => Object.assign(style, { position: 'fixed', inset: 0 })),
    );
    await tab.changes();
    assert.equal(await tab.dialog.count(), 0);
  });

  it('undoes one entry, although the next one moves into its place', async () => {
    for (const group of ['a', 'b']) {
      await agent.subscribe(`${group}.*`, () => {}, { group });
      await post(`recovery/route-around?mailbox=group:${group}:${group}.*`);
    }
    const tab = await open(`${address}#mailboxes`);
    await untilCount(tab.button('Undo'), 2);
    await tab.clickTwice(tab.button('Undo').first(), 300, () => untilCount(tab.button('Undo'), 1));
    assert.deepEqual(await tab.changes(), ['undo']);
  });

  it('skips only the wait for which its dialog was opened', async () => {
    const approve = async (task: RunningTask): Promise<unknown> => [
      await task.ask('First?', { timeout: HOUR }),
      await task.ask('Second?', { timeout: 2 * HOUR }),
    ];
    await agent.work('approve', approve, { durable: true, suspendAfter: 0 });
    const task = await agent.task({ capability: 'approve' }, '', { id: 'waits' });
    const tab = await open(`${address}#tasks?task=waits`);
    const stale = await tab.duplicate();
    for (const one of [tab, stale]) await one.button('Skip the wait').click();
    // Neither tab sees the moment between the two waits.
    const [resume] = await Promise.all([tab.hold(/\/steps/), stale.hold(/\/steps/)]);
    await task.answer('yes');
    await until('the second wait', async () => {
      const [record] = (await agent.tasks({ id: 'waits' })).tasks;
      return (record.suspended?.until ?? 0) > Date.now() + HOUR;
    });
    resume();
    await question(tab, 'Second?');
    assert.equal(await tab.dialog.count(), 0);
    await stale.button('Skip it').click();
    await stale.sees('nothing was skipped');
    await type(tab, 'no');
    await tab.button('Answer').click();
    assert.deepEqual((await task.result()).json(), ['yes', 'no']);
  });

  it('runs a task again once for one failure, also from two tabs', async () => {
    await agent.work('jam', () => Promise.reject(new Error('no paper')));
    const task = await agent.task({ capability: 'jam' }, '', { id: 'flyer', retry: false });
    const tab = await open(`${address}#tasks?task=flyer`);
    const stale = await tab.duplicate();
    await stale.button('Run again').waitFor();
    await stale.hold(/\/steps/);
    await tab.clickTwice(tab.button('Run again'), 500, () => tab.sees('attempt 2'));
    await assert.rejects(task.result());
    await stale.button('Run again').click();
    await stale.sees('flyer was already retried after this failure.');
    assert.deepEqual(await tab.changes(), ['retry']);
  });

  it('purges by the filter in the fields, also while the list still loads', async () => {
    for (const group of ['red', 'blue']) {
      await agent.subscribe(`${group}.*`, (message) => message.nack('no', { retry: false }), { group });
      await agent.publish(`${group}.letter`, 1, { assured: true });
    }
    const tab = await open(`${address}#dead-letters`);
    await untilCount(tab.rows('Dead letters'), 2);
    const resume = await tab.hold(/\/dead-letters\?/);
    await tab.search('Topic pattern', 'red.*');
    await tab.sees('Searching…');
    await tab.lacks('Purge all', 'Replay all');
    resume();
    await tab.button('Purge all').click();
    await tab.sees('Purge all dead letters with topic red.*?');
    await tab.clickTwice(tab.button('Purge'), 150);
    await tab.sees('Purged 1 dead letter.');
    assert.deepEqual(await tab.changes(), ['dead-letters']);
  });

  it('retries by the filters that a reload and Back have kept, and shows its progress', async () => {
    await agent.work('bill', (task) => (task.attempt === 1 ? Promise.reject(new Error('no')) : 'ok'));
    for (const id of ['acme-1', 'acme-2', 'other-1']) {
      const task = await agent.task({ capability: 'bill' }, '', {
        id,
        tenant: id.slice(0, -2),
        retry: false,
      });
      await assert.rejects(task.result());
    }
    const tab = await open(`${address}#tasks`);
    await tab.button('More filters').click();
    await tab.search('Tenant', 'acme');
    await tab.button('failed 2').click();
    await tab.page.reload();
    await tab.page.getByRole('link', { name: 'acme-1' }).click();
    await tab.sees('Timeline');
    await tab.page.goBack();
    await tab.button('Retry all failed').click();
    await tab.button('Retry 2 tasks').waitFor();
    const resume = await tab.hold(/bulk\/retry/);
    await tab.button('Retry 2 tasks').click();
    await tab.sees('0 of 2', tab.dialog);
    await tab.picture('bulk-progress');
    resume();
    await tab.sees('Retried 2 tasks.');
    // The link of the view leads to all tasks, in the address and on the screen.
    await tab.go('Tasks');
    await tab.sees('failed', tab.rows('Tasks', 'other-1'));
  });

  it('finds the filters of the other views again after a reload', async () => {
    const tab = await open(address);
    for (const [view, label] of [
      ['Messages', 'Topic pattern'],
      ['Dead letters', 'Any text'],
      ['Schedules', 'Exact name'],
      ['Mailboxes', 'Search by name'],
      ['Agents', 'Search by id'],
      ['Recovery', 'Agent id'],
    ]) {
      await tab.go(view);
      await tab.search(label, 'a?b&c');
      await tab.page.reload();
      assert.equal(await tab.page.getByRole('searchbox', { name: label }).inputValue(), 'a?b&c', view);
    }
  });
});
