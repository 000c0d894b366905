import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import type { BrowserContextOptions } from 'playwright-core';
import type { Agent, Message } from '../../lib/client/index.js';
import type { LetterSummary } from '../../lib/dead-letter.js';
import type { Grant } from '../../lib/security/grant.js';
import type { ActivityPage } from '../../lib/telemetry/activity.js';
import { FIRST_SHARD } from '../../ops/programs.js';
import { OPS_ROUTES } from '../../ops/routes.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents } from '../integration/broker/node.js';
import { endAll, MAIN, Run } from '../integration/cli/run.js';
import {
  ADMIN,
  ChangingFile,
  call,
  joinWith,
  SECRET,
  startSecured,
  tokenFor,
} from '../integration/security/secured.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { eventually, FAR_HOST, PHONE, type Tab, untilCount, useBrowser } from './dashboard.js';

const MANUAL = new URL('../../../docs/guides/monitoring.md', import.meta.url);
const WORKER = fileURLToPath(new URL('../chaos/supervised-program.js', import.meta.url));
const OPERATOR: Grant = { admin: true, publish: ['**'], subscribe: ['**', '_agent.*'] };
const RELEASE = 'Give its work to others';
const ACTIONS = ['Route around', 'Reset connection', 'Restart agent', 'Scale', 'Emergency mode'];

