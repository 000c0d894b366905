import assert from 'node:assert/strict';
import type { Agent, Gap, Message, SubscribeOptions } from '../../../lib/client/index.js';
import { FlowbusError } from '../../../lib/errors.js';
import { LANES } from '../../../lib/wire/frame.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { JsonClient } from '../../support/json-client.js';
import { closeSockets } from '../../support/sockets.js';
import { until } from '../../support/until.js';
import { EventReader, type StreamMessage } from './event-reader.js';
import { closeAgents, isLive, join, metric, nameOn, pidOf, startBroker } from './node.js';
import { TcpProxy } from './proxy.js';

/** Counts up in every lane, once a turn, from one shard. */
class Counting {
  readonly agent: Agent;
  readonly topic: string;
  sent = 0;
  private readonly timer: NodeJS.Timeout;

  constructor(agent: Agent, topic: string) {
    this.agent = agent;
    this.topic = topic;
    this.timer = setInterval(() => this.publish(), 1);
  }

  stop(): void {
    clearInterval(this.timer);
  }

  private publish(): void {
    this.sent++;
    for (const priority of LANES) this.agent.publish(this.topic, this.sent, { priority });
  }
}

/** Records one handler's messages, and checks that each lane of each publisher is complete and in order. */
class Log {
  readonly gaps: Gap[] = [];
  readonly wrong: string[] = [];
  replayed = 0;
  live = 0;
  private readonly last = new Map<string, number>();

  readonly take = (message: Message): void => {
    const key = `${message.from} ${message.topic} ${message.priority}`;
    const number = message.json<number>();
    const before = this.last.get(key) ?? (message.replayed ? number - 1 : 0);
    if (number !== before + 1) this.wrong.push(`${key}: ${number} after ${before}`);
    this.last.set(key, number);
    if (message.replayed) this.replayed++;
    else this.live++;
  };

  has({ agent, topic, sent }: Counting): boolean {
    return LANES.every((lane) => this.last.get(`${agent.agentId} ${topic} ${lane}`) === sent);
  }
}

