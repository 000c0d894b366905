import assert from 'node:assert/strict';
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { fileURLToPath } from 'node:url';
import { until } from '../support/until.js';
import { eventually, PHONE, type Tab, untilCount, useBrowser, VIEWS } from './dashboard.js';

const DEMO = fileURLToPath(new URL('../../ops/demo/main.js', import.meta.url));
const RELEASE = 'Give its work to others';

/** Text that each view shows once it has the demo's data. */
const CONTENT: Readonly<Record<string, string | RegExp>> = {
  Work: 'No recent tasks',
  Agents: 'sensor-attic',
  Tasks: 'There are no tasks.',
  Messages: 'sensor.kitchen',
  Mailboxes: 'stuck consumer',
  'Dead letters': /^Page \d+ is damaged/,
  Schedules: /No schedules were found/,
  Usage: /No task has named a budget/,
  Quotas: /No quota is in use/,
  Recovery: /^proposed$/,
  Nodes: 'Shard 0',
  Charts: 'P99',
};

describe('the dashboard of `npm run demo -- --stuck 2 --stay`', function () {
  this.timeout(120_000);
  const open = useBrowser();
  let demo: ChildProcess;
  let printed = '';
  let address: string;

  before(async () => {
    demo = spawn(process.execPath, [DEMO, '--stuck', '2', '--stay'], { stdio: ['ignore', 'pipe', 'ignore'] });
    demo.stdout!.on('data', (chunk) => {
      printed += chunk;
    });
    await until('the address', () => /http:\S+\n/.test(printed));
    address = /http:\S+(?=#agents)/.exec(printed)![0];
  });
  after(async () => {
    if (demo.kill('SIGINT')) await once(demo, 'exit');
  });

  const cards = (tab: Tab) => tab.page.getByRole('article');

  async function tour(tab: Tab, look: string, check: (view: string) => Promise<void>): Promise<void> {
    await untilCount(tab.button('Approve', cards(tab)), 2);
    for (const view of VIEWS) {
      await tab.go(view);
      await tab.sees(CONTENT[view], tab.page.getByRole('region'));
      assert.deepEqual(await tab.page.getByRole('alert').allTextContents(), [], view);
      await check(view);
      await tab.picture(`${look}-${view.toLowerCase().replace(' ', '-')}`);
    }
  }

  it('shows its views in order, and loads nothing from elsewhere', async () => {
    const tab = await open(`${address}#agents`);
    await tab.sees(/^[\d.]+\/s$/, tab.rows('Agents', 'sensor-attic'));
    await tour(tab, 'light', async () => {});
    assert.deepEqual(await tab.page.getByRole('navigation').getByRole('link').allTextContents(), VIEWS);
    assert.equal(await tab.page.locator('canvas').count(), 4);
    await tab.sees(/^[\d.]*[1-9][\d.]*\/s$/, tab.page.getByRole('region', { name: 'Rate' }));
    assert.deepEqual(
      tab.requests.filter((url) => !url.startsWith(`${address}v1/`)),
      [address],
    );
    // The demo has no cluster, so the answer would be an error in the browser's console.
    assert.ok(!tab.requests.includes(`${address}v1/cluster`));
  });

  it('follows the dark setting of the system', async () => {
    const tab = await open(`${address}#agents`, { colorScheme: 'dark' });
    await untilCount(tab.button(RELEASE), 2);
    await tab.picture('dark-agents');
    const isDark = (property: string) =>
      tab.page.evaluate(
        (name) => Number(/\d+/.exec(getComputedStyle(document.body).getPropertyValue(name))) < 128,
        property,
      );
    assert.deepEqual([await isDark('background-color'), await isDark('color')], [true, false]);
    await tab.page.emulateMedia({ colorScheme: 'light' });
    assert.deepEqual([await isDark('background-color'), await isDark('color')], [false, true]);
  });

  it('fits each view on a phone', async () => {
    const tab = await open(`${address}#agents`, PHONE);
    await tour(tab, 'phone', async (view) => {
      const widths = await tab.page
        .locator('html, table')
        .evaluateAll((all) => all.map((one) => one.scrollWidth));
      assert.ok(Math.max(...widths) <= PHONE.viewport.width, `${view}: ${widths}`);
    });
  });

  // This comes last, because it frees the stuck workers.
  it('shows the stuck agents, what waits for them, and the buttons that help', async () => {
    const tab = await open(`${address}#agents`);
    await eventually(async () => {
      assert.deepEqual(await cards(tab).getByRole('heading').allTextContents(), ['worker-01', 'worker-02']);
      const [first, second, third] = await tab.rows('Agents').allTextContents();
      assert.deepEqual(
        [first, second, third].map((row) => row.includes('stuck')),
        [true, true, false],
      );
      for (const card of await cards(tab).all()) {
        assert.match(await card.innerText(), /stuck.*Waiting for it\s+3 jobs.*group:renderers:jobs\.render/s);
        const { y, height } = (await tab.button('Approve', card).boundingBox())!;
        assert.ok(y + height < tab.page.viewportSize()!.height, 'the button is on the first screen');
      }
    });

    await tab.button('Approve', cards(tab).filter({ hasText: 'worker-01' })).click();
    await until("the handler's signal", () => printed.includes('worker-01 was released'));
    await untilCount(cards(tab), 1);
    await tab.sees('Recovery of agent worker-01: done.');
    await tab.picture('light-approved');

    await tab.press(tab.page.getByRole('link', { name: 'Mailboxes' }));
    await tab.sees('stuck consumer');
    await tab.press(tab.button(RELEASE));
    await tab.sees('Took 3 jobs from worker-02.');
    await until("the handler's signal", () => printed.includes('worker-02 was released'));
    await tab.sees(/^ok$/, tab.rows('Mailboxes', 'group:renderers'));
  });
});
