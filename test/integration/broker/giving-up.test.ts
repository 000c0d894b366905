/** Requests whose askers give up. The rights are as narrow as the requests allow. */
import assert from 'node:assert/strict';
import { getEventListeners } from 'node:events';
import type { Agent, ConnectOptions, FlowbusError, Message } from '../../../lib/client/index.js';
import type { ClientSession } from '../../../lib/client/session.js';
import { cancelPayload } from '../../../lib/wire/cancel.js';
import { Encoding, FrameType } from '../../../lib/wire/frame.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { closeSockets } from '../../support/sockets.js';
import { until } from '../../support/until.js';
import { joinWith, jsonWith, startSecured } from '../security/secured.js';
import { closeAgents, nameOn } from './node.js';
import { TcpProxy } from './proxy.js';

const PATIENT = { timeout: 60_000 };
const MAY_ASK = { send: { agents: ['model-*'] } };

describe('a request that its asker gives up', () => {
  let node: RunningNode;
  let names = 0;
  let asker: Agent;
  let errors: FlowbusError[];

  const nameOf = (slot: number, role: string): string => nameOn(slot, `${role}-${++names}`, 4);

  before(async () => {
    node = await startSecured();
  });
  after(() => node.stop());
  beforeEach(async () => {
    errors = [];
    asker = (await joinWith(node, nameOf(0, 'asker'), MAY_ASK)).on('error', (error) => errors.push(error));
  });
  afterEach(async () => {
    await closeSockets();
    await closeAgents();
    assert.deepEqual(errors, []);
  });

  /** An agent of another shard. It answers "ping" at once, and works on all else until its signal aborts. */
  async function startModel(options: ConnectOptions = {}): Promise<{ model: Agent; got: Message[] }> {
    const model = await joinWith(node, nameOf(3, 'model'), { capabilities: ['write'] }, options);
    const got: Message[] = [];
    model.on('error', (error) => errors.push(error));
    model.on('message', (message) => {
      if (message.text() === 'ping') return 'pong';
      got.push(message);
      if (message.text() === 'unwatched') return new Promise(() => {});
      return new Promise((_, reject) => message.signal.addEventListener('abort', reject));
    });
    await asker.request(model.agentId, 'ping', { ...PATIENT, retry: { base: 1 } });
    return { model, got };
  }

  const untilAborted = (got: Message[]): Promise<void> =>
    until('the signals', () => got.length > 0 && got.every(({ signal }) => signal.aborted));

  /** Resolves when the model has read all notices that `from` has sent so far. */
  const afterNotices = (from: Agent, model: Agent): Promise<Message> =>
    from.request(model.agentId, 'ping', { ...PATIENT, priority: 'critical' });

  it('rejects with ABORTED and aborts its handlers, however many share the signal', async () => {
    const { model, got } = await startModel({ capabilities: ['write'] });
    const controller = new AbortController();
    const { signal } = controller;
    await asker.request(model.agentId, 'ping', { signal });
    assert.equal(getEventListeners(signal, 'abort').length, 0);

    const targets = [{ capability: 'write' }, ...Array<string>(20).fill(model.agentId)];
    const replies = targets.map((target) => asker.request(target, 'essay', { ...PATIENT, signal }));
    await until('the handlers', () => got.length === targets.length);
    assert.equal(getEventListeners(signal, 'abort').length, 1);
    controller.abort('too late');
    await Promise.all(replies.map((reply) => assert.rejects(reply, { code: 'ABORTED', cause: 'too late' })));
    await untilAborted(got);
    await assert.rejects(asker.request(model.agentId, 'essay', { signal }), { code: 'ABORTED' });
  });

  it('causes no error event if the broker refuses it afterwards', async () => {
    const controller = new AbortController();
    const aborted = asker.request('model-absent', 'essay', { signal: controller.signal });
    controller.abort();
    await assert.rejects(aborted, { code: 'ABORTED' });
    await assert.rejects(asker.request('model-absent', 'essay', PATIENT), { code: 'UNKNOWN_AGENT' });
    assert.deepEqual(errors, []);
  });

  it('aborts its handler at a timeout, also if the signal is read later', async () => {
    const { model, got } = await startModel();
    const reply = asker.request(model.agentId, 'unwatched', { timeout: 1, ttl: 60_000 });
    await assert.rejects(reply, { code: 'TIMEOUT' });
    await afterNotices(asker, model);
    await until('the handler', () => got.length === 1);
    assert.equal(got[0].signal.aborted, true);
  });

  for (const who of ['asker', 'asked agent'])
    it(`aborts its handler when the ${who} closes`, async () => {
      const { model, got } = await startModel();
      asker.request(model.agentId, 'essay', PATIENT).catch(() => undefined);
      await until('the handler', () => got.length === 1);
      await (who === 'asker' ? asker : model).close();
      await untilAborted(got);
    });

  it('reaches an agent with no free slot and a backlog at the broker, and does not start later', async () => {
    const { model, got } = await startModel({ maxInFlight: 1 });
    const controller = new AbortController();
    const options = { ...PATIENT, signal: controller.signal };
    const running = asker.request(model.agentId, 'essay', PATIENT).catch(() => undefined);
    const waiting = Array.from({ length: 100 }, () =>
      asker.request(model.agentId, 'x'.repeat(10_000), options),
    );
    await until('the handler', () => got.length === 1);
    await asker.flush();
    controller.abort();
    await Promise.allSettled(waiting);
    await asker.close();
    await running;
    await untilAborted(got);
    const other = await joinWith(node, nameOf(1, 'asker'), MAY_ASK);
    await other.request(model.agentId, 'ping', PATIENT);
    assert.equal(got.length, 1);
  });

  it('cannot be cancelled by another agent', async () => {
    const { model, got } = await startModel();
    asker.request(model.agentId, 'essay', PATIENT).catch(() => undefined);
    await until('the handler', () => got.length === 1);
    const other = await joinWith(node, nameOf(1, 'asker'), MAY_ASK);
    const notice = { to: model.agentId, correlation: got[0].correlation!, withdraw: true };
    const { session } = other as unknown as { session: ClientSession };
    session.line.connection!.sendFrame(FrameType.cancel, Encoding.json, cancelPayload(notice), 0);
    await afterNotices(other, model);
    assert.equal(got[0].signal.aborted, false);
  });

  it('aborts its handler after an outage, and is not sent if it was aborted in one', async () => {
    const { model, got } = await startModel();
    const proxy = await TcpProxy.open(node.address.port);
    try {
      const mobile = await joinWith(proxy, nameOf(1, 'asker'), MAY_ASK, { reconnect: { minDelay: 1 } });
      mobile.on('disconnect', () => {});
      const reply = mobile.request(model.agentId, 'essay', { ...PATIENT, retry: false });
      await until('the handler', () => got.length === 1);
      proxy.cut();
      await assert.rejects(reply, { code: 'DISCONNECTED' });
      const controller = new AbortController();
      const unsent = mobile.request(model.agentId, 'unsent', { ...PATIENT, signal: controller.signal });
      controller.abort();
      await assert.rejects(unsent, { code: 'ABORTED' });
      proxy.release();
      await untilAborted(got);
      await mobile.request(model.agentId, 'ping', PATIENT);
      assert.equal(got.length, 1);
    } finally {
      proxy.close();
    }
  });

  it('aborts its handler when a JSON client times out or leaves', async () => {
    const { model, got } = await startModel();
    const client = await jsonWith(node, nameOf(1, 'asker'), MAY_ASK);
    const request = { op: 'request', to: model.agentId, data: 'unwatched', ttl: 60_000 };
    client.send({ ...request, timeout: 1, ref: 1 });
    await untilAborted(got);
    client.send({ ...request, ...PATIENT, ref: 2 });
    await until('the second handler', () => got.length === 2);
    assert.equal(got[1].signal.aborted, false);
    await client.leave();
    await untilAborted(got);
  });

  it('shows no notice to a JSON client or a subscriber of everything', async () => {
    const client = await jsonWith(node, nameOf(2, 'model'));
    const [watcher, free] = [
      await joinWith(node, nameOf(2, 'watcher')),
      await joinWith(node, nameOf(2, 'free')),
    ];
    const topics: string[] = [];
    await watcher.subscribe('**', ({ topic }) => topics.push(topic));
    const { agentId } = await client.next('welcome');
    const reply = free.request(agentId as string, 'essay', { timeout: 1, ttl: 60_000 });
    await assert.rejects(reply, { code: 'TIMEOUT' });
    free.send(agentId as string, 'last');
    free.publish('last', '');
    await until('the last messages', () => client.all('message').length >= 2 && topics.includes('last'));
    assert.deepEqual(
      client.all('message').map(({ data }) => data),
      ['essay', 'last'],
    );
    assert.deepEqual(
      topics.filter((topic) => !topic.startsWith('system.')),
      ['last'],
    );
  });
});
