/** Links to tasks, while brokers die and rights change. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import type { Agent } from '../../lib/client/index.js';
import { closeAgents, join, startBroker } from '../integration/broker/node.js';
import { ChangingFile, call, joinWith, SECRET, tokenFor } from '../integration/security/secured.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { Broker } from './broker.js';
import { PATIENT, ProxiedCluster } from './proxied-cluster.js';

const ASK = { capability: 'ask' };
const ECHO = { capability: 'echo' };
const reconnect = { minDelay: 10, maxDelay: 100 };
const quiet = (agent: Agent): Agent => agent.on('error', () => {}).on('disconnect', () => {});
const eventsOf = async (link: string, query = '') => (await fetch(`${link}/events${query}`)).text();

/** Waits for the end of an outage. */
async function statusOf(link: string): Promise<number> {
  let status = 0;
  const look = async () => {
    ({ status } = await fetch(`${link}/events`, { method: 'HEAD' }).catch(() => ({ status: 503 })));
    return status < 500;
  };
  await until('an answer', look, PATIENT);
  return status;
}

async function answer(link: string, question: number, body: string): Promise<string> {
  const response = await fetch(`${link}/answer?question=${question}`, { method: 'POST', body });
  return ((await response.json()) as { code?: string }).code ?? 'ok';
}

