/** Each reader of a task gets all its text, once, or learns that some is missing. */
import assert from 'node:assert/strict';
import type { Agent, RunningTask, Task, TaskHandler } from '../../../lib/client/index.js';
import { MISSING_TEXT } from '../../../lib/wire/text-cursor.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, join, startBroker } from '../broker/node.js';
import { Run } from '../cli/run.js';

const RETRY = { retry: { base: 1, cap: 1 } };

interface Event {
  readonly kind: string;
  readonly data?: unknown;
  readonly gap?: true;
}

describe('The text of a task', function () {
  this.timeout(60_000);
  let node: RunningNode;
  let agent: Agent;
  let serial = 0;

  async function start(handler: TaskHandler): Promise<Task> {
    await agent.work(`skill-${++serial}`, handler, { durable: true, suspendAfter: 0 });
    return agent.task({ capability: `skill-${serial}` }, '', RETRY);
  }

  async function textOf(events: AsyncIterable<Event> | Iterable<Event>): Promise<string> {
    let text = '';
    for await (const { kind, data, gap } of events) {
      if (kind === 'begin') text = '';
      if (kind === 'text') text += `${gap ? MISSING_TEXT : ''}${data}`;
    }
    return text;
  }

  /** The text of a finished task in a late loop, on a page behind a link, and on the command line. */
  async function lateTextsOf(task: Task): Promise<string[]> {
    const stream = await (await fetch(`${await task.share()}/events`)).text();
    const page = [...stream.matchAll(/^data: (.+)/gm)].map(([, json]) => JSON.parse(json));
    const show = new Run(['task', 'show', task.address, '--url', node.url]);
    assert.equal(await show.exit(), 0, show.err);
    const shown = /^text\n(.*?)\n\n/ms.exec(`${show.out}\n`)![1].replace(/^ {2}/gm, '');
    return [await textOf(task), await textOf(page), shown];
  }

  const failsOnce = (): (() => void) => {
    let tries = 0;
    return () => assert.ok(tries++ > 0, 'The stream breaks.');
  };

  before(async () => {
    node = await startBroker({ shards: 1, dataDir: tempDir('whole-text') });
    agent = (await join(node.url)).on('error', () => {});
  });
  after(async () => {
    await closeAgents();
    await node.stop();
  });

  it('outlasts more progress than a task keeps, and a second attempt', async () => {
    const task = await start(async (task) => {
      for (let turn = 0; turn < 25; turn++)
        await task.step(`turn ${turn}`, () => task.write('.').then(() => task.progress('x'.repeat(50_000))));
      assert.equal(task.attempt, 2);
    });
    const texts = [await textOf(task), ...(await lateTextsOf(task))];
    assert.deepEqual(texts, Array(4).fill('.'.repeat(25)));
  });

  it('says that its start is evicted, also when a second attempt writes the rest again', async () => {
    for (const attempts of [1, 2]) {
      const task = await start(async (task) => {
        await task.step('start', () => task.write(attempts === 1 ? 'x'.repeat(1_100_000) : 'Start'));
        // This evicts all that the next attempt should write again.
        if (task.attempt < attempts) await task.write('y'.repeat(1_100_000));
        assert.equal(task.attempt, attempts);
        await task.write('End');
      });
      await task.result();
      for (const text of await lateTextsOf(task))
        assert.equal(text.replace(/x{900000,}/, ''), `${MISSING_TEXT}End`);
    }
  });

  it("lacks that of a step's failed try, and keeps that of earlier runs and of other steps", async () => {
    const fail = failsOnce();
    const task = await start(async (task) => {
      await task.write('Größe 😀 ');
      if (task.attempt === 1) await task.ask('Go on?');
      const beside = Promise.withResolvers<void>();
      const reply = async (): Promise<void> => {
        await task.write('a');
        await beside.promise;
        await task.step('inner', () => task.write('b'));
        await task.write('c');
        fail();
      };
      await Promise.all([
        task.step('reply', reply, RETRY),
        task.step('beside', () => task.write('-').then(beside.resolve)),
      ]);
    });
    const live = textOf(task);
    await until('a suspension', async () => (await task.refresh()).suspended !== undefined);
    await task.answer('yes');
    assert.deepEqual([await live, ...(await lateTextsOf(task))], Array(4).fill('Größe 😀 -abc'));
    const begins = (await Array.fromAsync(task)).filter(({ kind }) => kind === 'begin');
    assert.deepEqual([begins.map(({ anew }) => anew), task.attempts], [[undefined, true], 1]);
  });

  it('gets nothing from a branch that a failed try has left behind', async () => {
    const [fail, nextTry] = [failsOnce(), Promise.withResolvers<void>()];
    const task = await start((task) => {
      const reply = async (): Promise<void> => {
        const writing = nextTry.promise.then(() => task.write('Once.'));
        fail();
        nextTry.resolve();
        await writing;
      };
      return task.step('reply', reply, RETRY);
    });
    assert.equal(await textOf(task), 'Once.');
  });

  it('comes with all progress that is awaited, and with the newest of the rest', async () => {
    const task = await start(async (task) => {
      for (let n = 0; n < 1000; n++) void task.progress('unawaited');
      await Promise.all(Array.from({ length: 150 }, () => task.progress('awaited')));
    });
    const events = await Array.fromAsync(task);
    const count = (text: string): number => events.filter((event) => event.text === text).length;
    assert.deepEqual([count('awaited'), count('unawaited')], [150, 101]);
  });

  it('lacks that of a failed try in the next attempt too', async () => {
    const fail = failsOnce();
    const task = await start(async (task: RunningTask) => {
      await task.step('greet', () => task.write('Hello. '));
      await task.step('reply', () => task.write('No.').then(fail), RETRY);
      assert.equal(task.attempt, 2);
      return 'ok';
    });
    assert.deepEqual([await textOf(task), (await task.result()).payloadSize], ['Hello. No.', 2]);
  });
});
