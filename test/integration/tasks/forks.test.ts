/** Tasks that run again from an event, on one node with two shards. chaos/forks.test.ts has crashes and a failover. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import type { Agent, ConnectOptions, RunningTask, Task, TaskHandler } from '../../../lib/client/index.js';
import type { TaskRecord } from '../../../lib/wire/task.js';
import { checkReplay } from '../../../ops/testing/index.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { CALL_TOKENS, PaidModel } from '../../support/paid-model.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents } from '../broker/node.js';
import { Command } from '../cli/run.js';
import { ADMIN, call, joinWith, outcomeOf, startSecured, tokenFor, USUAL } from '../security/secured.js';

const DURABLE = { durable: true, suspendAfter: 0, concurrency: 50 } as const;

/** The number of the first event of this kind, or of the first checkpoint whose name begins so. */
async function numberOf(task: Task, what: string, skipped = 0): Promise<number> {
  let left = skipped;
  for await (const { n, kind, checkpoint } of task)
    if ((kind === what || checkpoint?.name.startsWith(what)) && left-- === 0) return n;
  throw new Error(`The task has no event ${what}.`);
}

const textOf = async (task: Task | Promise<Task>): Promise<string> => (await (await task).result()).text();

describe('A fork', function () {
  this.timeout(60_000);
  const settings = { shards: 2, minShards: 2, fsync: 'interval' } as const;
  let dataDir: string;
  let node: RunningNode;
  let root: string;
  let serial = 0;
  let to: { capability: string };
  let helper: { capability: string };
  let asker: Agent;
  let worker: Agent;
  let ran: string[];

  const step = (task: RunningTask, name: string, padding = ''): Promise<string> =>
    task.step(name, () => `${name}${ran.push(name)}${padding}`);
  const threeSteps: TaskHandler = async (task) =>
    [await step(task, 'a'), await step(task, 'b'), await step(task, 'c')].join(' ');
  const joinBoth = async (options?: ConnectOptions): Promise<void> => {
    asker = await joinWith(node, 'web', USUAL, options);
    worker = (await joinWith(node, 'worker', USUAL, options)).on('error', () => {});
  };
  /** Finished tasks are in the archive afterwards. */
  const restart = async (options?: ConnectOptions): Promise<void> => {
    await closeAgents();
    await node.stop();
    node = await startSecured({ ...settings, dataDir });
    await joinBoth(options);
  };
  const found = async (id: string): Promise<Task> => (await asker.tasks({ to, id, history: true })).tasks[0];
  const finished = async (handler: TaskHandler, options = {}, input = ''): Promise<Task> => {
    await worker.work(to.capability, handler, DURABLE);
    const task = await asker.task(to, input, { id: `first-${serial}`, ...options });
    await task.result();
    return task;
  };

  before(async () => {
    dataDir = tempDir('forks');
    node = await startSecured({ ...settings, dataDir });
    root = await tokenFor('root', ADMIN);
  });
  after(() => node.stop());
  beforeEach(() => {
    [to, helper] = [{ capability: `job-${++serial}` }, { capability: `helper-${serial}` }];
    ran = [];
    return joinBoth();
  });
  afterEach(closeAgents);

  it("stops instead of reading a state whose name holds the task's id", async () => {
    const task = await finished(async (task) => {
      await task.state(`plan-${task.id}`).get('count');
      return step(task, 'a');
    });
    const fork = await task.fork({ before: await numberOf(task, 'a') });
    await assert.rejects(fork.result(), /another state or key/);
  });

  describe('with shared state', () => {
    const append = (task: RunningTask, word: string): Promise<string> =>
      task.state<string>('plan').update('log', (old = '') => old + word);
    const planOf = async (task: Task | typeof to): Promise<object> =>
      Object.fromEntries(await asker.state(task, 'plan').entries());

    it('gets the state as it was at the cut, also after a restart, and leaves that of its original alone', async () => {
      const keyed = { encryptionKey: randomBytes(32) };
      const handler: TaskHandler = async (task) => {
        const plan = task.state('plan');
        await append(task, 'a');
        await textOf(task.subtask(helper, 'b'));
        await plan.set('draft', 1);
        const seen = Object.fromEntries(await plan.entries());
        await plan.delete('draft');
        await plan.set(task.id.slice(0, 5), true);
        await textOf(task.subtask(helper, 'c'));
        await append(task, 'd');
        return seen;
      };
      const serve = async (): Promise<void> => {
        await worker.work(helper.capability, (task) => append(task, task.text()), DURABLE);
        await worker.work(to.capability, handler, DURABLE);
      };
      await closeAgents();
      await joinBoth(keyed);
      await serve();
      await asker.state(to, 'plan').set('log', '>');
      await (await asker.task(to, '', { id: 'first' })).result();
      await restart(keyed);
      await serve();
      const first = await found('first');
      const expect = async (fork: Task): Promise<void> => {
        assert.deepEqual((await fork.result()).data, { draft: 1, log: '>ab' });
        assert.deepEqual(await planOf(fork), { [fork.id]: true, log: '>abcd' });
      };
      for (const [id, what] of Object.entries({ one: 'begin', two: '@state set', three: '@state entries' }))
        await expect(await first.fork({ before: await numberOf(first, what), id }));
      const three = await found('three');
      await expect(await three.fork({ before: await numberOf(three, '@state delete'), id: 'four' }));
      await assert.rejects(three.fork({ before: 1 }), /fork its original/);
      assert.deepEqual(await planOf(to), { first: true, log: '>abcd' });
      const listed = async (task: Task) =>
        (await call(node, root, `GET /v1/states?task=${task.address}`)).body.states;
      for (const task of [first, three]) assert.deepEqual(await listed(task), [{ name: 'plan', entries: 2 }]);
    });

    it('runs beside its original, in a state that neither had used, and is erased with its tenant', async () => {
      const tenant = `t${serial}`;
      await worker.work(to.capability, async (task) => append(task, String(await task.ask('?'))), DURABLE);
      await asker.state(to, 'plan', { tenant }).set('log', '>');
      const first = await asker.task(to, '', { tenant });
      const fork = await first.fork({ before: (await numberOf(first, 'question')) + 1 });
      await first.answer('yes', { question: await numberOf(first, 'question') });
      assert.equal(await textOf(first), '>yes');
      await until('the question', async () => (await fork.refresh()).question !== null);
      await fork.answer('no');
      assert.equal(await textOf(fork), '>no');
      assert.deepEqual(await planOf(first), { log: '>yes' });
      assert.equal((await call(node, root, `DELETE /v1/tasks?tenant=${tenant}`)).body.values, 2);
    });

    it('undoes the writes of an open subtask, and is refused if a finished one has built on them', async () => {
      const gate = Promise.withResolvers<void>();
      const help: TaskHandler = async (task) => {
        ran.push(await append(task, task.text()));
        if (task.text() === 's') await gate.promise;
      };
      await worker.work(helper.capability, help, DURABLE);
      const first = await finished(async (task) => {
        const slow = await task.subtask(helper, 's');
        await task.step('written', () => until('the slow write', () => ran.at(-1) === 's'));
        await task.sleep('pause', 5);
        await textOf(task.subtask(helper, 'q'));
        await task.step('mixed', () => {});
        await task.sleep('another pause', 5);
        gate.resolve();
        await slow.result();
      });
      await assert.rejects(
        first.fork({ before: await numberOf(first, 'mixed') }),
        /entry log of the state plan mixes/,
      );
      const fork = await first.fork({ before: await numberOf(first, 'written') });
      await fork.result();
      assert.deepEqual(await planOf(fork), { log: 'sq' });
    });

    it('shares the state of a conversation, and that of a stopped task that has not written since', async () => {
      const versionOf =
        (tool: string): TaskHandler =>
        async (task) => {
          await append(task, 'a');
          await task.tool('pay', { tool }, () => {});
          if (task.conversation === null) await task.ask('Go?');
          return append(task, 'b');
        };
      const old = await worker.work(to.capability, versionOf('old'), DURABLE);
      const first = await asker.task(to, '');
      await until('the suspension', async () => (await first.refresh()).suspended !== undefined);
      await old.stop();
      await worker.work(to.capability, versionOf('new'), DURABLE);
      await first.answer('yes');
      await assert.rejects(first.result(), /REPLAY_DIVERGED/);
      const fork = await first.fork({ before: await numberOf(first, 'pay') });
      await until('the question', async () => (await fork.refresh()).question !== null);
      await fork.answer('yes');
      await fork.result();
      assert.deepEqual(await planOf(to), { log: 'ab' });
      const turn = await asker.task(to, '', { conversation: 'c' });
      await turn.result();
      await (await turn.fork({ before: await numberOf(turn, 'pay') })).result();
      assert.deepEqual(await planOf(to), { log: 'ababb' });
    });

    it('of a subtask is refused the state of the tree that it has left', async () => {
      await worker.work(helper.capability, (task) => append(task, 'a'), DURABLE);
      const first = await finished(async (task) => {
        const subtask = await task.subtask(helper, '');
        await subtask.result();
        return subtask.address;
      });
      await call(node, root, `POST /v1/tasks/${await textOf(first)}/fork?before=1&id=alone`);
      const errorOf = async () =>
        ((await call(node, root, 'GET /v1/tasks/alone')).body.task as TaskRecord).error;
      await until('the failure', async () => (await errorOf()) !== null);
      assert.match((await errorOf())!.message, /fork of a subtask.*Fork the root task/);
    });
  });

  it('adds no turn to a conversation with the copy of a subtask', async () => {
    const handler: TaskHandler = async (task) =>
      task.text() === 'below' ? 'sub' : textOf(task.subtask(to, 'below', { conversation: 'c' }));
    const first = await finished(handler, { conversation: 'c' });
    await textOf(first.fork({ before: first.steps, id: 'second' }));
    assert.deepEqual(
      (await asker.turns(to, 'c')).map(({ id }) => id),
      ['second'],
    );
  });

  it('pays only for the calls from its cut on, and gives later tools new keys', async () => {
    const model = new PaidModel();
    const keys: string[] = [];
    const handler: TaskHandler = async (task) => {
      for (const turn of [1, 2, 3]) {
        await model.call(task, `turn ${turn}`);
        await task.tool('mail', { turn }, (key) => keys.push(key));
        await task.write(`${turn} `);
      }
      return `${task.text()} ${task.tenant} ${task.labels.user} ${task.headers.h} ${task.job.priority}`;
    };
    const options = {
      tenant: 't',
      labels: { user: 'u' },
      headers: { h: 'x' },
      priority: 'low',
      deadline: 60_000,
    };
    const first = await finished(handler, options, 'in');
    const [record, before] = [{ ...first }, await numberOf(first, '@model', 2)];

    const fork = await first.fork({ before, id: 'second' });
    assert.equal(await textOf(fork), 'in t u x low');
    assert.deepEqual([model.paid, keys.length, new Set(keys).size], [4, 4, 4]);
    assert.equal(fork.usage?.tokens, CALL_TOKENS);
    assert.deepEqual(fork.forkOf, { address: first.address, before, states: 'own' });
    assert.equal(Math.round((fork.deadlineAt! - fork.createdAt) / 10_000), 6);
    assert.deepEqual({ ...(await first.refresh()) }, record);
    let text = '';
    for await (const event of fork) {
      assert.equal(event.origin !== undefined, event.kind !== 'done' && event.n <= before);
      text = event.kind === 'begin' ? '' : event.kind === 'text' ? text + event.text : text;
    }
    assert.equal(text, '1 2 3 ');
  });

  it('has the answers and notes before its cut, and asks the later questions again', async () => {
    await worker.work(
      to.capability,
      async (task) => [await task.ask('1?'), (await task.notes.next()).text(), await task.ask('2?')].join(),
      DURABLE,
    );
    const onQuestion = (question: { text(): string }): string => `${question.text()}${ran.push('asked')}`;
    const first = await asker.task(to, '', { onQuestion });
    await first.send('note');
    assert.equal(await textOf(first), '1?1,note,2?2');
    assert.equal(await textOf(first.fork({ before: await numberOf(first, 'answer', 1) })), '1?1,note,2?3');
  });

  it('keeps the subtasks that had finished, also failed ones, and outlives the first task', async () => {
    const gate = Promise.withResolvers<void>();
    const help: TaskHandler = async (task) => {
      const count = ran.push(task.text());
      if (task.text() === 'bad') throw new Error(`no ${count}`);
      if (task.text() === 'slow') await gate.promise;
      return `${task.text()}${count}`.padEnd(task.text() === 'large' ? 300_000 : 0);
    };
    const handler: TaskHandler = async (task) => {
      const large = await textOf(task.subtask(helper, 'large', { id: 'named' }));
      const bad = await textOf(task.subtask(helper, 'bad')).catch((error) => error.cause.message);
      const inner = await task.step('inner', () => textOf(task.subtask(helper, 'inner', { id: 'named-2' })));
      const slow = await task.subtask(helper, 'slow');
      await until('the slow subtask', () => ran.includes('slow'));
      await task.step('cut', () => task.sleep('pause', 5));
      await task.step('open', () => gate.resolve());
      if (task.id === 'second') await task.ask('Go?');
      return [large.trim(), bad, inner, await textOf(slow)].join();
    };
    await worker.work(helper.capability, help, DURABLE);
    const first = await finished(handler);
    assert.equal(await textOf(first), 'large1,no 2,inner3,slow4');
    const fork = await first.fork({ before: await numberOf(first, 'cut'), id: 'second' });
    await until(
      'the question',
      async () => (await fork.refresh()).suspended?.for.includes('answer') === true,
    );
    assert.equal((await call(node, root, `DELETE /v1/tasks/${first.id}`)).body.deleted, 5);

    await restart();
    await worker.work(helper.capability, help, DURABLE);
    await worker.work(to.capability, handler, DURABLE);
    const again = await found('second');
    await again.answer('yes');
    assert.equal(await textOf(again), 'large1,no 2,inner3,slow5');
    // A fork of a fork copies the copies.
    assert.equal(await textOf(again.fork({ before: again.steps })), 'large1,no 2,inner3,slow5');
    assert.equal(ran.length, 5);
  });

  it('reads encrypted and large checkpoints, also from the archive and from a fork', async () => {
    const keyed = { encryptionKey: randomBytes(32) };
    const padding = ' '.repeat(200_000);
    const handler: TaskHandler = async (task) => {
      const values = [await step(task, 'a', padding), await step(task, 'b'), await step(task, 'c')];
      return `${task.text().length} ${values.map((value) => value.trim()).join(' ')}`;
    };
    await closeAgents();
    await joinBoth(keyed);
    const before = await numberOf(await finished(handler, { tenant: `t${serial}` }, padding), 'b');
    await restart(keyed);
    await worker.work(to.capability, handler, DURABLE);
    const fork = await (await found(`first-${serial}`)).fork({ before });
    assert.equal(await textOf(fork), '200000 a1 b4 c5');
    await call(node, root, `DELETE /v1/tasks/first-${serial}`);
    assert.equal(await textOf(fork.fork({ before: await numberOf(fork, 'c') })), '200000 a1 b4 c6');
    assert.equal((await call(node, root, `DELETE /v1/tasks?tenant=t${serial}&history=true`)).body.deleted, 2);
  });

  it('continues a task that a deploy has stopped, and passes a check of its replay', async () => {
    const versionOf =
      (tool: string): TaskHandler =>
      async (task) => {
        const a = await step(task, 'a');
        await task.tool('pay', { tool }, () => ran.push(tool));
        await task.ask('Go?');
        return a;
      };
    const old = await worker.work(to.capability, versionOf('old'), DURABLE);
    const first = await asker.task(to, '');
    await until('the suspension', async () => (await first.refresh()).suspended !== undefined);
    await old.stop();
    await worker.work(to.capability, versionOf('new'), DURABLE);
    await first.answer('yes');
    await assert.rejects(first.result(), /REPLAY_DIVERGED/);
    const fork = await first.fork({ before: await numberOf(first, 'pay') });
    await until('the suspension', async () => (await fork.refresh()).suspended !== undefined);
    const report = await checkReplay(await joinWith(node, 'checker', ADMIN), to.capability, versionOf('new'));
    assert.deepEqual(report, { checked: 1, problems: [] });
    await fork.answer('yes');
    assert.deepEqual([await textOf(fork), ran], ['a1', ['a', 'old', 'new']]);
  });

  it('submits a copied clean-up once, and is refused behind one that has run', async () => {
    await worker.work(helper.capability, () => void ran.push('undone'));
    const handler: TaskHandler = async (task) => {
      await task.onCancel(helper, 'undo');
      await task.ask('Go?');
    };
    await worker.work(to.capability, handler, DURABLE);
    const first = await asker.task(to, '');
    const before = await numberOf(first, 'question');
    const fork = await first.fork({ before });
    await until('the question', async () => (await fork.refresh()).question !== null);
    await Promise.all([fork.cancel(), first.cancel()]);
    await until('both clean-ups', () => ran.length === 2);
    const { body } = await call(node, root, `GET /v1/tasks?capability=${helper.capability}&subtasks=true`);
    const parents = (body.tasks as TaskRecord[]).map(({ parent }) => parent);
    assert.deepEqual(parents.sort(), [first.address, fork.address].sort());
    assert.equal(await outcomeOf(first.fork({ before })), 'TASK_CLEANED_UP');
    assert.equal(await outcomeOf(first.fork({ before: 1 })), 'ok');
  });

  it('takes the place of its source in a conversation', async () => {
    await worker.work(
      to.capability,
      async (task) => (await task.turns()).map(({ id }) => id).join(),
      DURABLE,
    );
    const say = async (id: string): Promise<Task> => {
      const task = await asker.task(to, id, { id, conversation: 'c', key: 'c' });
      await task.result();
      await until('the next millisecond', () => Date.now() > task.createdAt);
      return task;
    };
    const [, b] = [await say('a'), await say('b'), await say('c')];
    assert.equal(await textOf(b.fork({ before: b.steps, id: 'b2' })), 'a');
    assert.equal(await textOf(b.fork({ before: 1, id: 'b3' })), 'a');
    assert.equal(await textOf(say('d')), 'a,b3');
  });

  it('is made once for one id, and refuses bad options and strangers', async () => {
    const first = await finished(threeSteps);
    const before = await numberOf(first, 'c');
    const [one, two] = await Promise.all([
      first.fork({ before, id: 'x' }),
      call(node, root, `POST /v1/tasks/${first.id}/fork?before=${before}&id=x`),
    ]);
    assert.equal(await textOf(one), 'a1 b2 c4');
    assert.equal((two.body.task as TaskRecord).createdAt, one.createdAt);
    for (const [code, options] of [
      ['TASK_ID_TAKEN', { before: 1, id: 'x' }],
      ['TASK_ID_TAKEN', { before, id: first.id }],
      ['BAD_OPTION', { before: first.steps + 1 }],
      ['BAD_OPTION', { before: 0 }],
      ['BAD_OPTION', { before, id: first.address }],
      ['BAD_OPTION', { before, fresh: true }],
      ['BAD_OPTION', {}],
    ] as const)
      assert.equal(await outcomeOf(first.fork(options as never)), code, JSON.stringify(options));
    const request = `POST /v1/tasks/${first.address}/fork?before=1`;
    assert.equal((await call(node, await tokenFor('stranger'), request)).body.code, 'UNKNOWN_TASK');
    assert.equal((await call(node, await tokenFor('web', {}), request)).body.code, 'FORBIDDEN_TOPIC');
    assert.equal(ran.length, 4);
  });

  it('is refused if a finished subtask is gone', async () => {
    await worker.work(helper.capability, () => 'helped');
    const first = await finished((task) => textOf(task.subtask(helper, '')));
    await until('the deletion', async () => {
      return (await call(node, root, `DELETE /v1/tasks?capability=${helper.capability}`)).body.deleted === 1;
    });
    await assert.rejects(first.fork({ before: first.steps }), {
      code: 'PAYLOAD_GONE',
      message: /before event \d/,
    });
  });

  it('runs no checkpointed work again on a worker that is not durable', async () => {
    const durable = await worker.work(to.capability, threeSteps, DURABLE);
    const first = await asker.task(to, '');
    await first.result();
    await durable.stop();
    await worker.work(to.capability, () => void ran.push('plain'));
    await assert.rejects(textOf(first.fork({ before: first.steps })), /REPLAY_DIVERGED/);
    assert.equal(ran.length, 3);
  });

  it('names what it would repeat in the command line, and asks', async () => {
    const first = await finished(async (task) => {
      await step(task, 'a');
      for (const n of [1, 2]) await task.tool('mail', { n }, () => ran.push('mail'));
      const plan = task.state('the plan');
      await plan.set('sent', (await plan.get('sent')) ?? 0);
      await plan.update<number>('sent', (old) => old! + 2);
    });
    const flowbus = async (line: string, exit: number): Promise<Command> => {
      const command = new Command([...line.split(' '), '--token', root], node.url);
      assert.equal(await command.exit(), exit, command.err);
      return command;
    };
    const line = `task fork ${first.id} --before ${await numberOf(first, 'mail')} --id again`;
    const repeats =
      /:\n {2}the tool mail \(2 times\)\n {2}a write to the state the plan \(2 times\)\n.*--yes/s;
    assert.match((await flowbus(line, 2)).err, repeats);
    assert.equal(await found('again'), undefined);
    const { out } = await flowbus(`${line} --yes`, 0);
    await (await found('again')).result();
    assert.deepEqual(ran, ['a', 'mail', 'mail', 'mail', 'mail']);
    assert.match((await flowbus(`task show ${out.trim()}`, 0)).out, /fork of +\S+, before event \d/);
  });
});
