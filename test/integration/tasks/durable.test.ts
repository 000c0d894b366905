/** Checkpoints, lasting answers, sleeps and suspensions, on a node with four shards. chaos/durable.test.ts has the crashes. */
import assert from 'node:assert/strict';
import { generateKeyPairSync, randomBytes } from 'node:crypto';
import { setTimeout as pause } from 'node:timers/promises';
import type {
  Agent,
  ConnectOptions,
  RunningTask,
  Task,
  TaskHandler,
  TaskOptions,
  WorkOptions,
} from '../../../lib/client/index.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, fetchPage, join, metric, nameOn, startBroker } from '../broker/node.js';
import { Run } from '../cli/run.js';
import { Reader } from './readers.js';

const DAY = 86_400_000;
const RETRY = { retry: { base: 1, cap: 1 } };

describe('A durable task', function () {
  this.timeout(60_000);
  let node: RunningNode;
  let dataDir: string;
  let serial = 0;
  let capability: string;
  let asker: Agent;
  /** The names of the steps whose function has run. */
  let calls: string[];
  /** The starts of the handler. */
  let runs: number;

  const agent = async (options: ConnectOptions = {}): Promise<Agent> =>
    (await join(node.url, { agentId: nameOn(++serial % 4, `agent-${serial}`, 4), ...options })).on(
      'error',
      () => {},
    );
  const submit = (options: TaskOptions = {}): Promise<Task> => asker.task({ capability }, '', options);
  const step = (task: RunningTask, name: string): Promise<string> =>
    task.step(name, () => `${name}${calls.push(name)}`);
  const nextNote = async (task: RunningTask): Promise<string> =>
    (await task.notes[Symbol.asyncIterator]().next()).value.text();
  const textOf = async (task: Task | Promise<Task>): Promise<string> => (await (await task).result()).text();
  const untilSuspended = (task: Task, ...kinds: string[]): Promise<void> =>
    until(
      () => `a suspension for ${kinds}, while the task is ${task.state} and waits for ${task.suspended?.for}`,
      async () => `${(await task.refresh()).suspended?.for}` === `${kinds}`,
    );

  async function work(
    handler: TaskHandler,
    options: WorkOptions = {},
    keys: ConnectOptions = {},
  ): Promise<Agent> {
    const worker = await agent(keys);
    const counted: TaskHandler = (task) => {
      runs++;
      return handler(task);
    };
    await worker.work(capability, counted, { durable: true, suspendAfter: 0, ...options });
    return worker;
  }

  async function answer(task: Task, text: string): Promise<void> {
    await untilSuspended(task, 'answer');
    await task.answer(text);
  }

  async function command(...words: string[]): Promise<string> {
    const run = new Run([...words, '--url', node.url]);
    assert.equal(await run.exit(), 0, run.err);
    return run.out;
  }

  before(async () => {
    dataDir = tempDir('durable');
    node = await startBroker({ shards: 4, dataDir });
  });
  after(() => node.stop());
  beforeEach(async () => {
    capability = `skill-${++serial}`;
    [calls, runs] = [[], 0];
    asker = await agent();
  });
  afterEach(closeAgents);

  describe('with checkpoints', () => {
    it('runs each step once, also in parallel, and marks the data directory', async () => {
      await work(async (task) => {
        const parts = await Promise.all(['a', 'b'].map((name) => step(task, name)));
        if (task.attempt === 1) throw new Error('Once more.');
        return [...parts, await step(task, 'c')].join();
      });
      assert.equal(await textOf(submit(RETRY)), 'a1,b2,c3');
    });

    it('gets each value back as it was, also a large, signed and encrypted one', async () => {
      const values = [
        undefined,
        null,
        '',
        'ä',
        0,
        [1, { at: new Date(7) }],
        Buffer.alloc(0),
        randomBytes(200_000),
        'x'.repeat(200_000),
      ];
      const { privateKey } = generateKeyPairSync('ed25519');
      const got: unknown[] = [];
      const handler = async (task: RunningTask): Promise<void> => {
        for (const [i, value] of values.entries())
          got.push(await task.step(`v${i}`, () => (task.attempt === 1 ? value : 'again')));
        if (task.attempt === 1) throw new Error('Once more.');
      };
      await work(handler, { allowPlain: true }, { encryptionKey: randomBytes(32), signingKey: privateKey });
      const task = await submit(RETRY);
      await until('its end', async () => (await task.refresh()).state === 'done');
      assert.deepEqual(got, [...values, ...values]);
    });

    it('repeats a step that throws, without a new attempt', async () => {
      const flaky = (name: string, failures: number) => () => {
        calls.push(name);
        if (calls.filter((one) => one === name).length <= failures) throw new Error(`No ${name}.`);
        return name;
      };
      await work(async (task) => {
        const retry = { maxAttempts: 3, base: 1 };
        return [
          await task.step('a', flaky('a', 2), { retry }),
          await task.step('b', flaky('b', 3), { retry }).catch(String),
        ];
      });
      const task = await submit();
      assert.deepEqual(
        [(await task.result()).json(), calls.join(''), task.attempts],
        [['a', 'Error: No b.'], 'aaabbb', 1],
      );
    });

    it('repeats only the failed steps inside a step with retry, and throws the real error', async () => {
      await work((task) => {
        let tries = 0;
        const outer = async () => {
          tries++;
          const list = await task.step('done', () => [calls.push('done')]);
          list.push(0);
          await Promise.all([
            task.step('slow', () => until('the second try', () => tries > 1).then(() => calls.push('slow'))),
            task.step('flaky', async () => {
              await step(task, 'deep');
              if (tries === 1) throw new Error('Once more.');
            }),
          ]);
          await assert.rejects(step(task, 'done'), /named done already/);
          throw new Error(`Try ${tries} has ${list}.`);
        };
        return task.step('outer', outer, { retry: { maxAttempts: 3, base: 1 } }).catch(String);
      });
      assert.deepEqual([await textOf(submit()), calls], ['Error: Try 3 has 1,0.', ['done', 'deep', 'slow']]);
    });

    it("keeps a step's error through a suspension and a failed attempt, once it has acted on it", async () => {
      const seen: unknown[] = [];
      await work(async (task) => {
        const refuse = () =>
          Promise.reject(Object.assign(new Error(`No ${calls.push('a')}.`), { status: 429 }));
        await task.step('a', refuse).catch(({ message, status }) => seen.push(`${message} ${status}`));
        await task.ask('Go on?');
        if (task.attempt === 1) throw new Error('Once more.');
      });
      const task = await submit(RETRY);
      await answer(task, 'yes');
      await task.result();
      assert.deepEqual(seen, ['No 1. 429', 'No 1. 429', 'No 1. 429']);
    });

    it('goes on after a deploy that adds, removes and reorders steps', async () => {
      const flow = (names: string[]) => async (task: RunningTask) => {
        const parts = [];
        for (const name of names) {
          parts.push(await step(task, name));
          if (name === 'a') void task.write('once');
        }
        return [...parts, await task.ask('Go on?')].join();
      };
      const old = await work(flow(['a', 'b', 'c']));
      const task = await submit();
      await untilSuspended(task, 'answer');
      await old.close();
      await work(flow(['c', 'new', 'a']));
      await task.answer('yes');
      assert.deepEqual([await textOf(task), await new Reader(task).end], ['c3,new4,a1,yes', 'once']);
    });

    it('keeps its checkpoints and answers at a retry, unless that is fresh', async () => {
      await work(async (task) => task.fail(`${await step(task, 'a')} ${await task.ask('Go on?')}`));
      const task = await submit();
      await answer(task, 'yes');
      await assert.rejects(task.result(), /a1 yes/);
      await task.retry();
      await assert.rejects(task.result(), /a1 yes/);
      await command('task', 'retry', task.address, '--fresh');
      await answer(task, 'no');
      await assert.rejects(task.result(), /a2 no/);
    });

    it('says what to do about a repeated name, a value that cannot be stored, and too many bytes (long)', async () => {
      await work(async (task) => {
        await step(task, 'a');
        const large = Buffer.alloc(15 * 1024 * 1024);
        for (const name of 'bcde') await task.step(name, () => large);
        const wrong = [
          () => step(task, 'a'),
          () => task.step('f', () => ({ ids: new Set() })),
          () => task.step('g', () => large),
          () => step(task, '@a'),
          () => task.sleep('h', 400 * DAY),
        ];
        const errors = [];
        for (const call of wrong)
          errors.push(await call().catch(({ code, message }) => `${code} ${message}`));
        return errors;
      });
      const errors = (await (await submit()).result()).json<string[]>();
      const expected = [
        /^BAD_OPTION .* put an index/,
        /^BAD_OPTION .* ids is of the class Set\. Return/,
        /^TASK_FULL .* Store large values elsewhere/,
        /^BAD_OPTION .*begin with @/,
        /^BAD_OPTION .*within a year/,
      ];
      for (const [i, pattern] of expected.entries()) assert.match(errors[i], pattern);
    });

    it('says what to do about the checkpoint after its 20,000th (long)', async function () {
      // The checkpoints wait for their flushes one after another.
      this.timeout(400_000);
      await work(async (task) => {
        for (let n = 0; n <= 20_000; n++) await step(task, `${n}`);
      });
      await assert.rejects(textOf(submit()), /has 20000 checkpoints.* split its work into subtasks/);
      assert.equal(calls.length, 20_001);
    });

    it('needs the option durable, without which a handler asks again and keeps its worker', async () => {
      const handler = async (task: RunningTask) => {
        await assert.rejects(step(task, 'a'), { code: 'BAD_OPTION', message: /Pass \{ durable: true \}/ });
        const verdict = await task.ask('Go on?');
        if (task.attempt === 1) throw new Error('Once more.');
        return verdict;
      };
      await work(handler, { durable: false, suspendAfter: undefined });
      assert.equal(
        await textOf(submit({ ...RETRY, onQuestion: ({ attempt }) => `answer ${attempt}` })),
        'answer 2',
      );
    });
  });

  describe('with questions', () => {
    it('gives each answer to one ask, in order, and asks a changed question anew', async () => {
      await work(async (task) =>
        [
          await task.ask('More?'),
          await task.ask('More?'),
          await task.ask(`Run ${Math.min(runs, 4)}?`),
        ].join(),
      );
      const task = await submit();
      for (const text of ['a', 'b', 'outdated', 'c']) await answer(task, text);
      assert.deepEqual([await textOf(task), task.attempts], ['a,b,c', 1]);
    });

    it('does not give an answer that a step has used to a later ask', async () => {
      await work(async (task) =>
        [await task.step('a', () => task.ask('Pay?')), await task.ask('Pay?')].join(),
      );
      const task = await submit();
      await until('the question', async () => (await task.refresh()).question !== null);
      await task.answer('yes');
      await answer(task, 'no');
      assert.equal(await textOf(task), 'yes,no');
    });

    it('keeps a timeout in the next attempt if the handler was suspended behind it, and writes its text once', async () => {
      await work(async (task) => {
        void task.write(await task.ask<string>('Now?', { timeout: 1 }).catch(({ code }) => code));
        await nextNote(task);
        if (task.attempt === 1) throw new Error('once');
      });
      const task = await submit(RETRY);
      await untilSuspended(task, 'note');
      await task.send('go on');
      const reader = new Reader(task);
      assert.equal(await reader.end, 'TIMEOUT');
      assert.equal(reader.kinds.filter((kind) => kind === 'question').length, 1);
    });

    it('asks again in the next attempt if the timeout has failed the first', async () => {
      await work((task) => task.ask('Now?', { timeout: task.attempt === 1 ? 50 : DAY }));
      const onQuestion = ({ attempt }: { attempt: number }) => (attempt === 2 ? 'yes' : undefined);
      assert.equal(await textOf(submit({ ...RETRY, onQuestion })), 'yes');
    });

    for (const durable of [true, false])
      it(`gives a question up after its timeout, ${durable ? 'while it is suspended' : 'also without durable'}`, async () => {
        const handler = async (task: RunningTask) =>
          [
            await task.ask('Now?', { timeout: 300 }).catch(({ code }) => code),
            await task.ask('Later?'),
          ].join();
        await work(handler, durable ? {} : { durable, suspendAfter: undefined });
        const task = await submit({
          onQuestion: (question) => (question.text() === 'Later?' ? 'yes' : undefined),
        });
        assert.equal(await textOf(task), 'TIMEOUT,yes');
        assert.ok(task.endedAt! - task.createdAt >= 300);
      });
  });

  describe('with parallel branches', () => {
    /** A step that ends once `work` has. */
    const beside = <T>(task: RunningTask, work: () => Promise<T>): Promise<T> => {
      let resolve = (): void => {};
      const promise = new Promise<void>((end) => (resolve = end));
      return Promise.all([task.step('slow', () => promise), work().finally(resolve)]).then(
        ([, value]) => value,
      );
    };

    it('keeps the answers and notes that it gets beside a running step', async () => {
      await work(async (task) => {
        const notes = async () => (await task.notes.take()).map((note) => note.text());
        const got = await beside(task, async () => [
          await step(task, 'a'),
          await task.ask('Pay?'),
          await notes(),
        ]);
        return [...got, await task.ask('Pay?'), await notes()].join();
      });
      const task = await submit();
      await until('the question', async () => (await task.refresh()).question !== null);
      await task.send('one');
      await task.answer('yes');
      await untilSuspended(task, 'answer');
      await task.send('two');
      await task.answer('no');
      assert.equal(await textOf(task), 'a1,yes,one,no,two');
    });

    it('does not replace its open question with that of another branch', async () => {
      await work(async (task) => {
        const late = nextNote(task).then(() => task.ask('Drop it?'));
        const early = pause(runs > 1 ? 100 : 0).then(() => task.ask('Fix it?'));
        return (await Promise.all([early, late])).join();
      });
      const task = await submit();
      await untilSuspended(task, 'answer', 'note');
      await task.send('');
      for (const text of ['fix', 'keep']) await answer(task, text);
      assert.equal(await textOf(task), 'fix,keep');
    });

    it('stores a running step before the error of another ends the attempt', async () => {
      await work((task) =>
        Promise.all([
          task.step('charge', () => pause(100, calls.push('charge'))),
          task.step('mail', () => (task.attempt === 1 ? Promise.reject(new Error('No.')) : 'sent')),
        ]),
      );
      assert.deepEqual([await textOf(submit(RETRY)), calls], ['[1,"sent"]', ['charge']]);
    });

    it('shows the text of each branch once', async () => {
      await work(async (task) => {
        const long = async () => {
          for (const name of 'abc') void task.write(await step(task, name));
          await task.ask('Go on?');
        };
        await Promise.all([nextNote(task).then((text) => task.write(text)), long()]);
      });
      const task = await submit();
      const reader = new Reader(task);
      await untilSuspended(task, 'answer', 'note');
      await task.send('woke');
      await answer(task, 'yes');
      assert.equal(await reader.end, 'a1b2c3woke');
    });

    it('shows the text behind each subtask once', async () => {
      const child = { capability: `child-${serial}` };
      await (await agent()).work(child.capability, (task) => task.text());
      await work(async (task) => {
        const long = async () => {
          for (const name of 'abcdefgh') void task.write(await textOf(task.subtask(child, name)));
        };
        await Promise.all([long(), task.ask<string>('Go on?').then((text) => task.write(text))]);
      });
      const task = await submit();
      await answer(task, '!');
      assert.equal(await new Reader(task).end, 'abcdefgh!');
    });

    it('writes the text behind a subtask that has ended after the last checkpoint', async () => {
      const child = { capability: `child-${serial}` };
      let storedAt = Number.POSITIVE_INFINITY;
      await (await agent()).work(child.capability, () =>
        until('the checkpoint', () => Date.now() > storedAt + 50),
      );
      const handler = async (task: RunningTask) => {
        await Promise.all([
          textOf(task.subtask(child, '')).then(() => task.write('child')),
          step(task, 'a').then(() => (storedAt = Date.now())),
        ]);
        if (task.attempt === 1) throw new Error('Once more.');
      };
      await work(handler, { suspendAfter: DAY });
      assert.equal(await new Reader(await submit(RETRY)).end, 'child');
    });

    it('begins no step beside a running one while its worker drains, but one inside it', async () => {
      let isDraining = false;
      const handler = (task: RunningTask) => {
        const first = task.step('first', () => until('the drain', () => isDraining));
        return Promise.all([
          first.then(() => step(task, 'beside')),
          task.step('outer', () => first.then(() => step(task, 'inside'))),
        ]);
      };
      const old = await work(handler);
      const task = await submit();
      await until('its start', () => runs > 0);
      const drained = old.drain();
      isDraining = true;
      await drained;
      assert.deepEqual(calls, ['inside']);
      await work(handler);
      assert.deepEqual((await task.result()).json(), ['beside2', 'inside1']);
    });

    it('keeps the text of a step that ends after the one beside it has failed', async () => {
      await work(async (task) => {
        await step(task, 'first');
        const cut = task.step('cut', async () => {
          await task.write('b');
          if (task.attempt === 1) throw new Error('Cut off.');
        });
        await task.step('whole', () => cut.catch(() => {}).then(() => task.write('a')));
        await task.write('c');
        await cut;
      });
      assert.equal([...(await new Reader(await submit(RETRY)).end)].sort().join(''), 'abc');
    });

    it('keeps the text of a finished step that the next attempt reaches only after a suspension', async () => {
      await work(async (task) => {
        if (task.attempt > 1) await task.ask('Go on?');
        await task.step('outer', async () => {
          await task.step('inner', () => task.write('a'));
          await task.write('b');
          if (task.attempt === 1) throw new Error('Cut off.');
        });
      });
      const task = await submit(RETRY);
      await answer(task, 'yes');
      assert.equal(await new Reader(task).end, 'ab');
    });

    it('does not repeat the half text of a step that failed after another was stored', async () => {
      await work((task) => {
        const streaming = task.step('model', async () => {
          await task.write('Hello ');
          await other;
          if (task.attempt === 1) throw new Error('Cut off.');
          await task.write('world');
        });
        const other = task.step('other', () => pause(20));
        return streaming;
      });
      assert.equal(await new Reader(await submit(RETRY)).end, 'Hello world');
    });
  });

  describe('that only waits', () => {
    it('sleeps for a time and until a date, and holds its key meanwhile', async () => {
      const date = new Date(Date.now() + 900);
      await work(async (task) => {
        if (task.id === 'second') return;
        await task.sleep('nap', 400);
        await task.sleep('embargo', date);
      });
      const [first, second] = [await submit({ key: 'k' }), await submit({ key: 'k', id: 'second' })];
      await Promise.all([first.result(), second.result()]);
      assert.ok(first.endedAt! >= date.getTime() && second.startedAt! >= first.endedAt!);
      assert.equal(first.attempts, 1);
    });

    it('needs no worker, and says what it waits for', async () => {
      const suspended = () => metric(node, 'flowbus_tasks_suspended');
      const others = await suspended();
      const stops: unknown[] = [];
      const worker = await work(async (task) => {
        task.signal.addEventListener('abort', () => stops.push(task.signal.reason.code));
        await step(task, 'draft');
        await task.sleep('embargo', 365 * DAY).finally(() => stops.push('finally'));
      });
      const tasks = [await submit(), await submit()];
      for (const task of tasks) await untilSuspended(task, 'time');
      await worker.close();
      assert.deepEqual(stops, ['TASK_SUSPENDED', 'TASK_SUSPENDED']);
      const needed = new RegExp(`^flowbus_workers_needed\\{.*"${capability}".* 0$`, 'm');
      await until('the metric', async () => needed.test((await fetchPage(node, '/metrics')).body));
      assert.equal(await suspended(), others + 2);
      const shown = await command('task', 'show', tasks[0].address);
      assert.match(shown, /^suspended +waits for the end of a sleep, in 36\d/m);
      assert.match(shown, /checkpoint .* draft, [\d.]+ ms: "draft1"$/m);
      assert.match(shown, /checkpoint .* embargo, a sleep until 2\d+-[\d:.TZ-]+$/m);
      assert.match(shown, /suspended .* waits for the end of the sleep embargo$/m);
      for (const task of tasks) await task.cancel();
      assert.equal(await suspended(), others);
    });

    it('fails at its deadline', async () => {
      await work((task) => task.ask('Go on?'));
      await assert.rejects(textOf(submit({ deadline: 500 })), /deadline/);
    });

    it('frees its slot and pauses its timeout before it is suspended (long)', async () => {
      await work(async (task) => task.sleep('nap', 3000), { suspendAfter: DAY, timeout: 2500 });
      const tasks = await Promise.all([submit(), submit()]);
      await Promise.all(tasks.map((task) => task.result()));
      assert.ok(tasks[1].startedAt! < tasks[0].endedAt!);
    });

    it('wakes for each note, and takes the same notes in each run', async () => {
      await work(async (task) => {
        const early = (await task.notes.take()).length;
        for await (const note of task.notes) {
          void task.write(`${await step(task, note.text())} `);
          if (note.text() === 'end') return early;
        }
        return 'The notes have ended.';
      });
      const task = await submit();
      for (const note of ['a', 'b', 'end']) {
        await untilSuspended(task, 'note');
        await task.send(note);
      }
      assert.deepEqual([await textOf(task), await new Reader(task).end], ['0', 'a1 b2 end3 ']);
      assert.doesNotMatch(await command('task', 'show', task.address), /@notes/);
    });

    it('does not give a note that a step has used to a later loop', async () => {
      await work(async (task) => {
        return [await task.step('first', () => nextNote(task)), await nextNote(task)].join();
      });
      const task = await submit();
      await task.send('a');
      await untilSuspended(task, 'note');
      await task.send('b');
      assert.equal(await textOf(task), 'a,b');
    });

    it("wakes for a subtask's question and for its end, and passes each question up once", async () => {
      const child = { capability: `child-${serial}` };
      await work((task) =>
        textOf(
          task.subtask(child, '', {
            waitForWorker: true,
            onQuestion: (question) => task.ask(question.text()),
          }),
        ),
      );
      const task = await submit();
      await untilSuspended(task, 'subtask');
      await (await agent()).work(
        child.capability,
        async (task) => `${await task.ask('Pay?')} ${await task.ask('Pay?')}`,
      );
      for (const text of ['yes', 'no']) {
        await untilSuspended(task, 'answer', 'subtask');
        await task.answer(text);
      }
      assert.equal(await textOf(task), 'yes no');
    });

    it('finds its subtasks after the rotation of an encryption key', async () => {
      const [oldKey, newKey] = [randomBytes(32), randomBytes(32)];
      const child = { capability: `child-${serial}` };
      await (await agent({ encryptionKey: [oldKey, newKey] })).work(child.capability, () =>
        calls.push('child'),
      );
      const handler = async (task: RunningTask) =>
        [await textOf(task.subtask(child, 'x')), await task.ask('Go on?')].join();
      asker = await agent({ encryptionKey: [oldKey, newKey] });
      const old = await work(handler, {}, { encryptionKey: oldKey });
      const task = await submit();
      await untilSuspended(task, 'answer');
      await old.close();
      await work(handler, {}, { encryptionKey: [newKey, oldKey] });
      await task.answer('yes');
      assert.equal(await textOf(task), '1,yes');
    });

    it('finds them after that rotation as a plain handler too', async () => {
      const [oldKey, newKey] = [randomBytes(32), randomBytes(32)];
      const child = { capability: `child-${serial}` };
      asker = await agent({ encryptionKey: [oldKey, newKey] });
      await asker.work(child.capability, () => calls.push('child'));
      const handler = async (task: RunningTask) => {
        await textOf(task.subtask(child, 'x'));
        throw new Error('Once more.');
      };
      const plain = { durable: false, suspendAfter: undefined };
      const old = await work(handler, plain, { encryptionKey: oldKey });
      const task = await submit({ retry: { maxAttempts: 1 } });
      await assert.rejects(task.result());
      await old.close();
      const again = (task: RunningTask) => textOf(task.subtask(child, 'x'));
      await work(again, plain, { encryptionKey: [newKey, oldKey] });
      await task.retry();
      assert.equal(await textOf(task), '1');
    });

    it('leaves a draining worker at once, and so does one between two steps', async () => {
      let finish: ((value?: unknown) => void) | undefined;
      const handler = async (task: RunningTask) => {
        if (task.id === 'asks') return task.ask('Go on?');
        await task.step('slow', () => new Promise((resolve) => (finish = resolve)));
        return step(task, 'next');
      };
      const old = await work(handler, { suspendAfter: DAY, concurrency: 2 });
      const [asks, steps] = [await submit({ id: 'asks' }), await submit()];
      await until('both', async () => (await asks.refresh()).question !== null && finish !== undefined);
      const drained = old.drain();
      await untilSuspended(asks, 'answer');
      finish!();
      await drained;
      assert.deepEqual(calls, []);
      await work(handler);
      await asks.answer('yes');
      assert.deepEqual(
        [await textOf(asks), await textOf(steps), asks.attempts, steps.attempts],
        ['yes', 'next1', 1, 1],
      );
    });

    it("relays a subtask's text once, although its worker drains in the middle", async () => {
      const child = { capability: `child-${serial}` };
      await (await agent()).work(child.capability, async (task) => {
        void task.write('one ');
        void task.write(await task.ask<string>('More?'));
      });
      const handler = async (task: RunningTask) => {
        void task.write(`${await step(task, 'a')} `);
        const handle = await task.subtask(child, '', { id: 'child' });
        for await (const { kind, text } of handle) {
          if (kind === 'text') void task.write(text);
          if (kind === 'question' && runs > 1) await handle.answer('two');
        }
      };
      const old = await work(handler);
      const reader = new Reader(await submit());
      await reader.untilText('a1 one ');
      await old.drain();
      await work(handler);
      assert.equal(await reader.end, 'a1 one two');
    });
  });

  it('shows each piece of its text once, across suspensions and attempts', async () => {
    await work(async (task) => {
      for (const name of 'ab') {
        void task.write(`<${name} `);
        await task.step(name, () => task.write('inside '));
        void task.write('asks ');
        void task.write(`${await task.ask(name)}> `);
        if (task.attempt === 1) throw new Error('Once more.');
      }
    });
    const task = await submit(RETRY);
    const reader = new Reader(task);
    for (const text of ['yes', 'no']) await answer(task, text);
    const whole = '<a inside asks yes> <b inside asks no> ';
    assert.deepEqual([await reader.end, await new Reader(task).end], [whole, whole]);
    assert.deepEqual(
      reader.kinds.filter((kind) => kind === 'begin' || kind === 'resumed'),
      ['begin', 'resumed', 'begin', 'resumed'],
    );
    const { checkpoint, text } = reader.steps.find(({ kind }) => kind === 'checkpoint')!;
    assert.deepEqual([checkpoint?.name, text], ['a', '']);
  });
});
