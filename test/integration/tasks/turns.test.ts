/** Edited turns, and the turns of a replay. apps.test.ts has the turns of a plain conversation. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import type { Agent, RunningTask, Task, TaskOptions, Turns } from '../../../lib/client/index.js';
import type { TaskPage, TaskRecord } from '../../../lib/wire/task.js';
import { checkReplay } from '../../../ops/testing/index.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents } from '../broker/node.js';
import { Command } from '../cli/run.js';
import { call, joinWith, startSecured, tokenFor } from '../security/secured.js';

const DURABLE = { durable: true, suspendAfter: 0, concurrency: 50 } as const;

const idsOf = (turns: Turns): string => [...turns.map(({ id }) => id), ...(turns.gaps ?? [])].join(' ');

/** Answers with the ids of its turns, and their gaps. The input `wait` makes it do so in a replay. */
async function chat(task: RunningTask): Promise<string> {
  const turns = await task.turns({ limit: 1000 });
  if (task.data === 'wait') await task.ask('Go?');
  return idsOf(turns);
}

describe('The turns of a conversation', function () {
  this.timeout(60_000);
  const settings = { shards: 2, fsync: 'interval' } as const;
  let dataDir: string;
  let node: RunningNode;
  let root: string;
  let serial = 0;
  let to: { capability: string };
  let asker: Agent;

  const say = (id: string, options: TaskOptions = {}, text = id): Promise<Task> =>
    asker.task(to, text, { id, conversation: 'c', key: 'c', ...options });
  const seenBy = async (task: Task | Promise<Task>): Promise<string> => (await (await task).result()).text();
  const shown = async (options = {}): Promise<string> => idsOf(await asker.turns(to, 'c', options));
  const erase = async (filter: string): Promise<unknown> =>
    (await call(node, root, `DELETE /v1/tasks?capability=${to.capability}&${filter}`)).body.deleted;
  const waiting = async (id: string, options?: TaskOptions): Promise<Task> => {
    const task = await say(id, options, 'wait');
    await until('the suspension', async () => (await task.refresh()).suspended !== undefined);
    return task;
  };
  const restart = async (others: Parameters<typeof startSecured>[0]): Promise<void> => {
    await closeAgents();
    await node.stop();
    node = await startSecured({ ...settings, ...others });
    await joinAndWork();
  };
  const joinAndWork = async (): Promise<void> => {
    asker = await joinWith(node, 'web');
    await (await joinWith(node, 'worker')).on('error', () => {}).work(to.capability, chat, DURABLE);
  };

  before(async () => {
    dataDir = tempDir('turns');
    node = await startSecured({ ...settings, dataDir });
    root = await tokenFor('root', { admin: true, capabilities: ['*'] });
  });
  after(() => node.stop());
  beforeEach(() => {
    to = { capability: `chat-${++serial}` };
    return joinAndWork();
  });
  afterEach(closeAgents);

  it('follow `after` for the handler and for the asker, also through a restart', async () => {
    for (const id of ['a', 'b', 'c']) await seenBy(say(id));
    assert.equal(await seenBy(say('b2', { after: 'a' })), 'a');
    assert.equal(await seenBy(say('d')), 'a b2');
    assert.equal(await shown(), 'a b2 d');
    const back = await waiting('back', { after: 'c' });
    assert.equal(back.after, 'c');
    assert.equal(await erase('id=b2'), 1);
    await restart({ dataDir });
    const [found] = (await asker.tasks({ to, id: 'back' })).tasks;
    await found.answer('yes');
    assert.equal(await seenBy(found), 'a b c');
    assert.equal(await shown({ limit: 3 }), 'b c back');
    assert.equal(await seenBy(say('d2', { after: 'd' })), 'a d deleted');
    assert.equal(await seenBy(say('new', { after: null })), '');
    assert.equal(await seenBy(say('e')), 'new');
    assert.equal(await shown(), 'new e');
  });

  it('follow the `after` of a cancelled edit, also across more tasks than a page has', async () => {
    const ids = Array.from({ length: 130 }, (_, n) => `m${n}`);
    await Promise.all(ids.map((id) => seenBy(say(id))));
    assert.equal(await shown({ limit: 1000 }), ids.join(' '));
    await (await say('edit', { after: 'm1', delay: 60_000 })).cancel();
    assert.equal(await seenBy(say('next')), 'm0 m1');
  });

  it('stay replaced when their edit is deleted, and show the gap to all who may read them', async () => {
    for (const id of ['a', 'b']) await seenBy(say(id));
    await seenBy(say('edit', { after: 'a' }));
    await erase('id=edit');
    const replayed = await waiting('next');
    await replayed.answer('yes');
    assert.equal(await seenBy(replayed), 'a deleted');
    assert.deepEqual([await shown({ limit: 2 }), await shown({ limit: 1 })], ['a next deleted', 'next']);
    assert.equal(await shown({ tenant: 'acme' }), '');
    const list = `GET /v1/tasks?turns=true&capability=${to.capability}&conversation=c&asker=web`;
    const gapsFor = async (token: string): Promise<unknown> => (await call(node, token, list)).body.gaps;
    assert.deepEqual([await gapsFor(root), await gapsFor(await tokenFor('other'))], [['deleted'], undefined]);
    const words = `task ls --turns --capability ${to.capability} --conversation c --asker web`.split(' ');
    const command = new Command(['--token', root, ...words], node.url);
    assert.equal(await command.exit(), 0, command.err);
    assert.match(command.err, /some turns are gone: deleted/);
  });

  it('go on across more deleted turns than a page has, and have no gap where an edit has replaced those', async () => {
    await seenBy(say('a'));
    await seenBy(say('b'));
    await seenBy(say('gone', { after: 'a' }));
    await Promise.all(Array.from({ length: 120 }, (_, n) => seenBy(say(`gone${n}`, { key: undefined }))));
    await until('the deletion', async () => (await erase('idPrefix=gone')) === 0);
    assert.equal(await shown(), 'a deleted');
    assert.equal(await seenBy(say('back', { after: 'b' })), 'a b');
  });

  it('keep the edit with the highest `order`, although an older edit comes later', async () => {
    for (const id of ['a', 'b']) await seenBy(say(id));
    await seenBy(say('second', { after: 'a', replace: { order: 2 } }));
    const late = await say('first', { after: 'a', replace: { order: 1 } });
    await assert.rejects(late.result(), { code: 'TASK_CANCELLED' });
    assert.equal(await seenBy(say('next')), 'a second');
    await assert.rejects(late.retry(), { code: 'TASK_OUTDATED' });
  });

  it('refuse an `after` that names no turn of the same asker, tenant and conversation', async () => {
    await seenBy(say('a', { tenant: 'acme' }));
    const stranger = await joinWith(node, 'stranger');
    const options = { conversation: 'c', tenant: 'acme', after: 'a' };
    await assert.rejects(stranger.task(to, 'x', options), { code: 'UNKNOWN_TASK' });
    for (const other of [{ after: 'z' }, { tenant: 'globex' }, { tenant: undefined }, { conversation: 'd' }])
      await assert.rejects(say('b', { ...options, ...other }), { code: 'UNKNOWN_TASK', message: /no turn/ });
    for (const bad of [{ conversation: undefined }, { after: '' }, { after: 'x'.repeat(129) }, { after: 7 }])
      await assert.rejects(say('b', { ...options, ...bad } as TaskOptions), { code: 'BAD_OPTION' });
    await assert.rejects(asker.schedule('s', to, '', { every: 60_000, ...options }), { code: 'BAD_OPTION' });
    await seenBy(say('b', options));
    assert.equal(await seenBy(say('b', options)), 'a');
    await assert.rejects(say('b', { ...options, after: null }), { code: 'TASK_ID_TAKEN' });
  });

  it('are edited and listed over HTTP and from the command line', async () => {
    const token = await tokenFor('web');
    const where = `capability=${to.capability}&conversation=c`;
    const flowbus = async (line: string): Promise<string> => {
      const command = new Command(['--token', token, 'task', ...line.split(' ')], node.url);
      assert.equal(await command.exit(), 0, command.err);
      return command.out;
    };
    const listed = async (more = '', by = token): Promise<string> =>
      ((await call(node, by, `GET /v1/tasks?turns=true&${where}${more}`)).body as unknown as TaskPage).tasks
        .map(({ id }) => id)
        .join(' ');
    for (const id of ['a', 'b']) await seenBy(say(id));
    const { body } = await call(node, token, `POST /v1/tasks?${where}&id=b2&after=a&wait=10000`, 'x');
    assert.equal((body.task as TaskRecord).after, 'a');
    assert.deepEqual([await listed(), await listed('&asker=web', root)], ['b2 a', 'b2 a']);
    assert.equal(await listed('&asker=web', await tokenFor('stranger')), '');
    assert.equal((await call(node, token, `GET /v1/tasks?turns=true&${where}&id=a`)).status, 400);
    assert.equal((await call(node, root, `DELETE /v1/tasks?turns=true&${where}`)).status, 400);
    assert.match(await flowbus(`run ${to.capability} x --conversation c --id cli --after b`), /a b/);
    assert.match(await flowbus('show cli'), /^after +b$/m);
    assert.match(
      await flowbus(`ls --capability ${to.capability} --conversation c --turns`),
      /\ncli .*\nb .*\na /,
    );
    await call(node, token, `POST /v1/tasks?${where}&id=new&after=&wait=10000`, 'x');
    assert.equal(await listed(), 'new');
  });

  it('take a checkpoint of the same size, however long the conversation is', async () => {
    const tasks = await Promise.all(Array.from({ length: 60 }, (_, n) => say(`m${n}`, {}, 'x'.repeat(1000))));
    await tasks.at(-1)!.result();
    const { body } = await call(node, root, `GET /v1/tasks/${tasks.at(-1)!.address}/steps`);
    const steps = body.steps as { kind: string; data: { value: { count: number } } }[];
    const { data } = steps.find(({ kind }) => kind === 'checkpoint')!;
    assert.equal(data.value.count, 59);
    assert.ok(JSON.stringify(data).length < 200, JSON.stringify(data));
  });

  it('are the same in a replay of messages that ran side by side', async () => {
    const first = new Map<string, string>();
    to = { capability: `${to.capability}-parallel` };
    const handler = async (task: RunningTask): Promise<boolean> => {
      const turns = JSON.stringify(await task.turns({ limit: 5 }));
      const isSame = first.getOrInsert(task.id, turns) === turns;
      if (Number(task.id) % 2 === 1) await task.sleep('pause', 100);
      return isSame;
    };
    await asker.work(to.capability, handler, { ...DURABLE, concurrency: 8 });
    const results = Array.from({ length: 80 }, (_, n) => seenBy(say(`${n}`, { key: undefined })));
    assert.deepEqual(new Set(await Promise.all(results)), new Set(['true']));
  });

  it('stop a replay once one of them is deleted, as a check of the deploy foretells', async () => {
    const checker = await joinWith(node, 'checker', { admin: true, capabilities: ['*'] });
    const verdicts = async (): Promise<string[]> =>
      (await checkReplay(checker, to.capability, chat)).problems.map(({ verdict }) => verdict);
    const secret = await say('secret');
    await seenBy(say('b'));
    const last = await waiting('last');
    assert.deepEqual(await verdicts(), []);
    assert.equal((await call(node, root, `DELETE /v1/tasks/${secret.address}`)).body.deleted, 1);
    assert.deepEqual(await verdicts(), ['stops']);
    await last.answer('yes');
    await assert.rejects(last.result(), /REPLAY_DIVERGED: A turn .* deleted/);
    await last.cancel();
    assert.equal(await seenBy(say('next')), 'b deleted');
  });

  it('go on with a gap and an error event when a full archive has evicted them all', async () => {
    await restart({ dataDir: tempDir('turns'), archiveSize: 512 * 1024 });
    const errors: string[] = [];
    asker.on('error', ({ code }) => errors.push(code));
    await seenBy(asker.task(to, 'My name is Ann.', { conversation: 'c' }));
    await until('the eviction', async () => {
      await seenBy(asker.task(to, randomBytes(50_000)));
      return (await shown()) === 'evicted';
    });
    assert.deepEqual(errors, ['PAYLOAD_GONE']);
    assert.equal(await seenBy(say('next')), 'evicted');
  });

  it('outlast archiveAge for the replay of an open task, but not for a new one', async () => {
    await restart({ dataDir: tempDir('turns'), taskAge: 1000, archiveAge: 2000 });
    const has = async (id: string): Promise<boolean> =>
      (await asker.tasks({ to, id, history: true })).tasks.length > 0;
    // The open task must come before the turn's expiry, however slow the machine is.
    const turn = await waiting('a');
    const open = await say('open', {}, 'wait');
    await turn.answer('yes');
    await until('the question', async () => (await open.refresh()).suspended !== undefined);
    await seenBy(say('elsewhere', { conversation: 'd', key: 'd' }));
    await until('the expiry of a later task', async () => !(await has('elsewhere')));
    assert.equal(await seenBy(say('new', { key: 'other' })), 'expired');
    await open.answer('yes');
    assert.equal(await seenBy(open), 'a');
    await until('the expiry of the turn', async () => !(await has('a')));
    assert.match(await shown(), /expired$/);
  });
});
