/** `POST /v1/request/<agent>`, against a node with four shards and a second node. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { request } from 'node:http';
import type { Agent, Message } from '../../../lib/client/index.js';
import { FIRST_SHARD } from '../../../ops/programs.js';
import { startBroker, type TestBroker } from '../../../ops/testing/index.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { until } from '../../support/until.js';
import { closeAgents, nameOn } from '../broker/node.js';
import { ADMIN, call, joinWith, SECRET, startSecured, tokenFor } from '../security/secured.js';

describe('a request over HTTP', () => {
  let node: RunningNode;
  let other: TestBroker;
  let token: string;

  const base = (): string => node.url.replace('ws', 'http');
  const ask = (path: string, body: BodyInit = '', type = 'text/plain', bearer = token): Promise<Response> =>
    fetch(`${base()}/v1/request/${path}`, {
      method: 'POST',
      body,
      headers: { Authorization: `Bearer ${bearer}`, 'Content-Type': type },
    });
  const refusal = async (path: string, bearer = token): Promise<string> => {
    const { status, body } = await call(node, bearer, `POST /v1/request/${path}`, '');
    return `${status} ${body.code}: ${body.message}`;
  };

  async function serving(name: string, listener: (message: Message) => unknown): Promise<Agent> {
    return (await joinWith(node, name)).on('message', listener).on('error', () => {});
  }

  before(async () => {
    node = await startSecured({ meshPort: 0 }, { mesh: FIRST_SHARD });
    other = await startBroker({
      node: 'other',
      authSecret: SECRET,
      meshSecret: SECRET,
      join: [node.meshAddresses[0]],
    });
    token = await tokenFor('admin', ADMIN);
  });
  after(async () => {
    await closeAgents();
    await Promise.all([other.stop(), node.stop()]);
  });

  it('gives each caller its own reply, from agents on every shard and on another node', async () => {
    const names = [0, 1, 2, 3].map((slot) => nameOn(slot, 'echo', 4));
    const agents = await Promise.all([...names.map((name) => joinWith(node, name)), joinWith(other, 'far')]);
    for (const agent of agents) agent.on('message', (msg) => `${agent.agentId} ${msg.from} ${msg.text()}`);
    await Promise.all(
      agents.flatMap(({ agentId }) =>
        [1, 2, 3, 4].map(async (n) => {
          let text = '';
          await until(`${agentId} is known`, async () => {
            const response = await ask(`${agentId}?timeout=30000`, String(n));
            text = await response.text();
            return response.status !== 404;
          });
          assert.equal(text, `${agentId} admin ${n}`);
        }),
      ),
    );
  });

  it('answers with the payload in its own type, also if it is packed or large', async () => {
    await serving('mirror', (msg) => {
      const payload = { json: () => msg.json() as object, text: () => msg.text() }[msg.encoding as string];
      msg.reply(payload?.() ?? msg.payload, { compress: msg.priority === 'low' });
    });
    for (const [query, type, body] of [
      ['', 'application/json', Buffer.from('{"a":[1]}')],
      ['', 'application/octet-stream', Buffer.from([0, 255])],
      ['', 'text/plain; charset=utf-8', Buffer.from('')],
      ['?priority=low', 'text/plain; charset=utf-8', Buffer.from('ä'.repeat(5000))],
      ['', 'application/octet-stream', randomBytes(65_450)],
      ['', 'application/octet-stream', randomBytes(300_000)],
    ] as const) {
      const response = await ask(`mirror${query}`, body, type);
      assert.deepEqual([response.status, response.headers.get('content-type')], [200, type]);
      assert.ok(body.equals(Buffer.from(await response.arrayBuffer())), `${body.length} bytes of ${type}`);
    }
  });

  it('says that nobody is there, that the time is over, or that the handler failed', async () => {
    await serving('silent', () => new Promise(() => {}));
    await serving('broken', () => assert.fail('no paper'));
    assert.match(await refusal('nobody'), /^404 UNKNOWN_AGENT: nobody is not online/);
    assert.equal(await refusal('silent?timeout=30'), '504 TIMEOUT: No reply from silent within 30 ms.');
    assert.match(await refusal('broken'), /^502 HANDLER_FAILED: broken: .*no paper/);
    for (const query of ['timeout=0', 'timeout=3600001', 'timeout=soon', 'ttl=5'])
      assert.match(await refusal(`silent?${query}`), /^400 BAD_OPTION/);
    for (const name of ['', 'a.b', '*']) assert.match(await refusal(name), /^400 BAD_TOPIC/);
  });

  it("asks in the caller's name, within its rights and its rate", async () => {
    const desk = await joinWith(node, 'desk', { publish: [] });
    desk.on('message', (msg) => msg.from);
    const limited = await tokenFor('guest', { send: { agents: ['desk'] } });
    assert.equal(await (await ask('desk', '', 'text/plain', limited)).text(), 'guest');
    assert.match(await refusal('mirror', limited), /^403 FORBIDDEN_TOPIC/);
    assert.match(await refusal('desk', 'wrong'), /^401 UNAUTHORIZED/);
    const slow = await tokenFor('slow', { send: { agents: ['desk'] }, rate: 1 });
    await until('a refusal', async () => (await refusal('desk', slow)).startsWith('429 RATE_LIMITED'));
  });

  it('waits as long as the client does, then tells the handler and keeps nothing', async () => {
    const signals: AbortSignal[] = [];
    const hold = (msg: Message) => new Promise(() => signals.push(msg.signal));
    const leaving = await serving('leaving', () => leaving.close());
    await serving('patient', hold);
    const headers = { Authorization: `Bearer ${token}` };
    const client = request(`${base()}/v1/request/patient?timeout=600000`, { method: 'POST', headers });
    client.on('error', () => {}).end();
    await until('the request has begun', () => signals.length === 1);

    // Within this time the SDK would find that the asker is in no directory, and would take it for dead.
    const late = refusal('patient?timeout=2300');
    assert.match(await refusal('leaving?timeout=600000'), /^502 DISCONNECTED: leaving has left/);
    assert.match(await late, /^504 TIMEOUT/);
    await until('the handler hears of the timeout', () => signals[1]?.aborted);
    assert.equal(signals[0].aborted, false);

    const streams = async (): Promise<number> => {
      const page = String((await call(node, token, 'GET /metrics')).body.text);
      return [...page.matchAll(/^flowbus_streams\{.*\} (\d+)$/gm)].reduce((sum, [, n]) => sum + +n, 0);
    };
    await until('the wait counts as a stream', async () => (await streams()) === 1);
    client.destroy();
    await until('the handler hears of it', () => signals[0].aborted);
    await until('the stream is free', async () => (await streams()) === 0);
  });

  it('ends when the token is revoked', async () => {
    let hasBegun = false;
    await serving('keeper', () => new Promise(() => (hasBegun = true)));
    const refused = refusal('keeper?timeout=600000', await tokenFor('gone', { send: { agents: ['*'] } }));
    await until('the request has begun', () => hasBegun);
    await call(node, token, 'POST /v1/revocations/gone');
    assert.match(await refused, /TOKEN_REVOKED/);
  });

  it('lets last() read the values of other nodes, with the right to subscribe', async () => {
    (await joinWith(other, 'sensor')).publish('room.1', 21, { retain: true });
    const reader = await joinWith(node, 'reader', { subscribe: ['room.1'] });
    await until('the value has come', async () => (await reader.last('room.1'))?.json() === 21);
    await assert.rejects(reader.last('room.2'), { code: 'FORBIDDEN_TOPIC' });
  });
});
