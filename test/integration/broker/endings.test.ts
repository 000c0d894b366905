/** Agents that drain, hang, die or lose their connection, and requests whose time runs out. */

import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import type {
  Agent,
  ConnectOptions,
  FlowbusError,
  Gap,
  Handler,
  Message,
} from '../../../lib/client/index.js';
import type { ClientSession } from '../../../lib/client/session.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { JsonClient } from '../../support/json-client.js';
import { closeSockets } from '../../support/sockets.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { Command } from '../cli/run.js';
import { closeAgents, join, nameOn, startBroker } from './node.js';
import { TcpProxy } from './proxy.js';

const PATIENT = { timeout: 50_000 };
const never = (): Promise<never> => new Promise(() => {});
const roundTrip = (agent: Agent): Promise<unknown> => agent.agents({ id: agent.agentId });

describe('endings and time limits on four shards (long)', () => {
  let node: RunningNode;
  let proxy: TcpProxy;
  let dataDir: string;
  before(async () => {
    dataDir = tempDir('endings');
    node = await startBroker({ shards: 4, dataDir, history: ['kept.**'], resumeWindow: 30_000 });
  });
  after(() => node.stop());
  beforeEach(async () => {
    proxy = await TcpProxy.open(node.address.port);
  });
  afterEach(async () => {
    await closeSockets();
    await closeAgents();
    proxy.close();
  });

  /** An agent that has exchanged abilities and clock readings with the broker. */
  async function joinAt(url: string, options: ConnectOptions = {}): Promise<Agent> {
    const agent = await join(url, options);
    await roundTrip(agent);
    await roundTrip(agent);
    return agent;
  }

  it('drain() handles the messages that wait at the broker, while handlers await replies', async () => {
    const worker = await join(node.url, { maxInFlight: 8 });
    const oracle = (await join(node.url)).on('message', () => 'yes');
    const planner = await join(node.url);
    let open = (): void => {};
    const gate = new Promise<void>((resolve) => {
      open = resolve;
    });
    let done = 0;
    await worker.subscribe('task', async () => {
      await gate;
      await worker.request(oracle.agentId, '', PATIENT);
      done++;
    });
    for (let i = 0; i < 200; i++) planner.publish('task', 'x'.repeat(1000));
    await planner.drain();
    const drained = worker.drain();
    open();
    await drained;
    assert.equal(done, 200);
  });

  for (const when of ['before', 'after']) {
    it(`drain() acks a job that ended without a connection, ${when} the call`, async () => {
      const [worker, heir] = [await joinAt(proxy.url), await join(node.url)];
      const finish: (() => void)[] = [];
      await worker.subscribe(when, () => new Promise<void>((resolve) => finish.push(resolve)), {
        group: 'g',
      });
      for (const text of ['first', 'second']) await heir.publish(when, text, { assured: true, key: 'k' });
      await until('the task', () => finish.length === 1);
      proxy.cut();
      await until('the break', () => !worker.connected);
      if (when === 'after') void worker.drain();
      finish[0]();
      await sleep(0);
      proxy.release();
      await worker.drain();
      await worker.close();
      const got: string[] = [];
      await heir.subscribe(when, (message) => got.push(message.text()), { group: 'g' });
      await until('the next task', () => got.length > 0);
      assert.deepEqual(got, ['second']);
    });
  }

  for (const [past, options] of [
    ['replay', { replay: 9 }],
    ['values', {}],
  ] as const) {
    it(`a critical message passes the waiting ${past} of other topics, but not of its own`, async () => {
      const [worker, plant] = [await join(node.url, { maxInFlight: 2 }), await join(node.url)];
      for (const i of [1, 2, 3]) plant.publish(`kept.${past}.${i}`, 'old', { retain: past === 'values' });
      await (await plant.subscribe('barrier', () => {})).everywhere();
      const got: string[] = [];
      const waiting = new Set([1, 2, 3].map((i) => `kept.${past}.${i}`));
      const hang: Handler = (message) => {
        got.push(message.text());
        waiting.delete(message.topic);
        return never();
      };
      await worker.subscribe('stop', hang);
      await worker.subscribe(`kept.${past}.*`, hang, options);
      await until('the past', () => got.length === 2 && worker.counts.received === 3);
      for (const topic of [...waiting, 'stop']) plant.publish(topic, topic, { priority: 'critical' });
      await until('the critical message', () => got.includes('stop'));
      assert.deepEqual(got, ['old', 'old', 'stop']);
    });
  }

  it('jobs reach an agent that is listed as draining, because it needs its own again after a reconnect', async () => {
    const worker = await joinAt(node.url, { capabilities: ['listed'] });
    let got = 0;
    await worker.subscribe('listed', () => got++, { group: 'g' });
    // A real reconnect would race with the directory.
    (Reflect.get(worker, 'session') as ClientSession).profile.sayDraining();
    await until(
      'the directory',
      async () => (await worker.agents({ id: worker.agentId }))[0].state === 'suspect',
    );
    await worker.publish('listed', '', { assured: true });
    await until('the task', () => got === 1);
  });

  for (const state of ['drains', 'hangs']) {
    it(`requests by capability pass over an agent that ${state}`, async () => {
      const target = { capability: state };
      const [bad, good] = await Promise.all([1, 2].map(() => join(node.url, { capabilities: [state] })));
      good.on('message', () => 'done');
      const planner = await join(node.url);
      const online = async (): Promise<number> => (await planner.agents({ ...target, online: true })).length;
      await until('both', async () => (await online()) === 2);
      bad.on('message', never);
      if (state === 'drains') await bad.drain();
      await Promise.any([1, 2].map(() => planner.request(target, '', PATIENT)));
      for (let i = 0; i < 6; i++)
        assert.equal((await planner.request(target, '', PATIENT)).from, good.agentId);
      if (state === 'hangs') return;
      await assert.rejects(planner.request(bad.agentId, ''), { code: 'UNKNOWN_AGENT', retriable: true });
      await until('the directory', async () => (await online()) === 1);
    });
  }

  for (const side of ['requester', 'worker']) {
    it(`a request is not carried out after it timed out in the network of the ${side}`, async () => {
      const worker = await joinAt(side === 'worker' ? proxy.url : node.url);
      const asker = await joinAt(side === 'worker' ? node.url : proxy.url);
      const script = await JsonClient.join(node.url, { agentId: `script-${side}` });
      const done: string[] = [];
      worker.on('message', (message) => done.push(message.text()));
      await asker.request(worker.agentId, 'before', PATIENT);
      const thaw = proxy.freeze();
      if (side === 'worker')
        script.send({ op: 'request', to: worker.agentId, data: 'late', timeout: 50, ref: 1 });
      await assert.rejects(asker.request(worker.agentId, 'late', { timeout: 50 }), { code: 'TIMEOUT' });
      // The length of the outage.
      await sleep(1000);
      thaw();
      await asker.request(worker.agentId, 'after', PATIENT);
      assert.deepEqual(done, ['before', 'after']);
    });
  }

  it('a job does not start after it has expired in the network, and becomes a dead letter', async () => {
    const worker = await joinAt(proxy.url);
    const publisher = await join(node.url);
    const done: string[] = [];
    await worker.subscribe('delayed', (message) => void done.push(message.text()), { group: 'g' });
    const thaw = proxy.freeze();
    await publisher.publish('delayed', 'late', { assured: true, ttl: 300 });
    await publisher.publish('delayed', 'patient', { assured: true, ttl: 60_000 });
    // The length of the outage.
    await sleep(1000);
    thaw();
    await until('the second task', () => done.includes('patient'));
    assert.deepEqual(done, ['patient']);
    const letters = `${node.url.replace(/^ws/, 'http')}/v1/dead-letters?topic=delayed`;
    await until('the dead letter', async () => (await (await fetch(letters)).text()).includes('"expired"'));
  });

  /** A worker whose only slot is taken until `open` is called. */
  async function occupied(topic: string): Promise<{ worker: Agent; open(): void }> {
    const worker = await join(node.url, { maxInFlight: 1 });
    let open: (() => void) | undefined;
    await worker.subscribe(topic, () => new Promise<void>((resolve) => (open = resolve)));
    worker.publish(topic, '');
    await until('the handler', () => open !== undefined);
    return { worker, open: open! };
  }

  for (const kind of ['job', 'last value'])
    it(`a ${kind} is not handled after it has spent its ttl at the broker and in the agent`, async () => {
      const TTL = 1500;
      const topic = `spent.${kind.replace(' ', '-')}`;
      const { worker, open } = await occupied(`busy.${topic}`);
      const isJob = kind === 'job';
      const options = isJob ? { group: 'g', prefetch: 2 } : {};
      const publisher = await join(node.url);
      if (isJob) await publisher.subscribe(`${topic}.*`, () => {}, { group: 'g', prefetch: 0 });
      const publish = (level: string, ttl?: number) =>
        publisher.publish(`${topic}.${level}`, level, { ttl, assured: isJob, retain: !isJob });
      await Promise.all([publish('late', TTL), publish('plain')]);
      await roundTrip(publisher);
      // Each of the two waits is shorter than the time to live.
      await sleep(0.6 * TTL);
      const got: string[] = [];
      await worker.subscribe(`${topic}.*`, (message) => void got.push(message.text()), options);
      await sleep(0.6 * TTL);
      open();
      await until('the other message', () => got.includes('plain'));
      assert.deepEqual(got, ['plain']);
    });

  it('drain() finishes a job that began before the agent left its group and joined it again', async () => {
    const [worker, other] = await Promise.all([join(node.url), join(node.url)]);
    const runs: string[] = [];
    let finish = (): void => {};
    const work = (): Promise<void> => {
      runs.push('worker');
      return new Promise((resolve) => (finish = resolve));
    };
    const first = await worker.subscribe('rejoined', work, { group: 'g' });
    await other.publish('rejoined', 'first', { assured: true });
    await until('the task', () => runs.length === 1);
    await first.unsubscribe();
    await worker.subscribe('rejoined', work, { group: 'g' });
    const drained = worker.drain();
    await roundTrip(worker);
    await other.subscribe('rejoined', (message) => void runs.push(message.text()), { group: 'g' });
    await other.publish('rejoined', 'second', { assured: true });
    await until('the second task', () => runs.includes('second'));
    finish();
    await drained;
    assert.deepEqual(runs, ['worker', 'second']);
  });

  it('an ended subscription to a group cannot end its successor', async () => {
    const worker = await join(node.url);
    const got: string[] = [];
    const work = (message: Message): Promise<never> => {
      got.push(message.text());
      return never();
    };
    const first = await worker.subscribe('succeeded', work, { group: 'g' });
    await worker.publish('succeeded', '1', { assured: true });
    await until('the task', () => got.length === 1);
    await first.unsubscribe();
    await worker.subscribe('succeeded', work, { group: 'g' });
    await first.unsubscribe();
    await worker.publish('succeeded', '2', { assured: true });
    await until('the second task', () => got.includes('2'));
  });

  it('drain() lets a job finish the stream that it has subscribed to', async () => {
    const worker = await join(node.url);
    const writer = await join(node.url);
    let isSubscribed = false;
    const follow = () =>
      new Promise((resolve) => worker.subscribe('story', resolve).then(() => (isSubscribed = true)));
    await worker.subscribe('read', follow, { group: 'readers' });
    await writer.publish('read', '', { assured: true });
    await until('the subscription', () => isSubscribed);
    const drained = worker.drain({ timeout: 20_000 });
    await roundTrip(worker);
    writer.publish('story', 'The end');
    await drained;
  });

  it('drain() ends the older subscriptions of an agent that is behind, and a stream when its job has ended', async () => {
    const worker = await join(node.url);
    const writer = await join(node.url);
    const isHeard = async (topic: string) => (await writer.route(topic)).agents.length > 0;
    let isOver = false;
    const linger = () => until('the end of the test', () => isOver);
    await worker.subscribe('torrent', linger, { maxInFlight: 1 });
    // The handler of the stream outlasts the job. It began later than the stream, so it must not keep it.
    const follow = () =>
      new Promise((done) =>
        worker.subscribe('saga', (end) => {
          done(end);
          return linger();
        }),
      );
    await worker.subscribe('watch', follow, { group: 'readers' });
    await writer.publish('watch', '', { assured: true });
    await until('the stream', () => isHeard('saga'));
    for (let i = 0; i < 2; i++) writer.publish('torrent', '');
    const drained = worker.drain();
    await until('the end of the older one', async () => !(await isHeard('torrent')));
    assert.ok(await isHeard('saga'));
    writer.publish('saga', 'The end');
    await until('the end of the stream', async () => !(await isHeard('saga')));
    isOver = true;
    await drained;
  });

  it('drain() lets a job finish a stream that comes faster than it is read', async () => {
    const worker = await join(node.url);
    const writer = await join(node.url);
    let isWritten = false;
    let isRead = false;
    async function read(word: Message) {
      await until('the last word', () => isWritten);
      isRead = word.text() === 'The end';
    }
    async function follow() {
      await worker.subscribe('epic', read, { maxInFlight: 1 });
      await until('the end of the stream', () => isRead);
    }
    await worker.subscribe('study', follow, { group: 'scholars' });
    await writer.publish('study', '', { assured: true });
    await until('the stream', async () => (await writer.route('epic')).agents.length > 0);
    const drained = worker.drain();
    // A drain would end any other subscription after two seconds of this.
    for (const end = performance.now() + 3000; performance.now() < end; await roundTrip(worker))
      writer.publish('epic', 'and');
    writer.publish('epic', 'The end');
    isWritten = true;
    await drained;
    assert.ok(isRead);
  });

  for (const [backlog, topic, burst] of [
    ['keeps growing', 'deluge', 0],
    ['has reached the broker', 'flood', 40],
  ] as const)
    it(`drain() ends a subscription that is newer than a job, if its backlog ${backlog}`, async () => {
      const worker = await join(node.url, { maxBuffered: 1024 * 1024 });
      const writer = await join(node.url);
      let hasBegun = false;
      const work = async () => {
        // A stream that has ended keeps nothing alive.
        await (await worker.subscribe('brook', never)).unsubscribe();
        hasBegun = true;
        return never();
      };
      await worker.subscribe(`${topic}.task`, work, { group: topic });
      await writer.publish(`${topic}.task`, '', { assured: true });
      await until('the task', () => hasBegun);
      await worker.subscribe(topic, never, { maxInFlight: 1 });
      for (let i = 0; i < burst; i++) writer.publish(topic, new Uint8Array(50_000));
      worker.drain().catch(() => {});
      await until('the end of the subscription', async () => {
        if (burst === 0) writer.publish(topic, '');
        return (await writer.route(topic)).agents.length === 0;
      });
    });

  it('a handler that begins with drain() may still subscribe to its stream', async () => {
    const worker = await join(node.url);
    let outcome = '';
    async function lastTask(): Promise<void> {
      worker.drain();
      await worker.subscribe('epilogue', (message) => (outcome = message.text()));
      worker.publish('epilogue', 'heard');
      await until('the stream', () => outcome !== '');
    }
    await worker.subscribe('finale', () => lastTask().catch(({ code }) => (outcome = code)));
    worker.publish('finale', '');
    await until('the handler', () => outcome !== '');
    await worker.drain();
    assert.equal(outcome, 'heard');
  });

  it('a draining agent refuses subscribe(), except for live messages in a handler that was running', async () => {
    const worker = await join(node.url);
    const writer = await join(node.url);
    await writer.subscribe('prompt', (prompt) => writer.publish('tokens', prompt.text()));
    const answers: string[] = [];
    let hasBegun = false;
    let isDraining = false;
    async function answer(question: Message): Promise<void> {
      hasBegun = true;
      if (!isDraining) await until('the drain', () => isDraining);
      const tokens: string[] = [];
      await worker.subscribe('tokens', (token) => tokens.push(token.text()));
      worker.publish('prompt', question.text());
      await until('a token', () => tokens.length > 0);
      await assert.rejects(worker.subscribe('more', never, { group: 'g' }), { code: 'CLOSED' });
      answers.push(...tokens);
    }
    await worker.subscribe('tokens', () => {});
    const tryAnswer = (question: Message) => answer(question).catch(({ code }) => answers.push(code));
    await worker.subscribe('question', tryAnswer, { maxInFlight: 1 });
    for (const text of ['a', 'b']) worker.publish('question', text);
    await until('the first handler', () => hasBegun);
    const drained = worker.drain({ timeout: 20_000 });
    isDraining = true;
    await drained;
    assert.deepEqual(answers, ['a', 'CLOSED']);
    await assert.rejects(worker.subscribe('tokens', never), { code: 'CLOSED' });
  });

  for (const slot of [0, 1])
    it(`sendTo() passes over an agent that has just left shard ${slot}`, async () => {
      const capability = `deployed${slot}`;
      const old = await join(node.url, { agentId: nameOn(slot, 'old', 4), capabilities: [capability] });
      const sender = await join(node.url, { agentId: nameOn(0, `sender${slot}`, 4) });
      const outcomes: string[] = [];
      sender.on('error', ({ code }) => outcomes.push(code));
      old.on('message', () => 'here');
      await sender.request({ capability }, '', PATIENT);
      (await join(node.url, { capabilities: [capability] })).on(
        'message',
        () => void outcomes.push('arrived'),
      );
      await old.close();
      await until('its end', async () => (await sender.agents({ capability, online: true })).length === 1);
      sender.sendTo({ capability }, '');
      await until('an outcome', () => outcomes.length > 0);
      assert.deepEqual(outcomes, ['arrived']);
    });

  it('calls by capability wait for the connection, although nothing is cached', async () => {
    const heard: string[] = [];
    (await join(node.url, { capabilities: ['cold'] })).on('message', (message) => heard.push(message.text()));
    const asker = await join(proxy.url);
    await new Promise((resolve) => {
      asker.once('disconnect', resolve);
      proxy.cut();
    });
    asker.sendTo({ capability: 'cold' }, 'message');
    const reply = asker.request({ capability: 'cold' }, 'request', PATIENT);
    proxy.release();
    await reply;
    assert.deepEqual(heard, ['message', 'request']);
  });

  it('calls by capability in an outage keep maxBuffered, and do not delay close()', async () => {
    const asker = await join(proxy.url, { maxBuffered: 1024 * 1024 });
    await new Promise((resolve) => {
      asker.once('disconnect', resolve);
      proxy.cut();
    });
    const ask = (timeout: number) =>
      asker.request({ capability: 'cold' }, 'x'.repeat(60_000), { timeout }).catch(({ code }) => code);
    assert.equal(await ask(50), 'DISCONNECTED');
    const codes = Array.from({ length: 20 }, () => ask(PATIENT.timeout));
    assert.equal(await codes[19], 'BUFFER_FULL');
    void asker.close();
    assert.throws(() => asker.publish('late', ''), { code: 'CLOSED' });
    assert.equal(await codes[0], 'CLOSED');
  });

  it('a request fails when its agent leaves, in the SDK and over JSON', async () => {
    const worker = await join(node.url);
    let begun = 0;
    worker.on('message', () => {
      if (++begun === 2) void worker.close();
      return never();
    });
    const script = await JsonClient.join(node.url, { agentId: 'script' });
    script.send({ op: 'request', to: worker.agentId, data: '', ref: 1, ...PATIENT });
    await assert.rejects((await join(node.url)).request(worker.agentId, '', PATIENT), {
      code: 'DISCONNECTED',
    });
    await until('the error', () => script.all('error').some(({ code }) => code === 'DISCONNECTED'));
  });

  it('both sides learn of a handler that ends without a reply, and a later reply still counts', async () => {
    const [clerk, boss] = [await join(node.url), await join(node.url)];
    const codes: string[] = [];
    clerk.on('error', ({ code }) => codes.push(code));
    clerk.on('message', async (message) => {
      if (message.text() === 'later') setImmediate(() => message.reply('now'));
    });
    await assert.rejects(boss.request(clerk.agentId, '', { timeout: 1500 }), {
      code: 'TIMEOUT',
      message: /ended without an answer/,
    });
    assert.equal((await boss.request(clerk.agentId, 'later', PATIENT)).text(), 'now');
    await until('the report', () => codes.includes('NO_REPLY'));
  });

  it('a publisher hears how many messages each broken connection has lost', async () => {
    const publisher = await joinAt(proxy.url);
    for (const lost of [7, 3]) {
      for (let i = 0; i < 5; i++) publisher.publish('a', i);
      await until('the first ones', () => publisher.counts.waitingBytes === 0);
      await roundTrip(publisher);
      proxy.freeze();
      for (let i = 0; i < lost; i++) publisher.publish('a', i);
      await until('the lost ones', () => publisher.counts.waitingBytes === 0);
      proxy.cut();
      await until('the break', () => !publisher.connected);
      publisher.publish('a', 'waits');
      proxy.release();
      const { code, cause } = await new Promise<FlowbusError>((resolve) => publisher.once('error', resolve));
      assert.deepEqual([code, cause], ['MESSAGES_LOST', { lost }]);
    }
  });

  it('100 replays begin at once, and report no gap for messages that they bring again', async () => {
    const [page, plant] = [await joinAt(proxy.url), await join(node.url)];
    const gaps: Gap[] = [];
    let got = 0;
    page.on('gap', (gap) => gaps.push(gap));
    await Promise.all(
      Array.from({ length: 100 }, (_, i) => page.subscribe(`kept.${i}`, () => got++, { replay: 1 })),
    );
    proxy.swallow();
    for (let i = 0; i < 10; i++) plant.publish(`kept.${i}`, i);
    await plant.drain();
    proxy.cut();
    proxy.release();
    await until('all', () => got === 10);
    assert.deepEqual(gaps, []);
  });

  it('commands with --wait try again, over WebSocket and over HTTP', async () => {
    for (const args of [['pub', 'a', '1'], ['cluster']]) {
      proxy.refusals = 2;
      const command = new Command([...args, '--wait', '50s'], proxy.url);
      await command.exit();
      // Only a broker can say that it has no cluster.
      assert.match(command.err, args[0] === 'cluster' ? /MESH_OFF/ : /^$/);
    }
  });

  it('flowbus agents says when --limit cuts the list', async () => {
    for (let i = 0; i < 3; i++) await join(node.url, { agentType: 'listed' });
    const command = new Command(['agents', '--type', 'listed', '--limit', '2', '--json'], node.url);
    await command.exit();
    assert.equal(command.lines.length, 2);
    assert.match(command.err, /more/);
  });

  it('a payload cannot take its batch to another thread', async () => {
    const [viewer, camera] = [await join(node.url), await join(node.url)];
    const sizes: number[] = [];
    viewer.on('error', () => {});
    await viewer.subscribe('image', ({ payload }) => {
      sizes.push(payload.length);
      structuredClone(payload, { transfer: [payload.buffer as ArrayBuffer] });
    });
    for (let i = 0; i < 20; i++) camera.publish('image', new Uint8Array(1000));
    await until('all', () => sizes.length === 20);
    assert.ok(sizes.every((size) => size === 1000));
  });
});
