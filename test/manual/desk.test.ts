/** Runs the support desk of docs/guides/chat.md with two web servers, a killed worker and a skipped day. */
import assert from 'node:assert/strict';
import { cpSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { type Agent, connect, type TaskRecord } from '../../lib/client/index.js';
import { startBroker, type TestBroker } from '../../ops/testing/index.js';
import type { Run } from '../integration/cli/run.js';
import { until } from '../support/until.js';
import { ROOT, UserProject } from './project.js';

const TSC_FLAGS =
  '--noEmit --allowImportingTsExtensions --strict --skipLibCheck --module nodenext --types node';

describe('the support desk', function () {
  this.timeout(90_000);
  const workers: Run[] = [];
  let project: UserProject;
  let broker: TestBroker;
  let owner: Agent;
  let model: Run;
  let servers: string[];

  async function start(file: string, variables = {}): Promise<Run> {
    const run = project.type(`node ${file}`, { PORT: '0', ...variables });
    await run.until('its first line', () => run.lines.length > 0);
    return run;
  }

  const urlOf = ({ out }: Run): string => /http:[^\s#]+/.exec(out)![0];
  const startWorker = async () =>
    workers.push(await start('worker.ts', { OPENAI_BASE_URL: urlOf(model), OPENAI_API_KEY: 'mock' }));
  const printed = (text: string): string[] =>
    workers.flatMap(({ lines }) => lines.filter((line) => line.includes(text)));
  const postTo = (server: number, path: string, body: object) =>
    fetch(servers[server] + path, { method: 'POST', body: JSON.stringify(body) });
  const post = (server: number, id: string, text: unknown) => postTo(server, 'chat/ann', { id, text });

  async function replies(server: number, count: number, user = 'ann'): Promise<string[]> {
    let turns: { reply?: string }[] = [];
    await until(`${count} replies`, async () => {
      turns = await (await fetch(`${servers[server]}chat/${user}`)).json();
      return turns.filter(({ reply }) => reply !== undefined).length >= count;
    });
    return turns.map(({ reply }) => reply!);
  }

  /** The record of the latest one. */
  async function refund(): Promise<TaskRecord> {
    return (await (await fetch(`${broker.url.replace('ws', 'http')}/v1/tasks?capability=refund`)).json())
      .tasks[0];
  }

  async function approvalLink(count: number): Promise<string> {
    await until('the mail', () => printed('manager@acme').length === count);
    return /http\S+/.exec(printed('manager@acme')[count - 1])![0];
  }

  /** A worker that died before the suspension makes the next attempt ask again, under another number. */
  async function approve(link: string): Promise<void> {
    const answer = async () =>
      fetch(`${link}/answer?question=${(await refund()).question}`, { method: 'POST', body: 'yes' });
    await until('the approval', async () => (await answer()).ok);
  }

  before(async () => {
    project = new UserProject();
    cpSync(join(ROOT, 'docs/examples/desk'), project.dir, { recursive: true });
    for (const path of ['ai', '@ai-sdk', 'zod', '@types', '.bin/tsc'])
      symlinkSync(join(ROOT, 'node_modules', path), join(project.dir, 'node_modules', path));
    writeFileSync(join(project.dir, 'package.json'), '{"type":"module"}');
    broker = await startBroker({ shards: 4, minShards: 4, resumeWindow: '500ms' });
    project.url = broker.url;
    owner = await connect(broker.url, { owner: 'web' });
    model = await start('model.js');
    servers = (await Promise.all([start('server.ts'), start('server.ts')])).map(urlOf);
    await startWorker();
  });
  after(async () => {
    await owner?.close();
    await project.remove();
    await broker?.stop();
  });

  it('passes the strict type checker', async () => {
    const tsc = project.type(`tsc ${TSC_FLAGS} server.ts worker.ts`);
    assert.equal(await tsc.exit(), 0, tsc.out);
  });

  it('keeps one chat over two web servers, and pays a refund once although its worker is killed', async () => {
    await Promise.all([post(0, 'first', 'Hello'), post(1, 'first', 'Hello')]);
    await post(1, 'second', 'Anybody there?');
    await post(0, 'third', 'I never got order 17.');
    assert.match(await (await post(0, 'wrong', 17)).text(), /input: .*string/);
    const link = await approvalLink(1);
    await until('the question', async () => (await refund()).state === 'asking');
    workers[0].child.kill('SIGKILL');
    await startWorker();
    await approve(link);
    await until('the wait for the webhook', async () => (await refund()).suspended?.for[0] === 'promise');
    assert.ok((await postTo(0, 'webhook', { payment: 're_17', status: 'succeeded' })).ok);
    assert.deepEqual(await replies(1, 3), [
      'That was message 1. Which order is it about?',
      'That was message 2. Which order is it about?',
      'Your refund has ended as: refunded.',
    ]);
    assert.deepEqual([printed('paid 40 for 17').length, printed('manager@').length], [1, 1]);
    assert.deepEqual(
      model.lines.slice(1),
      [2, 4, 6, 8].map((count) => `call with ${count} messages`),
    );
  });

  it('lets an approval expire when two days are skipped', async () => {
    await post(1, 'fourth', 'And order 18?');
    await approvalLink(2);
    await broker.wake(await refund());
    assert.equal((await replies(0, 4))[3], 'Your refund has ended as: expired.');
    assert.deepEqual(printed('for 18'), []);
  });

  it('has one schedule, whose run sends its reminder when a day is skipped', async () => {
    const [schedule, ...others] = await owner.schedules();
    assert.deepEqual(others, []);
    const run = await schedule.run();
    await broker.wake(run);
    assert.equal((await run.result()).data, '4 messages were answered.');
    await until('the reminder', () => printed('owner@acme').length === 2);
    await assert.rejects(broker.wake(run), { code: 'TASK_ENDED' });
  });

  it('takes a webhook that comes before its payment is stored', async () => {
    await postTo(1, 'webhook', { payment: 're_19', status: 'canceled' });
    await post(0, 'fifth', 'Then order 19.');
    await approve(await approvalLink(3));
    assert.equal((await replies(0, 5))[4], 'Your refund has ended as: failed.');
  });

  it("regenerates a reply without the old one, and counts both in the month of the tenant's plan", async () => {
    for (const id of ['one', 'two']) await postTo(0, 'chat/bob', { id, text: 'Hello' });
    const before = await replies(0, 2, 'bob');
    await postTo(1, 'regenerate/bob', { id: 'again' });
    assert.deepEqual(await replies(1, 2, 'bob'), before);
    assert.deepEqual(
      model.lines.slice(-3),
      [2, 4, 4].map((count) => `call with ${count} messages`),
    );
    const [task] = (await owner.tasks({ id: 'globex/bob/again' })).tasks;
    assert.equal(task.tenantConcurrency, 1);
    const { tokens, used } = (await owner.budget(task.budget!.name!))!;
    assert.deepEqual({ tokens, used }, { tokens: 50_000, used: 30 * (2 + 4 + 4) + 12 * 3 });
  });

  it('searches only for the last draft of a burst, in whatever order the drafts come', async () => {
    const drafts = [2, 4, 0, 3, 1].map(async (revision) => {
      const text = 'order'.slice(0, revision + 1);
      return (await postTo(revision % 2, 'draft/ann', { text, revision })).json();
    });
    assert.deepEqual(await Promise.all(drafts), [null, 'Help: Where is my order?', null, null, null]);
    await until('the search', () => printed('search for').length > 0);
    assert.deepEqual(printed('search for'), ['search for order']);
  });
});
