/** A call does what its sender meant, or is refused: known ids, answers, values, and tasks that reach a plain handler. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { writeFileSync } from 'node:fs';
import { join as pathIn } from 'node:path';
import { Readable } from 'node:stream';
import type { Agent, FlowbusError, Task } from '../../../lib/client/index.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join, metric, startBroker } from '../broker/node.js';
import { Command } from '../cli/run.js';
import { joinWorker } from './http-callers.js';
import { jobOf } from './raw-callers.js';

const TAKEN = { code: 'TASK_ID_TAKEN' };

describe('a call that could be mistaken for another', () => {
  const folder = tempDir('mix-ups');
  let node: RunningNode;
  let worker: Agent;
  let asker: Agent;
  let to: { capability: string };
  let serial = 0;

  async function post(path: string, body: string, type = 'application/json') {
    const headers = { 'content-type': type, connection: 'close' };
    const url = new URL(path, node.url.replace('ws', 'http'));
    const response = await fetch(url, { method: 'POST', body, headers });
    return { status: response.status, ...(await response.json()) };
  }

  async function flowbus(exit: number, ...args: string[]): Promise<Command> {
    const command = new Command(['task', ...args], node.url);
    assert.equal(await command.exit(), exit, command.err);
    return command;
  }

  function file(name: string, content: string): string {
    writeFileSync(pathIn(folder, name), content, { mode: 0o600 });
    return pathIn(folder, name);
  }

  before(async () => {
    node = await startBroker({ shards: 2, dataDir: tempDir('mix-ups-data') });
  });
  beforeEach(async () => {
    to = { capability: `work-${++serial}` };
    worker = await join(node.url, `worker-${serial}`);
    asker = await join(node.url, `asker-${serial}`);
  });
  afterEach(closeAgents);
  after(() => node.stop());

  describe('a known id', () => {
    const submit = (body: string, type?: string) =>
      post(`/v1/tasks?capability=${to.capability}&id=one`, body, type);

    it('is refused with another input, while its task waits and after it is archived', async () => {
      const ask = (euros: number) =>
        asker.task(to, { user: 'ann', euros }, { id: 'one', waitForWorker: true });
      const { address } = await ask(40);
      const refusal = { ...TAKEN, details: { address }, message: new RegExp(address) };
      await assert.rejects(ask(900), refusal);
      await worker.work(to.capability, (task) => task.json<{ euros: number }>().euros);
      await (await ask(40)).result();
      await until('the archive', async () => (await metric(node, 'flowbus_archive_tasks')) > 0);
      await assert.rejects(ask(900), refusal);
      assert.equal((await (await ask(40)).result()).data, 40);
    });

    it('is refused in another conversation, although the text is equal', async () => {
      await worker.work(to.capability, (task) => `for ${task.conversation}`);
      const ask = (conversation?: string) => asker.task(to, 'yes', { id: 'turn-2', conversation });
      const { address } = await ask('ann');
      await assert.rejects(ask('bob'), {
        ...TAKEN,
        details: { address },
        message: /in another conversation/,
      });
      for (const same of ['ann', undefined]) assert.equal((await (await ask(same)).result()).data, 'for ann');
    });

    it('finds its task by the value of JSON, with long integers told apart', async () => {
      await worker.work(to.capability, () => 'done');
      const { task } = await submit('{"order":12345678901234567890,"items":[1.0,"\\u00e9"]}');
      assert.ok((await submit('{ "items": [1, "é"],\n "order": 12345678901234567890 }')).duplicate);
      for (const other of [
        '{"order":12345678901234567891,"items":[1,"é"]}',
        '{"order":12345678901234567890,"items":["é",1]}',
        '{"order":12345678901234567890,"items":[1,"é"],"rush":null}',
      ]) {
        const { status, code, details } = await submit(other);
        assert.deepEqual([status, code, details], [409, TAKEN.code, { address: task.address }]);
      }
    });

    for (const size of [2000, 100_000, 1_000_000])
      for (const encryptionKey of [undefined, randomBytes(32)])
        it(`compares ${size} bytes of ${encryptionKey ? 'encrypted' : 'plain'} input, packed or not`, async () => {
          const agent = await join(node.url, {
            agentId: `large-${serial}`,
            ...(encryptionKey && { encryptionKey }),
          });
          await agent.work(to.capability, () => 'done');
          const text = 'x'.repeat(size);
          const first = await agent.task(to, { text, n: 1 }, { id: 'one', compress: true });
          await first.result();
          for (const compress of [true, false]) {
            const ask = (input: object) => agent.task(to, input, { id: 'one', compress });
            assert.equal((await ask({ text, n: 1 })).createdAt, first.createdAt);
            assert.equal((await ask({ n: 1, text })).createdAt, first.createdAt);
            await assert.rejects(ask({ text, n: 2 }), { ...TAKEN, details: { address: first.address } });
          }
        });

    it('needs the same bytes if its JSON has too many values to parse', async () => {
      await worker.work(to.capability, () => 'done');
      const many = `[${'{},'.repeat(200_000)}1]`;
      await submit(many);
      assert.ok((await submit(many)).duplicate);
      assert.equal((await submit(`${many} `)).code, TAKEN.code);
    });

    it('is compared by the command line if it is encrypted, and refused without the key', async () => {
      await worker.work(to.capability, () => 'done', { accept: () => false });
      const key = ['--encryption-key-file', file('key', randomBytes(32).toString('base64'))];
      const run = (exit: number, ...args: string[]) =>
        flowbus(exit, 'run', to.capability, '--id', 'one', '--detach', ...args);
      const { out } = await run(0, '{"a":1,"b":2}', ...key);
      assert.equal((await run(0, '{"b": 2, "a": 1}', ...key)).out, out);
      assert.match((await run(1, '{"a":9}', ...key)).err, new RegExp(`${out.trim()}.*TASK_ID_TAKEN`));
      assert.match((await run(1, '{"a":1,"b":2}')).err, /encrypted input.*TASK_ID_TAKEN/);
    });
  });

  describe('an answer', () => {
    let task: Task;

    async function question(after = 0): Promise<number> {
      await until('a question', async () => ((await task.refresh()).question ?? 0) > after);
      return task.question!;
    }

    beforeEach(async () => {
      await worker.work(to.capability, async (one) => [await one.ask('Restart?'), await one.ask('Delete?')]);
      task = await asker.task(to, '', { id: 'ops' });
    });

    it('needs the number of any question but the first, and its refusal shows the open one', async () => {
      const first = await question();
      await flowbus(0, 'answer', task.address, 'yes');
      const second = await question(first);
      assert.match(
        (await flowbus(1, 'answer', task.address, 'yes')).err,
        new RegExp(`Question ${second} is open: "Delete\\?".*NO_QUESTION.*--question`),
      );
      const link = await task.share({ answer: true });
      const path = `/v1/tasks/${task.address}/answer`;
      for (const stale of [path, `${path}?question=${first}`, `${link}/answer?question=${first}`]) {
        const { status, code, details, message } = await post(stale, 'yes', 'text/plain');
        assert.deepEqual([status, code, details], [409, 'NO_QUESTION', { question: second }]);
        assert.match(message, /"Delete\?"/);
      }
      await flowbus(0, 'answer', task.address, 'no', '--question', String(second));
      assert.deepEqual((await task.result()).data, ['yes', 'no']);
      assert.equal((await post(path, 'yes', 'text/plain')).details, undefined);
    });

    it('reaches no later question through a handle that was only just found', async () => {
      const found = [() => asker.task(to, '', { id: 'ops' }), async () => (await asker.tasks()).tasks[0]];
      const first = await question();
      await (await found[1]()).answer('yes');
      const details = { question: await question(first) };
      for (const find of found)
        await assert.rejects((await find()).answer('yes'), { code: 'NO_QUESTION', details });
      await (await found[0]()).answer('no', details);
      assert.deepEqual((await task.result()).data, ['yes', 'no']);
    });
  });

  describe('a value that JSON would change', () => {
    it('fails the task that returns it, and is refused as an input', async () => {
      worker.on('error', () => {});
      await worker.work(to.capability, () => ({ owed: new Map([['ann', 40]]) }));
      await assert.rejects((await asker.task(to, '')).result(), {
        message: /payload\.owed is of the class Map/,
      });
      await assert.rejects(asker.task(to, Readable.from(['x'])), { code: 'BAD_OPTION' });
    });

    it('is refused by its reader if it is an integer that would be rounded', async () => {
      await worker.work(to.capability, (task) => task.data as object);
      const { task } = await post(
        `/v1/tasks?capability=${to.capability}&wait=60000`,
        '{"rows":[{"order":9007199254740993}]}',
      );
      assert.match(task.error.message, /9007199254740993 at "order" would be rounded/);
      const large = { bytes: 2 ** 60, stars: 1e30 };
      assert.deepEqual((await (await asker.task(to, large)).result()).json(), large);
    });

    it('is not the list that a handler returns from calls without results', async () => {
      const mailBoth = () => Promise.all([Promise.resolve(), Promise.resolve()]);
      await worker.work(to.capability, mailBoth);
      assert.deepEqual((await (await asker.task(to, '')).result()).data, [null, null]);
      worker.on('message', mailBoth);
      assert.deepEqual((await asker.request(worker.agentId, '')).json(), [null, null]);
    });

    it('is refused in a .json file that is no JSON, unless it is sent as text', async () => {
      await worker.work(to.capability, (task) => task.encoding);
      const run = ['run', to.capability, '--file', file('order.json', '// from the shop\n{"order": 17}')];
      assert.match((await flowbus(2, ...run)).err, /order\.json is not JSON.*--encoding text/);
      assert.equal((await flowbus(0, ...run, '--encoding', 'text')).out, 'text\n');
    });
  });

  describe('a task that reaches a plain handler', () => {
    it('waits for work(), while the listener gets the messages behind it', async () => {
      const payer = await join(node.url, { agentId: `payer-${serial}`, mailbox: true });
      const task = await asker.task(payer.agentId, 'pay');
      await asker.send(payer.agentId, 'hello', { assured: true });
      const heard: string[] = [];
      payer.on('message', (message) => void heard.push(message.text()));
      await until('the message', () => heard.includes('hello'));
      await payer.work(() => 'paid');
      assert.equal((await task.result()).data, 'paid');
      assert.deepEqual(heard, ['hello']);
    });

    it('fails if a consumer acks it, and a retry reaches a worker', async () => {
      const plain = await joinWorker(node, 'plain', to.capability);
      const task = await asker.task(to, 'pay');
      const { mailbox, offset } = await jobOf(plain, task.address);
      plain.send({ op: 'ack', mailbox, offset });
      await assert.rejects(task.result(), (error: FlowbusError) =>
        /plain has acked.*work\(\)/.test(error.message),
      );
      await plain.leave();
      await worker.work(to.capability, () => 'paid');
      await task.retry();
      assert.equal((await task.result()).data, 'paid');
    });
  });
});
