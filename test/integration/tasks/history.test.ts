/** Labels, search, deletion and archived tasks through every protocol, on nodes with four shards. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { TaskState } from '@a2a-js/sdk';
import type { Agent, RunningTask, Task, TaskListOptions, TaskOptions } from '../../../lib/client/index.js';
import type { Grant } from '../../../lib/security/grant.js';
import type { TaskRecord } from '../../../lib/wire/task.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { noCounts } from '../../../shards/tasks/index/task-lists.js';
import { closeSockets } from '../../support/sockets.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents } from '../broker/node.js';
import { Command, endAll } from '../cli/run.js';
import { artifactsOf, BridgeRun, linesOf, message, send } from '../doors/bridge-callers.js';
import { FLOWBUS, McpWindow } from '../doors/mcp-window.js';
import {
  ADMIN,
  ChangingFile,
  call,
  joinWith,
  jsonWith,
  startSecured,
  tokenFor,
} from '../security/secured.js';
import { Curl } from './http-callers.js';
import { succeed } from './raw-callers.js';

const ECHO = { capability: 'echo' };
const KEY = randomBytes(32).toString('base64');
const LARGE = randomBytes(50_000).toString('hex');
/** More than two pages. */
const BULK = 230;
const STEPS = ['begin', 'text', 'done'];
const HASTY_RIGHTS = {
  agents: {
    root: { admin: true },
    early: { capabilities: ['echo'], send: { capabilities: ['echo'] } },
    'reader-*': { admin: 'read' },
    'reader-red': { admin: ['_capability.red'] },
  },
};

const idsOf = (tasks: readonly TaskRecord[]): string =>
  tasks
    .map(({ id }) => id)
    .sort()
    .join(' ');

