import assert from 'node:assert/strict';
import type { Grant } from '../../lib/security/grant.js';
import { OPS_ROUTES } from '../../ops/routes.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { ADMIN, call, startSecured, tokenFor } from '../integration/security/secured.js';
import { tempDir } from '../support/temp-dir.js';
import { PHONE, untilCount, useBrowser } from './dashboard.js';

const MARKUP = '<img src=x> a/b?c&d';

describe("the dashboard's schedules", () => {
  const open = useBrowser();
  let node: RunningNode;
  before(async () => {
    node = await startSecured({ shards: 2, dataDir: tempDir('schedules') }, { routes: OPS_ROUTES });
    for (const [owner, name, query] of [
      ['planner', MARKUP, 'capability=report&cron=0+3+1+7+*&timeZone=Europe/Berlin'],
      ['office', MARKUP, 'capability=report&every=9000000'],
      ['poller', 'poll-inbox', 'agent=mailer&every=1000'],
    ])
      await call(
        node,
        await tokenFor(owner),
        `POST /v1/schedules/${encodeURIComponent(name)}?${query}&waitForWorker=true`,
      );
  });
  after(() => node.kill());

  async function visit(grant: Grant) {
    const tab = await open(`http://127.0.0.1:${node.address.port}/#schedules`);
    await tab.signIn(await tokenFor('operator', grant));
    return tab;
  }

  it('show runs, skips and the problem to a read-only admin, without buttons', async () => {
    const tab = await visit({ admin: 'read' });
    await tab.rows('Schedules', 'poll-inbox').getByRole('link').click();
    await tab.sees('the previous run was still open');
    const link = tab.rows('Last runs', 'poll-inbox@').getByRole('link');
    const root = await tokenFor('root', ADMIN);
    await call(node, root, 'POST /v1/revocations/poller');
    await call(node, root, `POST /v1/tasks/${await link.innerText()}/cancel`);
    await tab.sees('the broker refused the task');
    await tab.sees(/revoked/);
    await tab.lacks('Run now', 'Pause', 'Remove');
    await tab.picture('schedule-problem');
    await link.click();
    await tab.sees('Timeline');
    await tab.go('Schedules');
    await tab.sees('every 150 min');
    await tab.picture('schedules');
    await tab.page.setViewportSize(PHONE.viewport);
    await tab.picture('schedules-phone');
  });

  it('let an admin of the target pause, run and remove one, and keep its name as text', async () => {
    const tab = await visit({ admin: ['_capability.report'] });
    await untilCount(tab.rows('Schedules'), 2);
    await tab.rows('Schedules', 'planner').getByRole('link', { name: MARKUP }).click();
    await tab.button('Pause').click();
    await tab.button('Resume').click();
    await tab.sees(`Resumed ${MARKUP}.`);
    await tab.button('Run now').click();
    await tab.sees('waiting', tab.rows('Last runs', MARKUP));
    await tab.button('Run now').click();
    await tab.sees('SCHEDULE_BUSY');
    assert.equal(await tab.page.locator('img').count(), 0);
    await tab.picture('schedule');
    await tab.page.setViewportSize(PHONE.viewport);
    await tab.picture('schedule-phone');
    await tab.button('Remove').click();
    await tab.button('Remove', tab.dialog).click();
    await untilCount(tab.rows('Schedules'), 1);
    await untilCount(tab.rows('Schedules', 'office'), 1);
  });

  it('stay hidden from a token that is no admin', async () => {
    await (await visit({})).sees('may not see this');
  });
});
