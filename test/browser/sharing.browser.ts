/** The page of a link, and the example of docs/guides/sharing.md. */
import assert from 'node:assert/strict';
import { EncodedPayload } from '../../lib/client/payload.js';
import { Encoding } from '../../lib/wire/frame.js';
import { closeAgents, join } from '../integration/broker/node.js';
import { ROOT, read, UserProject } from '../manual/project.js';
import { until } from '../support/until.js';
import { FAR_HOST, PHONE, type Tab, useBrowser } from './dashboard.js';

const EXAMPLE = 'docs/examples/web/share.js';

/** Ends with seven tabs in one profile, which has only six connections to a host. */
async function lastOfManyTabs(first: Tab, text: string): Promise<Tab> {
  let tab = first;
  for (let i = 0; i < 6; i++) {
    tab = await first.duplicate();
    await tab.sees(text);
  }
  return tab;
}

describe('a shared task in a browser', function () {
  this.timeout(90_000);
  const open = useBrowser();
  let project: UserProject;
  let broker: ReturnType<UserProject['type']>;
  before(async () => {
    project = new UserProject();
    broker = project.type('npx flowbus start --port 0 --json --log-level debug --shards 1 --data-dir data');
    await broker.until('address', () => broker.lines.length > 0);
    project.url = JSON.parse(broker.out).url;
  });
  after(async () => {
    await closeAgents();
    await project.remove();
  });

  it('shows text as text on a phone, takes an answer in the seventh tab, and says when the link has ended', async () => {
    const agent = await join(project.url!);
    await agent.work('review', async (task) => {
      await task.progress('Checked 3 of 3 orders');
      await task.write('Order 1042 was lost in transit.\n\nThe customer wrote: <b>Where is my parcel?</b>');
      const question = '{"action":"Refund 40 euros","account":12345678901234567890}';
      return `Refund approved: ${await task.ask(new EncodedPayload(Buffer.from(question), Encoding.json))}`;
    });
    const task = await agent.task({ capability: 'review' }, 'x');
    const tab = await open(await task.share({ answer: true }), PHONE);
    await tab.sees('<b>Where is my parcel?</b>');
    await tab.sees('12345678901234567890');
    await tab.picture('link-question');
    const readOnly = await task.share();
    const viewer = await open(readOnly);
    await viewer.sees('cannot answer');
    await viewer.lacks('Yes');
    await viewer.picture('link-read-only');
    await task.unshare(readOnly);
    const last = await lastOfManyTabs(tab, 'Refund 40 euros');
    await viewer.sees('This link is not valid');
    await last.button('Yes').click();
    await tab.sees('Refund approved: yes');
    await tab.lacks('Yes');
    for (const link of [readOnly, tab.page.url()])
      assert.ok(!(broker.out + broker.err).includes(/[0-9a-f]{32}/.exec(link)![0]), 'the log has a secret');
  });

  it('shows a question as fields with marks, and its buttons on the first screen of a phone', async () => {
    const agent = await join(project.url!);
    await agent.work('pay', async (task) => {
      await task.write('The invoice was checked line by line. '.repeat(200));
      return { approved: await task.ask({ pay: 900, iban: 'DE89\u202e0031' }) };
    });
    const tab = await open(
      await (await agent.task({ capability: 'pay' }, '')).share({ answer: true }),
      PHONE,
    );
    await tab.sees('line by line');
    await tab.button('Yes').waitFor();
    assert.deepEqual(await tab.page.locator('dt, dd').allInnerTexts(), [
      'pay',
      '900',
      'iban',
      'DE89U+202E0031',
    ]);
    const { y, height } = (await tab.button('Send').boundingBox())!;
    assert.ok(y + height < PHONE.viewport.height);
    await tab.picture('link-fields');
    await tab.page.getByLabel('Another answer').fill('{"only": 40}');
    await tab.button('Send').click();
    await tab.sees(/^only$/, tab.page.getByRole('region', { name: 'Result' }));
    await tab.page.emulateMedia({ colorScheme: 'dark' });
    await tab.picture('link-result');
  });

  it('answers once at a double click, refuses a second tab, and keeps its answer when the task asks again', async () => {
    const agent = await join(project.url!);
    await agent.work('twice', async (task) => [
      await task.ask('Send the mail?'),
      await task.ask('Delete it all?'),
    ]);
    const task = await agent.task({ capability: 'twice' }, '');
    const tab = await open(await task.share({ answer: true }));
    const stale = await tab.duplicate();
    await stale.sees('Send the mail?');
    // This tab hears its broker, but no news.
    await stale.page.route(/\/events/, (route) =>
      route.fulfill({ contentType: 'text/event-stream', body: 'retry: 500\nevent: link\ndata: {}\n\n' }),
    );
    await tab.clickTwice(tab.button('Yes'), 150, () => tab.sees('You answered: yes'));
    assert.deepEqual(await tab.changes(), ['answer']);
    await (await tab.duplicate()).sees('Delete it all?');
    await tab.page.waitForEvent('requestfinished');
    await tab.page.waitForEvent('requestfinished');
    assert.match(
      await tab.page.locator('main').innerText(),
      /^Shared task\s+Waiting\s+Send the mail\?\s+You answered: yes$/,
    );
    await stale.button('No').click();
    await stale.sees('Your answer was refused.');
    await tab.picture('link-next-question');
  });

  it('goes on when its failed task runs again', async () => {
    const agent = await join(project.url!);
    agent.on('error', () => {});
    await agent.work('print', async (task) => {
      await task.write(`Attempt ${task.attempt}.`);
      if (task.attempt === 1) throw new Error('jam');
      return 'Printed.';
    });
    const task = await agent.task({ capability: 'print' }, '', { retry: false });
    const tab = await open(await task.share());
    await tab.sees('Failed');
    await until('the look at the ended task', () => tab.requests.some((url) => /after=[1-9]/.test(url)));
    await task.retry();
    await tab.sees('Printed.');
    assert.match(
      await tab.page.locator('main').innerText(),
      /^Shared task\s+Done\s+Printed\.\s+Attempt 2\.$/,
    );
  });

  it('streams into the example on another origin, survives a reload, and takes an approval', async () => {
    assert.ok(read(EXAMPLE).split('\n').length < 80);
    const run = project.type(`node "${ROOT}/${EXAMPLE}"`);
    await until('the address', () => run.out.includes('\n'));
    const tab = await open(/http\S+/.exec(run.out)![0].replace('127.0.0.1', FAR_HOST));
    await tab.sees('Dear');
    await tab.page.reload();
    await (await lastOfManyTabs(tab, 'Dear')).button('yes').click();
    await tab.sees('Sent.');
    assert.equal(
      await tab.page.locator('#letter').innerText(),
      'Dear Ann, your parcel was lost on its way. We will refund 40 euros.',
    );
  });
});
