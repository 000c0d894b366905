/** The SDK and the broker name the mistakes that programs make most. */
import assert from 'node:assert/strict';
import { inspect } from 'node:util';
import type { Agent, Message, Warning } from '../../../lib/client/index.js';
import { issueToken } from '../../../lib/security/token.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { until } from '../../support/until.js';
import { closeAgents, fetchPage, join, startBroker } from './node.js';

describe('common mistakes', () => {
  let node: RunningNode;
  let agent: Agent;
  let warnings: Warning[];
  let heard: Message[];
  const hear = (message: Message) => void heard.push(message);
  before(async () => {
    node = await startBroker({ shards: 4 });
  });
  after(() => node.stop());
  beforeEach(async () => {
    agent = await join(node.url, { agentId: 'ann', capabilities: ['ocr'], metadata: { room: 7 } });
    warnings = [];
    heard = [];
    agent.on('warning', (warning) => warnings.push(warning));
  });
  afterEach(closeAgents);

  it('subscribes to a wildcard of NATS or MQTT as a name, and says what to write instead', async () => {
    for (const pattern of ['orders.>', '#', 'home/+/temp', 'a.+', 'lang.c++', 'chat.#general'])
      await agent.subscribe(pattern, hear);
    assert.deepEqual(
      warnings.map(({ instead }) => instead),
      ['orders.**', '**', 'home.*.temp', 'a.*'],
    );
    agent.publish('orders.>', 'literal');
    await until('the message', () => heard.length > 0);
  });

  it('refuses a value that JSON would change, and sends nothing', async () => {
    await agent.subscribe('t.*', hear);
    const refusal = { code: 'BAD_OPTION', message: /payload\.rows\[1\] is NaN/ };
    assert.throws(() => agent.publish('t.lossy', { rows: [0, Number.NaN] }), refusal);
    assert.throws(() => agent.sendTo({ capability: 'ocr' }, { rows: [0, Number.NaN] }), refusal);
    const family: object[] = Object.assign([], { toJSON: () => [] });
    family.push({ family, age: Number.NaN });
    agent.publish('t.fine', { family, at: new Date(0), own: { toJSON: () => 1, map: new Map() } });
    await until('the message', () => heard.length > 0);
    assert.deepEqual(heard[0].json(), { family: [], at: '1970-01-01T00:00:00.000Z', own: 1 });
  });

  it('shows a message as its fields in console.log and JSON.stringify', async () => {
    await agent.subscribe('shown', hear);
    agent.publish('shown', { page: 3 }, { headers: { unit: 'mm' } });
    agent.publish('shown', Uint8Array.of(255));
    await until('both', () => heard.length === 2);
    const [json, bytes] = JSON.parse(JSON.stringify(heard));
    const { timestamp, sequence } = heard[0];
    const fields = { topic: 'shown', from: 'ann', timestamp, sequence, priority: 'normal' };
    assert.deepEqual(json, { ...fields, data: { page: 3 }, headers: { unit: 'mm' } });
    assert.deepEqual([bytes.data, bytes.encoding], ['/w==', 'base64']);
    assert.match(inspect(heard[0]), /^Message \{\n {2}topic: 'shown',.*data: \{ page: 3 \}/s);
    assert.ok(inspect(heard[0]).split('\n').length <= 10);
  });

  it('has metadata as a text in presence events, which the documented line parses', async () => {
    await agent.subscribe('system.agent.bob.online', hear);
    await join(node.url, { agentId: 'bob', metadata: { room: 7 } });
    await until('the event', () => heard.length === 1);
    assert.deepEqual(JSON.parse(heard[0].json<{ metadata: string }>().metadata), { room: 7 });
  });

  it('says which name to use when a token was made for an e-mail address, and counts no bad token', async () => {
    const authSecret = 'x'.repeat(32);
    const secured = await startBroker({ shards: 1, authSecret });
    try {
      const token = await issueToken(authSecret, 'ann@example.com', { grant: { admin: 'read' } });
      await assert.rejects(join(secured.url, { token, agentId: 'ann' }), {
        code: 'UNAUTHORIZED',
        message: /agentId ann@example-com~/,
      });
      const headers = { authorization: `Bearer ${token}` };
      const metrics = await fetch(`${secured.url.replace('ws', 'http')}/metrics`, { headers });
      assert.match(await metrics.text(), /^flowbus_tokens_refused_total\S* 0$/m);
      await assert.rejects(join(secured.url, { token, agentId: 'ann@example.com' }), /'ann@example-com'/);
      const named = `${await issueToken(authSecret, 'ann@example-com', { grant: {} })}\r\n`;
      await (await join(secured.url, { token: named, agentId: 'ann@example-com' })).close();
    } finally {
      await secured.stop();
    }
  });

  it('exports labelled counters as 0 before their first event', async () => {
    const { body } = await fetchPage(node, '/metrics');
    assert.match(body, /^flowbus_errors_total\{code="JOURNAL_FULL"\} 0$/m);
    assert.match(body, /^flowbus_dropped_total\{root="\(other\)",reason="shed"\} 0$/m);
    for (const [, name] of body.matchAll(/^# TYPE (\S+) counter$/gm))
      assert.ok(body.includes(`\n${name}{`), name);
  });
});
