/** Pushed steps, live text and the early begin, on a node with four shards. chaos/live-text.test.ts has the outages. */
import assert from 'node:assert/strict';
import { generateKeyPairSync, randomBytes } from 'node:crypto';
import { readdirSync, readFileSync } from 'node:fs';
import { join as joinPath } from 'node:path';
import { mock } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Agent, ConnectOptions, RunningTask, Task } from '../../../lib/client/index.js';
import { TaskLine } from '../../../lib/client/tasks/task-line.js';
import { TEXT_PAUSE } from '../../../lib/client/tasks/timeline-writer.js';
import { OFFSET_TOTAL, readU32 } from '../../../lib/wire/frame.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { PADDING } from '../../../shards/stored/journal/padding.js';
import { readMark } from '../../../shards/stored/marks/mark.js';
import { JsonClient } from '../../support/json-client.js';
import { closeSockets } from '../../support/sockets.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join, metric, nameOn, startBroker } from '../broker/node.js';
import { TcpProxy } from '../broker/proxy.js';
import { Curl } from './http-callers.js';
import { type JsonTaskAnswer, jobOf, succeed } from './raw-callers.js';
import { assertFewSteps, Reader, workOnce } from './readers.js';

describe('The followers of a task', function () {
  this.timeout(60_000);
  let node: RunningNode;
  let dataDir: string;
  let serial = 0;
  let capability: string;
  let asker: Agent;
  let proxy: TcpProxy;

  const name = (): string => nameOn(++serial % 4, `agent-${serial}`, 4);
  const agent = (options: ConnectOptions = {}, url = node.url): Promise<Agent> =>
    join(url, { agentId: name(), reconnect: { minDelay: 10, maxDelay: 50 }, ...options });
  const path = ({ address }: { address: string }, query = ''): string =>
    `/${encodeURIComponent(address)}/events?${query}`;

  async function running(options: ConnectOptions = {}, by = asker): Promise<[Task, RunningTask, () => void]> {
    const work = await workOnce(await agent(options), capability);
    const task = await by.task({ capability }, '');
    return [task, await work.task, work.end];
  }

  /** A worker of the JSON protocol, whose text is stored only when the test says so. */
  async function scripted(by = asker) {
    const worker = await JsonClient.joinAs(node.url, name(), [capability]);
    await worker.ask({ op: 'subscribe', capability, begins: true }, 'consuming');
    const task = await by.task({ capability }, '');
    const own = { task: task.address, run: (await jobOf(worker, task.address)).run };
    return {
      task,
      worker,
      step: (kind: string, data?: string, textEnd?: number) =>
        succeed(worker, { op: 'step', ...own, kind, data, textEnd }),
      piece: (data: string, textEnd: number, fields = {}) =>
        worker.send({ op: 'piece', ...own, data, textEnd, ...fields }),
    };
  }

  const { onDemand } = TEXT_PAUSE;
  before(async () => {
    dataDir = tempDir('following');
    node = await startBroker({ shards: 4, dataDir });
  });
  after(() => {
    TEXT_PAUSE.onDemand = onDemand;
    return node.stop();
  });
  beforeEach(async () => {
    // Otherwise a test that depends on the worker's next step of text would only be slow, and pass.
    TEXT_PAUSE.onDemand = 3_600_000;
    capability = `skill-${++serial}`;
    proxy = await TcpProxy.open(node.address.port);
    asker = await agent();
  });
  afterEach(async () => {
    await closeAgents();
    await closeSockets();
    proxy.close();
  });

  describe('get steps', () => {
    it('and the end without asking again', async () => {
      const { task, step } = await scripted(await agent({}, proxy.url));
      const reader = new Reader(task);
      await reader.untilKinds('begin');
      const result = task.result();
      await task.refresh();
      proxy.swallowInput();
      for (const kind of ['progress', 'text', 'done']) {
        await step(kind, kind);
        await until(kind, () => reader.kinds.at(-1) === kind);
      }
      assert.equal((await result).text(), 'done');
      proxy.cut();
      proxy.release();
    });

    it('under the reference of one read, until they unfollow', async () => {
      const { task, step } = await scripted();
      const { agentId } = asker;
      await asker.close();
      const client = await JsonClient.joinAs(node.url, agentId);
      const pushes = () =>
        (client.all('read') as JsonTaskAnswer[]).map(({ ref, steps, more }) => [ref, steps[0].n, more]);
      await client.ask({ op: 'read', task: task.id, follow: true, ref: 7 });
      await step('progress', '1');
      await until('the second answer', () => pushes().length === 2);
      client.send({ op: 'unfollow', ref: 7 });
      client.send({ op: 'read', task: task.address, after: 2, follow: true, ref: 8 });
      await client.settle();
      await step('done');
      await client.next('read', 8);
      assert.deepEqual(pushes(), [
        [7, 1, true],
        [7, 2, true],
        [8, 3, undefined],
      ]);
    });

    it('in any number of loops that leave early', async () => {
      const { task } = await scripted();
      for (let n = 0; n < 100; n++) for await (const _ of task) break;
      const response = await fetch(`http://127.0.0.1:${node.address.port}/metrics`);
      assert.doesNotMatch(await response.text(), /code="LIMIT_REACHED".* [1-9]/);
    });

    it('only while they may read the task', async () => {
      const { task, worker } = await scripted();
      await worker.ask({ op: 'read', task: task.address, follow: true, ref: 7 });
      const { mailbox, offset } = worker.messages[0];
      await worker.ask({ op: 'subscribe', capability, prefetch: 0 }, 'consuming');
      await worker.ask({ op: 'release', mailbox, offset });
      await (await agent()).work(capability, () => 'secret');
      assert.equal((await worker.next('error', 7)).code, 'UNKNOWN_TASK');
      assert.doesNotMatch(JSON.stringify(worker.all('read')), /secret/);
    });

    it('and leave the result unread, if they have left before it', async () => {
      const { task, step } = await scripted();
      for await (const _ of task) break;
      await task.refresh();
      await step('done', 'unread');
      const journals = readdirSync(dataDir, { recursive: true, encoding: 'utf8' })
        .filter((file) => file.endsWith('.journal'))
        .map((file) => readFileSync(joinPath(dataDir, file)));
      const marks = journals.flatMap((bytes) =>
        Array.from(bytes.toString('latin1').matchAll(/FLOW/g), ({ index: start }) =>
          readMark({ bytes, start, end: start + readU32(bytes, start + OFFSET_TOTAL) }, task.to),
        ),
      );
      const done = marks.find((mark) => mark?.kind === 'done' && mark.task.address === task.address);
      assert.equal(done!.isRead, undefined);
    });

    it('at their own pace, if their loop is slow', async () => {
      const [task, work, end] = await running();
      const steps = task[Symbol.asyncIterator]();
      await steps.next();
      for (let n = 0; n < 16; n++) await work.progress(`${n} ${'x'.repeat(50_000)}`);
      end();
      for (let n = 0; n < 16; n++) assert.equal(Number.parseInt((await steps.next()).value.text, 10), n);
      assert.equal((await steps.next()).value.kind, 'done');
    });
  });

  describe('get text', () => {
    it('before it is stored, also if they come late, and never twice', async () => {
      const { task, step, piece } = await scripted();
      const early = new Reader(task);
      await step('text', 'Größe', 7);
      piece(' ist', 11);
      await early.untilText('Größe ist');
      const late = new Reader(task);
      await late.untilText('Größe ist');
      // The piece " nicht" is lost.
      piece(' alles', 23);
      await step('text', ' ist nicht', 17);
      for (const reader of [early, late]) await reader.untilText('Größe ist nicht alles');
      await step('text', ' alles.', 24);
      await step('done');
      for (const reader of [early, late, new Reader(task)])
        assert.equal(await reader.end, 'Größe ist nicht alles.');
    });

    it('in one read, although a thousand pieces are unstored when they come', async () => {
      const follower = await agent();
      const { task, worker, step, piece } = await scripted(follower);
      await step('text', '.', 1);
      for (let end = 2; end <= 1024; end++) piece('.', end);
      await worker.settle();
      const reads = mock.method(TaskLine.prototype, 'call').mock;
      const reader = new Reader(task);
      await reader.untilText('.'.repeat(1024));
      piece('!', 1025);
      await reader.untilText(`${'.'.repeat(1024)}!`).finally(() => reads.restore());
      assert.equal(reads.callCount(), 1);
    });

    it('only in pieces and steps that are well-formed', async () => {
      const { worker, task } = await scripted();
      const step = { op: 'step', task: task.address, run: 'any', kind: 'text', data: 'Größe', textEnd: 5 };
      assert.match((await worker.ask(step, 'error')).message!, /textEnd must be the bytes of UTF-8/);
      const signed = { ...step, op: 'piece', textEnd: 7, signature: 'ab'.repeat(96) };
      assert.match((await worker.ask(signed, 'error')).message!, /signature must be/);
    });

    it('once through a reconnect', async () => {
      const follower = (await agent({}, proxy.url)).on('disconnect', () => {});
      const { task, worker, step, piece } = await scripted(follower);
      const reader = new Reader(task);
      await step('text', 'a', 1);
      piece('b', 2);
      await reader.untilText('ab');
      proxy.cut();
      piece('c', 3);
      await worker.settle();
      proxy.release();
      await reader.untilText('abc');
      await step('text', 'bcd', 4);
      await step('done');
      assert.equal(await reader.end, 'abcd');
    });

    it('only from the attempt that runs', async () => {
      const { task, step, piece } = await scripted();
      const stranger = await JsonClient.joinAs(node.url, name());
      const reader = new Reader(task);
      const {
        task: { address },
      } = await step('text', 'a', 1);
      stranger.send({ op: 'piece', task: address, run: 'any', data: 'x', textEnd: 2 });
      // This call takes the same way to the task's home.
      await stranger.ask({ op: 'read', task: address }, 'error');
      piece('y', 2, { run: 'earlier' });
      piece('b', 2);
      await reader.untilText('ab');
    });

    it('from the SDK in pieces, in order with its other steps, signed and encrypted', async () => {
      const { privateKey, publicKey } = generateKeyPairSync('ed25519');
      const keys = { encryptionKey: randomBytes(32), signingKey: privateKey, trustedKeys: publicKey };
      const [task, work, end] = await running(keys, await agent(keys));
      const reader = new Reader(task);
      const began = performance.now();
      for (let text = '', n = 0; n < 20; n++) {
        void work.write(`ä${n} `);
        text += `ä${n} `;
        await reader.untilText(text);
      }
      await assertFewSteps(task, began);
      void work.progress('half');
      void work.write('end');
      end();
      await reader.end;
      assert.deepEqual(
        reader.steps.slice(-3).map(({ text }) => text),
        ['half', 'end', ''],
      );
      assert.ok(
        reader.steps.every(({ kind, encrypted, verified }) => kind !== 'text' || (encrypted && verified)),
      );
    });

    it('in numbered steps, if their loop reads the numbers', async () => {
      const [task, work, end] = await running();
      const live = new Reader(task);
      let [text, last] = ['', 0];
      const resumeUntil = async (goal: string): Promise<void> => {
        for await (const step of task) {
          if (step.kind !== 'text' || step.n <= last) continue;
          assert.equal(step.n, Math.max(last + 1, 2));
          last = step.n;
          text += step.text;
          if (text.includes(goal)) return;
        }
      };
      const first = resumeUntil('b');
      for (const [i, letter] of [...'abcd'].entries()) {
        void work.write(letter);
        await live.untilText('abcd'.slice(0, i + 1));
      }
      await first;
      void work.write('e');
      end();
      await resumeUntil('e');
      assert.equal(text, 'abcde');
    });

    it('in no further step while all show pieces, and in stored steps once one reads numbers', async () => {
      const [task, work] = await running();
      const live = new Reader(task);
      const events = await new Curl(node).follow(path(task, 'live=true'));
      const began = performance.now();
      let text = '';
      await until('more than a second of text', async () => {
        void work.write('a');
        text += 'a';
        await live.untilText(text);
        return performance.now() - began > 1100 && events.text.length > 1;
      });
      assert.equal((await task.refresh()).steps, 2);
      let numbered = '';
      for await (const step of task) {
        if (step.kind === 'text' && step.n > 0) numbered += step.text;
        if (numbered === text) break;
      }
    });

    it('up to the last piece after a cancel', async () => {
      const [task, work] = await running();
      const live = new Reader(task);
      for (const text of ['a', 'ab', 'abc']) {
        void work.write(text.at(-1)!);
        await live.untilText(text);
      }
      await task.cancel();
      assert.deepEqual([await live.end, await new Reader(task).end], ['abc', 'abc']);
    });

    it('merged, if the broker has not taken the earlier pieces of their worker', async () => {
      const works: RunningTask[] = [];
      const worker = await agent({}, proxy.url);
      const run = (task: RunningTask): Promise<void> => new Promise(() => works.push(task));
      await worker.work(capability, run, { concurrency: 50 });
      const tasks = await Promise.all(Array.from({ length: 50 }, () => asker.task({ capability }, '')));
      const readers = tasks.map((task) => new Reader(task));
      await until('all handlers', () => works.length === 50);
      for (const work of works) void work.write('.');
      await Promise.all(readers.map((reader) => reader.untilText('.')));
      const thaw = proxy.freeze();
      for (let round = 0; round < 100; round++, await sleep(5))
        for (const work of works) void work.write('.');
      thaw();
      await Promise.all(readers.map((reader) => reader.untilText('.'.repeat(101))));
      const pieces = readers.flatMap(({ kinds }) => kinds).filter((kind) => kind === 'text').length;
      assert.ok(pieces < 1024 + 4 * 50, `${pieces} of 5,000 writes came alone`);
      proxy.cut();
    });

    it('that their worker has written without a connection, as soon as it is back', async () => {
      const work = await workOnce(
        (await agent({}, proxy.url)).on('disconnect', () => {}),
        capability,
      );
      const reader = new Reader(await asker.task({ capability }, ''));
      const running = await work.task;
      void running.write('ab');
      await running.progress('');
      proxy.cut();
      void running.write('c');
      proxy.release();
      await reader.untilText('abc');
    });

    it('in an event stream: live on request, and stored otherwise', async () => {
      const { task, step, piece } = await scripted();
      const curl = new Curl(node);
      const [live, stored] = [await curl.follow(path(task, 'live=true')), await curl.follow(path(task))];
      await step('text', 'ä', 2);
      piece('b', 3);
      await until('the piece', () => live.text === 'äb');
      assert.deepEqual(live.events, ['1.0 begin', '2.2 text', '2.3 text']);
      live.response.destroy();
      await step('text', 'bc', 4);
      const resumed = await curl.follow(path(task, 'live=true&only=text'), { 'last-event-id': '2.3' });
      await step('progress', 'half');
      await step('done');
      assert.deepEqual([await resumed.ended(), resumed.text], [['3.4 text', '5.4 done'], 'c']);
      assert.deepEqual(
        [await stored.ended(), stored.text],
        [['1 begin', '2 text', '3 text', '4 progress', '5 done'], 'äbc'],
      );
    });

    it('that takes less than twice its size in the journal (long)', async () => {
      TEXT_PAUSE.onDemand = onDemand;
      const size = (): number =>
        readdirSync(dataDir, { recursive: true, encoding: 'utf8' })
          .filter((file) => file.endsWith('.journal'))
          .map((file) => readFileSync(joinPath(dataDir, file)))
          .reduce((sum, bytes) => sum + bytes.findLastIndex((byte) => byte !== PADDING[0]) + 1, 0);
      const [, work] = await running();
      await work.progress('started');
      await work.write('word');
      await work.progress('has its first step');
      const before = size();
      const began = performance.now();
      // The pace of a model. A busy machine makes the pieces longer.
      let written = 0;
      for (; written < 4 * 300; await sleep(20))
        for (; written < (performance.now() - began) / 5; written += 4) void work.write('word');
      await work.progress('has all its text');
      const times = (size() - before) / written;
      assert.ok(times > 1 && times < 2, `${times} times`);
    });
  });

  describe('see a task begin', () => {
    it('without a word from its worker', async () => {
      const work = await workOnce(await agent({}, proxy.url), capability);
      proxy.swallowInput();
      const task = await asker.task({ capability }, '');
      assert.equal((await work.task).attempt, 1);
      assert.equal((await task.refresh()).state, 'working');
      proxy.cut();
    });

    it('without a word from its durable worker, whose first call is a checkpoint', async () => {
      let isRunning = false;
      const handler = (task: RunningTask) => task.step('a', () => (isRunning = true));
      await (await agent({}, proxy.url))
        .on('disconnect', () => {})
        .work(capability, handler, { durable: true });
      proxy.swallowInput();
      const task = await asker.task({ capability }, '');
      await until('the step', () => isRunning);
      proxy.cut();
      proxy.release();
      await new Reader(task).untilKinds('begin', 'checkpoint', 'done');
    });

    it('and free its key at once, if it is cancelled before its handler starts', async () => {
      await (await agent({}, proxy.url)).work(capability, () => {});
      const thaw = proxy.freeze();
      const first = await asker.task({ capability }, '', { key: 'k' });
      await until('the begin', async () => (await first.refresh()).state === 'working');
      await first.cancel();
      const second = await asker.task({ capability }, '', { key: 'k' });
      thaw();
      await second.result();
      assert.ok(second.startedAt! - first.endedAt! < 4500, 'the key was kept for 5 s');
    });

    it('only when its worker has accepted it', async () => {
      let offers = 0;
      await (await agent()).work(capability, () => {}, { accept: () => ++offers < 0 });
      const task = await asker.task({ capability }, '');
      await until('the offer', () => offers > 0);
      assert.equal((await task.refresh()).steps, 0);
    });

    it('again as the same attempt, if its worker has given the job back', async () => {
      const { task, worker } = await scripted();
      const { mailbox, offset } = worker.messages[0];
      await worker.ask({ op: 'subscribe', capability, prefetch: 0 }, 'consuming');
      await worker.ask({ op: 'release', mailbox, offset });
      await (await agent()).work(capability, ({ attempt }) => attempt);
      assert.equal((await task.result()).json(), 1);
      await new Reader(task).untilKinds('begin', 'later', 'begin', 'done');
    });

    it('once, although workers come and drain all the time (long)', async () => {
      const runs: string[] = [];
      const tasks: Promise<Task>[] = [];
      for (let round = 0; round < 12; round++) {
        const worker = await agent();
        const work = await worker.work(capability, ({ id, attempt }) => void runs.push(`${id} ${attempt}`), {
          concurrency: 8,
        });
        const ask = (): number => tasks.push(asker.task({ capability }, '', { id: `${tasks.length}` }));
        const timer = setInterval(ask, 1);
        await until('some runs', () => runs.length > 5 * round);
        await (round % 2 === 0 ? work.stop() : worker.drain({ timeout: 1000 }));
        await worker.close();
        clearInterval(timer);
      }
      await (await agent()).work(capability, ({ id, attempt }) => void runs.push(`${id} ${attempt}`), {
        concurrency: 64,
      });
      for (const task of tasks) await (await task).result();
      assert.deepEqual(runs.sort(), tasks.map((_, id) => `${id} 1`).sort());
    });
  });

  it('get bodies from another shard as bytes', async () => {
    const payload = randomBytes(48_000);
    await (await agent()).work(capability, () => {});
    const askers = await Promise.all([0, 1, 2, 3].map(() => agent()));
    const sent = () => metric(node, 'flowbus_link_bytes_total', 'direction="out"');
    const before = await sent();
    for (const one of askers) await one.task({ capability }, payload, { delay: 60_000 });
    await until('the counters', async () => (await sent()) - before > 3 * payload.length);
    assert.ok((await sent()) - before < 3.5 * payload.length, 'base64 would take four times the size');
  });
});
