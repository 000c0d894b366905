import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import type { BrowserContextOptions, Locator } from 'playwright-core';
import type { Agent, RunningTask } from '../../lib/client/index.js';
import { EncodedPayload } from '../../lib/client/payload.js';
import type { Grant } from '../../lib/security/grant.js';
import { Encoding } from '../../lib/wire/frame.js';
import { FIRST_SHARD } from '../../ops/programs.js';
import { OPS_ROUTES } from '../../ops/routes.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, startBroker } from '../integration/broker/node.js';
import { call, joinWith, jsonWith, startSecured, tokenFor } from '../integration/security/secured.js';
import { begin, succeed } from '../integration/tasks/raw-callers.js';
import { FORMATS } from '../support/model-answers.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { eventually, FAR_HOST, PHONE, type Tab, untilCount, useBrowser } from './dashboard.js';

const OPERATOR: Grant = { admin: true, subscribe: ['_agent.*', '_capability.*'] };

const REPLY = 'Your parcel <b>left</b> on Monday.\n\nIt should arrive tomorrow.';
const SECRETS = /support desk|my parcel|on Monday|A-1042|carrier is down|chatcmpl/;

/** Calls a model, two tools and the model again. With the input `large`, a message and an answer travel as payloads. */
async function support(task: RunningTask): Promise<void> {
  const noise = task.text() === 'large' ? randomBytes(150_000).toString('base64') : '';
  const messages: object[] = [
    { role: 'system', content: `You work at the support desk of Acme. Be brief.${noise}` },
    { role: 'user', content: 'Where is my parcel? <img src=x>' },
  ];
  const chat = async (text: string | null): Promise<void> => {
    const turn = {
      model: 'mini',
      tool: 'findOrder',
      calls: [{ order: 'A-1042' }],
      text,
      includesUsage: true,
    };
    const fetch = async () => Response.json(FORMATS['/chat/completions'](turn).whole);
    const response = await task.fetchWith({ fetch, keepPrompts: task.text() !== 'forget' })(
      'http://127.0.0.1/v1/chat/completions',
      { method: 'POST', body: JSON.stringify({ model: 'mini', messages }) },
    );
    messages.push((await response.json()).choices[0].message);
  };
  await chat(null);
  messages.push({
    role: 'tool',
    content: await task.tool('findOrder', { order: 'A-1042' }, () => 'shipped'),
  });
  const track = (): never => {
    throw new RangeError('The carrier is down.');
  };
  await task.tool('track', {}, track).catch(() => {});
  await chat(REPLY + noise);
}