describe('the history of tasks', () => {
  let node: RunningNode;
  /** Its `taskAge` is over by the time that a task is on disk. */
  let hasty: RunningNode;
  let bridge: BridgeRun;
  let finder: Agent;
  let root: Curl;
  let parent: Task;
  let middle: number;
  let fromMemory: unknown;
  const runs = new Map<string, number>();

  /** The payload `fail:<error>` fails the first run. `parent` has a subtask, and `open` then asks a question too. */
  async function handle(task: RunningTask): Promise<unknown> {
    const run = (runs.get(task.address!) ?? 0) + 1;
    runs.set(task.address!, run);
    const input = task.text();
    if (input.startsWith('fail:') && run === 1) return task.fail(new Error(input.slice(5)));
    if (input === 'parent' || input === 'open')
      await (await task.subtask(ECHO, 'x', { id: `${task.id}-child`, labels: { part: '1' } })).result();
    if (input === 'open') await task.ask('Go on?');
    await task.write('thinking');
    return input === 'labels' ? task.labels : `${input} in run ${run}`;
  }

  async function finish(
    asker: Agent,
    capability: string,
    input: string,
    options: TaskOptions,
  ): Promise<Task> {
    const task = await asker.task({ capability }, input, options);
    await task.result().catch((error) => assert.equal(error.code, 'TASK_FAILED'));
    return task;
  }

  const curlOf = async (name: string, grant?: Grant | null, bus = node) =>
    new Curl(bus, await tokenFor(name, grant));

  async function cli(name: string, line: string, exit = 0, bus = node): Promise<Command> {
    const token = await tokenFor(name, name === 'root' ? ADMIN : undefined);
    const command = new Command(['task', ...line.split(' '), '--token', token], bus.url);
    assert.equal(await command.exit(), exit, command.err);
    return command;
  }

  async function ls(line: string, bus = node): Promise<TaskRecord[]> {
    return (await cli('root', `ls --json ${line}`, 0, bus)).lines.map((json) => JSON.parse(json));
  }

  async function archived(bus: RunningNode): Promise<number> {
    const { body } = await call(bus, await tokenFor('root', ADMIN), 'GET /metrics');
    const samples = [...String(body.text).matchAll(/^flowbus_archive_tasks\S* (\d+)$/gm)];
    return samples.reduce((sum, [, value]) => sum + Number(value), 0);
  }

  /** Each row has a filter for the SDK, the same for the command line, and the ids that an admin finds. */
  const searches = (): [TaskListOptions | null, string, string][] => [
    [{}, '--history', 'A_3 a%2 a-1 b b-child'],
    [{ labels: { user: 'u=1' } }, '--label user=u=1', 'a-1 b b-child'],
    [{ labels: { user: 'u=1', 'a.b': '"é' } }, '--label user=u=1 --label a.b="é', 'a-1'],
    [{ labels: { user: 'U=1' } }, '--label user=U=1', ''],
    [{ since: new Date(middle) }, `--since ${new Date(middle).toISOString()}`, 'b b-child'],
    [{ until: middle }, `--since 2h --until ${new Date(middle).toISOString()}`, 'A_3 a%2 a-1'],
    [null, `--parent ${parent.address}`, 'b-child'],
    [{}, '--no-subtasks', 'A_3 a%2 a-1 b'],
    [{ idPrefix: 'a' }, '--id-prefix a', 'a%2 a-1'],
    [{ idPrefix: 'a%' }, '--id-prefix a%', 'a%2'],
    [{ error: 'QUOTA' }, '--error QUOTA', 'A_3 a%2'],
    [{ error: 'quota überall' }, '--error überall', 'a%2'],
    [{ error: '%' }, '--error %', 'A_3'],
    [{ state: 'failed', to: ECHO }, '--state failed --capability echo', 'a%2'],
    [{ conversation: 'c', worker: 'worker' }, '--conversation c --worker worker', 'a-1'],
    [{ id: 'b' }, '--id b', 'b'],
  ];

  function searchAll() {
    const search = async ([filter, flags]: [TaskListOptions | null, string, string]) => {
      const { tasks, counts } = filter ? await finder.tasks(filter) : { tasks: [], counts: noCounts() };
      return { own: idsOf(tasks), counts, all: await ls(`--label suite=search ${flags}`) };
    };
    return Promise.all(searches().map(search));
  }

  async function addTasksToSearch(): Promise<void> {
    const suite = 'search';
    finder = await joinWith(node, 'finder');
    await finish(finder, 'echo', 'labels', {
      id: 'a-1',
      conversation: 'c',
      labels: { suite, user: 'u=1', 'a.b': '"é' },
    });
    await finish(finder, 'echo', 'fail:Überall no quota', { id: 'a%2', labels: { suite, user: 'u=10' } });
    const { createdAt } = await finish(finder, 'red', 'fail:Quota at 100%', { id: 'A_3', labels: { suite } });
    await until('a later time', () => Date.now() > createdAt + 5);
    parent = await finish(finder, 'blue', 'parent', { id: 'b', labels: { suite, user: 'u=1' } });
    middle = parent.createdAt;
  }

  async function addTasksToDelete(): Promise<void> {
    const owner = await joinWith(node, 'owner');
    const add = (i: number) => finish(owner, i % 2 ? 'red' : 'blue', 'x', { labels: { suite: 'bulk' } });
    await Promise.all(Array.from({ length: BULK }, (_, i) => add(i)));
    for (const team of ['red', 'blue']) await finish(owner, team, 'x', { id: `team-${team}` });
    await finish(owner, 'red', 'parent', { id: 'single' });
  }

  /** Each protocol has an asker of its name, with a task that is done and one that has failed. */
  async function addTasksOf(name: string): Promise<void> {
    const isSecret = name === 'secret';
    const asker = await joinWith(node, name, undefined, isSecret ? { encryptionKey: KEY } : {});
    const capability = isSecret ? 'vault' : 'echo';
    await finish(asker, capability, 'hello', { id: 'good', labels: { user: name } });
    await finish(asker, capability, 'fail:oops', { id: 'bad' });
    if (isSecret) await finish(asker, capability, LARGE, { id: 'large' });
    await asker.close();
  }

  before(async () => {
    const rightsFile = new ChangingFile(HASTY_RIGHTS).path;
    [node, hasty] = await Promise.all([
      startSecured({ dataDir: tempDir('history') }),
      startSecured({ dataDir: tempDir('history'), taskAge: 1000, archiveAge: 3_600_000, rightsFile }),
    ]);
    root = await curlOf('root', ADMIN);
    const early = await joinWith(hasty, 'early');
    await early.work('echo', (task) => task.text());
    for (const id of ['old', 'reused']) await finish(early, 'echo', 'long ago', { id, labels: { use: '1' } });
    await early.close();
    const worker = await joinWith(node, 'worker');
    for (const capability of ['echo', 'red', 'blue'])
      await worker.work(capability, handle, { concurrency: 32 });
    await (await joinWith(node, 'keeper', undefined, { encryptionKey: KEY })).work('vault', handle);
    await Promise.all([
      addTasksToDelete(),
      ...['sdk', 'secret', 'json', 'curl', 'shell', 'model'].map(addTasksOf),
    ]);
    await addTasksToSearch();
    fromMemory = await searchAll();
    bridge = await BridgeRun.start(node.url, [], { FLOWBUS_TOKEN: await tokenFor('bridge') });
    await until(
      'the archive',
      async () => (await archived(node)) === runs.size && (await archived(hasty)) === 2,
    );
  });
  after(async () => {
    await Promise.all([closeSockets(), closeAgents(), bridge && endAll([bridge])]);
    await Promise.all([node.stop(), hasty.stop()]);
  });

  describe('search', () => {
    it('finds the same tasks in memory and on disk, with every filter', async () => {
      const found = await searchAll();
      for (const [i, [, flags, ids]] of searches().entries())
        assert.deepEqual(
          [flags, idsOf(found[i].all), found[i].own],
          [flags, ids, ids.replace(/ ?b-child/, '')],
        );
      assert.deepEqual(found, fromMemory);
    });

    it('gives labels to the handler and the record, and refuses bad ones', async () => {
      const run = await cli('shell', 'run echo labels --id labelled --label a=1 --label b=x=y');
      assert.equal(run.lines.at(-1), '{"a":"1","b":"x=y"}');
      assert.match((await cli('shell', 'show labelled')).out, /^labels +a=1, b=x=y$/m);
      assert.equal((await cli('shell', 'run echo labels')).lines.at(-1), '{}');
      for (const label of ['a', 'a=', '_a=1', 'a=1&label=a=2'])
        assert.match((await root.call(`POST ?capability=echo&label=${label}`, 'x')).message!, /"label"/);
      await assert.rejects(finder.task(ECHO, 'x', { labels: { a: 1 as never } }), { code: 'BAD_OPTION' });
      await assert.rejects(finder.tasks({ since: new Date('never') }), { code: 'BAD_OPTION' });
    });

    it('lists beyond taskAge only on request', async () => {
      assert.deepEqual(await ls('--id old', hasty), []);
      for (const flag of ['--history', '--all', '--since 1h'])
        assert.equal(idsOf(await ls(`--id old ${flag}`, hasty)), 'old', flag);
    });

    it('tells an admin nothing about errors that it may not read', async () => {
      const admin = await curlOf('admin', { admin: true, capabilities: ['red'] });
      const { tasks, counts } = await admin.call('GET ?error=quota');
      assert.deepEqual([idsOf(tasks), counts.failed], ['A_3', 1]);
      const guess = async (word: string) => (await admin.call(`GET ?capability=echo&error=${word}`)).text;
      assert.equal(await guess('quota'), await guess('wrong'));
      assert.equal((await admin.call('GET /a-1/input?history=true')).input?.data, '');
    });

    it('keeps the archived tasks of others unknown', async () => {
      for (const grant of [{}, { admin: ['_capability.vault'] }]) {
        const other = await curlOf('other', { ...grant, send: { capabilities: ['blue'] } });
        for (const name of [parent.id, parent.address])
          for (const line of ['GET /*', 'GET /*/events', 'GET /*/input?history=true', 'POST /*/retry'])
            assert.equal((await other.call(line.replace('*', name))).code, 'UNKNOWN_TASK', line);
        for (const filter of ['label=suite=search', `parent=${parent.address}`]) {
          const { tasks, counts } = await other.call(`GET ?${filter}`);
          assert.deepEqual([tasks, counts.done], [[], 0]);
        }
      }
    });
  });

  describe('an archived task', () => {
    for (const [name, capability, encryptionKey] of [
      ['sdk', 'echo'],
      ['secret', 'vault', KEY],
    ])
      it(`works in the SDK, ${encryptionKey ? 'with' : 'without'} encryption`, async () => {
        const asker = await joinWith(node, name, undefined, encryptionKey ? { encryptionKey } : {});
        const good = await asker.task({ capability }, 'hello', { id: 'good' });
        assert.deepEqual([(await good.result()).text(), good.labels], ['hello in run 1', { user: name }]);
        const texts: string[] = [];
        for await (const step of good) texts.push(step.kind === 'text' ? step.text : step.kind);
        assert.deepEqual(texts, ['begin', 'thinking', 'done']);
        const [bad] = (await asker.tasks({ id: 'bad' })).tasks;
        await assert.rejects(bad.result(), /oops/);
        await bad.retry();
        assert.equal((await bad.result()).text(), 'fail:oops in run 2');
      });

    it('works in the JSON protocol', async () => {
      const client = await jsonWith(node, 'json');
      const read = (fields: object) => succeed(client, { op: 'read', task: 'good', ...fields });
      assert.ok((await succeed(client, { op: 'task', to: ECHO, id: 'good', data: 'hello' })).duplicate);
      assert.deepEqual(
        (await read({ follow: true })).steps.map(({ kind }) => kind),
        STEPS,
      );
      assert.equal((await read({ input: true })).input, undefined);
      assert.deepEqual((await read({ input: true, history: true })).input, { data: 'hello' });
      const { tasks } = await succeed(client, { op: 'tasks', labels: { user: 'json' }, since: 0 });
      assert.equal(idsOf(tasks as TaskRecord[]), 'good');
      await succeed(client, { op: 'step', task: 'bad', kind: 'retry' });
      const { steps } = await read({ task: 'bad', only: ['done'], wait: 10_000 });
      assert.equal(steps.at(-1)?.data, 'fail:oops in run 2');
    });

    it('works over HTTP', async () => {
      const curl = await curlOf('curl');
      assert.equal((await curl.call('GET /good')).result?.data, 'hello in run 1');
      assert.equal(
        (await curl.call('POST ?capability=echo&id=good', 'hello')).result?.data,
        'hello in run 1',
      );
      assert.deepEqual(await (await curl.follow('/good/events?after=1')).ended(), ['2 text', '3 done']);
      assert.equal((await curl.call('GET /good/input')).input, null);
      assert.equal((await curl.call('GET /good/input?history=true')).input?.data, 'hello');
      assert.equal((await curl.call('GET /bad/input')).input?.data, 'fail:oops');
      assert.equal((await curl.call('POST /good/retry')).code, 'TASK_NOT_FAILED');
      await curl.call('POST /bad/retry');
      assert.equal((await curl.call('GET /bad?wait=10000')).result?.data, 'fail:oops in run 2');
    });

    it('works on the command line', async () => {
      assert.equal((await cli('shell', 'run echo hello --id good')).out, 'thinking\nhello in run 1\n');
      assert.doesNotMatch((await cli('shell', 'show good')).out, /^input$/m);
      assert.match((await cli('shell', 'show good --input')).out, /^input\n {2}hello$/m);
      await cli('shell', 'retry bad');
      assert.equal((await cli('shell', 'follow bad')).lines.at(-1), 'fail:oops in run 2');
    });

    it('keeps a large encrypted input and result', async () => {
      const key = `--encryption-key-file ${new ChangingFile(KEY).path}`;
      const { input, steps } = JSON.parse((await cli('secret', `show large --input --json ${key}`)).out);
      assert.ok(input.data === LARGE && steps.at(-1).data === `${LARGE} in run 1`);
      assert.equal(idsOf(await ls('--label user=secret')), 'good');
    });

    it('works in A2A and MCP through the bridge', async () => {
      const token = await tokenFor('model');
      const a2a = await bridge.a2a('echo', token);
      const { id, status } = await send(a2a, 'hello', { messageId: 'good' });
      assert.equal(status?.state, TaskState.TASK_STATE_COMPLETED);
      assert.match(String(artifactsOf(await a2a.getTask({ id, tenant: '' }))), /thinking.*hello in run 1/);
      assert.match(
        String(await linesOf(a2a.sendMessageStream(message('fail:oops', { messageId: 'bad' })))),
        /FAILED.*oops/,
      );
      const mcp = await bridge.mcp(token);
      const use = async (name: string, input = {}) =>
        JSON.stringify(await mcp.callTool({ name, arguments: { id: 'good', ...input } }));
      assert.match(await use('give_task', { ...ECHO, text: 'hello' }), /is done/);
      assert.match(await use('wait_for_task'), /hello in run 1/);
      await mcp.close();
    });

    it('is found by its id beyond taskAge, over HTTP and by flowbus mcp', async () => {
      assert.equal((await cli('early', 'follow old', 0, hasty)).out, 'long ago\n');
      const args = [FLOWBUS, 'mcp', '--url', hasty.url, '--token', await tokenFor('early')];
      const window = await new McpWindow({ args }).open();
      assert.match(
        await window.call('wait_for_task', { id: 'old' }).finally(() => window.client.close()),
        /long ago/,
      );
    });
  });

  describe('deletion', () => {
    it('refuses a choice that may be a mistake', async () => {
      const vague = [
        '',
        'history=true',
        'subtasks=true',
        'all=true&id=x',
        'capability=red&asker=',
        'error=+',
      ];
      for (const query of [...vague, 'lable=a=1', 'state=waiting', 'all=true&dryRun='])
        assert.equal((await root.call(`DELETE ?${query}`)).code, 'BAD_OPTION', query);
      for (const line of [
        'rm',
        'rm single --all',
        'rm single --state done',
        'rm --until 2026',
        'rm --until 2027-02-30',
      ])
        await cli('root', line, 2);
    });

    it('needs the right to change the mailbox', async () => {
      for (const grant of [{}, { admin: 'read' }] as const)
        for (const path of ['/team-red', '?all=true', '?all=true&dryRun=true'])
          assert.equal((await (await curlOf('owner', grant)).call(`DELETE ${path}`)).code, 'FORBIDDEN');
      const grant = { admin: ['_capability.red'] };
      assert.equal((await (await curlOf('owner', grant)).call('DELETE /team-blue')).code, 'FORBIDDEN');
      const red = await curlOf('red', grant);
      assert.equal((await red.call('DELETE /team-blue')).code, 'UNKNOWN_TASK');
      assert.equal(JSON.parse((await red.call('DELETE ?error=quota')).text).deleted, 0);
      const { text } = await red.call('DELETE ?idPrefix=team-');
      assert.deepEqual(JSON.parse(text), { deleted: 1, kept: 0, cursor: null, missing: [] });
      assert.equal(idsOf(await ls('--id-prefix team-')), 'team-blue');
    });

    it('spares what an admin may only read', async () => {
      const reader = await curlOf('reader-red', null, hasty);
      assert.equal((await reader.call('DELETE /old')).code, 'FORBIDDEN');
      assert.equal(JSON.parse((await reader.call('DELETE ?all=true')).text).deleted, 0);
      assert.equal(idsOf((await reader.call('GET ?history=true')).tasks), 'old reused');
    });

    it('deletes one task, with its subtask, and frees its id', async () => {
      await cli('root', 'rm single --dry-run');
      assert.equal((await cli('root', 'rm single')).out, '2 tasks deleted\n');
      assert.equal((await root.call('GET /single')).code, 'UNKNOWN_TASK');
      assert.equal(idsOf(await ls('--id-prefix single')), '');
      assert.equal((await cli('owner', 'run red anew --id single')).lines.at(-1), 'anew in run 2');
    });

    it('keeps an open task and its subtasks', async () => {
      await root.call('POST ?capability=red&id=open&wait=10000', 'open');
      for (const id of ['open', 'open-child'])
        assert.match((await cli('root', `rm ${id}`, 1)).err, /TASK_OPEN/);
      assert.match((await cli('root', 'rm --id-prefix open --yes', 1)).err, /2 tasks are left.*TASK_OPEN/);
      await root.call('POST /open/answer', 'yes');
      await root.call('GET /open?wait=10000');
      assert.equal((await cli('root', 'rm --id-prefix open --yes')).out, '2 tasks deleted\n');
    });

    it('deletes an older task only with --history, which frees its id', async () => {
      const early = await joinWith(hasty, 'early');
      await early.work('echo', (task) => task.text());
      const again = () => finish(early, 'echo', 'today', { id: 'reused' });
      await assert.rejects(again(), { code: 'TASK_ID_TAKEN' });
      assert.deepEqual(await ls('--id reused', hasty), []);
      assert.match((await cli('root', 'rm --id reused --yes', 2, hasty)).err, /such as reused.*history/);
      assert.equal((await cli('root', 'rm --id reused --history --yes', 0, hasty)).out, '1 task deleted\n');
      assert.equal((await (await again()).result()).text(), 'today');
    });

    it('spares the tasks that have ended since the count', async () => {
      const owner = await joinWith(node, 'counter');
      const add = (id: string) => finish(owner, 'red', 'x', { id });
      await add('counted-1');
      const query = 'DELETE ?idPrefix=counted-&state=done';
      const { matched, countedAt } = JSON.parse((await root.call(`${query}&dryRun=true`)).text);
      await until('a later time', () => Date.now() > countedAt);
      await add('counted-2');
      const { deleted } = JSON.parse((await root.call(`${query}&endedBy=${countedAt}`)).text);
      assert.deepEqual([matched, deleted, idsOf(await ls('--id-prefix counted-'))], [1, 1, 'counted-2']);
    });

    it('keeps a task whose subtask is beyond the rights of the admin', async () => {
      await finish(await joinWith(node, 'builder'), 'red', 'parent', { id: 'tree' });
      const red = await curlOf('red', { admin: ['_capability.red'] });
      const { deleted, kept } = JSON.parse((await red.call('DELETE ?id=tree')).text);
      assert.deepEqual([deleted, kept], [0, 1]);
      const token = await tokenFor('red', { admin: ['_capability.red'] });
      const command = new Command(['task', 'rm', '--id', 'tree', '--yes', '--token', token], node.url);
      assert.equal(await command.exit(), 1);
      assert.match(command.err, /1 task is left.*_capability\.echo.*FORBIDDEN/);
      const refused = await red.call('DELETE /tree');
      assert.equal(refused.code, 'FORBIDDEN');
      assert.match(refused.text, /subtask.*_capability\.echo.*admin for _capability\.red/);
      assert.equal((await cli('root', 'rm --id tree --capability red --yes')).out, '2 tasks deleted\n');
    });

    it('exports, counts and deletes all pages', async () => {
      const filter = '--label suite=bulk';
      assert.equal((await ls(filter)).length, 100);
      assert.equal(JSON.parse((await cli('root', `rm ${filter} --dry-run --json`)).out).matched, BULK);
      const ids = (await ls(`${filter} --all`)).map(({ id }) => id);
      assert.deepEqual([ids.length, new Set(ids).size], [BULK, BULK]);
      assert.match((await cli('root', `rm ${filter}`, 2)).err, new RegExp(`delete ${BULK} tasks.*--yes`));
      assert.equal((await cli('root', `rm ${filter} --yes`)).out, `${BULK} tasks deleted\n`);
      assert.deepEqual(await ls(`${filter} --all`), []);
    });
  });
});
