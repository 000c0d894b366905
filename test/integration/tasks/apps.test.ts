/** Owners, declared capabilities, turns, waking and kept prompts, on a node with four shards and tokens. */
import assert from 'node:assert/strict';
import { generateKeyPairSync, randomBytes, randomUUID } from 'node:crypto';
import { subscribe, unsubscribe } from 'node:diagnostics_channel';
import { z } from 'zod';
import {
  type Agent,
  type Capability,
  type ConnectOptions,
  capability,
  type Task,
  type TaskOptions,
} from '../../../lib/client/index.js';
import type { Grant } from '../../../lib/security/grant.js';
import type { StoredPrompt } from '../../../lib/wire/checkpoint-names.js';
import { wake as wakeInTest } from '../../../ops/testing/wake.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { ModelServer } from '../../support/model-server.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join } from '../broker/node.js';
import { Run } from '../cli/run.js';
import {
  ChangingFile,
  call,
  joinWith,
  jsonWith,
  outcomeOf,
  startSecured,
  tokenFor,
} from '../security/secured.js';

const DURABLE = { durable: true, suspendAfter: 0 } as const;
const DAY = 86_400_000;
const LARGE = 'x'.repeat(300_000);

describe('An application', function () {
  this.timeout(60_000);
  let node: RunningNode;
  let root: string;
  let serial = 0;
  let job: Capability<string, string>;
  let asker: Agent;
  let worker: Agent;

  const agent = async (options: ConnectOptions = {}, grant?: Grant): Promise<Agent> =>
    (await joinWith(node, `agent-${++serial}`, grant, options)).on('error', () => {});
  const instance = async (owner: string, options: ConnectOptions = {}, grant?: Grant): Promise<Agent> =>
    join(node.url, { owner, token: await tokenFor(owner, grant), ...options });
  const suspension = (task: Task): Promise<void> =>
    until('the suspension', async () => (await task.refresh()).suspended?.for.includes('worker') === false);
  const answerOf = async (task: Task | Promise<Task>): Promise<unknown> => (await (await task).result()).data;

  before(async () => {
    const limits = { types: { small: { stored: 100_000 } } };
    const rightsFile = new ChangingFile({ limits }).path;
    node = await startSecured({
      dataDir: tempDir('apps'),
      manyAgents: true,
      rightsFile,
    });
    root = await tokenFor('root', { admin: true, capabilities: ['*'] });
  });
  after(() => node.stop());
  beforeEach(async () => {
    job = capability(`job-${++serial}`);
    [asker, worker] = await Promise.all([agent(), agent()]);
  });
  afterEach(closeAgents);

  describe('with an owner', () => {
    it("shares tasks, ids, links and schedules between its instances, and with an agent of the owner's name", async () => {
      let runs = 0;
      await worker.work(job, async (task) => `${task.from} ${++runs} ${await task.ask('Go?')}`, {
        concurrency: 2,
      });
      const named = await joinWith(node, 'web');
      await named.task(job, 'x', { id: 'earlier' });
      const [a, b] = await Promise.all([instance('web'), instance('web')]);
      for (const one of [a, b]) {
        await one.task(job, 'x', { id: 'order' });
        await one.schedule('nightly', job, 'x', { cron: '0 3 1 7 *' });
      }
      await until('both questions', async () => (await b.tasks({ state: 'asking' })).tasks.length === 2);
      const { tasks } = await b.tasks();
      assert.match(await tasks[0].share(), /\/v1\/links\//);
      await Promise.all(tasks.map((task) => task.answer('yes')));
      assert.equal(await answerOf(a.task(job, 'x', { id: 'order' })), 'web 2 yes');
      const [schedule, ...others] = await a.schedules();
      assert.deepEqual([schedule.owner, others, runs, named.connected], ['web', [], 2, true]);
      assert.equal((await schedule.run()).asker, 'web');
      assert.deepEqual((await asker.tasks()).tasks, []);
    });

    it('keeps following a task when another instance stops following it', async () => {
      await worker.work(job, (task) => task.ask<string>('Go?'));
      const pair = await Promise.all([instance('twins'), instance('twins')]);
      // Both make the same calls, so their reads have the same reference.
      const tasks = await Promise.all(pair.map((one) => one.task(job, 'x', { id: 'one' })));
      const [stays, leaves] = tasks.map((task) => task[Symbol.asyncIterator]());
      for (const loop of [stays, leaves]) while ((await loop.next()).value.kind !== 'question');
      const next = stays.next();
      await leaves.return!();
      await tasks[1].answer('yes');
      const began = performance.now();
      assert.equal((await next).value.kind, 'answer');
      assert.ok(performance.now() - began < 5000);
      await stays.return!();
    });

    it('signs and encrypts as the owner, also large payloads, and lets its handlers act for themselves', async () => {
      const { privateKey, publicKey } = generateKeyPairSync('ed25519', {
        publicKeyEncoding: { type: 'spki', format: 'pem' },
        privateKeyEncoding: { type: 'pkcs8', format: 'pem' },
      });
      const keys = {
        signingKey: privateKey,
        trustedKeys: { shop: publicKey },
        encryptionKey: randomBytes(32),
      };
      const child = capability<string, string>(`${job.capability}-child`);
      const both = await instance('shop', keys);
      await both.work(child, (task) => task.data, { allowUnsigned: true });
      await both.work(
        job,
        async (task) => `${task.verified} ${await answerOf(task.subtask(child, task.data))}`,
        DURABLE,
      );
      const onlySends = await instance('shop', keys, { send: { capabilities: [job.capability] } });
      const task = await onlySends.task(job, LARGE);
      assert.equal(await answerOf(task), `true ${LARGE}`);
      const input = await task.input();
      assert.deepEqual(
        [input.data === LARGE, input.verified, input.encrypted, input.from],
        [true, true, true, 'shop'],
      );
    });

    it("gets a name of its token's subject, and never that of another", async () => {
      await worker.work(job, (task) => task.from);
      const token = await tokenFor('team');
      assert.match(
        (await answerOf((await instance('web', { token })).task(job, ''))) as string,
        /^web~[\da-f]{16}$/,
      );
      await assert.rejects(instance('web', { token, agentId: 'team' }), { code: 'FORBIDDEN' });
      const client = await jsonWith(node, 'team');
      for (const [ref, as] of ['web', 'flowbus', `web~${'0'.repeat(16)}`].entries()) {
        client.send({ op: 'tasks', ref: ref + 1, as });
        assert.equal((await client.next('error', ref + 1)).code, 'FORBIDDEN');
      }
      await client.leave();
    });

    it('stays within the limit of stored bytes of its type', async () => {
      const small = await instance('limited', {}, { type: 'small', send: { capabilities: ['*'] } });
      await until(
        'the refusal',
        async () =>
          (await outcomeOf(small.task(job, 'x'.repeat(20_000), { waitForWorker: true }))) === 'MAILBOX_FULL',
      );
      assert.ok((await small.tasks()).tasks.length < 20);
    });
  });

  describe('with tenants', () => {
    it("is refused the id of another tenant's task, also over HTTP", async () => {
      await worker.work(job, (task) => task.data);
      const submit = (tenant?: string) => asker.task(job, 'of acme', { id: 'invoice', tenant });
      await answerOf(submit('acme'));
      assert.equal(await outcomeOf(submit('globex')), 'BAD_OPTION');
      assert.equal((await submit()).tenant, 'acme');
      const route = `POST /v1/tasks?capability=${job.capability}&id=invoice&tenant=globex`;
      const { body } = await call(node, await tokenFor(asker.agentId), route);
      assert.match(`${body.code} ${body.message}`, /^BAD_OPTION .*another tenant/);
      assert.equal(await answerOf(submit('acme')), 'of acme');
    });

    it("is refused the name of another tenant's subtask, clean-up or schedule", async () => {
      const other = capability(`${job.capability}-other`);
      const refusals = (make: (tenant?: string) => Promise<unknown>) =>
        Promise.all(
          ['acme', undefined, 'acme'].map(async (one) => (await outcomeOf(make(one))) === 'BAD_OPTION'),
        );
      await worker.work(other, () => '');
      await worker.work(job.capability, async (task) => [
        await refusals((tenant) => task.subtask(other, '', { id: 'one', tenant })),
        await refusals((tenant) => task.onCancel(other, '', { id: 'one', tenant })),
      ]);
      assert.deepEqual(
        await answerOf(asker.task(job, '', { tenant: 'globex' })),
        Array(2).fill([false, true, false]),
      );
      const declare = (tenant: string) => asker.schedule('nightly', other, '', { every: DAY, tenant });
      await declare('acme');
      assert.equal(await outcomeOf(declare('globex')), 'BAD_OPTION');
      await (await declare('acme')).remove();
      await declare('globex');
    });
  });

  describe('with a declared capability', () => {
    const input = z.object({ order: z.object({ euros: z.number() }), times: z.number().default(2) });
    const declare = () =>
      capability(job.capability, { input, result: z.number().transform((euros) => `${euros} €`) });

    it('gives each side what its schema returns, and shows the JSON Schema in the directory', async () => {
      const price = declare();
      await worker.work(price, ({ data }) => data.order.euros * data.times);
      const task = await asker.task(price, { order: { euros: 4 } });
      assert.deepEqual(
        [await answerOf(task), await answerOf(task), (await task.input()).data],
        ['8 €', '8 €', { order: { euros: 4 } }],
      );
      const [{ offers }] = await asker.agents({ capability: job.capability });
      assert.deepEqual(offers![job.capability].input, z.toJSONSchema(input, { io: 'input' }));
    });

    it('refuses a wrong input at the asker, and names the field', async () => {
      const [price, wrong] = [declare(), { order: { euros: '4' } } as never];
      const refusal = { code: 'SCHEMA_MISMATCH', message: /input\.order\.euros: .*number/ };
      await assert.rejects(asker.task(price, wrong), refusal);
      await assert.rejects(asker.schedule('n', price, wrong, { every: DAY }), refusal);
      await assert.rejects(asker.task(capability('late', { input: z.date() }), new Date()), /input: .*date/);
      const slow = capability('slow', { input: z.string().refine(async () => false, 'never fits') });
      await assert.rejects(asker.task(slow, ''), /never fits/);
      await worker.work(job, async (task) => outcomeOf(task.subtask(price, wrong)));
      assert.equal(await answerOf(asker.task(job, '')), 'SCHEMA_MISMATCH');
      assert.throws(() => capability('x', { input: { type: 'object' } as never }), { code: 'BAD_OPTION' });
    });

    describe('in a durable handler', () => {
      const withRef = z.object({ euros: z.number(), ref: z.string().default(() => randomUUID()) });
      const plain = z.object({ euros: z.number() });
      const never = plain.refine(() => false);
      const asMap = (schema: z.ZodType<object>) =>
        schema.transform((value) => new Map(Object.entries(value)));

      /** One schema checks the input, a subtask's input and result, and a clean-up. A deploy replaces it. */
      async function deploy(first: z.ZodType, second: z.ZodType) {
        const seen: unknown[] = [];
        const serve = (schema: z.ZodType) =>
          worker.work(
            capability(job.capability, { input: schema }),
            async (task) => {
              const child = capability(`${job.capability}-child`, { input: schema, result: schema });
              await task.onCancel(child, { euros: 1 });
              seen.push([task.data, await answerOf(task.subtask(child, { euros: 2 }))]);
              return task.ask('Go?');
            },
            DURABLE,
          );
        await worker.work(`${job.capability}-child`, (task) => task.data);
        const work = await serve(first);
        const task = await asker.task({ capability: job.capability }, { euros: 3 });
        await until('the question', async () => (await task.refresh()).question !== null);
        await work.stop();
        await serve(second);
        await task.answer('yes');
        return { task, seen };
      }

      for (const [what, first, second, checkpoints] of [
        ['a random default', withRef, withRef, 2],
        ['a default that a stricter schema refuses', withRef, never, 2],
        ['an unchanged value that a stricter schema refuses', plain, never, 0],
        ['an unchanged value that a later schema would fill in', plain, withRef, 2],
        ['a value that no checkpoint can hold', asMap(plain), asMap(plain), 2],
      ] as const)
        it(`keeps ${what}`, async () => {
          const { task, seen } = await deploy(first, second);
          assert.equal(await answerOf(task), 'yes');
          assert.deepEqual(seen, [seen[0], seen[0]]);
          let stored = 0;
          for await (const step of task) if (step.checkpoint?.name.startsWith('@checked')) stored++;
          assert.equal(stored, checkpoints);
        });

      it('lets an open task read a field that a deploy adds with a default', async () => {
        const { task, seen } = await deploy(plain, plain.extend({ tags: z.array(z.string()).default([]) }));
        await task.result();
        assert.deepEqual(
          (seen[1] as { tags: string[] }[]).map(({ tags }) => tags),
          [[], []],
        );
      });

      it('does not go on with a changing value that no checkpoint can hold', async () => {
        const { task, seen } = await deploy(asMap(plain), asMap(withRef));
        await assert.rejects(task.result(), /REPLAY_DIVERGED.*the same input/);
        await assert.rejects(
          answerOf(asker.task({ capability: job.capability }, { euros: 3 })),
          /the same input/,
        );
        assert.equal(seen.length, 1);
      });
    });

    it('leaves a misfit to a newer worker, and fails one that fits nobody', async () => {
      const notify = (...kinds: string[]) => capability(job.capability, { input: z.enum(kinds) });
      await worker.work(notify('mail'), () => 'old');
      const newer = await (await agent()).work(notify('mail', 'sms'), () => 'new', DURABLE);
      const tasks = await Promise.all(Array.from({ length: 12 }, () => asker.task(job, 'sms')));
      for (const task of tasks) assert.deepEqual([await answerOf(task), task.attempts], ['new', 1]);
      // If these opened a breaker, the later ones would wait for its worker.
      for (let n = 0; n < 24; n++)
        await assert.rejects(answerOf(asker.task(job, 'fax', { deadline: 8000 })), /does not fit the schema/);
      await newer.stop();
      assert.equal(await answerOf(asker.task(job, 'mail')), 'old');
    });

    it('works although its schema is too large for the directory', async () => {
      const paint = capability(job.capability, {
        input: z.enum(Array.from({ length: 5000 }, (_, n) => `colour-${n}`)),
      });
      await worker.work(paint, ({ data }) => data);
      assert.equal(await answerOf(asker.task(paint, 'colour-7')), 'colour-7');
    });

    it('fails a wrong input at the worker without a retry, and refuses a wrong result', async () => {
      await worker.work(declare(), () => 'free' as never);
      const untyped = await asker.task(job, 'four euros', { retry: true });
      await assert.rejects(untyped.result(), { code: 'TASK_FAILED', message: /does not fit the schema/ });
      assert.equal(untyped.attempts, 1);
      const task = await asker.task(declare(), { order: { euros: 4 } });
      await assert.rejects(task.result(), { code: 'SCHEMA_MISMATCH', message: /result: .*number/ });
    });
  });

  describe('with a conversation', () => {
    const say = (text: string, options: TaskOptions = {}, by = asker) =>
      by.task(job, text, { conversation: 'c', key: 'c', ...options });
    const serve = (by = worker) =>
      by.work(job, async (task) => {
        if (task.data === 'fail') throw new Error('no');
        return `${(await task.turns({ limit: 2 })).map(({ input }) => input.slice(0, 5))}>${task.data}`;
      });

    it('gives the handler the latest done turns of its asker and tenant, and the asker all of them', async () => {
      await serve();
      const texts = ['a', 'fail', LARGE, 'c', 'd'];
      const tasks = await Promise.all(texts.map((text) => say(text, { tenant: 'acme' })));
      assert.equal(await answerOf(tasks[4]), 'xxxxx,c>d');
      const turns = await asker.turns(job, 'c', { tenant: 'acme' });
      assert.deepEqual(
        turns.map(({ input, result }) => [input, result]),
        [
          ['a', '>a'],
          ['fail', undefined],
          [LARGE, `a>${LARGE}`],
          ['c', 'a,xxxxx>c'],
          ['d', 'xxxxx,c>d'],
        ],
      );
      assert.equal(turns[1].task.state, 'failed');
      for (const options of [
        { tenant: 'globex' },
        {},
        { tenant: 'acme', conversation: 'other' },
        { conversation: undefined },
      ])
        assert.equal(await answerOf(say('new', options)), '>new');
      assert.equal(await answerOf(say('new', { tenant: 'acme' }, await agent())), '>new');
      await assert.rejects(asker.turns(job, 'c'), { code: 'BAD_OPTION', message: /Pass the option tenant/ });
      for (const [tenant, inputs] of [
        ['acme', ['c', 'd']],
        ['globex', ['new']],
        [null, ['new']],
      ] as const)
        assert.deepEqual(
          (await asker.turns(job, 'c', { tenant, limit: 2 })).map(({ input }) => input),
          inputs,
        );
    });

    it('gives the handler its cancelled and failed turns too, if it asks for all', async () => {
      await worker.work(
        job.capability,
        async (task) => {
          if (task.data === 'fail') throw new Error('no');
          if (task.data === 'hello') return 'hi';
          const turns = [await task.turns({ all: true }), await task.turns()];
          await task.ask('Go?');
          return turns;
        },
        DURABLE,
      );
      for (const id of ['hello', 'fail']) await outcomeOf(answerOf(say(id, { id })));
      await outcomeOf(answerOf(say('fail', { tenant: 'globex' })));
      const stopped = await say('refund', { id: 'refund' });
      await suspension(stopped);
      await stopped.cancel();
      const next = await say('go on');
      await suspension(next);
      await next.answer('yes');
      assert.deepEqual(await answerOf(next), [
        [
          { id: 'hello', input: 'hello', result: 'hi', state: 'done' },
          { id: 'fail', input: 'fail', state: 'failed' },
          { id: 'refund', input: 'refund', state: 'cancelled' },
        ],
        [{ id: 'hello', input: 'hello', result: 'hi' }],
      ]);
    });

    it('skips no turn among messages of one millisecond, and none that is large', async () => {
      await worker.work(
        job,
        async (task) => (await task.turns({ limit: 2 })).map(({ input }) => input.slice(0, 2)).join(),
        DURABLE,
      );
      const texts = Array.from({ length: 30 }, (_, n) => String(n + 10));
      const answers = await Promise.all(texts.map((text) => answerOf(say(text))));
      assert.deepEqual(
        answers,
        texts.map((_, n) => texts.slice(Math.max(0, n - 2), n).join()),
      );
      for (const letter of 'ab') await answerOf(say(letter.repeat(4_500_000)));
      assert.equal(await answerOf(say('next')), 'aa,bb');
    });

    it('gives a replay the same turns, although an earlier one has ended since', async () => {
      const encryptionKey = randomBytes(32);
      [asker, worker] = await Promise.all([agent({ encryptionKey }), agent({ encryptionKey })]);
      const seen: unknown[] = [];
      await worker.work(
        capability(job.capability),
        async (task) => {
          if (task.data === 'last') seen.push(await task.turns());
          return typeof task.data === 'string' ? task.ask('Go?') : undefined;
        },
        DURABLE,
      );
      const bytes = await say(Uint8Array.of(0, 255) as never);
      await bytes.result();
      const [slow, last] = [await say('slow', { key: 's' }), await say('last')];
      await Promise.all([slow, last].map(suspension));
      await slow.answer('yes');
      await slow.result();
      await last.answer('yes');
      await last.result();
      assert.deepEqual(
        seen,
        Array(2).fill([{ id: bytes.id, input: Uint8Array.of(0, 255), result: undefined }]),
      );
    });

    it('lets a worker read no task but the turns of the one that it has', async () => {
      const work = await serve();
      const [own, foreign] = [
        await say('own', { tenant: 'acme' }),
        await say('secret', { tenant: 'globex' }),
      ];
      await foreign.result();
      await work.stop();
      const client = await jsonWith(node, 'curious', undefined, { capabilities: [job.capability] });
      client.send({ op: 'subscribe', ref: 1, capability: job.capability });
      const held = await say('held', { tenant: 'acme' });
      await client.next('message');
      client.send({ op: 'step', ref: 2, task: held.address, kind: 'begin', run: 'r' });
      await client.next('step');
      let ref = 2;
      const read = ({ address }: Task, run = 'r') =>
        client.send({
          op: 'read',
          ref: ++ref,
          task: address,
          input: true,
          turnOf: { task: held.address, run },
        });
      read(own);
      assert.equal(((await client.next('read')).input as { data: string }).data, 'own');
      read(foreign);
      assert.equal((await client.next('error', ref)).code, 'UNKNOWN_TASK');
      read(own, 'other');
      assert.equal((await client.next('error', ref)).code, 'TASK_LOST');
      await client.leave();
    });
  });

  describe('that looks for its tasks', () => {
    it('finds tasks, turns and schedules by the `to` of a record, and by an agentId that looks like one', async () => {
      const options = { conversation: 'c', waitForWorker: true };
      for (const target of [job, capability('with.dot'), worker.agentId, 'agent:7']) {
        const task = await asker.task(target, '', options);
        for (const to of [task.to, target]) {
          await asker.schedule('nightly', target, '', { ...options, every: DAY });
          const found = [
            (await asker.tasks({ to })).tasks,
            await asker.turns(to, 'c'),
            await asker.schedules({ to }),
          ];
          await asker.unschedule('nightly', to);
          assert.deepEqual(
            [...found, await asker.schedules()].map(({ length }) => length),
            [1, 1, 1, 0],
          );
        }
      }
    });

    it('gets no control characters in the JSON of the command line', async () => {
      const text = 'a\u009b2J\u007f\u2028';
      await worker.work(job, (task) => task.data);
      const task = await asker.task(job, text);
      await task.result();
      const cli = new Run(['task', 'show', task.address, '--json', '--url', node.url, '--token', root]);
      assert.equal(await cli.exit(), 0, cli.err);
      assert.doesNotMatch(cli.out, /[\x7f-\x9f\u2028]/);
      assert.equal(JSON.parse(cli.out).steps.at(-1).data, text);
    });

    it('is refused a switch without a value', async () => {
      const statusOf = async (query: string) => (await call(node, root, `GET /v1/tasks?${query}`)).status;
      const queries = ['mine', 'limit=1&history', 'mine=true', 'mine='];
      assert.deepEqual(await Promise.all(queries.map(statusOf)), [400, 400, 200, 200]);
    });
  });

  describe('that waits', () => {
    const wake = async ({ address }: Task, token = root, query = '') => {
      const { status, body } = await call(node, token, `POST /v1/tasks/${address}/wake${query}`);
      return status === 200 ? (body.duplicate ? 'repeat' : 'woken') : body.code;
    };

    it('answers only the question that a handle has read, however often it answers', async () => {
      await worker.work(
        job,
        async (task) => `${await task.ask('5 €?')} ${await task.ask('5,000 €?')}`,
        DURABLE,
      );
      const open = (options?: TaskOptions) => asker.task(job, '', { id: 'pay', ...options });
      const [refreshed, looped] = await Promise.all([open(), open()]);
      for await (const { kind } of looped) if (kind === 'question') break;
      await suspension(refreshed);
      const [listed] = (await asker.tasks()).tasks;
      await looped.answer('yes');
      await suspension(await open());
      for (const handle of [refreshed, looped, listed, looped])
        assert.equal(await outcomeOf(handle.answer('yes')), 'NO_QUESTION');
      await (await listed.refresh()).answer('no');
      assert.equal(await answerOf(listed), 'yes no');
    });

    it('is woken by a test that has named its task before that was submitted', async () => {
      await worker.work(job.capability, (task) => task.sleep('a day', DAY), DURABLE);
      let responses = 0;
      const count = () => responses++;
      subscribe('http.client.response.finish', count);
      const woken = wakeInTest(node.url, 'not-yet-made', root);
      const submitted = until('the first refusal', () => responses > 0)
        .finally(() => unsubscribe('http.client.response.finish', count))
        .then(() => asker.task(job, '', { id: 'not-yet-made' }));
      await Promise.all([woken, answerOf(submitted)]);
    });

    it('goes on when an admin ends its earliest sleep, or lets its question time out', async () => {
      const encryptionKey = randomBytes(32);
      [asker, worker] = await Promise.all([agent({ encryptionKey }), agent({ encryptionKey })]);
      const mails: string[] = [];
      await worker.work(
        job,
        async (task) => {
          const mailAfter = (name: string, ms: number) =>
            task.sleep(name, ms).then(() => task.step(`mail ${name}`, () => mails.push(name)));
          await Promise.all([
            mailAfter('week', 7 * DAY),
            mailAfter('day', DAY),
            task.step('beside', () => mails.push('beside')),
          ]);
          return `${await outcomeOf(task.ask('Go?', { timeout: DAY }))} ${await task.ask('Really?')}`;
        },
        DURABLE,
      );
      const task = await asker.task(job, '');
      await suspension(task);
      assert.equal(await wake(task, await tokenFor(asker.agentId)), 'FORBIDDEN');
      assert.equal(await wake(task, await tokenFor('viewer', { admin: 'read' })), 'UNKNOWN_TASK');
      assert.equal(await wake(task, root, '?id=once'), 'woken');
      await suspension(task);
      assert.deepEqual([await wake(task, root, '?id=once'), mails], ['repeat', ['beside', 'day']]);
      const cli = new Run(['task', 'wake', task.address, '--url', node.url, '--token', root]);
      assert.equal(await cli.exit(), 0, cli.err);
      await suspension(task);
      assert.equal(await wake(task), 'woken');
      await suspension(task);
      assert.equal(await wake(task), 'NO_TIMED_WAIT');
      await task.answer('yes');
      assert.deepEqual([await answerOf(task), mails], ['TIMEOUT yes', ['beside', 'day', 'week']]);
      assert.equal(await wake(task), 'TASK_ENDED');
    });
  });

  describe('that keeps its prompts', () => {
    let model: ModelServer;
    before(async () => {
      model = await ModelServer.start();
    });
    after(() => model.close());

    async function chat(by: Agent, to: Agent): Promise<{ task: Task; stored: string }> {
      const { url } = model.account();
      await by.work(
        job,
        async (task) => {
          const fetch = task.fetchWith({ keepPrompts: true });
          const messages = [{ role: 'system', content: 'Be brief.' }];
          for (const round of [1, 2]) {
            messages.push({ role: 'user', content: await task.ask<string>(`Round ${round}?`) });
            const body = JSON.stringify({
              model: 'm',
              messages,
              servers: [
                { authorization: 'sk-1', headers: { sign: 'sk-1' }, url: 'https://a.example/?key=sk-1' },
              ],
            });
            await (await fetch(`${url}/v1/chat/completions`, { method: 'POST', body })).text();
          }
          return '';
        },
        DURABLE,
      );
      const task = await to.task(job, '');
      for (const text of ['first words', 'second words']) {
        await suspension(task);
        await task.answer(text);
      }
      await task.result();
      return { task, stored: await promptsOf(task, root) };
    }

    async function promptsOf({ address }: Task, token: string): Promise<string> {
      const { steps } = (await call(node, token, `GET /v1/tasks/${address}/steps`)).body as {
        steps: { checkpoint?: { name: string }; data: unknown }[];
      };
      return JSON.stringify(
        steps.filter(({ checkpoint }) => checkpoint?.name.startsWith('@prompt ')).map(({ data }) => data),
      );
    }

    it('stores each distinct message once, also across a replay, and shows it only to admins', async () => {
      const { task, stored } = await chat(worker, asker);
      const prompts = (JSON.parse(stored) as { value: StoredPrompt }[]).map(({ value }) => value);
      const parts = Object.assign({}, ...prompts.map((prompt) => prompt.parts));
      const messages = new Map(prompts[1].fields).get('messages') as string[];
      assert.deepEqual(
        messages.map((digest) => JSON.parse(parts[digest]).content),
        ['Be brief.', 'first words', 'second words'],
      );
      assert.deepEqual(Object.keys(prompts[1].parts), messages.slice(2));
      assert.doesNotMatch(stored, /sk-1/);
      for (const token of [await tokenFor(asker.agentId), await tokenFor('viewer', { admin: true })])
        assert.doesNotMatch(await promptsOf(task, token), /brief|fields/);
      for await (const step of task) assert.doesNotMatch(step.text, /brief/);
    });

    it('encrypts them like checkpoints', async () => {
      const encryptionKey = randomBytes(32);
      const { stored } = await chat(await agent({ encryptionKey }), await agent({ encryptionKey }));
      const values = (JSON.parse(stored) as string[]).map((data) => Buffer.from(data, 'base64').toString());
      assert.equal(values.length, 2);
      assert.doesNotMatch(values.join(), /brief/);
    });

    it('needs a durable handler for that', async () => {
      await worker.work(job, (task) => String(task.fetchWith({ keepPrompts: true })));
      await assert.rejects(answerOf(asker.task(job, '')), /keepPrompts needs a durable handler/);
    });
  });
});