describe("the dashboard's tasks", function () {
  this.timeout(120_000);
  const open = useBrowser();
  const nodes: RunningNode[] = [];
  let node: RunningNode;
  let planner: Agent;
  let worker: Agent;

  before(async () => {
    const options = { routes: OPS_ROUTES, mesh: FIRST_SHARD };
    node = await startSecured({ meshPort: 0, node: 'node-a', dataDir: tempDir('a') }, options);
    nodes.push(node);
    const second = {
      meshPort: 0,
      node: 'node-b',
      shards: 1,
      dataDir: tempDir('b'),
      join: node.meshAddresses,
    };
    nodes.push(await startSecured(second, options));
  });
  beforeEach(async () => {
    [planner, worker] = await Promise.all([joinWith(node, 'planner'), joinWith(node, 'worker')]);
    worker.on('error', () => {});
  });
  afterEach(closeAgents);
  after(() => Promise.all(nodes.map((one) => one.kill())));

  async function visit(view: string, grant = OPERATOR, options?: BrowserContextOptions): Promise<Tab> {
    const tab = await open(`http://${FAR_HOST}:${node.address.port}/#${view}`, options);
    await tab.signIn(await tokenFor('operator', grant));
    return tab;
  }

  const viewOf = (task: string): string => `tasks?${new URLSearchParams({ task })}`;
  const panel = (tab: Tab, name: string): Locator => tab.page.getByRole('region', { name, exact: true });
  const link = (tab: Tab, name: string): Locator => tab.page.getByRole('link', { name, exact: true }).first();
  const marks = (tab: Tab): Promise<string[]> => panel(tab, 'Timeline').locator('.badge').allTextContents();

  it('are listed by state, worker and age, in pages', async () => {
    await worker.work('sort', (task) =>
      task.id === 'sort-3' ? Promise.reject(new Error('no paper')) : 'ok',
    );
    for (let i = 0; i < 60; i++) {
      const task = await planner.task({ capability: 'sort' }, i, { id: `sort-${i}` });
      await task.result().catch(() => {});
    }
    await planner.task({ capability: 'nobody' }, '', { id: 'lonely', waitForWorker: true });
    const tab = await visit('tasks');
    await untilCount(tab.rows('Tasks'), 50);
    for (const name of ['all 61', 'waiting 1', 'done 59', 'failed 1']) await tab.button(name).waitFor();
    assert.match(await tab.rows('Tasks').first().innerText(), /^lonely\s+waiting.*\d s/s);
    await tab.picture('tasks');
    await tab.button('Next').click();
    await untilCount(tab.rows('Tasks'), 11);
    await tab.press(tab.button('failed 1'));
    await untilCount(tab.rows('Tasks'), 1);
    await tab.sees('no paper', tab.rows('Tasks', 'sort-3'));
    await tab.button('all 61').click();
    await untilCount(tab.rows('Tasks'), 50);
    await tab.search('Worker', 'worker');
    await tab.button('all 60').waitFor();
    await tab.search('Capability', 'nobody');
    await tab.sees('No task matches.');
  });

  it('show a large payload by its size', async () => {
    await planner.task({ capability: 'scan' }, 'x'.repeat(200 * 1024), { id: 'scan-1', waitForWorker: true });
    const tab = await visit(viewOf('scan-1'));
    await tab.sees('A large payload of 200 KiB.', panel(tab, 'Input'));
    await worker.work('scan', () => new Uint8Array(2 * 1024 * 1024));
    await tab.sees('A large payload of 2.00 MiB.', panel(tab, 'Result'));
  });

  it('show their text as it grows, take an answer, and end with their result', async () => {
    await worker.work('review', async (task) => {
      task.progress({ file: 'a.ts' });
      task.write('The change is small. ');
      const { strict } = await task.ask<{ strict: string }>('Strict mode?');
      task.write(`Strict is ${strict}.`);
      return { verdict: await task.ask('Approve?') };
    });
    const task = await planner.task({ capability: 'review' }, { change: 17 }, { id: 'review-17' });
    const tab = await visit('tasks');
    await link(tab, 'review-17').click();
    await tab.sees('Strict mode?', panel(tab, 'Question'));
    await tab.sees('"change": 17', panel(tab, 'Input'));
    await tab.sees('{"file":"a.ts"}', panel(tab, 'Timeline'));
    await tab.picture('task-asking');
    await tab.page.getByLabel('Your answer').fill('{"strict":"on"}');
    await tab.page.getByLabel('Format').selectOption('JSON');
    await tab.button('Answer').click();
    await tab.sees('The change is small. Strict is on.', panel(tab, 'Text'));
    await tab.sees('Approve?', panel(tab, 'Question'));
    await tab.page.getByLabel('Your answer').pressSequentially('yes');
    await tab.button('Answer').click();
    assert.deepEqual((await task.result()).json(), { verdict: 'yes' });
    await tab.page.reload();
    await tab.sees('"verdict": "yes"', panel(tab, 'Result'));
    const steps = 'asked, attempt 1, progress, question, answer, question, answer, done';
    assert.equal((await marks(tab)).join(', '), steps);
    assert.equal(await panel(tab, 'Question').or(tab.button('Cancel')).count(), 0);
  });

  it('mark their attempts, show the stack of a failure, and run again', async () => {
    await worker.work('print', function jam(task) {
      task.write(`Page ${task.attempt}.`);
      if (task.attempt < 3) throw new Error(`jam ${task.attempt}`);
      return 'printed';
    });
    const retry = { maxAttempts: 2, base: 1, cap: 1 };
    const { address } = await planner.task({ capability: 'print' }, '', { id: 'flyer', retry });
    const tab = await visit(viewOf(address));
    await tab.sees(/jam 2.*at .*jam/s, panel(tab, 'Failure').locator('pre'));
    await tab.sees(/jam 1.*at .*jam/s, panel(tab, 'Timeline').locator('pre'));
    await tab.sees(/^Page 2\.$/, panel(tab, 'Text'));
    await tab.picture('task-failed');
    await tab.button('Run again').click();
    await tab.sees('printed', panel(tab, 'Result'));
    await tab.sees(/^Page 3\.$/, panel(tab, 'Text'));
    const steps = 'asked, attempt 1, text, interrupted, attempt 2, text, retry, attempt 3, done';
    assert.equal((await marks(tab)).join(', '), steps);
  });

  it('run again from an event, after naming what that repeats', async () => {
    let runs = 0;
    const mail = async (task: RunningTask): Promise<string> => {
      const draft = await task.step('draft', () => `draft ${++runs}`);
      return `${draft}, ${await task.tool('send_mail', {}, () => `mail ${++runs}`)}`;
    };
    await worker.work('mail', mail, { durable: true });
    const task = await planner.task({ capability: 'mail' }, '', { id: 'letter' });
    const tab = await visit(viewOf(task.address));
    await tab.sees('draft 1, mail 2', panel(tab, 'Result'));
    await tab.button('Run again from here').last().click();
    await tab.sees('the tool send_mail');
    await tab.picture('task-fork-dialog');
    await tab.button('Fork the task').click();
    await tab.sees('draft 1, mail 3', panel(tab, 'Result'));
    await tab.sees(/Fork of\s*letter/);
    await tab.picture('task-fork');
  });

  it('shows usage by model, and raises a spent budget', async () => {
    await worker.work('ponder', async (task) => {
      await task.addUsage({ model: 'large', input: task.attempt === 1 ? 100 : 0, output: 20 });
      await task.checkBudget();
      return 'pondered';
    });
    const { address } = await planner.task({ capability: 'ponder' }, '', { budget: { tokens: 100 } });
    const tab = await visit(viewOf(address));
    await tab.sees(/Model large\s*120 tokens in 1 call.*120 of 100 tokens/s);
    await tab.button('Run again with twice the budget').click();
    await tab.sees('pondered', panel(tab, 'Result'));
  });

  it('show their checkpoints, and what they wait for while suspended', async () => {
    const publish = async (task: RunningTask): Promise<void> => {
      await task.step('draft', () => 'A short post.');
      await task.ask('Publish it?');
      await task.sleep('embargo', 3_600_000);
    };
    await worker.work('publish', publish, { durable: true, suspendAfter: 0 });
    const task = await planner.task({ capability: 'publish' }, '', { id: 'post' });
    const tab = await visit(viewOf(task.address));
    await tab.sees(/draft.*\d+ ms.*A short post\./s, panel(tab, 'Timeline'));
    await tab.sees('an answer', panel(tab, 'Task post'));
    await tab.page.getByLabel('Your answer').fill('yes');
    await tab.button('Answer').click();
    await tab.sees('the end of a sleep, in', panel(tab, 'Task post'));
    await tab.sees('the sleep embargo', panel(tab, 'Timeline'));
    await tab.picture('task-suspended');
    const reader = await visit(viewOf(task.address), { admin: 'read' });
    await reader.sees('the end of a sleep, in');
    await reader.lacks('Skip the wait');
    await tab.button('Skip the wait').click();
    await tab.button('Skip it').click();
    await task.result();
    await tab.sees('embargo, ended early by an admin', panel(tab, 'Timeline'));
    await tab.sees('ended early by an admin', tab.rows('Run', 'sleep embargo'));
    assert.equal(await tab.rows('Run', 'embargo').count(), 1);
    await tab.lacks('Skip the wait');
    await tab.picture('task-woken');
  });

  it('show an approval: its fields, the counts of its fan-out, its timeout and its time of work', async () => {
    const body =
      'Dear customer,\n\nWe charged you twice in March, and are sorry. The second payment will be back in your account within five working days. You need not do anything.\n\nKind regards,\nAcme Billing';
    const refund = async (task: RunningTask): Promise<unknown> => {
      const check = async (_: unknown, i: number) =>
        (await task.subtask({ capability: 'invoice' }, i, { id: `invoice-${i}` })).result();
      await Promise.allSettled(Array.from({ length: 200 }, check));
      const question = {
        action: 'Send 198 refunds?',
        total: 4851.5,
        mail: { cc: ['billing@acme.test', 'audit@acme.test'], body },
      };
      return task.ask(question, { timeout: 86_400_000 });
    };
    await worker.work(
      'invoice',
      ({ id }) => (/-(3|150)$/.test(id) ? Promise.reject(new Error('The card has expired.')) : 'ok'),
      { concurrency: 50 },
    );
    await worker.work('refund', refund, { durable: true, suspendAfter: 0 });
    const task = await planner.task({ capability: 'refund' }, '', { id: 'refunds' });
    // From the question on, the time of work stands still, so two views must agree on it.
    for await (const { kind } of task) if (kind === 'question') break;
    const tab = await visit(viewOf(task.address));
    await tab.sees('If you skip, the question times out unanswered.', panel(tab, 'Task refunds'));
    for (const place of [panel(tab, 'Question'), panel(tab, 'Timeline')]) {
      assert.deepEqual(await place.locator('dt').allInnerTexts(), [
        'action',
        'total',
        'mail',
        'cc',
        '1.',
        '2.',
        'body',
      ]);
      assert.equal(await place.locator('dd dd').last().innerText(), body);
    }
    await tab.sees(/^Subtasks: 198 done, 2 failed$/, panel(tab, 'Run').locator('.loaded > :first-child'));
    const worked = await tab.rows('Run', 'refunds').getByRole('cell').nth(3).innerText();
    await tab.picture('approval');
    await tab.go('Tasks');
    const atWork = tab.rows('Tasks', 'refunds').getByRole('cell').nth(-2).filter({ hasText: /\d/ });
    assert.equal(await atWork.innerText(), worked);
  });

  it('hide and change nothing in a question, or say that they cannot show it', async () => {
    const odd = String.raw`{"pay":1,"pay":12345678901234567890,"2":1e400,"__proto__":["1","",{},null],"<img>\u200b":"<img>\u202e\u0000\r\\n\ud800"}`;
    const deep = `${'['.repeat(400)}"\\u202E"${']'.repeat(400)}`;
    const wide = JSON.stringify(Array.from({ length: 6000 }, (_, i) => i));
    const long = randomBytes(100_000).toString('base64').replaceAll('+', ' ').trim();
    const whole = 'It is too large or too deep for fields. This is all of its JSON.\n\n';
    const cases = [
      [
        odd,
        String.raw`pay 1 pay 12345678901234567890 "2" 1e400 __proto__ 1. "1" 2. "" 3. {} 4. null <img>U+200B <img>U+202EU+0000U+000D\nU+D800`.replaceAll(
          ' ',
          '\n',
        ),
      ],
      [deep, whole + deep],
      [wide, whole + wide],
      [JSON.stringify({ long }), `long\n${long}`],
    ];
    await worker.work('odd', async (task) => {
      for (const [json] of cases) await task.ask(new EncodedPayload(Buffer.from(json), Encoding.json));
      await task.ask('x'.repeat(2 * 1024 * 1024));
    });
    const task = await planner.task({ capability: 'odd' }, '');
    const tab = await visit(viewOf(task.address), OPERATOR, PHONE);
    for (const [i, [, shown]] of cases.entries()) {
      await untilCount(panel(tab, 'Timeline').locator('.badge', { hasText: 'question' }), i + 1);
      assert.equal(await panel(tab, 'Question').locator('.question').innerText(), shown);
      assert.equal(await tab.page.evaluate(() => document.documentElement.scrollWidth), PHONE.viewport.width);
      await tab.picture(`phone-odd-question-${i}`);
      await tab.page.getByLabel('Your answer').fill('yes');
      await tab.button('Answer').click();
    }
    await tab.sees('2.00 MiB. The dashboard cannot show it.', panel(tab, 'Question'));
    await tab.button('Show this long question').first().click();
    assert.equal(await tab.dialog.locator('code').innerText(), wide);
  });

  it("show a model's answers and prompts, their tools by name, and the stack of a step that threw", async () => {
    await worker.work('desk', support, { durable: true });
    const options = { id: 'ticket-7', tenant: 'umbrella', labels: { plan: 'pro' } };
    await (await planner.task({ capability: 'desk' }, '', options)).result();
    const tab = await visit('tasks');
    await tab.sees('umbrella', tab.rows('Tasks', 'ticket-7'));
    assert.match(
      await tab.rows('Tasks', 'ticket-7').innerText(),
      /desk\s+planner\s+umbrella\s+plan=pro\s+240\s/,
    );
    assert.ok((await tab.page.getByRole('banner').boundingBox())!.height < 60, 'the header has one line');
    await tab.picture('tasks-tenant');
    await tab.page.setViewportSize({ width: 390, height: 844 });
    assert.ok(
      (await tab.rows('Tasks').first().boundingBox())!.y < 400,
      'the first task is in the upper half',
    );
    await tab.picture('phone-list');
    await link(tab, 'ticket-7').click();
    await tab.page.getByRole('heading', { name: 'ticket-7 done' }).waitFor();
    await until('the title', async () => (await tab.page.title()).startsWith('ticket-7 · '));
    await tab.button('tool findOrder').waitFor();
    await tab.picture('phone-desk');
    await tab.page.setViewportSize({ width: 1280, height: 900 });
    await tab.sees(/RangeError: The carrier is down\.\s+at .*track/, panel(tab, 'Timeline').locator('pre'));
    await tab.picture('desk');
    await tab.button('tool track').click();
    await tab.sees(/at .*track/, tab.dialog);
    await tab.button('Close').click();
    await tab.button('model call mini').first().click();
    await tab.sees(/tool call findOrder\s*\{"order":"A-1042"\}/, panel(tab, 'Answer'));
    await tab.button('Close').click();
    await panel(tab, 'Timeline').getByRole('button').filter({ hasNotText: 'Run again' }).last().click();
    await tab.sees('Your parcel <b>left</b> on Monday.', panel(tab, 'Answer'));
    await tab.sees('shipped', panel(tab, 'Prompt'));
    assert.deepEqual(await panel(tab, 'Prompt').getByRole('listitem').allTextContents(), [
      'systemYou work at the support desk of Acme. Be brief.',
      'userWhere is my parcel? <img src=x>',
      'assistanttool call findOrder{"order":"A-1042"}',
      'toolshipped',
    ]);
    await tab.picture('model-call');
    await tab.page.emulateMedia({ colorScheme: 'dark' });
    await tab.page.setViewportSize({ width: 390, height: 844 });
    await tab.picture('phone-dark-model-call');
  });

  it('load large answers and prompts, and say why others cannot be shown', async () => {
    const sealed = await joinWith(node, 'sealed', undefined, { encryptionKey: randomBytes(32) });
    await worker.work('desk', support, { durable: true });
    await sealed.work('sealed-desk', support, { durable: true });
    const cases = [
      [planner, 'desk', 'large', /on Monday.*more characters/s, /support desk.*more characters/],
      [planner, 'desk', 'forget', /on Monday/, /keepPrompts: true/],
      [sealed, 'sealed-desk', '', /It is encrypted/, /It is encrypted/],
    ] as const;
    const tab = await visit('work');
    for (const [asker, capability, input, answer, prompt] of cases) {
      const task = await asker.task({ capability }, input);
      await task.result();
      await tab.page.evaluate((hash) => location.assign(`#${hash}`), viewOf(task.address));
      await panel(tab, `Task ${task.id}`).waitFor();
      await tab.button('model call mini').last().click();
      await tab.sees(answer, panel(tab, 'Answer'));
      await tab.sees(prompt, panel(tab, 'Prompt'));
    }
  });

  it('keep answers, prompts and stacks from links, askers and admins without the right to payloads', async () => {
    await worker.work('desk', support, { durable: true });
    const asker = await joinWith(node, 'customer', { send: { capabilities: ['desk'] } });
    const task = await asker.task({ capability: 'desk' }, '');
    const shared = await task.share();
    await task.result();
    const valuesFor = async (name: string, grant: Grant) => {
      const path = `/v1/tasks/${encodeURIComponent(task.address)}/steps?only=checkpoint`;
      const { body } = await call(node, await tokenFor(name, grant), `GET ${path}`);
      return (body.steps as { kind: string; data: unknown }[]).filter(
        ({ kind, data }) => kind === 'checkpoint' && data !== '',
      );
    };
    assert.match(JSON.stringify(await valuesFor('operator', OPERATOR)), SECRETS);
    assert.deepEqual(await valuesFor('customer', { send: { capabilities: ['desk'] } }), []);
    assert.deepEqual(await valuesFor('operator', { admin: true }), []);
    const events = await (await fetch(`${shared}/events`)).text();
    assert.match(events, /done/);
    assert.doesNotMatch(events, /checkpoint|"data":(?!"")/);
    const [tab, visitor] = await Promise.all([visit(viewOf(task.address), { admin: true }), open(shared)]);
    await tab.button('model call mini').last().click();
    await tab.sees('The payload is hidden.', tab.dialog);
    await visitor.sees(/done|finished/i);
    for (const text of [events, await tab.page.content(), await visitor.page.content()])
      assert.doesNotMatch(text, SECRETS);
  });

  it('link parent and children, and are cancelled after a confirmation', async () => {
    await worker.work('part', (task) => (task.id === 'part-0' ? 'ok' : once(task.signal, 'abort')));
    await worker.work('whole', async (task) => {
      for (let i = 0; i < 22; i++) await task.subtask({ capability: 'part' }, i, { id: `part-${i}` });
      await once(task.signal, 'abort');
    });
    const task = await planner.task({ capability: 'whole' }, '', { id: 'book' });
    const tab = await visit(viewOf(task.address));
    await tab.sees('done', tab.rows('Run', 'part-0'));
    await tab.picture('task-children');
    await tab.sees('waiting', tab.rows('Run', 'part-21'));
    await tab.button('part-21').click();
    await link(tab, 'part-21').click();
    await tab.sees('book working', panel(tab, 'Details'));
    await link(tab, 'book').click();
    await tab.button('Cancel', panel(tab, 'Task book')).click();
    await tab.button('Cancel the task').click();
    await tab.sees('Cancelled book.');
    await assert.rejects(task.result(), { code: 'TASK_CANCELLED' });
    await untilCount(tab.rows('Run', 'cancelled'), 22);
  });

  it('show a run as one picture, in which the slow subtask stands out', async () => {
    const release = new AbortController();
    await worker.work('quote', () => 'quoted');
    await worker.work(
      'read',
      async (task) => {
        await task.step('fetch', async () => {
          if (task.id === 'page-17') await once(release.signal, 'abort');
        });
        await task.addUsage({ model: 'large', input: 900, output: 100 });
        if (task.id === 'page-17')
          await (await task.subtask({ capability: 'quote' }, '', { id: 'deep' })).result();
        return `summary of ${task.id}`;
      },
      { durable: true, concurrency: 5 },
    );
    await worker.work('research', async (task) => {
      const pages = Array.from({ length: 30 }, (_, i) =>
        task.subtask({ capability: 'read' }, `url ${i}`, { id: `page-${i}` }),
      );
      for (const page of pages) await (await page).result();
      return task.ask('Publish?');
    });
    const task = await planner.task({ capability: 'research' }, '', { id: 'report' });
    const tab = await visit(viewOf(task.address));
    await untilCount(tab.rows('Run', 'done'), 29);
    await tab.sees(/Slowest: page-17 worked [\d.]+ s/);
    release.abort();
    for (const name of ['deep', 'checkpoint fetch', 'model call large', 'question'])
      await tab.button(name).waitFor();
    await task.answer('yes');
    await tab.sees('done', tab.rows('Run', 'report'));
    assert.ok((await tab.page.evaluate(() => document.documentElement.scrollHeight)) < 2000);
    await tab.picture('run');
    await tab.button('page-3').click();
    for (const text of ['url 3', 'summary of page-3']) await tab.sees(text, tab.dialog);
    await tab.picture('run-click');
    await tab.button('Close').click();
    await tab.page.setViewportSize(PHONE.viewport);
    await tab.picture('phone-run');
  });

  it('hide subtasks in the list, and are cancelled in bulk as counted', async () => {
    await worker.work('batch', async (task) =>
      (await task.subtask({ capability: 'idle' }, '', { waitForWorker: true })).result(),
    );
    const submit = (tenant: string) =>
      planner.task({ capability: 'idle' }, '', { tenant, waitForWorker: true });
    await Promise.all([
      submit('acme'),
      submit('other'),
      planner.task({ capability: 'batch' }, '', { tenant: 'acme' }),
    ]);
    const tab = await visit('tasks?tenant=acme');
    await tab.sees('The counts include 1 subtask.');
    await tab.button('all 3').waitFor();
    assert.equal(await tab.rows('Tasks').count(), 2);
    await tab.page.getByLabel('Subtasks').check();
    await untilCount(tab.rows('Tasks'), 3);
    await tab.button('Cancel all that match').click();
    await tab.sees('3 tasks match.');
    await tab.picture('bulk');
    await submit('acme');
    await tab.button('Cancel 3 tasks').click();
    for (const name of ['cancelled 3', 'waiting 1']) await tab.button(name).waitFor();
  });

  it('hide their payloads from an admin who may only read, and cannot be changed by it', async () => {
    await worker.work('vault', async (task) => {
      task.write('secret text');
      task.progress('secret progress');
      throw new Error(await task.ask('secret question'));
    });
    const task = await planner.task({ capability: 'vault' }, 'secret input', { id: 'locked' });
    const tab = await visit(viewOf(task.address), { admin: 'read' });
    await tab.sees("such as one made with --subscribe '_capability.*'");
    await panel(tab, 'Question').waitFor();
    await tab.lacks('Answer', 'Cancel');
    await task.answer('secret answer');
    await tab.sees('failed', panel(tab, 'Timeline'));
    await tab.lacks('Run again');
    assert.doesNotMatch(await tab.page.locator('main').innerText(), /secret/);
    await tab.picture('task-hidden');
    await (await visit(viewOf(task.address), { admin: ['red.**'] })).sees('(UNKNOWN_TASK)');
  });

  it("show users' text as text, also on a phone", async () => {
    const markup = (name: string) => `<img/src=x/onerror=${name}()></script>&amp;"'?#${'w'.repeat(60)}`;
    await worker.work('evil', async (task) => {
      task.write(markup('text'));
      await task.subtask({ capability: 'evil' }, '', { id: markup('child'), delay: 600_000 });
      throw new Error(await task.ask(markup('question')));
    });
    const task = await planner.task({ capability: 'evil' }, markup('input'), { id: markup('id') });
    const tab = await visit('tasks', OPERATOR, PHONE);
    const check = async (...names: string[]): Promise<void> => {
      for (const name of names) await tab.sees(markup(name));
      assert.equal(await tab.page.locator('img, main script').count(), 0);
      assert.equal(await tab.page.evaluate(() => document.documentElement.scrollWidth), PHONE.viewport.width);
    };
    await tab.page.getByLabel('Subtasks').check();
    await check('id', 'child');
    await tab.picture('phone-tasks');
    await link(tab, markup('id')).click({ position: { x: 5, y: 5 } });
    await check('text', 'child', 'question', 'input');
    await tab.picture('phone-task');
    await task.answer(markup('error'));
    await tab.sees(markup('error'), panel(tab, 'Failure'));
    await check();
  });

  it('keep the page small with 30,000 steps', async () => {
    const writer = await jsonWith(node, 'writer');
    await writer.ask({ op: 'subscribe', mailbox: true }, 'consuming');
    const { address } = await planner.task('writer', '');
    const step = await begin(writer, address);
    for (let n = 0; n < 30_000; n++) {
      const next = { ...step, kind: n % 2 ? 'text' : 'progress', data: `word ${n} ` };
      if (n % 100 === 99) await succeed(writer, next);
      else writer.send(next);
    }
    const tab = await visit(viewOf(address));
    await eventually(() => tab.sees('word 29997 word 29999', panel(tab, 'Text')));
    await tab.sees('word 29998', panel(tab, 'Timeline'));
    await tab.sees('The timeline leaves out 14,980 earlier events.');
    await tab.sees('These are the last 100,000 characters.');
    assert.deepEqual((await marks(tab)).slice(0, 3), ['asked', 'attempt 1', 'progress']);
    assert.ok((await tab.page.locator('main *').count()) < 500);
    await tab.picture('task-long');
    await writer.leave();
  });

  it("are named on a stuck agent's card and among a mailbox's jobs", async () => {
    const sleeper = await joinWith(node, 'sleeper', undefined, { warnAfter: 2000 });
    sleeper.on('warning', () => {});
    await sleeper.work('nap', (task) => once(task.signal, 'abort'));
    await planner.task({ capability: 'nap' }, '', { id: 'siesta' });
    const waking = new AbortController();
    await sleeper.subscribe('alarm', () => once(waking.signal, 'abort'));
    await planner.publish('alarm', '');
    const tab = await visit('agents');
    const named = tab.page.getByRole('article', { name: 'sleeper' }).getByRole('link', { name: 'siesta' });
    await named.waitFor();
    await tab.picture('stuck-task');
    await named.click();
    waking.abort();
    await link(tab, 'capability:nap').click();
    await tab.rows('Jobs of capability:nap', 'running').getByRole('link', { name: 'siesta' }).click();
    await tab.sees('working', panel(tab, 'Task siesta'));
  });

  it('say that they need a data directory', async () => {
    const bare = await startBroker({ shards: 1 }, { routes: OPS_ROUTES });
    nodes.push(bare);
    const tab = await open(`http://127.0.0.1:${bare.address.port}/#tasks`);
    await tab.sees('Tasks need a data directory');
  });

  // This comes last, because it ends a node.
  it('say when a node does not answer', async () => {
    const tab = await visit('tasks');
    await nodes[1].kill();
    await tab.sees('No answer from node node-b');
    await tab.page.getByRole('button', { name: /^all \d+ \+ \?$/ }).waitFor();
  });
});
