/** Shared state on a node with tokens. chaos/state.test.ts has the crashes. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import type { Agent, ConnectOptions, SharedState, TaskHandler } from '../../../lib/client/index.js';
import { suffixOf } from '../../../lib/security/names.js';
import { checkReplay } from '../../../ops/testing/check-replay.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join } from '../broker/node.js';
import { Run } from '../cli/run.js';
import { ADMIN, call, joinWith, outcomeOf, startSecured, tokenFor, USUAL } from '../security/secured.js';

const addOne = (old = 0): number => old + 1;
const times = <T>(length: number, make: (n: number) => T): Promise<Awaited<T>[]> =>
  Promise.all(Array.from({ length }, (_, n) => make(n)));

describe('Shared state', function () {
  this.timeout(30_000);
  let node: RunningNode;
  let root: string;
  let agent: Agent;
  let board: SharedState;
  let serial = 0;
  let to: { capability: string };

  async function work(
    handler: TaskHandler,
    options: ConnectOptions = {},
    capability = to.capability,
  ): Promise<Agent> {
    const worker = (await joinWith(node, `worker-${++serial}`, undefined, options)).on('error', () => {});
    await worker.work(capability, handler, { durable: true, suspendAfter: 0, concurrency: 30 });
    return worker;
  }

  async function http(method: string, query: string, body?: string, token?: string) {
    const request = `${method} /v1/states/board?capability=${to.capability}&${query}`;
    return call(node, token ?? (await tokenFor(agent.agentId)), request, body);
  }

  async function storedBytes(): Promise<number> {
    const { body } = await call(node, root, 'GET /v1/mailboxes');
    const mailboxes = body.mailboxes as { name: string; bytes: number }[];
    return mailboxes.find(({ name }) => name.endsWith(to.capability))!.bytes;
  }

  before(async () => {
    node = await startSecured({ shards: 2, dataDir: tempDir('state'), mailboxSize: 8 * 1024 * 1024 });
    root = await tokenFor('root', ADMIN);
  });
  beforeEach(async () => {
    to = { capability: `lead-${++serial}` };
    agent = await joinWith(node, `asker-${serial}`);
    board = agent.state(to, 'board');
    await (await work(() => {})).close();
  });
  afterEach(closeAgents);
  after(() => node.stop());

  it('keeps text, JSON and bytes, and lists them by prefix', async () => {
    const values = { 'a/1': 'text', 'a/2': { n: [1] }, 'a/3': null, b: new Uint8Array([0, 255]), c: '' };
    for (const [key, value] of Object.entries(values).reverse()) await board.set(key, value);
    assert.deepEqual([...(await board.entries())], Object.entries(values));
    await board.delete('a/1');
    await board.delete('never');
    assert.deepEqual([...(await board.entries('a/')).keys()], ['a/2', 'a/3']);
    assert.equal(await board.get('a/1'), undefined);
    assert.equal(await agent.state(to, 'other').get('b'), undefined);
  });

  it('keeps the order of writes that nobody has awaited', async () => {
    const writes = await times(300, (n) =>
      n % 7 === 6 ? board.delete(`${n % 100}`) : board.set(`${n % 100}`, n),
    );
    const last = writes.map((_, n) => [`${n % 100}`, n] as const).filter(([, n]) => n >= 200 && n % 7 !== 6);
    assert.deepEqual(await board.entries(), new Map(last));
    await times(100, (n) => board.delete(`${n}`));
    await until('all but the deletions to go', async () => (await storedBytes()) < 100 * 500);
  });

  it('is one map for a tree of tasks and its asker, and another for each tenant and asker', async () => {
    const peer = `peer-${serial}`;
    await work((task) => task.state<number>('board').update('count', addOne), {}, peer);
    await work(async (task) => {
      await times(30, async (n) => (await task.subtask({ capability: peer }, `${n}`)).result());
      return task.state<number>('board').get('count');
    });
    const stranger = await joinWith(node, 'stranger');
    const tasks = [
      await agent.task(to, ''),
      await agent.task(to, '', { tenant: 'acme' }),
      await stranger.task(to, ''),
    ];
    for (const task of tasks) assert.equal((await task.result()).data, 30);
    assert.equal((await (await agent.task(to, '')).result()).data, 60);
    assert.equal(await board.get('count'), 60);
    assert.equal(await agent.state(to, 'board', { tenant: 'acme' }).get('count'), 30);
  });

  for (const subject of ['desk', 'desk@example.com'])
    it(`belongs to the subject ${subject} of an asker without a name`, async () => {
      const own = await startSecured({ shards: 1, dataDir: tempDir('state'), manyAgents: true });
      try {
        const token = await tokenFor(subject);
        const [first, second] = await times(2, (n) =>
          join(own.url, { token, agentId: `cli-0000000${n}${suffixOf(subject)}` }),
        );
        await first.work(to.capability, (task) => task.state('board').set('seen', true));
        await (await first.task(to, '')).result();
        assert.equal(await second.state(to, 'board').get('seen'), true);
        const { body } = await call(own, token, `GET /v1/states/board?capability=${to.capability}&key=seen`);
        assert.equal(body.data, true);
      } finally {
        await closeAgents();
        await own.stop();
      }
    });

  it('loses no update, calls each function once, and keeps only the last value', async () => {
    let calls = 0;
    const results = await times(300, () =>
      board.update<number>('count', (old) => {
        calls++;
        return addOne(old);
      }),
    );
    assert.equal(new Set(results).size, 300);
    assert.equal(await board.get('count'), 300);
    assert.ok(calls < 330, `${calls} calls`);
    await until('the receipts to go', async () => (await storedBytes()) < 1000);
  });

  it('goes on after an updater that throws or hangs', async () => {
    const refusal = new Error('taken');
    await assert.rejects(
      board.update('count', () => Promise.reject(refusal)),
      refusal,
    );
    await assert.rejects(
      board.update('count', () => undefined),
      { code: 'BAD_OPTION' },
    );
    const [hasBegun, mayEnd] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
    const slow = board.update<number>('count', async (old) => {
      hasBegun.resolve();
      await mayEnd.promise;
      return addOne(old);
    });
    await hasBegun.promise;
    assert.equal(await board.update('count', addOne), 1);
    mayEnd.resolve();
    assert.equal(await slow, 2);
  });

  it('gives a replay what the first run has read, writes nothing again, and writes anew after a fresh retry', async () => {
    const seen: unknown[] = [];
    const handler: TaskHandler = async (task) => {
      const state = task.state<number>('board');
      seen.push([
        await state.get('count'),
        await state.update('count', addOne),
        [...(await state.entries())],
      ]);
      await assert.rejects(state.watch().next(), { code: 'BAD_OPTION' });
      await task.ask('go on?');
      await state.update('count', addOne);
      return task.fail('as planned');
    };
    await work(handler);
    const task = await agent.task(to, '');
    const answer = async (): Promise<void> => {
      await until('the suspension', async () => (await task.refresh()).suspended !== undefined);
      const checker = await joinWith(node, `checker-${++serial}`, ADMIN);
      assert.deepEqual((await checkReplay(checker, to.capability, handler)).problems, []);
      await board.update<number>('count', (old) => old! + 10);
      await task.answer('yes');
      await assert.rejects(task.result(), /as planned/);
    };
    await answer();
    assert.deepEqual(seen, Array(3).fill([undefined, 1, [['count', 1]]]));
    assert.equal(await board.get('count'), 12);
    await task.retry({ fresh: true });
    await answer();
    assert.equal(await board.get('count'), 24);
  });

  it("sets another value in a step's next try, repeats no other write, and replays that step", async () => {
    const drafts = ['bad', 'good'];
    const seen: unknown[] = [];
    await work(async (task) => {
      const state = task.state('board');
      const write = async (): Promise<void> => {
        await state.set('count', 10);
        await state.update('count', addOne);
        await state.set('draft', drafts.shift()!);
        seen.push(await state.get('draft'));
        await state.delete('draft');
        if (seen.length === 1) throw new Error(`rejected at ${await board.update('count', addOne)}`);
      };
      await task.step('write', write, { retry: { base: 1 } });
      await task.ask('go on?');
    });
    const task = await agent.task(to, '');
    await until('the suspension', async () => (await task.refresh()).suspended !== undefined);
    await task.answer('yes');
    await task.result();
    assert.deepEqual(seen, ['bad', 'good']);
    assert.deepEqual([...(await board.entries())], [['count', 12]]);
  });

  for (const [how, retry] of [
    ['in one run', { base: 1 }],
    ['across retries of the task', undefined],
  ] as const)
    it(`keeps the value of a step's last try if an earlier one has set it too, ${how}`, async () => {
      const values = ['A', 'B', 'A', undefined, 'A'];
      const seen: unknown[] = [];
      await work(async (task) => {
        const write = async (): Promise<void> => {
          const value = values[seen.length];
          await (value ? task.state('board').set('k', value) : task.state('board').delete('k'));
          if (seen.push(await board.get('k')) < values.length) throw new Error('again');
        };
        await task.step('write', write, { retry });
      });
      const task = await agent.task(to, '');
      while ((await outcomeOf(task.result())) !== 'ok') await task.retry();
      assert.deepEqual(seen, values);
    });

  it('lets a subtask of another tenant only read, because erasing that tenant would miss its values', async () => {
    const peer = `peer-${serial}`;
    const tryAll: TaskHandler = async (task) => {
      const state = task.state<number>('board');
      const writes = [state.set('k', 2), state.update('k', addOne), state.delete('k')];
      return [...(await Promise.all(writes.map(outcomeOf))), await state.get('k')];
    };
    await work(tryAll, {}, peer);
    await work(
      async (task) =>
        (await (await task.subtask({ capability: peer }, '', { tenant: 'acme' })).result()).data,
    );
    await board.set('k', 1);
    assert.deepEqual((await (await agent.task(to, '')).result()).data, [...Array(3).fill('FORBIDDEN'), 1]);
  });

  it('shows a watcher the present entries, then each change in order, an expiry and an erasure', async () => {
    const state = agent.state(to, 'board', { tenant: 'gone' });
    await state.set('k/old', 0);
    const changes: string[] = [];
    const stop = new AbortController();
    const watching = (async () => {
      for await (const { key, value } of state.watch('k/', { signal: stop.signal }))
        changes.push(`${key}=${value}`);
    })();
    await until('the first entry', () => changes.length === 1);
    await state.set('other', 1);
    await times(50, () => state.update('k/n', addOne));
    await state.delete('k/n');
    await state.set('k/brief', 1, { ttl: 500 });
    await until('the expiry', () => changes.at(-1) === 'k/brief=undefined');
    await board.set('stays', 1);
    assert.equal((await call(node, root, 'DELETE /v1/tasks?tenant=gone')).body.values, 2);
    await until('the erasure', () => changes.at(-1) === 'k/old=undefined');
    stop.abort();
    await watching;
    const counted = await times(50, (n) => `k/n=${n + 1}`);
    assert.deepEqual(changes.slice(0, 52), ['k/old=0', ...counted, 'k/n=undefined']);
    assert.deepEqual([(await state.entries()).size, await board.get('stays')], [0, 1]);
  });

  it("refuses a write beyond its tenant's room, loses nothing, and still takes a deletion", async () => {
    const greedy = agent.state(to, 'board', { tenant: 'greedy' });
    const value = 'x'.repeat(46_080);
    await assert.rejects(greedy.set('large', `${value}x`), { code: 'PAYLOAD_TOO_LARGE' });
    const outcomes = await times(30, (n) => outcomeOf(greedy.set(`${n}`, value)));
    assert.deepEqual(new Set(outcomes), new Set(['ok', 'STATE_FULL']));
    assert.equal((await greedy.entries()).size, outcomes.indexOf('STATE_FULL'));
    await board.set('mine', value);
    await times(3, (n) => greedy.delete(`${n}`));
    await until('room', async () => (await outcomeOf(greedy.set('next', value))) === 'ok');
    for (const key of ['', 'a\nb', 'k'.repeat(513), undefined])
      await assert.rejects(board.get(key!), { code: 'BAD_OPTION' });
    await assert.rejects(agent.state({ capability: 'nobody' }, 'board').get('k'), { code: 'NO_MAILBOX' });
  });

  it('lets the values that tasks have replaced give way, and then refuses a fork that needs them', async () => {
    await work(async (task) => {
      const end = task.id === 'fork' ? 95 : 100;
      for (let n = 0; n < end; n++) await task.state('board').set('draft', `${n}`.padEnd(40_000));
    });
    const task = await agent.task(to, '');
    await task.result();
    await until('the receipts to go', async () => (await storedBytes()) < 1024 * 1024);
    const writes = (await Array.fromAsync(task)).filter(({ checkpoint }) =>
      checkpoint?.name.startsWith('@state'),
    );
    await assert.rejects(task.fork({ before: writes[10].n }), { code: 'PAYLOAD_GONE', message: /draft/ });
    const fork = await task.fork({ before: writes[95].n, id: 'fork' });
    assert.equal((await agent.state<string>(fork, 'board').get('draft'))!.trim(), '94');
    await agent.state(to, 'board').delete('draft');
    await until('the earlier values to go', async () => (await storedBytes()) < 200_000);
  });

  it('frees the room of deleted entries after a restart, if the task that has set them is done', async () => {
    const settings = { shards: 2, dataDir: tempDir('state'), mailboxSize: 1024 * 1024 };
    const value = 'x'.repeat(40_000);
    let own = await startSecured(settings);
    try {
      const asker = await joinWith(own, 'filler');
      const fill: TaskHandler = async (task) => {
        for (let n = 0; (await outcomeOf(task.state('board').set(`${n}`, value))) === 'ok';) n++;
      };
      await asker.work(to.capability, fill, { durable: true });
      await (await asker.task(to, '')).result();
      await asker.close();
      await own.stop();
      own = await startSecured(settings);
      const state = (await joinWith(own, 'filler')).state(to, 'board');
      assert.equal(await outcomeOf(state.set('next', value)), 'STATE_FULL');
      for (const key of (await state.entries()).keys()) await state.delete(key);
      await until('room', async () => (await outcomeOf(state.set('next', value))) === 'ok');
    } finally {
      await closeAgents();
      await own.stop();
    }
  });

  it('takes no room after a restart for the values that an open task has replaced', async () => {
    const settings = { shards: 1, dataDir: tempDir('state'), mailboxSize: 4 * 1024 * 1024 };
    const value = 'x'.repeat(40_000);
    let own = await startSecured(settings);
    try {
      const asker = await joinWith(own, 'drafter');
      const draft: TaskHandler = async (task) => {
        for (let n = 0; n < 6; n++) await task.state('board').set('draft', value);
        // The worker has then forgotten those writes.
        await task.sleep('pause', 100);
        await task.state('board').set('draft', '');
        await task.ask('go on?');
      };
      await asker.work(to.capability, draft, { durable: true });
      const task = await asker.task(to, '');
      await until('the question', async () => (await task.refresh()).question !== null);
      await closeAgents();
      await own.stop();
      own = await startSecured(settings);
      const state = (await joinWith(own, 'drafter')).state(to, 'filler');
      for (let n = 0; n < 12; n++)
        await until('room', async () => (await outcomeOf(state.set(`${n}`, value))) === 'ok');
    } finally {
      await closeAgents();
      await own.stop();
    }
  });

  it('encrypts values where the agents do, and then refuses plain ones by default', async () => {
    const keys = { encryptionKey: randomBytes(32).toString('base64') };
    await agent.close();
    agent = await joinWith(node, agent.agentId, undefined, keys);
    await work((task) => task.state<string>('board').update('secret', (old) => `${old}!`), keys);
    await agent.state(to, 'board').set('secret', 'otters');
    assert.equal((await (await agent.task(to, '')).result()).data, 'otters!');
    assert.doesNotMatch(atob((await http('GET', 'key=secret')).body.data as string), /otters/);
    await http('POST', 'key=secret', 'forged');
    await assert.rejects(agent.state(to, 'board').get('secret'), { code: 'FORBIDDEN' });
    assert.equal(await agent.state(to, 'board', { plain: true }).get('secret'), 'forged');
  });

  it('is open to its owner and to admins, and not to a worker that has lost its task', async () => {
    let kept: SharedState | undefined;
    await work(async (task) => {
      kept = task.state('board');
      await kept.set('k', 1);
    });
    const task = await agent.task(to, '');
    await task.result();
    await assert.rejects(kept!.set('k', 2));
    const ofOwner = `key=k&owner=${agent.agentId}`;
    assert.equal((await http('GET', ofOwner, undefined, await tokenFor('stranger'))).status, 403);
    assert.equal((await http('GET', ofOwner, undefined, root)).body.data, 1);
    const mute = await tokenFor(agent.agentId, { ...USUAL, send: {} });
    assert.equal((await http('GET', 'key=k', undefined, mute)).status, 403);
    const list = `GET /v1/states?task=${task.address}`;
    assert.deepEqual((await call(node, root, list)).body, {
      states: [{ name: 'board', entries: 1 }],
      cursor: null,
    });
    assert.equal((await call(node, await tokenFor(`worker-${serial}`), list)).status, 403);
  });

  it('takes a write over HTTP once for its id, and only at its version', async () => {
    const { body: first } = await http('POST', 'key=k&id=one&ifVersion=0', 'a');
    assert.equal((await http('POST', 'key=k&ifVersion=0', 'b')).status, 409);
    assert.equal((await http('POST', `key=k&ifVersion=${first.version}`, 'b')).status, 200);
    assert.deepEqual((await http('POST', 'key=k&id=one&ifVersion=0', 'a')).body, {
      ...first,
      duplicate: true,
    });
    assert.equal((await http('POST', 'key=k&id=one', 'c')).status, 409);
    const { body: page } = await http('GET', 'watch=true');
    assert.deepEqual(
      (page.entries as { data: string }[]).map(({ data }) => data),
      ['b'],
    );
    const next = http('GET', `watch=true&cursor=${page.cursor}`);
    await http('DELETE', 'key=k');
    assert.partialDeepStrictEqual((await next).body.entries, [{ key: 'k', deleted: true }]);
    assert.equal((await http('GET', 'key=k')).status, 404);
  });

  it('is read and written from the command line', async () => {
    const token = await tokenFor(agent.agentId);
    const command = async (verb: string, ...words: string[]): Promise<string> => {
      const run = new Run([
        'state',
        verb,
        ...words,
        '--capability',
        to.capability,
        '--url',
        node.url,
        '--token',
        token,
      ]);
      assert.equal(await run.exit(), 0, run.err);
      return run.out;
    };
    await command('set', 'board', 'plan', '{"steps":2}');
    assert.deepEqual(await board.get('plan'), { steps: 2 });
    assert.match(await command('ls'), /board +1/);
    assert.match(await command('show', 'board'), /plan\t\{"steps":2\}/);
    assert.equal(await command('get', 'board', 'plan'), '{"steps":2}\n');
    await command('rm', 'board', 'plan');
    assert.equal(await board.get('plan'), undefined);
  });
});
