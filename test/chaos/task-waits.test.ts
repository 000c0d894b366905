/** Tasks that wait for an answer or a child while time passes, room runs short and workers die. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { setTimeout as pause } from 'node:timers/promises';
import type { Agent, RunningTask, Task, TaskHandler } from '../../lib/client/index.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { closeAgents, fetchPage, type HttpAnswer, join, startBroker } from '../integration/broker/node.js';
import { TcpProxy } from '../integration/broker/proxy.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const MiB = 1024 * 1024;
/** It stands for the hour of `timeout`, the day of `taskAge` and the week of `mailboxAge`. */
const LONG = 3000;

const textOf = async (task: Task | Promise<Task>): Promise<string> => (await (await task).result()).text();
const reaches = (task: Task, state: string): Promise<void> =>
  until(state, async () => (await task.refresh()).state === state);
const aborted = ({ signal }: RunningTask): Promise<unknown> => once(signal, 'abort');

describe('Tasks that wait', function () {
  this.timeout(120_000);
  const config = {
    shards: 4,
    dataDir: tempDir('waits'),
    resumeWindow: 0,
    taskAge: LONG,
    archiveAge: LONG,
    mailboxSize: 8 * MiB,
    maxMessage: 2 * MiB,
  };
  let node: RunningNode;
  let asker: Agent;
  let serial = 0;
  let capability: string;
  let to: { capability: string };
  let stage: { capability: string };

  const agent = async (): Promise<Agent> => (await join(node.url)).on('error', () => {});
  const pageOf = (address: string): Promise<HttpAnswer> =>
    fetchPage(node, `/v1/tasks/${encodeURIComponent(address)}`);
  const isKept = async (address: string): Promise<boolean> => (await pageOf(address)).status === 200;

  /** Resolves when a task that ends now has outlived its record. */
  async function outlastTaskAge(): Promise<void> {
    const witness = await asker.task({ capability: `witness-${serial}` }, '', { waitForWorker: true });
    await witness.cancel();
    await until('its record is gone', async () => !(await isKept(witness.address)));
  }

  /** Starts a worker with a name of its own, and cuts its connection for good once `isDue` holds. */
  async function crash(handler: TaskHandler, isDue: () => boolean | Promise<boolean>): Promise<void> {
    const proxy = await TcpProxy.open(node.address.port);
    try {
      const worker = await join(proxy.url, { reconnect: false });
      await worker.on('disconnect', () => {}).work(capability, handler);
      await until('the worker may die', isDue);
      proxy.cut();
      await until('the worker is gone', () => !worker.connected);
    } finally {
      proxy.close();
    }
  }

  before(async () => {
    node = await startBroker(config);
  });
  after(() => node.stop());
  beforeEach(async () => {
    capability = `skill-${++serial}`;
    to = { capability };
    stage = { capability: `${capability}-stage` };
    asker = await agent();
  });
  afterEach(closeAgents);

  it('use their timeout for work, and not for the wait for a child', async () => {
    const worker = await agent();
    const onQuestion = async (): Promise<string> => {
      await assert.rejects(textOf(asker.task(to, 'witness')), /timeout/);
      return 'yes';
    };
    let approval = '';
    await worker.work(stage.capability, (task) => task.ask('Ship it?'));
    const release = async (task: RunningTask): Promise<void> => {
      if (task.text() === 'parent') approval = await textOf(task.subtask(stage, '', { onQuestion }));
      await aborted(task);
    };
    await worker.work(capability, release, { timeout: LONG, concurrency: 2 });
    await assert.rejects(textOf(asker.task(to, 'parent')), /timeout/);
    assert.equal(approval, 'yes');
  });

  it('keep their finished children beyond taskAge and a restart, until they end', async () => {
    let payments = 0;
    let payment = '';
    const order = async (task: RunningTask): Promise<unknown> => {
      const child = await task.subtask(stage, 500, { id: 'payment' });
      payment = child.address;
      await child.result();
      return task.ask('Ship it?');
    };
    const serve = async (): Promise<void> => {
      const worker = await agent();
      await worker.work(stage.capability, () => ++payments);
      await worker.work(capability, order);
    };
    await serve();
    asker = await join(node.url, 'shop');
    await reaches(await asker.task(to, '', { id: 'order' }), 'asking');
    await closeAgents();
    await node.stop();
    node = await startBroker(config);
    asker = await join(node.url, 'shop');
    await outlastTaskAge();
    await serve();
    await textOf(asker.task(to, '', { id: 'order', onQuestion: () => 'yes' }));
    assert.equal(payments, 1);
    await until('the child is gone', async () => !(await isKept(payment)));
  });

  it('keep their finished children again after a retry', async () => {
    let payments = 0;
    const worker = await agent();
    await worker.work(stage.capability, () => ++payments);
    await worker.work(capability, async (task) => {
      if (task.attempt === 2) await task.ask('Try again?');
      await textOf(task.subtask(stage, 500, { id: 'payment' }));
      if (task.attempt === 1) throw new Error('The mail is down.');
    });
    const order = await asker.task(to, '');
    await assert.rejects(order.result(), /mail is down/);
    // The child's home reads its parent at least this often, and so learns of the failure.
    await pause(LONG / 3);
    await order.retry();
    await reaches(order, 'asking');
    await outlastTaskAge();
    await order.answer('yes');
    await order.result();
    assert.equal(payments, 1);
  });

  describe('in a full mailbox', () => {
    const PAGES = 12;
    const serveImages = async (): Promise<unknown> =>
      (await agent()).work(stage.capability, () => new Uint8Array(MiB));

    it('keep the results that they have not read, and no new task is refused because of them', async () => {
      let pages: Task[] = [];
      await (await agent()).work(capability, async (task) => {
        const asked = Array.from({ length: PAGES }, (_, page) =>
          task.subtask(stage, page, { waitForWorker: true }),
        );
        pages = await Promise.all(asked);
        await task.ask('Bind them?');
      });
      const album = await asker.task(to, '');
      await reaches(album, 'asking');
      await serveImages();
      const isDone = async ({ address }: Task): Promise<boolean> =>
        JSON.parse((await pageOf(address)).body).task.state === 'done';
      await until('all are done', () => isDone(pages[PAGES - 1]));
      await until('there is room', () => asker.task(stage, 'another').then(Boolean, () => false));
      await outlastTaskAge();
      for (const { address } of pages) assert.ok(await isKept(address));
      await album.cancel();
    });

    it('let the results that they have read give way', async () => {
      await serveImages();
      await (await agent()).work(capability, async (task) => {
        for (let page = 0; page < PAGES; page++) await (await task.subtask(stage, page)).result();
        return 'bound';
      });
      assert.equal(await textOf(asker.task(to, '')), 'bound');
    });
  });

  for (const what of ['an answer', 'a child'])
    it(`outlast any number of workers that die during the wait for ${what}`, async () => {
      const task = await asker.task(to, '', { waitForWorker: true });
      let waits = 0;
      const wait = async (one: RunningTask): Promise<unknown> => {
        const child = what === 'a child' ? await one.subtask(stage, '', { waitForWorker: true }) : null;
        const outcome = child === null ? one.ask('Ship it?') : textOf(child);
        outcome.catch(() => {});
        // The home has seen the wait once it has answered a later call.
        await one.progress('waiting');
        waits++;
        return outcome;
      };
      for (let deaths = 0; deaths < 6; deaths++) await crash(wait, () => waits > deaths);
      const worker = await agent();
      await worker.work(stage.capability, () => 'yes');
      await worker.work(capability, wait);
      assert.equal(await textOf(asker.task(to, '', { id: task.id, onQuestion: () => 'yes' })), 'yes');
    });

  it('outlast deaths while they follow a child, but not a loop of crashes', async () => {
    const task = await asker.task(to, '', { waitForWorker: true });
    await (await agent()).work(stage.capability, (child) => child.ask('?'));
    let runs = 0;
    const follow = async (one: RunningTask): Promise<void> => {
      for await (const step of await one.subtask(stage, '')) {
        if (step.kind !== 'question') continue;
        runs++;
        await aborted(one);
      }
    };
    for (let deaths = 0; deaths < 13; deaths++) await crash(follow, () => runs > deaths);
    await assert.rejects(task.result(), /died or lost its connection/);
  });

  it('fail if their workers keep dying after the wait', async () => {
    await (await agent()).work(stage.capability, () => 'done');
    const task = await asker.task(to, '', { waitForWorker: true });
    let runs = 0;
    const killer = async (one: RunningTask): Promise<void> => {
      await textOf(one.subtask(stage, ''));
      runs++;
      await aborted(one);
    };
    for (let deaths = 0; deaths < 3; deaths++) await crash(killer, () => runs > deaths);
    await assert.rejects(task.result(), /died or lost its connection/);
  });

  it('start their mailboxAge anew after a question or a later()', async () => {
    let pauses = 0;
    const handler = (task: RunningTask): unknown => {
      if (task.text() === 'question') return task.ask('Ship it?');
      return pauses++ === 0 ? task.later(LONG + 500) : 'resumed';
    };
    const old = await agent();
    await old.work(capability, handler, { maxAge: LONG, concurrency: 2 });
    const task = await asker.task(to, 'question');
    await reaches(task, 'asking');
    assert.equal(await textOf(asker.task(to, 'pause')), 'resumed');
    await (await agent()).work(capability, () => 'shipped');
    await old.close();
    assert.equal(await textOf(task), 'shipped');
  });

  it('free the key of a cancelled handler at its end, or after a limit if it hangs', async () => {
    const next: string[] = [];
    const handler = (task: RunningTask): unknown => {
      if (task.text() === 'next') return next.push(task.id);
      return task.text() === 'hangs' ? new Promise(() => {}) : aborted(task);
    };
    await (await agent()).work(capability, handler, { concurrency: 4 });
    for (const key of ['hangs', 'ends']) {
      const task = await asker.task(to, key, { key });
      await reaches(task, 'working');
      await asker.task(to, 'next', { key, id: key });
      await task.cancel();
    }
    await until('both keys are free', () => next.length === 2);
    assert.deepEqual(next, ['ends', 'hangs']);
  });
});