describe('history', () => {
  let node: RunningNode;
  let countings: Counting[] = [];
  before(async () => {
    const timing = { backoffMin: 20, backoffMax: 20 };
    node = await startBroker({ history: ['kept.**'] }, { timing });
  });
  after(() => node.stop());
  afterEach(async () => {
    for (const counting of countings) counting.stop();
    countings = [];
    closeSockets();
    await closeAgents();
  });

  let serial = 0;
  function fresh(slot: number): string {
    return nameOn(slot, `past-${++serial}`);
  }

  async function count(topic: string, slot: number): Promise<Counting> {
    const counting = new Counting(await join(node.url, fresh(slot)), topic);
    countings.push(counting);
    return counting;
  }

  /** Subscribes with a replay, and returns all numbers once no more arrive. */
  async function replay(
    pattern: string,
    options: SubscribeOptions,
    least: number,
    slot = 0,
  ): Promise<Message[]> {
    const got: Message[] = [];
    const agent = await join(node.url, fresh(slot));
    await agent.subscribe(pattern, (message) => got.push(message), options);
    await until(
      () => `${got.length} of ${least} on ${pattern}`,
      () => got.length >= least,
    );
    // An answer from the same shard arrives after all its pending messages.
    await agent.agents({ limit: 1 });
    return got;
  }

  const numbers = (got: readonly Message[]): number[] => got.map((message) => message.json<number>());

  async function publish(topic: string, slot: number, from: number, to: number): Promise<void> {
    const agent = await join(node.url, fresh(slot));
    for (let number = from; number < to; number++) agent.publish(topic, number);
    await agent.drain();
    await agent.agents({ limit: 1 });
  }

  it('replays the last messages of both shards, oldest first, on either shard', async () => {
    await publish('kept.order', 0, 0, 5);
    await publish('kept.order', 1, 5, 10);
    await publish('kept.other', 1, 100, 101);
    for (const slot of [0, 1]) {
      const got = await replay('kept.order', { replay: 7 }, 7, slot);
      assert.deepEqual(numbers(got), [3, 4, 5, 6, 7, 8, 9]);
      assert.ok(got.every(({ replayed, retained }) => replayed && !retained));
      assert.match(got[0].from, /^past-/);
    }
    assert.deepEqual(numbers(await replay('kept.order', { replay: { last: 1 } }, 1)), [9]);
    assert.deepEqual(numbers(await replay('kept.order', { replay: { since: 60_000 } }, 10)).length, 10);
    assert.equal((await replay('kept.order', { replay: { since: new Date() } }, 0)).length, 0);
    assert.equal((await replay('kept.order', { replay: 0 }, 0)).length, 0);
  });

  it('reports a topic that has no history', async () => {
    const agent = await join(node.url, fresh(0));
    await assert.rejects(
      agent.subscribe('elsewhere.**', () => {}, { replay: 1 }),
      (error) => error instanceof FlowbusError && error.code === 'HISTORY_UNAVAILABLE',
    );
  });

  it('switches from replay to live without a gap or repeat, under load from both shards', async () => {
    const all = [await count('kept.fire.a', 0), await count('kept.fire.b', 1), await count('kept.fire.c', 1)];
    const logs: Log[] = [];
    // Six agents cover both shards, with and without another pattern.
    for (let i = 0; i < 6; i++) {
      const log = new Log();
      logs.push(log);
      const agent = await join(node.url, fresh(i % 2));
      agent.on('gap', (gap) => log.gaps.push(gap));
      // This agent already receives some of these messages through another pattern.
      if (i % 3 === 0) await agent.subscribe('kept.fire.*', () => {});
      await agent.subscribe('kept.fire.**', log.take, { replay: { since: 60_000 } });
      await until(`live messages for ${i}`, () => log.live > 20);
    }
    for (const counting of all) counting.stop();
    await until('the last of all', () => logs.every((log) => all.every((counting) => log.has(counting))));
    assert.deepEqual(
      logs.flatMap(({ wrong }) => wrong),
      [],
    );
    assert.deepEqual(
      logs.flatMap(({ gaps }) => gaps),
      [],
    );
    assert.ok(logs.every(({ replayed }) => replayed > 20));
  });

  it('delivers topics without history at once while it replays the others', async () => {
    await publish('kept.much', 0, 0, 5000);
    const agent = await join(node.url, fresh(1));
    const other: number[] = [];
    let kept = 0;
    await agent.subscribe(
      '**.much',
      (message) => {
        if (message.topic === 'other.much') other.push(message.json());
        else kept++;
      },
      { replay: { since: 60_000 } },
    );
    for (let i = 0; i < 100; i++) agent.publish('other.much', i);
    await until('all of both', () => other.length === 100 && kept === 5000);
    assert.deepEqual(
      other,
      Array.from({ length: 100 }, (_, i) => i),
    );
  });

  for (const name of ['the session goes on', 'the session is lost'] as const) {
    it(`resumes where it stopped when a connection breaks and ${name}`, async () => {
      const proxy = await TcpProxy.open(node.address.port);
      try {
        const all = [await count('kept.again', 0), await count('kept.again', 1)];
        const log = new Log();
        const agent = await join(proxy.url, { agentId: fresh(0), reconnect: { minDelay: 1, maxDelay: 5 } });
        let returns = 0;
        agent.on('reconnect', () => returns++);
        agent.on('gap', ({ reason }) => {
          if (reason !== 'resume') log.gaps.push({ reason, missed: undefined });
        });
        await agent.subscribe('kept.again', log.take, { replay: { since: 60_000 } });
        for (let i = 1; i <= 5; i++) {
          const { live } = log;
          await until('live messages', () => log.live > live + 20);
          // Messages in transit are lost with the connection.
          proxy.swallow();
          const { sent } = all[0];
          await until('messages that are lost', () => all[0].sent > sent + 10);
          proxy.cut();
          // Another agent takes the name for a moment, which ends the session.
          if (name === 'the session is lost') await (await join(node.url, agent.agentId)).close();
          proxy.release();
          await until('it to be back', () => returns === i);
        }
        for (const counting of all) counting.stop();
        await until('the last of all', () => all.every((counting) => log.has(counting)));
        assert.deepEqual(log.wrong, []);
        assert.deepEqual(log.gaps, []);
      } finally {
        proxy.close();
      }
    });
  }

  it('survives kill -9 of a shard', async () => {
    await publish('kept.killed', 1, 0, 50);
    const before = isLive(node, 1);
    assert.ok(before);
    process.kill(pidOf(node, 1), 'SIGKILL');
    await until('its end', () => !isLive(node, 1));
    assert.deepEqual(
      numbers(await replay('kept.killed', { replay: 100 }, 50)),
      Array.from({ length: 50 }, (_, i) => i),
    );
    await until('its successor', () => isLive(node, 1));
    await publish('kept.killed', 1, 50, 60);
    assert.deepEqual(
      numbers(await replay('kept.killed', { replay: 100 }, 60, 1)),
      Array.from({ length: 60 }, (_, i) => i),
    );
  });

  it('reports a gap and gives the last value when a session is lost on topics without history', async () => {
    const agent = await join(node.url, { agentId: fresh(0), reconnect: { minDelay: 1, maxDelay: 5 } });
    const gaps: Gap[] = [];
    agent.on('gap', (gap) => gaps.push(gap));
    const got: string[] = [];
    await agent.subscribe('*.state', (message) => got.push(message.text()), { replay: 1 });
    const publisher = await join(node.url, fresh(1));
    publisher.publish('unkept.state', 'away');
    await until('it to come', () => got.length === 1);
    process.kill(pidOf(node, 0), 'SIGKILL');
    publisher.publish('unkept.state', 'docked', { retain: true });
    await until('the last value', () => got.at(-1) === 'docked');
    await until('to be told', () => gaps.length > 0);
    assert.deepEqual(gaps, [{ missed: undefined, reason: 'session-lost' }]);
    await until('another shard', () => isLive(node, 0));
  });

  it('reports no gap to a subscriber that was up to date when its shard was killed', async () => {
    const agent = await join(node.url, { agentId: fresh(1), reconnect: { minDelay: 1, maxDelay: 5 } });
    const gaps: Gap[] = [];
    agent.on('gap', (gap) => gaps.push(gap));
    let returns = 0;
    agent.on('reconnect', () => returns++);
    let got = 0;
    await agent.subscribe('kept.read', () => got++, { replay: 0 });
    // More than a shard keeps.
    const text = 'x'.repeat(30_000);
    const publisher = await join(node.url, fresh(0));
    for (let i = 0; i < 400; i++) if (!publisher.publish('kept.read', text)) await publisher.drained();
    await until('all', () => got === 400);
    process.kill(pidOf(node, 1), 'SIGKILL');
    await until('it to be back', () => returns === 1);
    publisher.publish('kept.read', 'one more');
    await until('what is live', () => got === 401);
    assert.deepEqual(
      gaps.filter(({ reason }) => reason === 'history'),
      [],
    );
    await until('the successor', () => isLive(node, 1));
  });

  it('starts a replay at once, even behind one with a slow handler', async () => {
    const text = 'x'.repeat(30_000);
    const publisher = await join(node.url, fresh(0));
    for (let i = 0; i < 100; i++) if (!publisher.publish('kept.slow', text)) await publisher.drained();
    await publish('kept.quick', 0, 0, 1);
    const agent = await join(node.url, { agentId: fresh(0), maxInFlight: 1, maxBuffered: 1024 * 1024 });
    const gaps: Gap[] = [];
    agent.on('gap', (gap) => gaps.push(gap));
    let slow = 0;
    let quick = 0;
    let release = (): void => {};
    const released = new Promise<void>((resolve) => {
      release = resolve;
    });
    await agent.subscribe('kept.slow', () => ++slow && released, { replay: 100 });
    await agent.subscribe('kept.quick', () => quick++, { replay: 1 });
    release();
    await until('all of both', () => slow === 100 && quick === 1);
    assert.deepEqual(gaps, []);
  });

  it('reports a gap when it does not reach back far enough', async () => {
    const gaps: Gap[] = [];
    const agent = await join(node.url, fresh(0));
    agent.on('gap', (gap) => gaps.push(gap));
    // Together these are twice a shard's history.
    const text = 'x'.repeat(30_000);
    const publisher = await join(node.url, fresh(1));
    for (let i = 0; i < 600; i++) if (!publisher.publish('kept.large', text)) await publisher.drained();
    await publisher.drain();
    await publisher.agents({ limit: 1 });
    let got = 0;
    await agent.subscribe('kept.large', () => got++, { replay: { since: 60_000 } });
    await until('some', () => got > 100);
    assert.deepEqual(gaps, [{ missed: undefined, reason: 'history' }]);
    assert.ok(got < 600, `${got}`);
    await until('the metrics', async () => (await metric(node, 'flowbus_history_bytes')) > 1024 * 1024);
    assert.ok((await metric(node, 'flowbus_replayed_total')) > 5000);
  });

  it('reaches JSON clients, each message once', async () => {
    await publish('kept.json', 1, 0, 20);
    const counting = await count('kept.json', 0);
    const json = await JsonClient.join(node.url, { agentId: fresh(1) });
    await json.ask({ op: 'subscribe', pattern: 'kept.json', replay: { since: 60_000 }, ref: 1 }, 'ack');
    const messages = () => json.all('message');
    await until('live ones', () => messages().filter(({ replayed }) => replayed === undefined).length > 50);
    counting.stop();
    const urgent = messages().filter(({ priority }) => priority === 'critical');
    assert.deepEqual(
      urgent.map(({ data }) => data),
      Array.from(urgent, (_, i) => i + 1),
    );
    assert.ok(messages().filter(({ replayed }) => replayed === true).length >= 20);
    const refused = await json.ask({ op: 'subscribe', pattern: 'elsewhere', replay: 5, ref: 2 }, 'error');
    assert.equal(refused.code, 'HISTORY_UNAVAILABLE');
  });

  it('reaches a JSON client once, although several patterns of its subscribe match', async () => {
    const json = await JsonClient.join(node.url, { agentId: fresh(1) });
    const say = (topic: string, data: string, retain = false) =>
      json.ask({ op: 'publish', topic, data, retain });
    await say('kept.both.state', 'value', true);
    for (const data of ['a', 'b', 'c']) await say('kept.both.new', data);
    await say('kept.both.old', 'd');
    const patterns = ['kept.both.*', 'kept.both.new', 'kept.both.**', 'kept.both.*'];
    await json.ask({ op: 'subscribe', patterns, replay: 3 }, 'ack');
    const texts = () => json.messages.map(({ data }) => data);
    await until('a live message', async () => {
      await say('kept.both.new', String(json.received.length));
      return json.messages.some(({ replayed, retained }) => !replayed && !retained);
    });
    assert.deepEqual(texts(), [...new Set(texts())]);
    for (const text of ['value', 'a', 'b', 'c', 'd']) assert.ok(texts().includes(text), text);
  });

  it('does not disturb the earlier subscriptions of a JSON client', async () => {
    const all = [await count('kept.both.x', 0), await count('kept.both.x', 1)];
    const json = await JsonClient.join(node.url, { agentId: fresh(0) });
    await json.ask({ op: 'subscribe', pattern: 'kept.both.**', ref: 1 }, 'ack');
    const messages = () => json.all('message');
    const patterns = ['*.both.x', 'kept.*.x', 'kept.both.*', '**.x', 'kept.**', '**.both.*', '*.*.x'];
    for (const [i, pattern] of patterns.entries()) {
      const { length } = messages();
      await until('live ones', () => messages().length > length + 20);
      await json.ask({ op: 'subscribe', pattern, replay: 0, ref: i + 2 }, 'ack');
    }
    for (const counting of all) counting.stop();
    for (const { agent, sent } of all) {
      for (const lane of LANES) {
        const datas = () =>
          messages()
            .filter(({ from, priority }) => from === agent.agentId && priority === lane)
            .map(({ data }) => data as number)
            .sort((a, b) => a - b);
        await until('the last', () => datas().at(-1) === sent);
        assert.deepEqual(
          datas(),
          Array.from({ length: sent - datas()[0] + 1 }, (_, n) => n + datas()[0]),
        );
      }
    }
  });

  it('gives a JSON client the skipped live messages when it cancels a replay', async () => {
    const publisher = await join(node.url, fresh(0));
    for (let i = 0; i < 20_000; i++) if (!publisher.publish('kept.left.x', 'old')) await publisher.drained();
    await publisher.drain();
    const json = await JsonClient.join(node.url, { agentId: fresh(1) });
    await json.ask({ op: 'subscribe', pattern: 'kept.left.**', ref: 1 }, 'ack');
    const all = [await count('kept.left.x', 0), await count('kept.left.x', 1)];
    await json.ask({ op: 'subscribe', pattern: 'kept.*.x', replay: 20_000, ref: 2 }, 'ack');
    const then = all[0].sent;
    await until('more to be published', () => all[0].sent > then + 20);
    await json.ask({ op: 'unsubscribe', pattern: 'kept.*.x', ref: 3 }, 'ack');
    const end = all[0].sent;
    await until('more to be published', () => all[0].sent > end + 20);
    for (const counting of all) counting.stop();
    for (const { agent, sent } of all) {
      const datas = () =>
        json
          .all('message')
          .flatMap(({ from, priority, data }) =>
            from === agent.agentId && priority === 'normal' ? [data as number] : [],
          );
      await until('the last', () => datas().includes(sent));
      await until('all', () => datas().length >= sent);
      assert.deepEqual(
        datas().sort((a, b) => a - b),
        Array.from({ length: sent }, (_, n) => n + 1),
      );
    }
  });
});

