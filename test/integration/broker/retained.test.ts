import assert from 'node:assert/strict';
import type { Message, SubscribeOptions } from '../../../lib/client/index.js';
import type { ErrorCode } from '../../../lib/errors.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { JsonClient } from '../../support/json-client.js';
import { closeSockets } from '../../support/sockets.js';
import { until } from '../../support/until.js';
import { EventReader } from './event-reader.js';
import { closeAgents, isLive, join, nameOn, pidOf, startBroker } from './node.js';

describe('retained values', () => {
  let node: RunningNode;
  before(async () => {
    const timing = { backoffMin: 20, backoffMax: 20 };
    node = await startBroker({ retainedSize: 512 * 1024 }, { timing });
  });
  after(() => node.stop());
  afterEach(async () => {
    closeSockets();
    await closeAgents();
  });

  let serial = 0;
  function fresh(slot: number): string {
    return nameOn(slot, `late-${++serial}`);
  }

  async function retain(slot: number, values: Record<string, string>): Promise<void> {
    const agent = await join(node.url, fresh(slot));
    for (const [topic, value] of Object.entries(values)) {
      if (!agent.publish(topic, value, { retain: true })) await agent.drained();
    }
    await agent.drain();
    await agent.agents({ limit: 1 });
  }

  /** Returns the values that a new subscriber gets. */
  async function late(pattern: string, slot = 0): Promise<Record<string, string>> {
    const got: Record<string, string> = {};
    const agent = await join(node.url, fresh(slot));
    await agent.subscribe(pattern, (message) => {
      // A value in transit from the other shard may also arrive as a live message.
      if (message.retained) got[message.topic] = message.text();
    });
    await agent.agents({ limit: 1 });
    // Values that came with the answer are dispatched in a later turn.
    await new Promise(setImmediate);
    return got;
  }

  async function renew(slot: number): Promise<void> {
    process.kill(pidOf(node, slot), 'SIGKILL');
    await until('its end', () => !isLive(node, slot));
    await until('its successor', () => isLive(node, slot));
  }

  it('are given to later subscribers on any shard, the last of each topic', async () => {
    await retain(0, { 'state.a': '1', 'state.b': '1' });
    await retain(1, { 'state.b': '2', 'state.c': '2', 'else.d': '2' });
    for (const slot of [0, 1]) {
      assert.deepEqual(await late('state.*', slot), { 'state.a': '1', 'state.b': '2', 'state.c': '2' });
      assert.deepEqual(await late('else.d', slot), { 'else.d': '2' });
    }
    await retain(0, { 'state.b': '' });
    assert.deepEqual(await late('state.*', 1), { 'state.a': '1', 'state.c': '2' });
    const json = await JsonClient.join(node.url, { agentId: fresh(0) });
    json.send({ op: 'publish', topic: 'state.e', data: 'five', retain: true });
    await json.ask({ op: 'subscribe', pattern: 'state.*', ref: 1 }, 'ack');
    await until('all', () => json.all('message').filter(({ retained }) => retained === true).length === 3);
    assert.equal((await late('state.e', 1))['state.e'], 'five');
  });

  it('come once to each handler of an agent, however its patterns repeat or overlap', async () => {
    await retain(0, { 'robot.a.state': 'docked', 'robot.b.log': 'ready' });
    await until('both', async () => Object.keys(await late('robot.**', 1)).length === 2);
    const agent = await join(node.url, fresh(1));
    const got: Record<string, string[]> = {};
    const subscribe = (name: string, pattern: string, options?: SubscribeOptions): Promise<unknown> => {
      got[name] = [];
      return agent.subscribe(pattern, (m) => void got[name].push(m.retained ? m.text() : 'live'), options);
    };
    await Promise.all([subscribe('first', 'robot.*.state'), subscribe('at once', 'robot.*.state')]);
    await subscribe('latest', 'robot.*.state', { whenSlow: 'latest' });
    await subscribe('limited', 'robot.*.state', { maxInFlight: 1 });
    await subscribe('wider', 'robot.**');
    agent.publish('robot.a.state', 'moving');
    await until('the live message', () => Object.values(got).every((texts) => texts.includes('live')));
    const once = ['docked', 'live'];
    const wider = ['docked', 'ready', 'live'];
    assert.deepEqual(got, { first: once, 'at once': once, latest: once, limited: once, wider });
  });

  it('are kept, cleared and given by HTTP too', async () => {
    const post = (topic: string, body: string): Promise<Response> => {
      const url = `http://127.0.0.1:${node.address.port}/v1/publish/${topic}?retain=true`;
      return fetch(url, { method: 'POST', body, headers: { 'content-type': 'text/plain' } });
    };
    for (const [topic, body] of [
      ['web.a', 'old'],
      ['web.a', 'new'],
      ['web.b', 'here'],
      ['web.c', 'gone'],
      ['web.c', ''],
    ])
      assert.equal((await post(topic, body)).status, 202);
    await until('them', async () => (await late('web.*'))['web.a'] === 'new');
    assert.deepEqual(await late('web.*', 1), { 'web.a': 'new', 'web.b': 'here' });
    const reader = new EventReader(node, 'pattern=web.*');
    try {
      await until('both', () => reader.messages.length === 2);
      await post('web.b', 'now');
      await until('what is live', () => reader.messages.length === 3);
      const shown = reader.messages.map(({ topic, data, retained }) => [topic, data, retained]);
      assert.deepEqual(shown.slice(0, 2).sort(), [
        ['web.a', 'new', true],
        ['web.b', 'here', true],
      ]);
      assert.deepEqual(shown[2], ['web.b', 'now', undefined]);
    } finally {
      reader.breakOff();
    }
    const refused = await post('_agent.x', 'no');
    assert.equal(refused.status, 403);
  });

  it('outlive the shards, one after the other', async () => {
    await retain(0, { 'kill.a': '1', 'kill.b': '1' });
    await retain(1, { 'kill.a': '2', 'kill.c': '2', 'kill.d': '2' });
    await retain(0, { 'kill.d': '' });
    for (const slot of [0, 1]) await renew(slot);
    for (const slot of [0, 1])
      assert.deepEqual(await late('kill.*', slot), { 'kill.a': '2', 'kill.b': '1', 'kill.c': '2' });
  });

  it('are refused beyond their limit, and do not grow with repeated changes', async () => {
    await retain(1, { 'often.still': 'here' });
    const text = 'x'.repeat(20_000);
    for (let round = 0; round < 30; round++)
      await retain(round % 2, { 'often.a': `${round} ${text}`, 'often.b': text });
    // The shard can learn the values only from the store.
    await renew(0);
    const got = await late('often.*', 0);
    assert.deepEqual(Object.keys(got).sort(), ['often.a', 'often.b', 'often.still']);
    assert.match(got['often.a'], /^29 /);

    const agent = await join(node.url, fresh(0));
    const errors: ErrorCode[] = [];
    agent.on('error', ({ code }) => errors.push(code));
    for (let i = 0; i < 20; i++) agent.publish(`many.${i}`, text, { retain: true });
    await until('a refusal', () => errors.length > 0);
    assert.deepEqual([...new Set(errors)], ['RETAINED_FULL']);
    agent.publish('_agent.x', 'no', { retain: true });
    await until('another', () => errors.includes('FORBIDDEN_TOPIC'));
    for (let i = 0; i < 20; i++) agent.publish(`many.${i}`, '', { retain: true });
    await agent.agents({ limit: 1 });
    assert.deepEqual(await late('many.*'), {});
    assert.deepEqual(Object.keys(await late('often.*')).sort(), ['often.a', 'often.b', 'often.still']);
  });
});