describe('the dashboard of a cluster with tokens', function () {
  this.timeout(120_000);
  const open = useBrowser();
  const nodes: RunningNode[] = [];
  let node: RunningNode;
  let address: string;
  let root: string;

  before(async () => {
    const options = { routes: OPS_ROUTES, mesh: FIRST_SHARD };
    const config = { meshPort: 0 };
    node = await startSecured({ ...config, node: 'node-a', dataDir: tempDir('a') }, options);
    nodes.push(node);
    const join = [node.meshAddresses[0]];
    nodes.push(
      await startSecured({ ...config, node: 'node-b', shards: 1, dataDir: tempDir('b'), join }, options),
    );
    address = `http://${FAR_HOST}:${node.address.port}/`;
    root = await tokenFor('root', ADMIN);
  });
  beforeEach(() => call(node, root, 'DELETE /v1/dead-letters?all=true'));
  afterEach(closeAgents);
  after(() => Promise.all(nodes.map((one) => one.kill())));

  async function visit(view: string, grant = OPERATOR, options?: BrowserContextOptions): Promise<Tab> {
    const tab = await open(`${address}#${view}`, options);
    await tab.signIn(await tokenFor('operator', grant));
    return tab;
  }

  async function letters(): Promise<string[]> {
    const { body } = await call(node, root, 'GET /v1/dead-letters?limit=500');
    return (body.letters as LetterSummary[]).map(({ topic }) => topic).sort();
  }

  /** Makes a dead letter on each topic. Resolves with a list that gets the topics of replayed letters. */
  async function kill(topics: readonly string[], reasonOf = (topic: string) => `no stock for ${topic}`) {
    const agent = await joinWith(node, 'rejecter');
    const replayed: string[] = [];
    const seen = new Set<string>();
    const reject = (message: Message): void => {
      if (seen.has(message.topic)) replayed.push(message.topic);
      else message.nack(reasonOf(message.topic), { retry: false });
      seen.add(message.topic);
    };
    for (const team of new Set(topics.map((topic) => topic.split('.')[0])))
      await agent.subscribe(`${team}.*`, reject, { group: team });
    await Promise.all(topics.map((topic) => agent.publish(topic, `payload of ${topic}`, { assured: true })));
    await until('the letters', async () => (await letters()).length === topics.length);
    return replayed;
  }

  /** An agent that holds one task of `group` until it is released. */
  async function stuckAgent(agentId: string, group: string, options = {}, prefetch?: number): Promise<Agent> {
    const agent = await joinWith(node, agentId, undefined, { warnAfter: 2000, ...options });
    agent.on('warning', () => {});
    const hang = ({ signal }: Message) => new Promise((resolve) => signal.addEventListener('abort', resolve));
    await agent.subscribe(`${group}.*`, hang, { group, prefetch, lease: 600_000 });
    await agent.publish(`${group}.task`, 'task', { assured: true });
    return agent;
  }

  const figure = (tab: Tab, name: string) => tab.page.locator('.figures > div').filter({ hasText: name });

  const entry = (tab: Tab, text: string) => tab.page.locator('.entry').filter({ hasText: text }).first();

  /** Opens the form of an action by keyboard, fills it in, and sends it. */
  async function act(
    tab: Tab,
    name: string,
    fields: Record<string, string> = {},
    appliesTo?: string,
  ): Promise<void> {
    await tab.press(tab.button(name));
    const form = tab.page.locator('dialog form');
    if (appliesTo) await form.getByLabel('Applies to').selectOption(appliesTo);
    for (const [label, text] of Object.entries(fields))
      await form.getByRole('textbox', { name: label, exact: true }).fill(text);
    await tab.picture(`form-${name.split(' ')[0].toLowerCase()}`);
    await tab.press(tab.button(name, form));
  }

  it('shows the nodes, the backlog and the dead letters above the agents', async () => {
    await kill(['first.a', 'first.b']);
    await closeAgents();
    const writer = await joinWith(node, 'writer');
    for (let i = 0; i < 3; i++) await writer.publish('first.c', i, { assured: true });
    const tab = await visit('agents');
    await tab.sees(/^2$/, figure(tab, 'Nodes'));
    await tab.sees(/^3$/, figure(tab, 'Backlog'));
    await figure(tab, 'Dead letters').getByRole('link', { name: '2', exact: true }).click();
    await untilCount(tab.rows('Dead letters'), 2);
    await writer.subscribe('first.*', () => {}, { group: 'first' });
    await tab.go('Agents');
    await tab.sees(/^0$/, figure(tab, 'Backlog'));
  });

  it('asks for a token, keeps it for one tab, and puts it into no address', async () => {
    const tab = await open(address);
    await tab.sees('This broker needs a token.');
    await tab.signIn('wrong');
    await tab.sees('UNAUTHORIZED');
    await tab.picture('sign-in');
    await tab.signIn(root);
    await tab.sees('root on node-a');
    await tab.page.reload();
    await tab.go('Messages');
    await tab.tapping();
    assert.deepEqual(
      [tab.page.url(), ...tab.requests].filter((url) => url.includes(root) || url.includes('wrong')),
      [],
    );
    assert.deepEqual(await tab.page.context().storageState(), { cookies: [], origins: [] });

    const other = await tab.page.context().newPage();
    await other.goto(address);
    await tab.sees('This broker needs a token.', other);
    await tab.button('Sign out').click();
    await until('the end of the tap', () => tab.taps.size === 0);
    await tab.page.reload();
    await tab.sees('This broker needs a token.');
  });

  it('suggests the token of the manual, which sends to an agent and sees direct messages', async () => {
    const tab = await open(`${address}#messages`);
    const suggested = await tab.page.locator('pre').innerText();
    assert.ok(readFileSync(MANUAL, 'utf8').replaceAll('\\\n  ', '').includes(suggested));
    const secret = new ChangingFile(SECRET).path;
    const words = suggested.replaceAll("'", '').split(' ').slice(1);
    const made = new Run(words.map((word) => (word === 'secret' ? secret : word)));
    assert.equal(await made.exit(), 0, made.err);
    await tab.signIn(made.lines[0]);
    await tab.tapping();

    const got: string[] = [];
    const worker = await joinWith(node, 'w1');
    worker.on('message', (message) => void got.push(message.text()));
    await tab.button('Send a message').click();
    await tab.dialog.getByLabel('Topic').fill('_agent.w1');
    await tab.page.getByLabel('Payload').fill('"hello"');
    await tab.button('Send').click();
    await until('the message', () => got.length === 1);
    await tab.button('Close').click();

    const answerer = await joinWith(node, 'w2');
    answerer.on('message', () => 'an answer');
    for (const [topic, shown] of [
      ['_agent.w2', 'a question'],
      ['_reply.', 'no right covers replies'],
    ]) {
      await tab.page.mouse.move(0, 0);
      const rows = tab.rows('Live messages', topic);
      await tab.tapped(rows, () => worker.request('w2', 'a question'));
      await rows.first().getByRole('button').click();
      await tab.sees(shown, tab.dialog);
      await tab.button('Close').click();
    }
  });

  it("shows an agent's capabilities, metadata and busy flag", async () => {
    const agent = await joinWith(nodes[1], 'scholar', undefined, { capabilities: ['read', 'review'] });
    await agent.update({ metadata: { model: 'large' }, busy: true });
    const tab = await visit('agents');
    await tab.button('scholar').click();
    await tab.sees(/Capabilitiesread, reviewBusyyesMetadata{"model":"large"}/, tab.dialog);
  });

  it('shows no duration for a handler that has just begun', async () => {
    await joinWith(node, 'starter');
    let answer!: ActivityPage;
    await until('the agent', async () => {
      answer = (await call(node, root, 'GET /v1/activity?search=starter')).body as unknown as ActivityPage;
      return answer.agents.length === 1;
    });
    const agents = [{ ...answer.agents[0], handlers: { running: 17, longest: 0 } }];
    const tab = await open(`${address}#agents`);
    await tab.page.route('**/v1/activity*', (route) => route.fulfill({ json: { ...answer, agents } }));
    await tab.signIn(root);
    await tab.sees(/^17$/, tab.rows('Agents'));
  });

  it('keeps the focus after a release, and says what to do if the agent still hangs', async () => {
    const agent = await joinWith(node, 'deaf', undefined, { warnAfter: 2000 });
    agent.on('warning', () => {});
    await agent.subscribe('deaf.*', () => new Promise(() => {}), { group: 'deaf', lease: 600_000 });
    await agent.publish('deaf.task', 'task', { assured: true });
    const tab = await visit('agents');
    await tab.sees(/^1 job$/, tab.rows('Agents', 'deaf'));
    await tab.press(tab.button(RELEASE));
    await tab.sees('restart its process', tab.page.getByRole('article', { name: 'deaf' }));
    assert.equal(await tab.page.locator('main:focus').count(), 1);
  });

  it('names stuck agents on the first page, and counts on none of them to take over', async () => {
    await stuckAgent('first-idler', 'idle', {}, 1);
    await stuckAgent('second-idler', 'idle', {}, 1);
    const tab = await visit('');
    await tab.sees(/first-idler.*second-idler/, tab.page.getByRole('region', { name: 'Stuck agents' }));
    await tab.picture('work-stuck');
    await tab.page.getByRole('link', { name: 'See agents' }).click();
    const card = tab.page.getByRole('article', { name: 'first-idler' });
    await tab.sees('1 other consumer (1 stuck)', card);
    await tab.button(RELEASE, card).click();
    await tab.sees('Took 1 job from first-idler. No other consumer can take over yet.');
  });

  it('routes around an agent and resets it from its dialog, and undoes the first', async () => {
    const agent = await joinWith(nodes[1], 'doubtful');
    const back = new Promise((resolve) => agent.on('reconnect', resolve));
    const tab = await visit('agents');
    await tab.button('doubtful').click();
    await act(tab, 'Route around', { Why: 'It gives wrong answers.' });
    await tab.sees(/active.*It gives wrong answers/, tab.dialog);
    await tab.picture('agent-dialog');
    await tab.press(tab.button('Undo', tab.dialog));
    await untilCount(tab.button('Undo'), 0);
    await act(tab, 'Reset connection');
    await back;
    await tab.sees('Recovery of agent doubtful: done.');
    await tab.button('Close').click();
    await tab.go('Recovery');
    await tab.search('Agent id', 'doubtful');
    await eventually(async () =>
      assert.deepEqual(await tab.page.locator('.entry .badge').allTextContents(), ['done', 'undone']),
    );
    await tab.sees('by operator');
  });

  it('pauses a mailbox, and lets it go on', async () => {
    const agent = await joinWith(node, 'patient');
    const got: Message[] = [];
    await agent.subscribe('rest.*', (message) => void got.push(message), { group: 'rest' });
    const tab = await visit('mailboxes?name=group:rest:rest.*');
    await act(tab, 'Pause');
    await tab.button('Undo').waitFor();
    await agent.publish('rest.now', 'job', { assured: true });
    await tab.sees(/^waiting$/, tab.rows('Jobs of group:rest:rest.*'));
    assert.equal(got.length, 0);
    await tab.go('Mailboxes');
    await tab.sees(/^paused$/, tab.rows('Mailboxes', 'group:rest:rest.*'));
    await tab.press(tab.button('Undo'));
    await until('the job', () => got.length === 1);
  });

  it('scales, and shows emergency mode on the first page until it is undone', async () => {
    const agent = await joinWith(node, 'talker');
    await agent.subscribe('talk.*', () => {}, { group: 'talk' });
    const talk = () => agent.publish('talk.small', 1, { assured: true });
    const tab = await visit('recovery');
    await act(tab, 'Scale', { Shards: '2', Node: 'node-a' }, 'Shards');
    await tab.sees(/^active$/, entry(tab, 'at least 2 shards'));
    await act(tab, 'Emergency mode', { For: '1h', Why: 'A drill.' });
    await tab.sees(/critical.*high/, entry(tab, 'A drill.'));
    await tab.picture('record');
    await assert.rejects(talk(), /emergency/i);
    await tab.go('Agents');
    await tab.sees('emergency mode', entry(tab, 'A drill.'));
    await tab.picture('emergency');
    for (const text of ['A drill.', 'at least 2 shards'])
      await tab.press(tab.button('Undo', entry(tab, text)));
    await untilCount(tab.button('Undo'), 0);
    await talk();
  });

  it('adds a supervised worker, and restarts one', async () => {
    const tokens = `"${process.execPath}" "${MAIN}" token "$FLOWBUS_AGENT_ID" --capability relay`;
    const words = ['--capability', 'relay', '--min', '1', '--max', '2', '--token-command', tokens];
    const env = { FLOWBUS_URL: node.url, FLOWBUS_AUTH_SECRET: SECRET };
    const run = new Run(['supervise', ...words, '--', process.execPath, WORKER, 'relay'], env);
    const started = (count: number) =>
      run.until(`${count} starts`, () => run.out.split(' | ready ').length > count);
    try {
      await started(1);
      const tab = await visit('recovery');
      await act(tab, 'Scale', { Capability: 'relay', Workers: '2' });
      // The broker refuses to restart a worker until a report has named it. The second start follows such a report.
      await started(2);
      await tab.press(tab.button('Undo'));
      await untilCount(tab.button('Undo'), 0);
      await tab.go('Agents');
      await tab.rows('Agents', run.out.split(' | ')[0]).getByRole('button').click();
      await act(tab, 'Restart agent');
      await started(3);
      await tab.sees(/Recovery of agent relay\S*: done/);
    } finally {
      await endAll([run]);
    }
  });

  it('keeps the form of an action open when the broker refuses it', async () => {
    await joinWith(node, 'loner');
    const tab = await visit('recovery');
    await act(tab, 'Restart agent', { Agent: 'lonre' });
    await tab.sees('UNKNOWN_AGENT', tab.dialog);
    await tab.dialog.getByLabel('Agent').fill('loner');
    await tab.dialog.getByLabel('Agent').press('Enter');
    await tab.sees('CANNOT_ACT', tab.dialog);
  });

  it('lists the agents that fail again and again, and leads to their entries', async () => {
    const patterns = [{ agentId: 'flaky', failures: 3, since: 0, why: 'It <b>crashed</b>.' }];
    const tab = await open(`${address}#recovery`);
    const json = { mode: 'auto', entries: [], cursor: null, patterns };
    await tab.page.route('**/v1/recovery*', (route) => route.fulfill({ json }));
    await tab.signIn(root);
    await tab.sees('It <b>crashed</b>.', tab.rows('Repeated failures', 'flaky'));
    await tab.button('flaky').click();
    await until('the filter', () => tab.requests.some((url) => url.includes('recovery?agent=flaky')));
  });

  it('asks again when the token is revoked', async () => {
    const tab = await open(address);
    await tab.page.clock.install();
    await tab.signIn(await tokenFor('fired', OPERATOR));
    await tab.sees('fired on node-a');
    await call(node, root, 'POST /v1/revocations/fired');
    await tab.page.clock.runFor(5000);
    await tab.sees('TOKEN_REVOKED', tab.page.locator('form'));
  });

  it('changes nothing with admin "read", and shows only payloads that the token may subscribe to', async () => {
    await kill(['secret.letter']);
    const agent = await stuckAgent('sleeper', 'naps');
    const tab = await visit('agents', { admin: 'read', publish: ['**'], subscribe: ['open.*'] });
    await tab.sees(/^proposed$/, tab.page.getByRole('article', { name: 'sleeper' }));
    await tab.button('sleeper').first().click();
    await tab.sees('Round trip', tab.dialog);
    await tab.lacks(RELEASE, 'Send a message', 'Approve', 'Dismiss', ...ACTIONS);
    await tab.button('Close').click();
    await tab.go('Recovery');
    await tab.sees(/^proposed$/);
    await tab.lacks('Approve', 'Dismiss', ...ACTIONS);

    await tab.go('Dead letters');
    await tab.button('secret.letter').click();
    await tab.sees('The payload is hidden', tab.dialog);
    await tab.lacks('Replay all', 'Purge all', 'Replay', 'Purge');
    await tab.button('Close').click();

    await tab.go('Messages');
    await tab.tapping();
    for (const [topic, shown] of [
      ['secret.news', "such as one made with --subscribe '**'"],
      ['open.news', 'payload of open.news'],
    ]) {
      await tab.page.mouse.move(0, 0);
      const opener = tab.button(topic, tab.rows('Live messages'));
      await tab.tapped(opener, () => agent.publish(topic, `payload of ${topic}`));
      await opener.first().click();
      await tab.sees(shown, tab.dialog);
      await tab.button('Close').click();
    }
  });

  it("shows a team's admin only its topics, and a token without the admin right nothing", async () => {
    await kill(['red.letter', 'blue.letter']);
    const lead = await visit('dead-letters', { admin: ['red.**'] });
    await lead.button('Purge all').click();
    assert.equal(await lead.rows('Dead letters').count(), 1);
    await lead.button('Purge').click();
    await lead.sees('Purged 1 dead letter.');
    assert.deepEqual(await letters(), ['blue.letter']);
    await lead.go('Agents');
    await lead.sees('may not see this');

    const plain = await visit('', { publish: ['**'] });
    await plain.sees(
      'may not see this. Make one with flowbus token me --auth-secret-file secret --admin read',
    );
    assert.deepEqual(
      plain.requests.filter((url) => url !== address && !url.endsWith('/whoami')),
      [],
    );
  });

  it('searches dead letters by text, topic, mailbox and kind', async () => {
    // The letter that the text finds is older than the first page.
    const replayed = await kill(['old.letter'], () => 'The printer is on fire');
    const agent = await joinWith(node, 'other-rejecter');
    await agent.subscribe('bulk.*', (message) => message.nack('no', { retry: false }), { group: 'bulk' });
    for (let i = 0; i < 120; i++) await agent.publish(`bulk.${i}`, 'x', { assured: true });
    await until('the letters', async () => (await letters()).length === 121);

    const tab = await visit('dead-letters');
    const rows = tab.rows('Dead letters');
    await untilCount(rows, 100);
    for (const [label, text] of [
      ['Topic pattern', 'bulk.7'],
      ['Mailbox', 'group:old:old.*'],
      ['Any text', 'ON FIRE'],
    ]) {
      await tab.search(label, text);
      await untilCount(rows, 1);
      await tab.search(label, '');
      await untilCount(rows, 100);
    }
    await tab.button('Look further back').click();
    await tab.sees('1 to 100 of 121');
    await tab.press(tab.button('Next'));
    await untilCount(rows, 21);
    await tab.sees('old.letter', rows.last());
    // Sorting returns to the first page, and counts the digits of a name as a number.
    await tab.press(tab.button('Topic'));
    await tab.sees('bulk.10', rows.nth(10));
    await tab.button('Topic').click();
    await tab.sees('old.letter', rows.first());
    await tab.picture('sorted');
    await tab.page.getByLabel('Kind').selectOption('network-timeout');
    await tab.sees('No dead letter matches.');
    await tab.page.getByLabel('Kind').selectOption('poison-message');
    await tab.search('Topic pattern', 'a..b');
    await tab.sees('BAD_PATTERN');
    await tab.search('Topic pattern', '');

    await tab.search('Any text', 'printer');
    await untilCount(rows, 1);
    await tab.button('Replay all').click();
    await tab.button('Replay').click();
    await tab.sees('Replayed 1 dead letter.');
    await until('the replay', () => replayed.length === 1);
    assert.equal((await letters()).length, 120);
  });

  it('replays and purges by keyboard, and purges only after a confirmation', async () => {
    const replayed = await kill(['orders.a', 'orders.b', 'orders.c', 'bills.a']);
    const tab = await visit('agents');
    await tab.press(tab.page.getByRole('link', { name: 'Dead letters' }));
    await tab.press(tab.button('orders.a'));
    await tab.sees('payload of orders.a', tab.dialog);
    await tab.picture('dead-letter');
    await tab.page.keyboard.press('Escape');
    await untilCount(tab.button('orders.a').and(tab.page.locator(':focus')), 1);
    await tab.page.keyboard.press('Enter');
    await tab.press(tab.button('Replay'));
    await until('the replay', () => replayed.includes('orders.a'));
    await untilCount(tab.rows('Dead letters'), 3);

    await tab.press(tab.button('orders.b'));
    await tab.press(tab.button('Purge'));
    await tab.sees('gone for good');
    // The focus begins on Close, so one Enter too many purges nothing.
    await tab.page.keyboard.press('Enter');
    await untilCount(tab.dialog, 0);
    assert.deepEqual(await letters(), ['bills.a', 'orders.b', 'orders.c']);

    await tab.search('Topic pattern', 'orders.*');
    await untilCount(tab.rows('Dead letters'), 2);
    await tab.press(tab.button('Purge all'));
    await tab.sees('Purge all dead letters with topic orders.*?');
    await tab.picture('purge');
    await tab.press(tab.button('Purge'));
    await tab.sees('Purged 2 dead letters.');
    assert.deepEqual(await letters(), ['bills.a']);
  });

  it('shows the stack of a dead letter, and its numbers as they were sent', async () => {
    const agent = await joinWith(node, 'rejecter');
    const refuseId = (message: Message) => message.nack(new RangeError('no'), { retry: false });
    await agent.subscribe('ids.*', refuseId, { group: 'ids' });
    const tab = await visit('charts');
    await tab.button('Send a message').click();
    await tab.dialog.getByLabel('Topic').fill('ids.long');
    await tab.page.getByLabel('Payload').fill('{"id":12345678901234567891}');
    await tab.page.getByLabel('Assured').check();
    await tab.button('Send').click();
    await tab.sees('It is stored in 1 mailbox.');
    await tab.button('Close').click();
    await tab.go('Dead letters');
    await tab.button('ids.long').click();
    await tab.sees('"id": 12345678901234567891');
    await tab.sees('refuseId');
  });

  it('sends a message, and shows why the broker refuses one', async () => {
    const got: Message[] = [];
    await (await joinWith(node, 'reader')).subscribe('hello.*', (message) => void got.push(message));
    const tab = await visit('agents');
    await tab.press(tab.button('Send a message'));
    await tab.dialog.waitFor();
    await tab.page.keyboard.type('hello.wörld?');
    await tab.page.getByLabel('Payload').fill('{"n":');
    await tab.button('Send').click();
    await tab.sees('BAD_JSON', tab.dialog);
    await tab.page.getByLabel('Payload').fill('{"n":1}');
    await tab.page.getByLabel('Lane').selectOption('high');
    await tab.button('Send').click();
    await tab.sees('The broker accepted the message');
    await tab.picture('send');
    await until('the message', () => got.length === 1);
    const [{ topic, from, priority }] = got;
    assert.deepEqual([topic, from, priority, got[0].json()], ['hello.wörld?', 'operator', 'high', { n: 1 }]);
    await tab.page.getByLabel('Assured').check();
    await tab.button('Send').click();
    await tab.sees('NO_MAILBOX', tab.dialog);

    await tab.page.getByLabel('Assured').uncheck();
    await tab.dialog.getByLabel('Topic').fill('helo.world');
    await tab.button('Send').click();
    await tab.sees('Nobody listens on helo.world, so the message reached no one. Did you mean hello.*?');
    await tab.picture('send-typo');
  });

  it('filters live messages by topic, agent and lane', async () => {
    const [ann, bob] = await Promise.all([joinWith(node, 'ann'), joinWith(node, 'bob')]);
    const tab = await visit('messages');
    await tab.search('Topic pattern', 'news.*');
    await tab.search('Agent', 'ann');
    await tab.page.getByLabel('Lane', { exact: true }).selectOption('low');
    await tab.tapping('?pattern=news.*&agent=ann&lane=low', '?agent=ann');
    await tab.tapped(tab.rows('Live messages', 'news.wanted'), () => {
      bob.publish('news.other-agent', 1, { priority: 'low' });
      ann.publish('news.other-lane', 1);
      ann.publish('other.topic', 1, { priority: 'low' });
      ann.publish('news.wanted', 1, { priority: 'low' });
    });
    assert.equal(await tab.rows('Live messages', 'other').count(), 0);
  });

  it('follows one conversation as a timeline, across nodes', async () => {
    const [planner, writer] = await Promise.all([joinWith(node, 'planner'), joinWith(nodes[1], 'writer')]);
    writer.on('message', (message) => `a draft of ${message.text()}`);
    await until(
      'the writer',
      async () => (await planner.agents({ id: 'writer', online: true })).length === 1,
    );
    const tab = await open(`${address}#messages`);
    await tab.signIn(root);
    await tab.tapping();
    let traceparent = '';
    // Each attempt is a new conversation. It counts if the tap has both its request and its reply.
    await eventually(async () => {
      const rows = tab.rows('Live messages').filter({ hasText: /_agent\.writer|_reply\./ });
      const before = await rows.count();
      traceparent = `00-${randomBytes(16).toString('hex')}-${'cd'.repeat(8)}-01`;
      planner.publish('unrelated.before', 1);
      await planner.request('writer', 'chapter 1', { traceparent });
      await rows.nth(before + 1).waitFor({ timeout: 10_000 });
    });
    await tab.button('_agent.writer', tab.rows('Live messages')).first().click();
    await tab.picture('message');
    await tab.button('Follow this conversation').click();
    await tab.sees(/^following$/);
    const steps = tab.page.getByRole('main').getByRole('listitem');
    await tab.tapped(steps.getByText('book.done'), () => {
      planner.publish('unrelated.after', 1);
      planner.publish('book.done', { chapters: 1 }, { traceparent });
    });
    await tab.picture('conversation');
    assert.deepEqual(
      (await steps.allTextContents())
        .slice(0, 3)
        .map((text) => /[a-z]+ → .*/.exec(text.replace(/^\+\S+ m?s/, ''))?.[0]),
      [
        'planner → writer requestchapter 1',
        'writer → planner replyThe payload is hidden, because no right covers replies.',
        'planner → book.done message{"chapters":1}',
      ],
    );
  });

  it('follows a request to the reply that the topic pattern hides', async () => {
    const [planner, writer] = await Promise.all([joinWith(node, 'planner'), joinWith(node, 'writer')]);
    writer.on('message', () => 'a draft');
    const tab = await open(`${address}#messages?pattern=_agent.writer`);
    await tab.signIn(root);
    // The taps are samples, so each attempt has a new conversation.
    await eventually(async () => {
      await tab.page.reload();
      await tab.tapping('?pattern=_agent.writer', '');
      await planner.request('writer', 'chapter 1');
      await tab.button('_agent.writer', tab.rows('Live messages')).click({ timeout: 5000 });
      await tab.button('Follow this conversation').click();
      await tab.page.getByText('no right covers replies').waitFor({ timeout: 2000 });
      assert.equal(await tab.page.getByRole('main').getByRole('listitem').count(), 2);
    });
  });

  it('shows the size of a large message, and no stand-in as its payload', async () => {
    const [sender, reader] = await Promise.all([joinWith(node, 'sender'), joinWith(node, 'reader')]);
    await reader.subscribe('scans.*', () => {});
    const tab = await visit('messages');
    await tab.tapping();
    const rows = tab.rows('Live messages', '200 KiB');
    await tab.tapped(rows, () => sender.publish('scans.new', randomBytes(200 * 1024)));
    await rows.first().getByRole('button').click();
    await tab.sees('The payload of 200 KiB is large or compressed', tab.dialog);
    assert.equal(await tab.dialog.locator('pre').count(), 0);
  });

  it("labels a chart's last values with their time", async () => {
    const tab = await open(`${address}#charts`, { timezoneId: 'UTC' });
    const { body } = await call(node, root, 'GET /v1/stats/history?window=1h');
    const at = Array.from({ length: 30 }, (_, minute) => minute * 60_000);
    const early = at.map((_, minute) => (minute === 3 ? 7 : null));
    const series = Object.fromEntries(Object.keys(body.series as object).map((name) => [name, early]));
    await tab.page.route('**/v1/stats/history*', (route) => route.fulfill({ json: { ...body, at, series } }));
    await tab.signIn(root);
    await tab.sees(/Time\s*00:03\s*P50\s*7/, tab.page.getByRole('region', { name: 'Live latency' }));
  });

  it("shows users' text as text, also on a phone", async () => {
    const markup = (name: string) => `<img/src=x/onerror=${name}()></script>&amp;"'`;
    const long = markup('topic') + 'w'.repeat(150);
    await kill([`evil.${long}`], () => markup('reason'));
    const agent = await stuckAgent(markup('id'), markup('group'), { agentType: markup('type') });
    const tab = await visit('agents', OPERATOR, PHONE);
    const check = async (...texts: string[]): Promise<void> => {
      for (const text of texts) await tab.page.getByText(text).first().waitFor({ state: 'attached' });
      assert.equal(await tab.page.locator('img, main script').count(), 0);
      assert.equal(await tab.page.evaluate(() => document.documentElement.scrollWidth), PHONE.viewport.width);
    };
    await check(markup('id'), markup('type'), markup('group'));
    await tab.picture('phone-markup');
    await tab.go('Recovery');
    await entry(tab, markup('id')).waitFor();
    await act(tab, 'Scale', { Shards: '1', Why: long }, 'Shards');
    await check(`agent ${markup('id')}`, long);
    await tab.picture('phone-record');
    await tab.press(tab.button('Undo', entry(tab, long)));
    await tab.press(tab.button('Dismiss', entry(tab, markup('id'))));
    await tab.sees(/^dismissed$/, entry(tab, markup('id')));
    await tab.go('Agents');
    const card = tab.page.getByRole('article', { name: markup('id') });
    await card.getByRole('link', { name: 'Watch its messages' }).click();
    await tab.tapping(`?${new URLSearchParams({ agent: markup('id') })}`);
    const opener = tab.button(long, tab.rows('Live messages'));
    await tab.tapped(opener, () => agent.publish(long, markup('payload')));
    await opener.first().click();
    await check(long, markup('payload'));
    await tab.button('Close').click();
    await tab.go('Dead letters');
    await tab.button(`evil.${long}`).click();
    await check(`payload of evil.${long}`, markup('reason'));
    await tab.button('Close').click();
    await tab.go('Mailboxes');
    await tab.button(RELEASE).click();
    await check(`Took 1 job from ${markup('id')}.`);
    const later = { assured: true, delay: 600_000, key: markup('key'), messageId: markup('name') } as const;
    await agent.publish(`${markup('group')}.later`, markup('job'), later);
    await tab.page.getByRole('link', { name: `group:${markup('group')}` }).click();
    await check(`Jobs of group:${markup('group')}`, markup('job'));
    await tab.picture('phone-jobs');
    await tab.page.getByRole('row').filter({ hasText: 'delayed' }).getByRole('button').click();
    await check(markup('key'), markup('name'));
  });

  it('lists the jobs of a mailbox in pages, and removes one', async () => {
    const name = 'group:look:look.*';
    const agent = await joinWith(node, 'looker');
    const signals: AbortSignal[] = [];
    const hang = ({ signal }: Message) => signals.push(signal) && once(signal, 'abort');
    await agent.subscribe('look.*', hang, { group: 'look', prefetch: 1, lease: 600_000 });
    for (let i = 0; i < 60; i++)
      await agent.publish('look.at', `page ${i}.`, { assured: true, key: `doc-${i % 7}` });
    const tab = await visit('mailboxes');
    const rows = (text?: string) => tab.rows(`Jobs of ${name}`, text);
    await tab.page.getByRole('link', { name }).click();
    await untilCount(rows(), 50);
    await tab.sees('looker', rows('running'));
    await tab.sees('blocked', rows('page 7.'));
    await tab.picture('jobs');
    await tab.button('Next').click();
    await untilCount(rows(), 10);
    await tab.page.getByRole('combobox', { name: 'State' }).selectOption('running');
    await untilCount(rows(), 1);
    await rows('page 0.').getByRole('button').click();
    await tab.sees('page 0.', tab.dialog);
    await tab.picture('job');
    await tab.button('Remove').click();
    await tab.sees(/Removed job \d+, and took it from looker/);
    await until('the recall', () => signals[0].aborted);
    await untilCount(rows('page 1.'), 1);

    const reader = await visit(`mailboxes?${new URLSearchParams({ name })}`, { admin: 'read' });
    await reader.rows(`Jobs of ${name}`, 'hidden').first().getByRole('button').click();
    await reader.sees('The payload is hidden.', reader.dialog);
    await reader.lacks('Remove', 'Pause');
    await (await visit('mailboxes?name=agent:none')).sees('There is no mailbox agent:none. (NOT_FOUND)');
  });

  it('puts a mailbox whose messages have no consumer above the healthy ones', async () => {
    const [gone, present] = await Promise.all([joinWith(node, 'gone'), joinWith(node, 'present')]);
    await gone.subscribe('left.z', () => {}, { group: 'z' });
    await present.subscribe('left.a', () => {}, { group: 'a' });
    await gone.close();
    await present.publish('left.z', 1, { assured: true });
    const tab = await visit('mailboxes');
    await tab.search('Search by name', ':left.');
    await untilCount(tab.rows('Mailboxes'), 2);
    const isFirst = (name: string) => tab.sees(name, tab.rows('Mailboxes').first());
    await tab.sees('no consumer', tab.rows('Mailboxes', 'group:z:left.z'));
    await isFirst('group:z:left.z');
    // A third click on a title restores that order.
    for (const name of ['group:a:left.a', 'group:z:left.z', 'group:z:left.z']) {
      await tab.button('Consumers').click();
      await isFirst(name);
    }
    await untilCount(tab.page.locator('[aria-sort]'), 0);
  });

  it('asks for nothing while the tab is hidden, and taps only while the messages are shown', async () => {
    const tab = await open(`${address}#agents`);
    const { page, taps, requests } = tab;
    await page.clock.install();
    await tab.signIn(root);
    await tab.sees('root on node-a');
    // Headless Chromium never hides a tab.
    const hide = (value: boolean) =>
      page.evaluate((value) => {
        Object.defineProperty(document, 'hidden', { value, configurable: true });
        document.dispatchEvent(new Event('visibilitychange'));
      }, value);
    assert.equal(taps.size, 0);
    await tab.go('Messages');
    await tab.tapping();
    await hide(true);
    await until('the end of the tap', () => taps.size === 0);
    const before = requests.length;
    await page.clock.runFor(60_000);
    await page.evaluate(() => fetch('healthz').then(() => {}));
    await until('the marker', () => requests.length > before);
    assert.deepEqual(requests.slice(before), [`${address}healthz`]);

    await hide(false);
    await tab.tapping();
    await tab.button('Pause').click();
    await until('the pause', () => taps.size === 0);
    await tab.button('Resume').click();
    await tab.tapping();
    await tab.go('Nodes');
    await until('the end of the tap', () => taps.size === 0);
  });

  it('names healed damage on the page of nodes', async () => {
    const tab = await visit('');
    const row = { state: 'alive', since: Date.now(), agents: 0, roundTrip: null, replicas: 2 };
    const damage = { at: Date.now(), bytes: 512, behind: 0, lost: { count: 0, names: [] } };
    const nodes = [{ ...row, node: 'a', damage }];
    await tab.page.route('**/v1/cluster*', (route) => route.fulfill({ json: { nodes } }));
    await tab.go('Nodes');
    await tab.sees(/a found damage/);
  });

  // This comes last, because it ends the nodes.
  it('shows nodes and shards, and says when a node or the broker does not answer', async () => {
    const tab = await visit('nodes');
    await untilCount(tab.rows('Cluster', 'alive'), 2);
    await untilCount(tab.rows('node-a', 'active'), 4);
    await untilCount(tab.rows('node-b', 'active'), 1);
    await tab.picture('cluster');
    await nodes[1].kill();
    await tab.sees('No answer from node node-b');
    await tab.sees('dead', tab.rows('Cluster', 'node-b'));
    await tab.go('Agents');
    await tab.sees('No answer from node node-b', tab.page.getByRole('alert'));
    await tab.sees('1 of 2', figure(tab, 'Nodes'));
    for (const name of ['Stuck', 'Backlog', 'Dead letters']) await tab.sees(/^\d+ \+ \?$/, figure(tab, name));
    await tab.picture('dead-node');
    await node.kill();
    await tab.go('Charts');
    await tab.sees('The broker does not answer.');
  });
});
