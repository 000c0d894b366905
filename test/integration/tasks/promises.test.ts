/** Promises, and waits for notes, on a node with tokens. chaos/promises.test.ts has the crashes. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import type {
  Agent,
  ConnectOptions,
  RunningTask,
  Task,
  TaskHandler,
  TaskOptions,
  WorkOptions,
} from '../../../lib/client/index.js';
import { checkReplay } from '../../../ops/testing/check-replay.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents } from '../broker/node.js';
import { Run } from '../cli/run.js';
import { ADMIN, call, joinWith, outcomeOf, startSecured, tokenFor } from '../security/secured.js';

const DAY = 86_400_000;
const codeOf = (error: { code: string }): string => error.code;

describe('A task that waits', function () {
  this.timeout(30_000);
  let node: RunningNode;
  let root: string;
  let agent: Agent;
  let serial = 0;
  let to: { capability: string };

  const submit = (input = '', options: TaskOptions = {}): Promise<Task> => agent.task(to, input, options);
  const resultOf = async (task: Task | Promise<Task>): Promise<unknown> => (await (await task).result()).data;
  const untilSuspended = (task: Task, kind = 'promise'): Promise<void> =>
    until(`a wait for a ${kind}`, async () => `${(await task.refresh()).suspended?.for}` === kind);
  const byInput: TaskHandler = (task) => task.promise(task.text(), { timeout: DAY });
  const peek: TaskHandler = (task) => task.promise<string>(task.text(), { timeout: 0 }).catch(codeOf);

  async function work(
    handler: TaskHandler,
    options: WorkOptions = {},
    keys: ConnectOptions = {},
  ): Promise<Agent> {
    const worker = (await joinWith(node, `worker-${++serial}`, undefined, keys)).on('error', () => {});
    await worker.work(to.capability, handler, { durable: true, suspendAfter: 0, ...options });
    return worker;
  }

  /** Submits a task, sends it these notes, and answers its question. */
  async function answered(...notes: string[]): Promise<Task> {
    const task = await submit('', { conversation: 'chat' });
    for (const note of notes) await task.send(note);
    await until('the question', async () => (await task.refresh()).question !== null);
    await task.answer('yes');
    return task;
  }

  async function command(...words: string[]): Promise<string> {
    const run = new Run(['task', ...words, '--url', node.url, '--token', root]);
    assert.equal(await run.exit(), 0, run.err);
    return run.out;
  }

  before(async () => {
    node = await startSecured({ shards: 2, dataDir: tempDir('promises'), mailboxSize: 4 * 1024 * 1024 });
    root = await tokenFor('root', ADMIN);
  });
  beforeEach(async () => {
    to = { capability: `order-${++serial}` };
    agent = await joinWith(node, `asker-${serial}`);
  });
  afterEach(closeAgents);
  after(() => node.stop());

  describe('for a promise', () => {
    it('gets the first value, whether that comes before or after', async () => {
      await work(byInput);
      const early = await Promise.all([submit('paid/1'), submit('paid/1')]);
      for (const task of early) await untilSuspended(task);
      const rival = await joinWith(node, 'rival');
      const outcomes = await Promise.all(
        [agent, rival].map((one, n) => one.resolve(to, 'paid/1', { n }).catch(({ code }) => code)),
      );
      const n = 1 - outcomes.indexOf('NAME_TAKEN');
      assert.equal(outcomes[n].duplicate, false);
      assert.equal((await rival.resolve(to, 'paid/1', { n })).duplicate, true);
      assert.ok(Math.abs(outcomes[n].expiresAt - Date.now() - 7 * DAY) < 60_000);
      assert.deepEqual(await Promise.all([...early, submit('paid/1')].map(resultOf)), [{ n }, { n }, { n }]);
    });

    it('gets many values in one run, without a suspension, from a worker that compresses', async () => {
      const names = Array.from({ length: 100 }, (_, i) => `${'é'.repeat(250)} ${i}`);
      const all: TaskHandler = (task) => Promise.all(names.map((name) => task.promise(name)));
      await work(all, { suspendAfter: DAY, compress: true });
      const task = await submit();
      await Promise.all(names.map((name, i) => agent.resolve(to, name, i)));
      assert.deepEqual(await resultOf(task), [...names.keys()]);
    });

    it("gets its tenant's value or one for all tenants, and never another tenant's", async () => {
      await work(peek);
      await agent.resolve(to, 'own', 'of acme', { tenant: 'acme' });
      await agent.resolve(to, 'shared', 'of all', { allTenants: true });
      await agent.resolve(to, 'plain', 'of none');
      const got = (name: string) =>
        Promise.all(['acme', 'zeta', undefined].map((tenant) => resultOf(submit(name, { tenant }))));
      assert.deepEqual(await got('own'), ['of acme', 'TIMEOUT', 'TIMEOUT']);
      assert.deepEqual(await got('shared'), ['of all', 'of all', 'of all']);
      assert.deepEqual(await got('plain'), ['TIMEOUT', 'TIMEOUT', 'of none']);
    });

    it('refuses a value without a tenant while only tasks of tenants wait', async () => {
      await work(byInput);
      await untilSuspended(await submit('paid', { tenant: 'acme' }));
      await assert.rejects(agent.resolve(to, 'paid', 'yes'), { code: 'BAD_OPTION', message: /allTenants/ });
    });

    it('keeps its value beyond the ttl, also while no worker runs it', async () => {
      const handler: TaskHandler = async (task) => [await task.promise('paid'), await task.ask('More?')];
      const first = await work(handler);
      const task = await submit();
      await untilSuspended(task);
      await first.close();
      await agent.resolve(to, 'paid', 'first', { ttl: 1 });
      await until('the expiry', async () => (await outcomeOf(agent.resolve(to, 'paid', 'second'))) === 'ok');
      await work(handler);
      await untilSuspended(task, 'answer');
      await task.answer('no');
      assert.deepEqual(await resultOf(task), ['first', 'no']);
    });

    it('gets the same timeout in every replay and attempt, and can wait again', async () => {
      await work(async (task) => {
        const first = await task.promise('paid', { timeout: 50 }).catch(codeOf);
        if (task.attempt === 1) {
          await agent.resolve(to, 'paid', 'late');
          throw new Error('Once more.');
        }
        return [first, await task.promise('paid')];
      });
      assert.deepEqual(await resultOf(submit('', { retry: { base: 1, cap: 1 } })), ['TIMEOUT', 'late']);
    });

    it('waits again after a manual retry, unless it has acted on the timeout', async () => {
      await work(async (task) => {
        try {
          return await task.promise('paid', { timeout: 20 });
        } catch (error) {
          if (task.text() === 'acts') await task.step('cancel the order', () => {});
          throw error;
        }
      });
      const tasks = await Promise.all([submit(), submit('acts')]);
      for (const task of tasks) await assert.rejects(task.result(), /Nobody has resolved the promise paid/);
      await agent.resolve(to, 'paid', 'late');
      for (const task of tasks) await task.retry();
      assert.equal(await resultOf(tasks[0]), 'late');
      await assert.rejects(tasks[1].result(), /Nobody has resolved/);
    });

    it('picks the same winner of a race in each replay, and skips a wait inside a finished step', async () => {
      const winners = new Set<unknown>();
      const handler: TaskHandler = async (task) => {
        await task.step('inner', () => task.promise('a', { timeout: 0 }).catch(codeOf));
        winners.add(await Promise.race([task.promise('a'), task.promise('b')]));
        return task.ask('Go on?');
      };
      await work(handler);
      const task = await submit();
      await untilSuspended(task);
      await agent.resolve(to, 'b', 'b');
      await until('the question', async () => (await task.refresh()).question !== null);
      await agent.resolve(to, 'a', 'a');
      assert.deepEqual(
        (await checkReplay(await joinWith(node, 'checker', ADMIN), to.capability, handler)).problems,
        [],
      );
      await task.answer('yes');
      await task.result();
      assert.deepEqual([...winners], ['b']);
    });

    it('shows its promise, and is resolved or woken from the command line', async () => {
      await work((task) => task.promise(task.text(), { timeout: DAY }).catch(codeOf));
      const [paid, unpaid] = await Promise.all([submit('paid/7', { tenant: 'acme' }), submit('paid/8')]);
      for (const task of [paid, unpaid]) await untilSuspended(task);
      assert.match(
        await command('show', paid.address),
        /a promise, for at most .*waits for the promise paid\/7/s,
      );
      const words = ['resolve', to.capability, 'paid/7', 'yes', '--tenant', 'acme', '--ttl', '30d'];
      assert.equal(await command(...words), 'paid/7 is resolved\n');
      assert.equal((await call(node, root, `POST /v1/tasks/${unpaid.address}/wake`)).status, 200);
      assert.deepEqual(await Promise.all([paid, unpaid].map(resultOf)), ['yes', 'TIMEOUT']);
      assert.match(await command('show', paid.address), /root +the promise paid\/7 is resolved: yes/);
    });

    it('is resolved only with the right to resolve, or by an admin', async () => {
      await work(byInput);
      const asker = await joinWith(node, 'customer', { send: { capabilities: ['*'] }, capabilities: ['*'] });
      const task = await asker.task(to, 'paid/1');
      await assert.rejects(asker.resolve(to, 'paid/1', 'forged'), { code: 'FORBIDDEN' });
      const post = async (grant: object, name: string) =>
        call(
          node,
          await tokenFor('hook', grant),
          `POST /v1/promises/${name}?capability=${to.capability}`,
          'paid',
        );
      assert.equal((await post({ resolve: ['other'] }, 'paid/1')).status, 403);
      assert.equal((await post({ resolve: ['order-*'] }, 'paid/1')).body.duplicate, false);
      assert.equal(
        (await post({ admin: [`_capability.${to.capability}`] }, 'paid%2F1')).body.duplicate,
        true,
      );
      assert.equal(await resultOf(task), 'paid');
    });

    it('takes an unencrypted value into an encrypted task only with plain', async () => {
      const keys = { encryptionKey: randomBytes(32) };
      await work(
        (task) => task.promise(task.json<string[]>()[0], { plain: task.json<[]>().length > 1 }),
        {},
        keys,
      );
      const careful = await joinWith(node, 'careful', undefined, keys);
      const long = 'sealed '.repeat(30);
      await careful.resolve(to, long, 'secret');
      await agent.resolve(to, 'open', 'public');
      assert.equal(await resultOf(careful.task(to, [long])), 'secret');
      assert.equal(await resultOf(careful.task(to, ['open', 'plain'])), 'public');
      await assert.rejects(
        resultOf(careful.task(to, ['open'])),
        /the value of the promise open from .* is not/,
      );
    });

    it("loses the values of a tenant with that tenant's tasks, but not with some of them", async () => {
      await work(peek);
      for (const tenant of ['gone', 'stays']) await agent.resolve(to, 'paid', 'yes', { tenant });
      for (const filter of ['tenant=gone', 'tenant=stays&state=done', 'tenant=stays&dryRun=true'])
        assert.equal((await call(node, root, `DELETE /v1/tasks?${filter}`)).status, 200);
      assert.equal(await resultOf(submit('paid', { tenant: 'gone' })), 'TIMEOUT');
      assert.equal(await resultOf(submit('paid', { tenant: 'stays' })), 'yes');
      assert.equal((await agent.resolve(to, 'paid', 'anew', { tenant: 'gone' })).duplicate, false);
    });

    it('gets its value although another tenant has filled its own share', async () => {
      await work(byInput);
      const large = 'x'.repeat(50_000);
      const flood = Array.from({ length: 100 }, (_, i) =>
        agent.resolve(to, `${i}`, large, { tenant: 'greedy' }),
      );
      assert.deepEqual(
        new Set(await Promise.all(flood.map(outcomeOf))),
        new Set(['ok', 'TOO_MANY_PROMISES']),
      );
      await agent.resolve(to, 'paid', large, { tenant: 'modest' });
      assert.equal(await resultOf(submit('paid', { tenant: 'modest' })), large);
    });

    it('refuses bad names, values and targets, and a handler that is not durable', async () => {
      await assert.rejects(agent.resolve(to, 'paid', 1), { code: 'NO_MAILBOX' });
      await agent.resolve(to, 'paid', 1, { waitForWorker: true });
      for (const name of ['', 'a\nb', 'x'.repeat(513)])
        await assert.rejects(agent.resolve(to, name, 1), { code: 'BAD_OPTION' });
      await assert.rejects(agent.resolve(to, 'a', 1, { ttl: 0 }), { code: 'BAD_OPTION' });
      for (const size of [62_000, 1_000_000]) {
        await assert.rejects(agent.resolve(to, 'a', 'x'.repeat(size)), { code: 'PAYLOAD_TOO_LARGE' });
        const { body } = await call(
          node,
          root,
          `POST /v1/promises/a?capability=${to.capability}`,
          'x'.repeat(size),
        );
        assert.equal(body.code, 'PAYLOAD_TOO_LARGE');
      }
      await work(byInput, { durable: false, suspendAfter: undefined });
      await assert.rejects(resultOf(submit('paid')), /needs a durable handler/);
    });
  });

  for (const durable of [true, false])
    describe(`for notes in a ${durable ? 'durable' : 'plain'} handler`, () => {
      const options = durable ? {} : { durable, suspendAfter: undefined };
      const next = (task: RunningTask, timeout: number): Promise<string> =>
        task.notes.next({ timeout }).then((note) => note.text(), codeOf);

      it('loses no note to a timeout, and gets one note from each call', async () => {
        const onQuestion = async (_: unknown, task: Task): Promise<string> => {
          await Promise.all([task.send('one'), task.send('two')]);
          return 'sent';
        };
        await work(
          async (task) => [
            await next(task, 20),
            await task.ask('Now?'),
            await next(task, DAY),
            (await task.notes.next()).text(),
            await next(task, 0),
          ],
          options,
        );
        assert.deepEqual(await resultOf(submit('', { onQuestion })), [
          'TIMEOUT',
          'sent',
          'one',
          'two',
          'TIMEOUT',
        ]);
      });

      it('refuses a second reader while the first one waits', async () => {
        await work(async (task) => {
          void task.notes[Symbol.asyncIterator]().next();
          return [await next(task, 0), await task.notes.take().catch(codeOf)];
        }, options);
        assert.deepEqual(await resultOf(submit()), ['BAD_OPTION', 'BAD_OPTION']);
      });

      it('tells the asker of the notes that its handler has not read, and keeps its result', async () => {
        await work(async (task) => [await next(task, DAY), await task.ask('Done?')], options);
        const [read, late] = await Promise.all([answered('read'), answered('read', 'late', 'later')]);
        assert.deepEqual(await resultOf(read), ['read', 'yes']);
        await assert.rejects(late.result(), { code: 'NOTES_UNREAD', message: /the last 2 of its notes/ });
        assert.deepEqual((await late.result({ allowUnread: true })).data, ['read', 'yes']);
        const { body } = await call(node, root, `GET /v1/tasks/${late.address}`);
        assert.partialDeepStrictEqual(body, { task: { unreadNotes: 2 }, result: { data: ['read', 'yes'] } });
      });

      it('tells the asker of its notes if its handler never asks for any', async () => {
        await work((task) => task.ask('Done?'), options);
        await assert.rejects(resultOf(answered('ignored')), { code: 'NOTES_UNREAD' });
      });

      it('reads, refuses or reports each note that races with its end', async () => {
        await work(async (task) => [await task.notes.next(), ...(await task.notes.take())].length, options);
        const task = await submit();
        let accepted = 0;
        while ((await outcomeOf(task.send('more'))) === 'ok') accepted++;
        const read = (await task.result({ allowUnread: true })).json<number>();
        assert.equal(read + (task.unreadNotes ?? 0), accepted);
        assert.equal(await outcomeOf(task.result()), read === accepted ? 'ok' : 'NOTES_UNREAD');
      });
    });

  it('counts the notes of a step that its replay skips, and is a turn despite unread notes', async () => {
    await work(async (task) => {
      await task.step('read', async () => (await task.notes.next()).text());
      await task.ask('Done?');
      return (await task.turns()).length;
    });
    const task = await submit('', { conversation: 'chat' });
    for (const note of ['read', 'late']) await task.send(note);
    await untilSuspended(task, 'answer');
    await task.answer('yes');
    await assert.rejects(task.result(), /the last 1 of its notes/);
    assert.equal(await resultOf(answered('read')), 1);
  });

  it('is woken from its wait for a note by the note, or by an admin', async () => {
    await work((task) => task.notes.next({ timeout: DAY }).then((note) => note.text(), codeOf));
    const tasks = await Promise.all([submit(), submit()]);
    for (const task of tasks) await untilSuspended(task, 'note');
    await tasks[0].send('here');
    await call(node, root, `POST /v1/tasks/${tasks[1].address}/wake`);
    assert.deepEqual(await Promise.all(tasks.map(resultOf)), ['here', 'TIMEOUT']);
  });

  it('ends its wait for a quota when its signal aborts', async () => {
    const quota = { name: 'one', concurrency: 1 };
    await work((task) =>
      agent.withQuota(quota, () =>
        task.withQuota(quota, () => 'began', { signal: AbortSignal.timeout(20) }).catch(codeOf),
      ),
    );
    assert.equal(await resultOf(submit()), 'ABORTED');
  });
});