describe('history in event streams', () => {
  let node: RunningNode;
  let countings: Counting[] = [];
  let readers: EventReader[] = [];
  before(async () => {
    const timing = { backoffMin: 20, backoffMax: 20 };
    node = await startBroker({ history: ['kept.**'] }, { timing });
  });
  after(() => node.stop());
  afterEach(async () => {
    for (const counting of countings) counting.stop();
    for (const reader of readers) reader.breakOff();
    countings = [];
    readers = [];
    await closeAgents();
  });

  function read(query: string, lastId = ''): EventReader {
    const reader = new EventReader(node, query);
    if (lastId !== '') {
      reader.breakOff();
      reader.lastId = lastId;
      reader.open();
    }
    readers.push(reader);
    return reader;
  }

  let serial = 0;
  async function count(topic: string, slot: number): Promise<Counting> {
    const counting = new Counting(await join(node.url, nameOn(slot, `event-${++serial}`)), topic);
    countings.push(counting);
    return counting;
  }

  async function publish(topic: string, ...texts: string[]): Promise<void> {
    const agent = await join(node.url, nameOn(serial % 2, `event-${++serial}`));
    for (const text of texts) agent.publish(topic, text);
    await agent.drain();
    await agent.agents({ limit: 1 });
  }

  const datas = ({ messages }: EventReader): unknown[] => messages.map(({ data }) => data);

  /** Messages that are out of sequence for their publisher, topic and lane. */
  function wrong(messages: readonly StreamMessage[]): string[] {
    const last = new Map<string, number>();
    return messages.flatMap(({ from, topic, priority, data }) => {
      const key = `${from} ${topic} ${priority}`;
      const before = last.get(key) ?? 0;
      last.set(key, Number(data));
      return data === before + 1 ? [] : [`${key}: ${data} after ${before}`];
    });
  }

  it('delivers each message once, however often the connection breaks or a shard is killed (long)', async () => {
    const all = [await count('kept.fire.a', 0), await count('kept.fire.b', 1)];
    await until('some', () => all.every(({ sent }) => sent > 50));
    const reader = read('pattern=kept.fire.a&pattern=kept.fire.*&pattern=kept.*.b&since=60000');
    for (let round = 1; round <= 6; round++) {
      const { length } = reader.messages;
      const live = () => reader.messages.slice(length).filter(({ replayed }) => replayed === undefined);
      // The break comes during the replay or during live messages.
      await until('messages', () => reader.messages.length > length + 20);
      if (round % 2 === 0) await until('live ones', () => live().length > 20);
      reader.breakOff();
      if (round === 4) {
        // Messages that the shard has not taken yet would die with it.
        all[0].stop();
        await all[0].agent.agents({ limit: 1 });
        process.kill(pidOf(node, 0), 'SIGKILL');
        await until('its end', () => !isLive(node, 0));
        await until('its successor', () => isLive(node, 0));
        all.push(await count('kept.fire.b', 0));
      }
      reader.open();
    }
    for (const counting of all) counting.stop();
    await until('the last of all', () =>
      all.every(({ agent, topic, sent }) =>
        LANES.every((lane) =>
          reader.messages.some(
            ({ from, topic: on, priority, data }) =>
              from === agent.agentId && on === topic && priority === lane && data === sent,
          ),
        ),
      ),
    );
    assert.deepEqual(wrong(reader.messages), []);
    assert.deepEqual(reader.gaps, []);
  });

  it('starts with the last messages or with none, and resumes after the last event', async () => {
    await publish('kept.quiet', '1', '2', '3');
    const reader = read('pattern=kept.quiet&replay=2');
    await until('two', () => reader.messages.length === 2);
    const fromNow = read('pattern=kept.quiet&replay=0');
    // No message has arrived, but the client already has an id to resume from.
    await until('its place', () => fromNow.lastId !== '');
    for (const one of [reader, fromNow]) one.breakOff();
    await publish('kept.quiet', '4', '5');
    for (const one of [reader, fromNow]) one.open();
    await until('what they missed', () => fromNow.messages.length === 2 && reader.messages.length === 4);
    await publish('kept.quiet', '6');
    await until('what is live', () => fromNow.messages.length === 3 && reader.messages.length === 5);
    assert.deepEqual(datas(reader), ['2', '3', '4', '5', '6']);
    assert.deepEqual(datas(fromNow), ['4', '5', '6']);
    assert.deepEqual([...reader.gaps, ...fromNow.gaps], []);
    // The id looks like one from before a restart of the node, so all of the history is new to the client.
    const foreign = read('pattern=kept.quiet&replay=1', `0${'0f'.repeat(7)}0.1.0-zz.1-zz`);
    await until('all', () => foreign.messages.length === 6);
    assert.deepEqual(foreign.gaps, [{ op: 'gap', missed: -1, reason: 'history' }]);
  });

  it('is refused for topics without history, and for an invalid id', async () => {
    for (const [query, lastId, status, code] of [
      ['pattern=kept.a&pattern=elsewhere&replay=5', '', 501, 'HISTORY_UNAVAILABLE'],
      ['pattern=kept.a&replay=5', '7', 400, 'BAD_OPTION'],
      ['pattern=_x&replay=5', '', 403, 'FORBIDDEN_TOPIC'],
      // A stream that began without history cannot be resumed, whatever its client sends.
      ['pattern=kept.a', '7', 200, ''],
    ] as const) {
      const reader = read(query, lastId);
      await until(
        () => `an answer to ${query}, ${reader.status}`,
        () => reader.status !== 0 && (status === 200 || reader.refusal !== ''),
      );
      assert.equal(reader.status, status, query);
      if (code !== '') assert.equal(JSON.parse(reader.refusal).code, code);
    }
    await until('streams to be forgotten', async () => {
      for (const reader of readers) reader.breakOff();
      return (await metric(node, 'flowbus_streams')) === 0;
    });
  });
});