describe('retained values of topics with a history', () => {
  let node: RunningNode;
  before(async () => {
    node = await startBroker({ history: ['kept.**'] });
  });
  after(() => node.stop());
  afterEach(async () => {
    closeSockets();
    await closeAgents();
  });

  let serial = 0;
  /** Publishes messages in sequence, on either shard. A text with ! is retained. */
  async function publish(...messages: [topic: string, text: string][]): Promise<void> {
    for (const [topic, text] of messages) {
      const agent = await join(node.url, nameOn(serial % 2, `old-${++serial}`));
      agent.publish(topic, text, { retain: text.endsWith('!') });
      await agent.drain();
      await agent.agents({ limit: 1 });
    }
  }

  /**
   * Returns the messages that a subscriber with `replay` gets over each protocol. Last values are in
   * brackets.
   */
  async function replay(pattern: string, last: number, count: number): Promise<string[]> {
    const shown = (text: unknown, retained: boolean | undefined) => (retained ? `(${text})` : `${text}`);
    const agent = await join(node.url, nameOn(serial % 2, `old-${++serial}`));
    const got: string[] = [];
    await agent.subscribe(pattern, (message) => got.push(shown(message.text(), message.retained)), {
      replay: last,
    });
    const json = await JsonClient.join(node.url, { agentId: nameOn(serial % 2, `old-${++serial}`) });
    await json.ask({ op: 'subscribe', pattern, replay: last, ref: 1 }, 'ack');
    const byJson = () => json.all('message').map(({ data, retained }) => shown(data, retained as boolean));
    const reader = new EventReader(node, `pattern=${pattern}&replay=${last}`);
    const byEvents = () => reader.messages.map(({ data, retained }) => shown(data, retained as boolean));
    try {
      const all = () => [got, byJson(), byEvents()];
      await until(
        () => JSON.stringify(all()),
        () => all().every(({ length }) => length >= count),
      );
      // Live messages arrive after all history.
      await publish([pattern.replace('*', 'end'), 'end']);
      await until('the end', () => all().every((texts) => texts.at(-1) === 'end'));
      const [first, ...others] = all();
      for (const other of others) assert.deepEqual(other, first);
      return first.slice(0, -1);
    } finally {
      reader.breakOff();
    }
  }

  it('come once, in their place', async () => {
    await publish(['kept.one', '1!'], ['kept.one', '2!'], ['kept.one', '3!']);
    assert.deepEqual(await replay('kept.one', 2, 2), ['2!', '3!']);
  });

  it('come first, oldest first, when the replay does not reach back to them', async () => {
    await publish(['kept.s.a', 'a1!'], ['kept.s.b', 'b1!'], ['kept.s.c', 'c1!'], ['kept.s.a', 'a2!']);
    await publish(['kept.s.b', 'b2'], ['kept.s.d', 'd1!'], ['kept.s.c', 'c2']);
    assert.deepEqual(await replay('kept.s.*', 3, 6), ['(b1!)', '(c1!)', '(a2!)', 'b2', 'd1!', 'c2']);
    assert.deepEqual(await replay('kept.s.a', 0, 1), ['(a2!)']);
    const agent = await join(node.url, nameOn(0, 'old-hasty'));
    for (const [i, topic] of ['kept.t.a', 'kept.t.b', 'kept.t.a'].entries())
      agent.publish(topic, `${i}`, { retain: true });
    await agent.drain();
    await agent.agents({ limit: 1 });
    assert.deepEqual(await replay('kept.t.*', 0, 2), ['(1)', '(2)']);
  });

  it('still come when the history overtakes their replay', async () => {
    const publisher = await join(node.url, nameOn(0, `old-${++serial}`));
    const text = 'x'.repeat(30_000);
    // More than the node keeps.
    const fill = async () => {
      for (let i = 0; i < 600; i++) if (!publisher.publish('kept.slow.x', text)) await publisher.drained();
      await publisher.drained();
    };
    await fill();
    publisher.publish('kept.slow.state', 'docked', { retain: true });
    await publisher.agents({ limit: 1 });
    const agent = await join(node.url, { agentId: nameOn(1, `old-${++serial}`), maxInFlight: 1 });
    const states: string[] = [];
    let work: Promise<void> | undefined;
    const take = (message: Message) => {
      if (message.topic === 'kept.slow.state') states.push(message.text());
      work ??= fill();
      return work;
    };
    await agent.subscribe('kept.slow.*', take, { replay: 1_000 });
    await until('the state', () => states.length > 0);
    assert.deepEqual([...new Set(states)], ['docked']);
  });

  it('come to a replay on a pattern that its agent has already', async () => {
    await publish(['kept.known', 'value!'], ['kept.known', 'last']);
    const agent = await join(node.url, nameOn(0, `old-${++serial}`));
    const got: string[] = [];
    await agent.subscribe('kept.known', () => {});
    await agent.subscribe('kept.known', (message) => void got.push(message.text()), { replay: 1 });
    await until('the last message', () => got.includes('last'));
    assert.deepEqual(got, ['value!', 'last']);
  });

  it('come for each of 100 patterns of one JSON subscribe with replay', async () => {
    const json = await JsonClient.join(node.url, { agentId: `old-${++serial}` });
    const topics = Array.from({ length: 100 }, (_, i) => `kept.robot.${i}`);
    for (const topic of topics) {
      json.send({ op: 'publish', topic, data: 'value', retain: true });
      json.send({ op: 'publish', topic, data: 'last' });
    }
    await json.ask(
      { op: 'subscribe', patterns: topics.map((topic) => `${topic}.**`), replay: 1, ref: 1 },
      'ack',
    );
    await until('all messages', () => json.all('message').length === 200);
    for (const topic of topics)
      assert.deepEqual(
        json
          .all('message')
          .filter((one) => one.topic === topic)
          .map(({ data }) => data),
        ['value', 'last'],
      );
  });

  it('do not come when any pattern of a JSON subscribe is refused', async () => {
    await publish(['kept.half', 'half!'], ['kept.whole', 'whole!']);
    const json = await JsonClient.join(node.url, { agentId: `old-${++serial}` });
    await json.ask({ op: 'subscribe', patterns: ['kept.half', 'other.*'], replay: 1, ref: 1 }, 'error');
    await json.ask({ op: 'subscribe', pattern: 'kept.whole', replay: 1, ref: 2 }, 'ack');
    await until('a message', () => json.all('message').length > 0);
    assert.deepEqual(
      json.all('message').map(({ data }) => data),
      ['whole!'],
    );
  });
});