describe('A link to a task', function () {
  this.timeout(120_000);
  let broker: Broker;
  let ann: Agent;
  let worker: Agent;
  const http = async (name: string, request: string, body?: string) =>
    call(broker, await tokenFor(name, name === 'root' ? { admin: true } : undefined), request, body);

  async function asking(asker = ann) {
    const task = await asker.task(ASK, 'x');
    await until('the question', async () => (await task.refresh()).question !== null);
    return task;
  }

  before(async () => {
    const rightsFile = new ChangingFile({ limits: { agents: { thrifty: { stored: 8000 } } } }).path;
    broker = await Broker.start({ dataDir: tempDir('sharing'), authSecret: SECRET, rightsFile });
    ann = quiet(await joinWith(broker, 'ann', undefined, { reconnect }));
    worker = quiet(await joinWith(broker, 'worker', undefined, { reconnect }));
    await worker.work('echo', () => 'echoed');
    await worker.work('ask', async (task) => [await task.ask('One?'), await task.ask('Two?')], {
      durable: true,
    });
  });
  after(async () => {
    await closeAgents();
    await broker.stop();
  });

  it('shows only the allowed steps and fields, to any origin, and resumes', async () => {
    let [link, childLink] = ['', ''];
    await worker.work(
      'private',
      async (task) => {
        await task.step('hidden', async () => {
          link = await task.share();
        });
        await task.write('visible');
        await task.addUsage({ model: 'hidden', input: 1 });
        const child = await task.subtask(ECHO, 'hidden', { id: 'hidden' });
        await child.result();
        childLink = await child.share();
        throw new Error('hidden');
      },
      { durable: true },
    );
    await assert.rejects(
      (await ann.task({ capability: 'private' }, 'hidden', { labels: { a: 'hidden' } })).result(),
    );
    const response = await fetch(`${link}/events`, { headers: { Origin: 'https://app.example' } });
    const names = ['access-control-allow-origin', 'cache-control', 'referrer-policy', 'x-frame-options'];
    assert.deepEqual(
      names.map((name) => response.headers.get(name)),
      ['*', 'no-store', 'no-referrer', 'DENY'],
    );
    const text = await response.text();
    assert.deepEqual(text.match(/(?<="kind":")\w+/g), ['begin', 'text', 'failed']);
    assert.doesNotMatch(text + (await eventsOf(childLink)), /hidden|worker|capability/);
    assert.match(await eventsOf(link, '?after=2.3'), /"data":"ible"/);
  });

  it('answers one question, once', async () => {
    const task = await asking();
    const n = task.question!;
    const link = await task.share({ answer: true });
    assert.equal(await answer(await task.share(), n, 'yes'), 'FORBIDDEN');
    assert.equal(await answer(link, n + 1, 'yes'), 'NO_QUESTION');
    assert.equal(await answer(link, n, 'x'.repeat(17_000)), 'PAYLOAD_TOO_LARGE');
    const outcomes = await Promise.all(['0', '1'].map((text) => answer(link, n, text)));
    assert.deepEqual([...outcomes].sort(), ['LINK_USED', 'ok']);
    const winner = String(outcomes.indexOf('ok'));
    assert.equal(await answer(link, n, winner), 'ok');
    for await (const step of task) {
      if (step.kind === 'answer') assert.equal(step.from, '_link');
      if (step.kind !== 'question' || step.n === n) continue;
      assert.equal(await answer(link, step.n, winner), 'LINK_USED');
      await answer(await task.share({ answer: true }), step.n, 'two');
    }
    assert.deepEqual((await task.result()).json(), [winner, 'two']);
  });

  it('answers nothing after a fresh retry', async () => {
    const task = await asking();
    const link = await task.share({ answer: true });
    await task.cancel();
    await task.retry({ fresh: true });
    await until('the new question', async () => (await task.refresh()).question !== null);
    assert.equal(await answer(link, task.question!, 'yes'), 'LINK_USED');
  });

  it('ends when the worker that made it may no longer claim the capability', async () => {
    const rights = new ChangingFile({});
    const node = await startBroker({
      dataDir: tempDir('sharing'),
      authSecret: SECRET,
      rightsFile: rights.path,
    });
    try {
      const [asker, maker] = [quiet(await joinWith(node, 'asker')), quiet(await joinWith(node, 'maker'))];
      await maker.work('echo', (task) => task.share());
      const task = await asker.task(ECHO, 'x');
      const [ofWorker, ofAsker] = [(await task.result()).text(), await task.share()];
      assert.equal(await statusOf(ofWorker), 200);
      rights.write({ agents: { maker: { subscribe: ['news'] }, asker: { subscribe: ['news'] } } });
      await until('the end of the link', async () => (await statusOf(ofWorker)) === 404);
      assert.equal(await statusOf(ofAsker), 200);
    } finally {
      await node.kill();
    }
  });

  it('ends its open streams at a withdrawal, its expiry and a revocation', async () => {
    const [task, idle, foreign] = [
      await asking(),
      await asking(),
      await asking(quiet(await joinWith(broker, 'bob'))),
    ];
    const links = [await task.share(), await foreign.share(), await idle.share({ ttl: 1500 })];
    const streams = await Promise.all(links.map((link) => fetch(`${link}/events`)));
    assert.equal((await http('root', `POST /v1/tasks/${task.address}/unshare`)).status, 200);
    await task.answer('yes');
    await http('root', 'POST /v1/revocations/bob');
    for (const [i, stream] of streams.entries()) {
      const text = await stream.text();
      assert.match(text, /UNKNOWN_LINK/);
      assert.doesNotMatch(text, /Two/);
      assert.equal(await statusOf(links[i]), 404);
    }
  });

  it('is refused for strangers, encrypted tasks, and beyond its limits', async () => {
    const task = await ann.task(ECHO, 'x');
    await assert.rejects(task.share({ ttl: 31 * 86_400_000 }), { code: 'BAD_OPTION' });
    assert.equal((await http('root', `POST /v1/tasks/${task.address}/share`)).status, 403);
    const eve = await tokenFor('eve', { publish: ['news'] });
    assert.equal((await call(broker, eve, `POST /v1/tasks/${task.address}/unshare`)).status, 404);
    const careful = await joinWith(broker, 'careful', undefined, { encryptionKey: randomBytes(32) });
    for (const size of [1, 200_000]) {
      const sealed = await careful.task({ capability: 'idle' }, 'x'.repeat(size), { waitForWorker: true });
      await assert.rejects(sealed.share(), /encrypted/);
      assert.match(
        String((await http('careful', `POST /v1/tasks/${sealed.address}/share`)).body.message),
        /encrypted/,
      );
    }
    const small = await asking(quiet(await joinWith(broker, 'thrifty')));
    await assert.rejects(
      async () => {
        for (let i = 0; i < 30; i++) await small.share();
      },
      { code: 'MAILBOX_FULL' },
    );
    const other = await ann.task(ECHO, 'x');
    const request = `POST /v1/tasks/${other.address}/unshare`;
    const foreign = await task.share();
    const { body } = await http('ann', request, foreign);
    assert.equal(body.message, 'The link belongs to another task. Withdraw it there.');
    await careful.close();
  });

  it('is refused as the 1,001st of its task', async () => {
    const task = await asking();
    for (let i = 0; i < 50; i++) await Promise.all(Array.from({ length: 20 }, () => task.share()));
    await assert.rejects(task.share(), { code: 'TOO_MANY_LINKS' });
  });

  it('survives the archive and a crash, and shows no later task with the same id', async () => {
    const task = await ann.task(ECHO, 'x', { id: 'again' });
    const [kept, withdrawn] = [await task.share(), await task.share()];
    await task.result();
    await until('the move to the archive', () => Date.now() > task.endedAt! + 3000);
    await task.unshare(withdrawn);
    await broker.kill();
    await broker.begin();
    assert.deepEqual([await statusOf(kept), await statusOf(withdrawn)], [200, 404]);
    assert.match(await eventsOf(await task.share()), /echoed/);
    const secret = randomBytes(16).toString('hex');
    const share = () => http('ann', 'POST /v1/tasks/again/share', secret);
    assert.deepEqual(await share(), { ...(await share()), status: 200 });
    await http('root', `DELETE /v1/tasks/${task.address}`);
    await ann.task(ECHO, 'y', { id: 'again' });
    assert.equal(await statusOf(kept), 404);
    await assert.rejects(task.share(), { code: 'UNKNOWN_TASK' });
  });

  it('ends when the broker needs tokens, if it was made without one', async () => {
    const config = { dataDir: tempDir('sharing'), shards: 1 };
    let node = await startBroker(config);
    try {
      const agent = await join(node.url);
      const link = new URL(await (await agent.task(ECHO, 'x', { waitForWorker: true })).share());
      await agent.close();
      await node.stop();
      node = await startBroker({ ...config, authSecret: SECRET });
      link.port = new URL(node.url).port;
      assert.equal(await statusOf(link.href), 404);
    } finally {
      await node.stop();
    }
  });
});

describe('A link on three nodes', function () {
  this.timeout(180_000);
  const cluster = new ProxiedCluster(['a', 'b', 'c']);
  before(() => cluster.start(['--replicas=2', '--shards=1']));
  after(async () => {
    await closeAgents();
    await cluster.stop();
  });

  it('survives a takeover, and stays withdrawn when its old home returns', async () => {
    const maker = await join(cluster.members[0].url, 'maker');
    await maker.work('echo', () => {});
    await maker.close();
    await cluster.untilWhole(1);
    const home = cluster.member((await cluster.byHomes())[0]);
    const agent = quiet(await join(cluster.members.find((one) => one !== home)!.url, { reconnect }));
    const task = await agent.task(ECHO, 'x');
    const [kept, withdrawn] = [await task.share(), await task.share()];
    assert.equal(await statusOf(kept), 200);
    await home.kill();
    assert.equal(await statusOf(withdrawn), 200);
    await task.unshare(withdrawn);
    await home.start();
    await cluster.untilWhole(1);
    assert.deepEqual([await statusOf(kept), await statusOf(withdrawn)], [200, 404]);
  });
});
