/** The shards of two nodes obey the actions of recovery, and note what they do by themselves. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import type { Agent } from '../../lib/client/index.js';
import type { MailboxPage, MailboxSummary } from '../../lib/mailbox.js';
import type { EventKind, RecoveryPage, ShownEntry } from '../../lib/telemetry/recovery.js';
import { closeAgents, join, metric } from '../integration/broker/node.js';
import { TcpProxy } from '../integration/broker/proxy.js';
import { Command, endAll, type Run } from '../integration/cli/run.js';
import { freePort, Member, untilComplete } from '../integration/member.js';
import { JsonClient } from '../support/json-client.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';

const ASSURED = { assured: true } as const;
const EMERGENCY = { code: 'EMERGENCY', retriable: true };
const LARGE = randomBytes(200_000);

function shardPid({ run }: Member, shard: number): number {
  const line = run!.err.split('\n').find((one) => one.includes(`shard ${shard} is ready after`));
  return JSON.parse(line!).pid;
}

describe('Orders of recovery on two nodes', function () {
  this.timeout(120_000);
  const runs: Run[] = [];
  let a: Member;
  let b: Member;

  before(async () => {
    const dir = tempDir('orders');
    const ports = await Promise.all([freePort(), freePort()]);
    [a, b] = ['a', 'b'].map((name, i) => {
      const mesh = [`--mesh-port=${ports[i]}`, `--join=127.0.0.1:${ports[1 - i]}`, '--replicas=2'];
      const shards = ['--shards=4', `--min-shards=${i === 0 ? 4 : 2}`];
      return new Member(
        dir,
        runs,
        name,
        ...mesh,
        ...shards,
        `--data-dir=${name}`,
        '--resume-window=5s',
        '--log-level=debug',
      );
    });
    await Promise.all([a.start(), b.start()]);
    await untilComplete([a, b]);
  });
  afterEach(closeAgents);
  after(() => endAll(runs));

  const http = (node: Member, path: string, init?: RequestInit): Promise<Response> =>
    fetch(`${node.url.replace('ws', 'http')}/v1/${path}`, init);
  const metricOf = ({ url }: Member, name: string, ...labels: string[]): Promise<number> =>
    metric({ address: { host: '127.0.0.1', port: Number(new URL(url).port) } }, name, ...labels);

  /** Returns the function that undoes the action. */
  async function act(path: string): Promise<() => Promise<unknown>> {
    const response = await http(b, `recovery/${path}`, { method: 'POST' });
    const entry = (await response.json()) as ShownEntry;
    assert.ok(response.ok, JSON.stringify(entry));
    return () => act(`${entry.id}/undo`);
  }

  /** A request fails if its shard is killed. */
  const read = <Page>(path: string): Promise<Partial<Page>> =>
    http(a, path).then(
      (response) => response.json(),
      () => ({}),
    );

  async function mailboxes(): Promise<readonly MailboxSummary[]> {
    return (await read<MailboxPage>('mailboxes')).mailboxes ?? [];
  }

  async function mailbox(name: string): Promise<MailboxSummary> {
    return (await mailboxes()).find((one) => one.name === name) ?? assert.fail(`no mailbox ${name}`);
  }

  async function noted(kind: EventKind): Promise<ShownEntry[]> {
    let found: ShownEntry[] = [];
    await until(`an event ${kind}`, async () => {
      const { entries = [] } = await read<RecoveryPage>('recovery');
      found = entries.filter((entry) => entry.kind === kind);
      return found.length > 0;
    });
    return found;
  }

  /** The other node learns of a new mailbox a moment later. */
  async function store(agent: Agent, topic: string, payload: string): Promise<void> {
    const options = { ...ASSURED, messageId: payload };
    await until(`a mailbox for ${topic}`, () =>
      agent.publish(topic, payload, options).then(Boolean, () => false),
    );
  }

  const sees = (viewer: Agent, id: string, isBusy: boolean): Promise<void> =>
    until(`${id} to be ${isBusy ? 'busy' : 'free'}`, async () => {
      const [record] = await viewer.agents({ id, online: true });
      return record !== undefined && (record.busy ?? false) === isBusy;
    });

  it('gives the work of an avoided agent to others, also after its restart, and gives it work again', async () => {
    const boss = await join(a.url, 'boss');
    const options = { agentId: 'slow', capabilities: ['ocr'] };
    const first = await join(b.url, options);
    const held: string[] = [];
    await first.subscribe('page.*', (msg) => new Promise(() => held.push(msg.text())), {
      group: 'ocr',
      maxAttempts: 1,
    });
    await store(boss, 'page.1', 'one');
    await until('the job to hang', () => held.length === 1);
    const other = await join(a.url, { agentId: 'other', capabilities: ['ocr'] });
    other.on('message', () => 'other');
    const done: string[] = [];
    await other.subscribe('page.*', (msg) => void done.push(msg.text()), { group: 'ocr' });
    await sees(boss, 'slow', false);

    const undo = await act('route-around?agent=slow');
    // A failure would have used its only attempt.
    await until('the job at the other agent', () => done.includes('one'));
    await sees(boss, 'slow', true);
    await first.close();

    const second = await join(a.url, options);
    second.on('message', () => 'slow');
    const got: string[] = [];
    await second.subscribe('later.*', (msg) => void got.push(msg.text()), { group: 'new' });
    await store(boss, 'later.1', 'two');
    await second.update({ busy: false });
    await sees(boss, 'slow', true);
    for (let i = 0; i < 4; i++) assert.equal((await boss.request({ capability: 'ocr' }, '')).text(), 'other');
    const { waiting, unacked } = await mailbox('group:new:later.*');
    assert.deepEqual({ waiting, unacked, got }, { waiting: 1, unacked: 0, got: [] });

    await undo();
    await until('the job that has waited', () => got.includes('two'));
    await sees(boss, 'slow', false);
  });

  it("leaves an avoided agent its own mailbox's running job, and its own busy flag", async () => {
    const agent = await join(a.url, { agentId: 'solo', mailbox: true });
    const finishes: (() => void)[] = [];
    agent.on('message', () => new Promise<void>((finish) => finishes.push(finish)));
    await agent.update({ busy: true });
    await agent.send('solo', 'one', ASSURED);
    await until('the job to begin', () => finishes.length === 1);
    const undo = await act('route-around?agent=solo');
    await agent.send('solo', 'two', ASSURED);
    const { waiting, unacked } = await mailbox('agent:solo');
    assert.deepEqual({ waiting, unacked }, { waiting: 1, unacked: 1 });
    finishes[0]();
    await undo();
    await until('the second job', () => finishes.length === 2);
    finishes[1]();
    assert.equal((await agent.agents({ id: 'solo' }))[0].busy, true);
  });

  it('stores in a paused mailbox and hands nothing out, also after its shard is replaced', async () => {
    const name = 'group:mail:mail.*';
    const worker = await join(b.url, 'postman');
    const got: string[] = [];
    await worker.subscribe('mail.*', (msg) => void got.push(msg.text()), { group: 'mail' });
    await until(name, async () => (await mailboxes()).some((one) => one.name === name));
    const undo = await act(`route-around?mailbox=${name}`);
    await store(worker, 'mail.in', 'letter');
    const ls = new Command(['mailbox', 'ls'], a.url);
    assert.equal(await ls.exit(), 0);
    assert.match(ls.out, /group:mail:mail\.\* .* 1 \(paused\)/);

    const { node, shard } = await mailbox(name);
    process.kill(shardPid(node === 'a' ? a : b, shard), 'SIGKILL');
    const [event] = await noted('process');
    assert.deepEqual(event.subject, { kind: 'node', name: node });
    assert.match(`${event.why} ${event.what}`, new RegExp(`SIGKILL.*shard ${shard}`));
    await until('its consumer', async () =>
      (await mailboxes()).some((one) => one.name === name && one.consumers === 1),
    );
    const { paused, waiting } = await mailbox(name);
    assert.deepEqual({ paused, waiting, got }, { paused: true, waiting: 1, got: [] });

    await undo();
    await until('the letter', () => got.includes('letter'));
    assert.equal((await mailbox(name)).paused, undefined);
  });

  it('resets a connection once, and the agent finishes its job in a fresh session', async () => {
    const agent = await join(b.url, { agentId: 'stale', mailbox: true });
    const events: unknown[] = [];
    agent.on('disconnect', ({ code, reconnecting }) => events.push([code, reconnecting]));
    agent.on('reconnect', ({ resumed }) => events.push(resumed));
    const finishes: (() => void)[] = [];
    agent.on('message', () => new Promise<void>((finish) => finishes.push(finish)));
    await agent.send('stale', 'job', ASSURED);
    await until('the job to begin', () => finishes.length === 1);
    await sees(await join(a.url), 'stale', false);
    await act('reset?agent=stale');
    await until('the agent to be back', () => events.length === 2);
    finishes[0]();
    await until('the ack', async () => (await mailbox('agent:stale')).bytes === 0);
    assert.deepEqual([finishes.length, ...events], [1, ['CONNECTION_RESET', true], false]);
  });

  it('keeps only the named priorities at every door, and lets work under way finish', async () => {
    const reader = await join(b.url, 'reader');
    const got: string[] = [];
    await (await reader.subscribe('news', (msg) => void got.push(msg.text()))).everywhere();
    await reader.subscribe('orders', () => {}, { group: 'shop' });
    const agent = await join(a.url, 'sender');
    agent.on('message', () => 'reply');
    const errors: string[] = [];
    agent.on('error', ({ code }) => errors.push(code));
    let goOn: (() => void) | undefined;
    await agent.work('leaf', () => 'leaf');
    await agent.work('root', async (task) => {
      await new Promise<void>((resolve) => {
        goOn = resolve;
      });
      return (await (await task.subtask({ capability: 'leaf' }, '')).result()).text();
    });
    const running = await agent.task({ capability: 'root' }, '', { id: 'old' });
    await store(agent, 'orders', 'before');
    await until('the task to begin', () => goOn !== undefined);
    await sees(reader, 'sender', false);
    const json = await JsonClient.joinAs(a.url, 'script');
    const post = (path: string, body: BodyInit): Promise<Response> => http(a, path, { method: 'POST', body });

    const undo = await act('emergency?keep=critical,high&node=a');
    for (let i = 0; i < 100; i++) agent.publish('news', 'dropped');
    agent.publish('news', LARGE);
    await assert.rejects(agent.flush(), EMERGENCY);
    assert.ok(errors.length < 50 && errors.every((code) => code === 'EMERGENCY'), String(errors));
    await assert.rejects(agent.request('reader', ''), EMERGENCY);
    assert.equal((await json.ask({ op: 'publish', topic: 'news', data: 1 })).code, 'EMERGENCY');
    assert.equal((await json.ask({ op: 'request', to: 'reader', data: 1 })).code, 'EMERGENCY');
    for (const body of ['small', LARGE]) {
      await assert.rejects(agent.publish('orders', body, ASSURED), EMERGENCY);
      await assert.rejects(agent.task({ capability: 'leaf' }, body), EMERGENCY);
      for (const path of ['publish/news', 'publish/orders?assured=true', 'tasks?capability=leaf']) {
        const response = await post(path, body);
        assert.equal(response.status, 503, path);
        assert.match(await response.text(), /EMERGENCY/);
      }
    }
    assert.equal(await metricOf(a, 'flowbus_dropped_total', 'reason="emergency"', 'root="news"'), 104);
    assert.equal(await metricOf(a, 'flowbus_publishes_refused_total'), 4);
    await until('an empty pool', async () => (await metricOf(a, 'flowbus_payload_pool_bytes')) === 0, {
      limit: 10_000,
    });
    assert.ok((await mailbox('group:shop:orders')).bytes < LARGE.length);

    agent.publish('news', 'urgent', { priority: 'high' });
    await agent.publish('orders', 'urgent', { ...ASSURED, priority: 'critical' });
    assert.equal((await reader.request('sender', '')).text(), 'reply');
    assert.equal((await agent.task({ capability: 'root' }, '', { id: 'old' })).address, running.address);
    goOn?.();
    assert.equal((await running.result()).text(), 'leaf');

    await undo();
    agent.publish('news', 'after');
    await until('the messages that pass', () => got.length >= 2);
    assert.deepEqual(got, ['urgent', 'after']);
    await json.leave();
  });

  it('acks a stored message that the SDK sends again in emergency mode', async () => {
    const proxy = await TcpProxy.open(Number(new URL(a.url).port));
    try {
      const agent = await join(proxy.url, 'resender');
      await (await agent.subscribe('resent', () => {}, { group: 'once' })).unsubscribe();
      await store(agent, 'resent', 'first');
      proxy.swallow();
      const stored = agent.publish('resent', 'twice', { ...ASSURED, timeout: 60_000 });
      await until('the message', async () => (await mailbox('group:once:resent')).waiting === 2);
      const undo = await act('emergency?keep=critical&node=a');
      proxy.cut();
      proxy.release();
      await stored;
      await undo();
      assert.equal((await mailbox('group:once:resent')).waiting, 2);
      await agent.close();
    } finally {
      proxy.close();
    }
  });

  it('activates the ordered shards, and notes that', async () => {
    await act('scale?shards=4&node=b');
    await until('four active shards', async () => (await metricOf(b, 'flowbus_shard_active')) === 4);
    for (const { subject, why } of await noted('shards')) {
      assert.deepEqual(subject, { kind: 'node', name: 'b' });
      assert.match(why, /Recovery asks for 4 shards/);
    }
  });

  it('notes a breaker that opens', async () => {
    const agent = await join(b.url, 'failing');
    const options = { group: 'fail', breaker: { failures: 2 } };
    await agent.subscribe('bad', (msg) => msg.nack(), options);
    for (const id of ['x', 'y', 'z']) await store(agent, 'bad', id);
    const [event] = await noted('breaker');
    assert.deepEqual(event.subject, { kind: 'agent', name: 'failing' });
    assert.match(event.what, /group:fail:bad/);
  });

  it('notes one takeover for the mailboxes of a lost node, and keeps them paused', async () => {
    const agent = await join(a.url, 'survivor');
    const got: string[] = [];
    for (let i = 0; i < 8; i++) {
      await agent.subscribe(`lot.${i}`, (msg) => void got.push(msg.text()), { group: 'lot' });
    }
    let lost: MailboxSummary[] = [];
    await until('a copy of each mailbox', async () => {
      lost = (await mailboxes()).filter(({ node }) => node === 'b');
      return (await a.nodes()).find(({ node }) => node === 'a')?.copies === lost.length;
    });
    const { name, pattern } = lost.find((one) => one.pattern.startsWith('lot.'))!;
    await act(`route-around?mailbox=${name}`);
    await store(agent, pattern, 'kept');
    await b.kill();
    // One node of two is no majority.
    const third = ['--shards=1', '--replicas=2', '--data-dir=c', '--mesh-port=0', `--join=${a.address}`];
    await new Member(tempDir('third'), runs, 'c', ...third).start();
    const declare = `${a.url.replace('ws', 'http')}/v1/cluster/lost?node=b`;
    await until('the loss', async () => (await fetch(declare, { method: 'POST' })).ok);
    const events = await noted('takeover');
    assert.deepEqual(
      events.map(({ subject, what }) => [subject.name, what]),
      [['b', `Copies on node a have taken over ${lost.length} mailboxes.`]],
    );
    await until('its consumer', async () =>
      (await mailboxes()).some((one) => one.name === name && one.consumers === 1),
    );
    assert.deepEqual([(await mailbox(name)).waiting, got], [1, []]);
  });
});
