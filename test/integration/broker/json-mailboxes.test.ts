/** Mailboxes without the SDK: over the JSON protocol and the HTTP API. */
import assert from 'node:assert/strict';
import type { Message } from '../../../lib/client/index.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { type JsonAnswer, JsonClient } from '../../support/json-client.js';
import { SHORT_LEASE } from '../../support/short-times.js';
import { tempDir } from '../../support/temp-dir.js';
import { until } from '../../support/until.js';
import { closeAgents, fetchPage, join, nameOn, startBroker } from './node.js';

describe('mailboxes by JSON and HTTP', () => {
  let dataDir: string;
  let node: RunningNode;
  const texts: JsonClient[] = [];
  let serial = 0;

  before(async () => {
    dataDir = tempDir('text');
    node = await startBroker({ dataDir, retryBase: 1, retryCap: 20 });
  });
  after(() => node.stop());
  afterEach(async () => {
    for (const agent of texts.splice(0)) agent.end();
    await closeAgents();
  });

  function fresh(slot: number): string {
    return nameOn(slot, `text-${++serial}`);
  }

  async function text(slot: number, agentId = fresh(slot)): Promise<JsonClient> {
    const agent = await JsonClient.joinAs(node.url, agentId);
    texts.push(agent);
    return agent;
  }

  function post(path: string, body: string): Promise<Response> {
    return fetch(`http://127.0.0.1:${node.address.port}/v1/publish/${path}`, { method: 'POST', body });
  }

  function datas(messages: readonly JsonAnswer[]): unknown[] {
    return messages.map(({ data }) => data);
  }

  it('treats a close without a code as a goodbye, not as a failure', async () => {
    const group = `pages-${++serial}`;
    const visit = async () => {
      const page = await text(serial % 2);
      await page.ask({ op: 'subscribe', pattern: `${group}.*`, group, prefetch: 1 });
      return page;
    };
    await (await visit()).leave();
    await post(`${group}.new?assured=true`, 'x');
    // One more than it takes to call a message poison.
    for (let i = 0; i < 4; i++) {
      const page = await visit();
      await until('the message', () => page.messages.length === 1);
      assert.equal(page.messages[0].attempt, 1);
      await page.leave();
    }
  });

  it('names the sender and topic of each message, whatever came before it', async () => {
    const group = `names-${++serial}`;
    const members = [await text(0), await text(1)];
    for (const member of members) {
      member.onMessage = ({ mailbox, offset }) => member.send({ op: 'ack', mailbox, offset });
      await member.ask({ op: 'subscribe', pattern: `${group}.*`, group, prefetch: 4 });
    }
    // The names have equal lengths, so that a mix-up is possible.
    const publishers = await Promise.all([1, 2, 3, 4].map((n) => join(node.url, `${group}-from-${n}`)));
    for (let n = 0; n < 100; n++) {
      const publisher = publishers[n % 4];
      const topic = `${group}.${n % 3}`;
      await publisher.publish(topic, { from: publisher.agentId, topic }, { assured: true });
    }
    const messages = () => members.flatMap((member) => member.messages);
    await until('all', () => messages().length === 100);
    for (const { from, topic, data } of messages()) assert.deepEqual({ from, topic }, data);
  });

  for (const [from, to] of [
    [0, 0],
    [0, 1],
    [1, 0],
  ]) {
    it(`stores, delivers and acks by JSON: publisher on shard ${from}, consumer on ${to}`, async () => {
      const topic = `text.${serial}`;
      const member = await text(to);
      const consuming = await member.ask({ op: 'subscribe', pattern: topic, group: 'crew', prefetch: 2 });
      assert.equal(consuming.op, 'consuming');
      const publisher = await text(from);
      for (const n of [1, 2, 3])
        assert.deepEqual(
          await publisher.ask({
            op: 'publish',
            topic,
            data: { n },
            key: `key-${n}`,
            assured: true,
            id: `id-${n}`,
          }),
          { op: 'stored', id: `id-${n}`, stored: 1, ref: n + 1 },
        );
      // A repeat is stored once, and acked all the same.
      const repeat = await publisher.ask({ op: 'publish', topic, data: { n: 3 }, assured: true, id: 'id-3' });
      assert.equal(repeat.stored, 1);
      await until('what prefetch lets through', () => member.messages.length === 2);
      const [first, second] = member.messages;
      const { mailbox, offset, attempt, redelivered, lease, topic: on } = first;
      assert.deepEqual([first.id, first.key], ['id-1', 'key-1']);
      assert.deepEqual(
        { mailbox, attempt, redelivered, lease, on, data: first.data },
        { mailbox: consuming.mailbox, attempt: 1, redelivered: 0, lease: 300_000, on: topic, data: { n: 1 } },
      );
      member.send({ op: 'nack', mailbox, offset: second.offset, reason: 'not now' });
      await member.ask({ op: 'ack', mailbox, offset });
      await until('the third, and the second again', () => member.messages.length === 4);
      const again = member.messages.find(({ attempt: n }) => n === 2)!;
      assert.deepEqual([again.offset, again.redelivered, again.data], [second.offset, 1, { n: 2 }]);
      member.send({ op: 'ack', mailbox, offset: second.offset, count: 2 });
      assert.equal((await member.ask({ op: 'unsubscribe', pattern: topic, group: 'crew' })).op, 'ack');
      // If any ack were missing, another consumer would get that message now.
      const heir = await text(1 - to);
      await heir.ask({ op: 'subscribe', pattern: topic, group: 'crew' });
      await publisher.ask({ op: 'publish', topic, data: 'last', assured: true });
      await until('the last', () => heir.messages.length > 0);
      assert.deepEqual(datas(heir.messages), ['last']);
      assert.equal(member.messages.length, 4);
    });
  }

  it('keep the stack of a nack apart from its reason, in lines and bounded', async () => {
    const member = await text(0);
    await member.ask({ op: 'subscribe', pattern: 'traced', group: 'crew' });
    const failure = {
      reason: 'two\nlines',
      stack: `Traceback:\r\n  in \u001bscan\n${'é'.repeat(5000)}`,
      retry: false,
    };
    member.onMessage = ({ mailbox, offset }) => member.send({ op: 'nack', mailbox, offset, ...failure });
    await member.ask({ op: 'publish', topic: 'traced', data: 1, assured: true });
    const get = async (path: string) => JSON.parse((await fetchPage(node, `/v1/dead-letters${path}`)).body);
    await until('the letter', async () => (await get('?topic=traced')).letters.length === 1);
    const { reason, stack } = await get(`/${(await get('?topic=traced')).letters[0].id}`);
    assert.deepEqual([reason, stack], ['two lines', `Traceback:\n  in  scan\n${'é'.repeat(1012)}`]);
  });

  it('run operations that a script sends before the welcome', async () => {
    const agentId = fresh(1);
    const script = await JsonClient.open(node.url, agentId);
    texts.push(script);
    const answers = await Promise.all([
      script.ask({ op: 'hello', agentId }),
      script.ask({ op: 'subscribe', mailbox: true }),
      script.ask({ op: 'ping' }),
    ]);
    assert.deepEqual(
      answers.map(({ op }) => op),
      ['welcome', 'consuming', 'pong'],
    );
  });

  it('run the operations of a script that leaves before the welcome', async () => {
    const topic = `gone.${++serial}`;
    const reader = await text(1);
    await reader.ask({ op: 'subscribe', pattern: topic });
    // The welcome races with the close. This many runs cover both orders.
    for (let run = 1; run <= 50; run++) {
      const script = await JsonClient.open(node.url, fresh(0));
      script.send({ op: 'hello' });
      script.send({ op: 'publish', topic, data: run });
      await script.leave();
    }
    await until('all', () => reader.messages.length === 50);
  });

  it('extend the lease of a JSON consumer that is still working (long)', async () => {
    const worker = await text(0);
    const topic = `long.${serial}`;
    await worker.ask({ op: 'subscribe', pattern: topic, group: 'crew', lease: SHORT_LEASE });
    const publisher = await text(1);
    await publisher.ask({ op: 'publish', topic, data: 1, assured: true });
    await until('it', () => worker.messages.length === 1);
    const [{ mailbox, offset }] = worker.messages;
    for (const end = performance.now() + 1.5 * SHORT_LEASE; performance.now() < end;)
      assert.equal((await worker.ask({ op: 'working', mailbox, offset })).op, 'ack');
    assert.equal(worker.messages.length, 1);
    // The consumer stops extending the lease.
    await until('it again', () => worker.messages.length === 2);
    assert.equal(worker.messages[1].attempt, 2);
  });

  it('give a released message to another member without counting a failure', async () => {
    const topic = `released.${serial}`;
    const workers = [await text(0), await text(1)];
    for (const worker of workers) await worker.ask({ op: 'subscribe', pattern: topic, group: 'crew' });
    const publisher = await text(1);
    await publisher.ask({ op: 'publish', topic, data: 1, assured: true });
    const got = () => workers.flatMap(({ messages }) => messages);
    await until('it', () => got().length === 1);
    const first = workers.find(({ messages }) => messages.length === 1)!;
    const [{ mailbox, offset }] = got();
    assert.equal((await first.ask({ op: 'release', mailbox, offset })).op, 'ack');
    await until('it again', () => got().length === 2);
    assert.equal(first.messages.length, 1);
    assert.deepEqual(
      got().map(({ attempt }) => attempt),
      [1, 1],
    );
  });

  it('notify JSON clients of a failing consumer and of a filling mailbox', async () => {
    const topic = `full.${serial}`;
    const worker = await text(0);
    worker.onMessage = ({ mailbox, offset }) => worker.send({ op: 'nack', mailbox, offset });
    const breaker = { failures: 2, coolDown: 60_000 };
    await worker.ask({ op: 'subscribe', pattern: topic, group: 'crew', maxMessages: 5, breaker });
    const publisher = await text(1);
    for (let i = 0; i < 4; i++) await publisher.ask({ op: 'publish', topic, data: i, assured: true });
    const ofKind = (agent: JsonClient, kind: string) => agent.received.find(({ op }) => op === kind);
    const name = `group:crew:${topic}`;
    await until('the breaker', () => ofKind(worker, 'breaker') !== undefined);
    const { mailbox } = worker.messages[0];
    const change = { op: 'breaker', mailbox, name, state: 'open', reason: 'nack', coolDown: 60_000 };
    assert.deepEqual(ofKind(worker, 'breaker'), change);
    await until('the pressure', async () => {
      await publisher.ask({ op: 'publish', topic, data: 'more', assured: true });
      return ofKind(publisher, 'pressure') !== undefined;
    });
    assert.deepEqual(ofKind(publisher, 'pressure'), { op: 'pressure', mailbox: name, active: true });
  });

  it('keeps what is sent to an agent that speaks JSON while it is away', async () => {
    const agentId = fresh(1);
    const first = await text(1, agentId);
    assert.equal((await first.ask({ op: 'subscribe', mailbox: true })).op, 'consuming');
    first.end();
    const sender = await text(0);
    const { op, stored, id } = await sender.ask({ op: 'send', to: agentId, data: 'kept', assured: true });
    assert.deepEqual([op, stored], ['stored', 1]);
    assert.match(id!, /^auto-[0-9a-f]+$/);
    const second = await text(1, agentId);
    await second.ask({ op: 'subscribe', mailbox: true });
    await until('it', () => second.messages.length === 1);
    assert.deepEqual(datas(second.messages), ['kept']);
    await second.ask({ op: 'unsubscribe', mailbox: true });
  });

  it('stores messages for a capability, for the agents that declare it', async () => {
    const agent = await text(0);
    const refused = await agent.ask({ op: 'subscribe', capability: 'ocr' });
    assert.deepEqual([refused.op, refused.code], ['error', 'FORBIDDEN_TOPIC']);
    const able = await JsonClient.joinAs(node.url, fresh(1), ['ocr']);
    texts.push(able);
    assert.equal((await able.ask({ op: 'subscribe', capability: 'ocr' })).op, 'consuming');
    const sent = await agent.ask({ op: 'send', capability: 'ocr', data: 8, assured: true });
    assert.deepEqual([sent.op, sent.stored], ['stored', 1]);
    await until('it', () => able.messages.length === 1);
    assert.deepEqual([able.messages[0].topic, able.messages[0].data], ['_capability.ocr', 8]);
  });

  it('reports a refusal in JSON with the id of the message', async () => {
    const agent = await text(0);
    const { op, code, id } = await agent.ask({
      op: 'publish',
      topic: 'x.y',
      data: 1,
      assured: true,
      id: 'i',
    });
    assert.deepEqual([op, code, id], ['error', 'NO_MAILBOX', 'i']);
    const tiny = { op: 'subscribe', pattern: 'tiny.*', group: 'g', maxMessages: 1, prefetch: 1 };
    assert.equal((await agent.ask(tiny)).op, 'consuming');
    await agent.ask({ op: 'publish', topic: 'tiny.x', data: 1, assured: true });
    const full = await agent.ask({ op: 'publish', topic: 'tiny.x', data: 2, assured: true, id: 'j' });
    assert.deepEqual([full.op, full.code, full.id], ['error', 'MAILBOX_FULL', 'j']);
    assert.match(full.message ?? '', /^The mailbox group:g:tiny\.\* is full\. Retry /);
    for (const wrong of [
      { op: 'publish', topic: 'a', data: 1, id: 'i' },
      { op: 'publish', topic: 'a', data: 1, assured: 1 },
      { op: 'publish', topic: 'a', data: 1, assured: true, id: 'x'.repeat(65) },
      { op: 'subscribe', pattern: 'a', group: 'g', mailbox: true },
      { op: 'subscribe', capability: 'c', mailbox: true },
      { op: 'subscribe', capability: 'c', pattern: 'a' },
      { op: 'send', capability: 'c', data: 1 },
      { op: 'send', capability: 'c', to: 'x', data: 1, assured: true },
      { op: 'subscribe', pattern: 'a', group: 'g', prefetch: -1 },
      { op: 'subscribe', patterns: ['a'], group: 'g' },
      { op: 'ack', mailbox: -1, offset: 1 },
      { op: 'ack', mailbox: 1, offset: 0 },
      { op: 'nack', mailbox: 1, offset: 1, reason: 7 },
    ]) {
      const answer = await agent.ask(wrong);
      assert.deepEqual([answer.op, answer.code], ['error', 'BAD_JSON'], JSON.stringify(wrong));
    }
    const big = { op: 'publish', topic: 'tiny.x', data: 'x'.repeat(65_000), assured: true, retain: true };
    assert.equal((await agent.ask(big)).code, 'PAYLOAD_TOO_LARGE');
    const reserved = await agent.ask({ op: 'subscribe', pattern: '_agent.x', group: 'g' });
    assert.equal(reserved.code, 'FORBIDDEN_TOPIC');
    // Another node's shard, or none: nothing happens.
    assert.equal((await agent.ask({ op: 'ack', mailbox: 0xff00_0001, offset: 1 })).op, 'ack');
  });

  it('delays and tries again as a message says, by JSON and HTTP', async () => {
    const member = await text(0);
    await member.ask({ op: 'subscribe', pattern: 'tries.*', group: 'crew' });
    member.onMessage = ({ mailbox, offset }) => member.send({ op: 'nack', mailbox, offset, reason: 'no' });
    const publisher = await text(1);
    const began = performance.now();
    const sent = { op: 'publish', topic: 'tries.json', data: 'two', assured: true, delay: 200 };
    // The mailbox would try for longer than the test lasts.
    const retry = { maxAttempts: 2, base: 1, cap: 1 };
    assert.equal((await publisher.ask({ ...sent, retry })).stored, 1);
    assert.equal(
      (await post('tries.web?assured=true&maxAttempts=3&retryBase=1&retryCap=1', 'three')).status,
      200,
    );
    const letters = async (): Promise<{ topic: string; failures: number; cause: string }[]> => {
      const url = `http://127.0.0.1:${node.address.port}/v1/dead-letters?topic=tries.*`;
      return (await (await fetch(url)).json()).letters;
    };
    await until('both to be dead', async () => (await letters()).length === 2);
    assert.ok(performance.now() >= began + 200, 'not before its delay is over');
    const dead = (await letters()).map(({ topic, failures, cause }) => [topic, failures, cause]);
    assert.deepEqual(dead.sort(), [
      ['tries.json', 2, 'attempts'],
      ['tries.web', 3, 'attempts'],
    ]);
    assert.equal(member.messages.length, 5);
    await member.ask({ op: 'unsubscribe', pattern: 'tries.*', group: 'crew' });
  });

  it('stores by HTTP once per id, and answers errors with the matching status', async () => {
    assert.equal((await post('web.a?assured=true', 'x')).status, 404);
    const got: Message[] = [];
    const member = await join(node.url, fresh(0));
    await member.subscribe('web.*', (message) => void got.push(message), { group: 'web' });
    const began = Date.now();
    const answers = [
      await post('web.a?assured=true&id=order-1&priority=high&key=k', 'one'),
      await post('web.a?assured=true&id=order-1', 'one'),
      await post('web.a?assured=true&delay=200', 'two'),
    ];
    for (const answer of answers) assert.equal(answer.status, 200);
    const [first, second, third] = await Promise.all(answers.map((answer) => answer.json()));
    assert.deepEqual(first, { stored: 1 });
    assert.deepEqual(second, { stored: 1, duplicate: true });
    assert.deepEqual(third, { stored: 1 });
    await until('both', () => got.length === 2);
    assert.ok(Date.now() >= began + 200, 'not before its delay is over');
    assert.deepEqual(
      got.map((message) => [message.text(), message.from, message.priority, message.key]),
      [
        ['one', 'http', 'high', 'k'],
        ['two', 'http', 'normal', null],
      ],
    );
    for (const [query, status, code] of [
      ['assured=yes', 400, 'BAD_OPTION'],
      ['id=a', 400, 'BAD_OPTION'],
      [`assured=true&id=${'x'.repeat(65)}`, 400, 'BAD_OPTION'],
      ['assured=true&id=', 400, 'BAD_OPTION'],
    ] as const) {
      const answer = await post(`web.a?${query}`, 'x');
      assert.deepEqual([answer.status, (await answer.json()).code], [status, code], query);
    }
    const nobody = await post('nobody.x?assured=true', 'x');
    assert.equal((await nobody.json()).code, 'NO_MAILBOX');
  });
});
