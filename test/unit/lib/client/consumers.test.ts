import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mock } from 'node:test';
import { setTimeout as pause } from 'node:timers/promises';
import type { Agent } from '../../../../lib/client/agent.js';
import { AssuredMessage } from '../../../../lib/client/mailboxes/assured-message.js';
import type { Message } from '../../../../lib/client/message.js';
import type { ConnectOptions } from '../../../../lib/client/options.js';
import { jsonControl } from '../../../../lib/wire/control-shapes.js';
import {
  ACK_SIZE,
  ALL_OFFSETS,
  AT_WORK,
  endOfNackReason,
  NACK_HEADER,
  NOT_BEGUN,
  REPEATED,
  ROLL_CALL,
  writeAck,
} from '../../../../lib/wire/delivery.js';
import { FrameType, readU32, readU64 } from '../../../../lib/wire/frame.js';
import { readUtf8 } from '../../../../lib/wire/text.js';
import { until } from '../../../support/until.js';
import { FakeBroker, settle } from './fake-broker.js';

describe('an agent that consumes from a mailbox', () => {
  let broker: FakeBroker;
  let agent: Agent;
  const errors: string[] = [];
  beforeEach(() => {
    broker = new FakeBroker();
    errors.length = 0;
  });
  afterEach(() => agent.close());

  async function connect(options: ConnectOptions): Promise<Agent> {
    agent = await broker.connect(options);
    agent.on('error', ({ code }) => errors.push(code));
    return agent;
  }

  /** The acks sent, as [mailbox, offset], and the nacks, as [mailbox, offset, reason]. */
  function told(): (string | number)[][] {
    return broker.last.controls.flatMap(({ type, payload }) => {
      if (type === FrameType.nack)
        return [
          [
            readU32(payload, 0),
            readU64(payload, 4),
            readUtf8(payload, NACK_HEADER, endOfNackReason(payload, 0, payload.length)),
          ],
        ];
      if (type !== FrameType.ack) return [];
      // The length of the runs depends on timing.
      const acked: number[][] = [];
      for (let o = 0; o < payload.length; o += ACK_SIZE)
        if (readU32(payload, o + 12) !== AT_WORK)
          for (let i = 0; i < readU32(payload, o + 12); i++)
            acked.push([readU32(payload, o), readU64(payload, o + 4) + i]);
      return acked;
    });
  }

  /** Returns the acks and nacks once the expected number has arrived. */
  async function answers(least = 1): Promise<(string | number)[][]> {
    await until(`${least} answers`, () => told().length >= least);
    await settle();
    return told();
  }

  it('names its abilities ahead of a message that waited for the connection', async () => {
    await connect({ reconnect: { minDelay: 1, maxDelay: 1 } });
    broker.greets = false;
    broker.last.end();
    agent.publish('a', 'x', { assured: true }).catch(() => {});
    await until('the hello', () => broker.connections.length === 2 && broker.last.hello !== null);
    broker.last.welcome();
    assert.deepEqual(broker.last.batches.flat().slice(0, 4), [
      FrameType.hello,
      FrameType.abilities,
      FrameType.clock,
      FrameType.publish,
    ]);
    broker.last.stored(broker.last.published[0].messageId!, 1);
  });

  it('acks messages whose handler succeeds, and nacks the others', async () => {
    await connect({ agentId: 'me', mailbox: true });
    agent.on('message', async (message) => {
      if (message.text() === 'throws') throw new Error('broken');
      await null;
    });
    for (const [offset, text] of ['a', 'b', 'throws', 'c', 'd'].entries())
      broker.last.mailbox('_agent.me', text, offset + 1);
    assert.deepEqual((await answers(5)).sort(), [
      [9, 1],
      [9, 2],
      [9, 3, 'broken'],
      [9, 4],
      [9, 5],
    ]);
    assert.deepEqual(errors, ['HANDLER_FAILED']);
  });

  it('does not ack when a handler calls nack() with an invalid delay and does not await it', async () => {
    await connect({ agentId: 'me', mailbox: true });
    const wrong = [{ retry: true }, { retry: -1 }, { retry: Number.NaN }, { again: 1 }] as object[];
    agent.on('message', (message) => {
      void message.nack('no', wrong.shift());
    });
    for (const offset of [1, 2, 3, 4]) broker.last.mailbox('_agent.me', '', offset);
    const reasons = (await answers(4)).map(([, , reason]) => String(reason));
    for (const [i, word] of ['true', '-1', 'NaN', 'again'].entries()) assert.ok(reasons[i].includes(word));
  });

  it('passes on the retry delay of a nack, including zero and fractions of a millisecond', async () => {
    await connect({ agentId: 'me', mailbox: true });
    const times = [0, 240.5];
    agent.on('message', (message) => message.nack('later', { retry: times.shift() }));
    for (const offset of [1, 2]) broker.last.mailbox('_agent.me', '', offset);
    await answers(2);
    const nacks = broker.last.controls.filter(({ type }) => type === FrameType.nack);
    assert.deepEqual(
      nacks.map(({ payload }) => readU32(payload, 12)),
      [1, 241],
    );
  });

  it('continues whatever a handler throws', async () => {
    await connect({ agentId: 'me', mailbox: true });
    const thrown = [Object.create(null), Object.assign(new Error(), { message: Symbol('odd') }), undefined];
    agent.on('message', () => {
      if (thrown.length > 0) throw thrown.shift();
    });
    for (const offset of [1, 2, 3, 4]) broker.last.mailbox('_agent.me', '', offset);
    assert.deepEqual(
      (await answers(4)).map(([, offset, reason]) => [offset, reason]),
      [
        [1, 'something that has no text, such as an object without a prototype'],
        [2, 'Symbol(odd)'],
        [3, 'undefined'],
        [4, undefined],
      ],
    );
  });

  it('shortens a long nack reason to whole characters', async () => {
    await connect({ agentId: 'me', mailbox: true });
    const reasons = [`x${'😀'.repeat(300)}`, '\ud800', `${'語'.repeat(400)}`, 'y'.repeat(2000)];
    agent.on('message', (message) => message.nack(reasons.shift()));
    for (const offset of [1, 2, 3, 4]) broker.last.mailbox('_agent.me', '', offset);
    assert.deepEqual(
      (await answers(4)).map(([, , reason]) => reason),
      [`x${'😀'.repeat(255)}`, '\ufffd', '語'.repeat(341), 'y'.repeat(1024)],
    );
  });

  it('sends only the first ack or nack of a handler', async () => {
    await connect({ agentId: 'me' });
    const got: AssuredMessage[] = [];
    await agent.subscribe(
      'a.*',
      async (message) => {
        assert.ok(message instanceof AssuredMessage);
        got.push(message);
        await message.nack(message.offset === 7 ? 'not today' : new Error('broken'));
        await message.ack();
      },
      { group: 'g' },
    );
    broker.last.mailbox('a.b', 'x', 7, 3);
    broker.last.mailbox('a.b', 'y', 8);
    assert.deepEqual(await answers(2), [
      [9, 7, 'not today'],
      [9, 8, 'broken'],
    ]);
    assert.equal(got[0].redelivered, 2);
    assert.equal(got[0].attempt, 3);
    assert.equal(got[0].topic, 'a.b');
    assert.equal(got[0].from, 'other');
    assert.equal(got[0].lease, 1000);
  });

  it('keeps messages that arrive before the number of their mailbox is known', async () => {
    await connect({ agentId: 'me' });
    broker.answers = false;
    const got: string[] = [];
    const subscribing = agent.subscribe('a.*', (message) => got.push(message.text()), { group: 'g' });
    const consumes = () => broker.last.controls.some(({ type }) => type === FrameType.consume);
    await until('the request', consumes);
    broker.last.mailbox('a.b', 'early', 1);
    await settle();
    assert.deepEqual(got, []);
    const { ref } = broker.last.controls.find(({ type }) => type === FrameType.consume)!;
    broker.last.control('consuming', { mailbox: 9 }, ref);
    await subscribing;
    await until('the message', () => got.length > 0);
    assert.deepEqual(got, ['early']);
    assert.deepEqual(await answers(), [[9, 1]]);
  });

  it('keeps all early messages while it asks for many mailboxes at once (long)', async () => {
    await connect({ agentId: 'me' });
    broker.answers = false;
    let got = 0;
    const subscribed = ['g', 'h'].map((group) => agent.subscribe('a.*', () => void got++, { group }));
    const asked = () => broker.last.controls.filter(({ type }) => type === FrameType.consume);
    await until('the requests', () => asked().length === 2);
    for (const mailbox of [9, 10])
      for (let offset = 1; offset <= 6000; offset++) broker.last.mailbox('a.b', '', offset, 1, mailbox);
    for (const [index, { ref }] of asked().entries())
      broker.last.control('consuming', { mailbox: 9 + index }, ref);
    await Promise.all(subscribed);
    await until('all', () => got === 12_000);
  });

  it('leaves a mailbox that it does not consume from, as after a late answer', async () => {
    await connect({ agentId: 'me' });
    const left = () =>
      broker.last.controls
        .filter(({ type }) => type === FrameType.leave)
        .map(({ payload }) => readU32(payload, 0));
    for (const offset of [1, 2, 3]) broker.last.mailbox('a.b', 'x', offset);
    assert.deepEqual(left(), [9]);
    const got: string[] = [];
    const subscription = await agent.subscribe('a.*', (message) => got.push(message.text()), { group: 'g' });
    broker.last.mailbox('a.b', 'y', 4);
    await until('the message', () => got.length === 1);
    assert.deepEqual(left(), [9]);
    await subscription.unsubscribe();
    broker.last.mailbox('a.b', 'on its way', 5);
    assert.deepEqual(left(), [9, 9]);
  });

  it('acks finished jobs before it closes, and starts none that it could not ack', async () => {
    await connect({ agentId: 'me' });
    const got: string[] = [];
    await agent.subscribe('a.*', (message) => got.push(message.text()), { group: 'g' });
    broker.last.mailbox('a.b', 'done', 1);
    await until('the message', () => got.length === 1);
    const closed = agent.close();
    broker.last.mailbox('a.b', 'on its way', 2);
    await closed;
    assert.deepEqual(got, ['done']);
    assert.deepEqual(told(), [[9, 1]]);
  });

  it('limits prefetch to maxInFlight, unless prefetch is set', async () => {
    await connect({ agentId: 'me', maxInFlight: 2 });
    await agent.subscribe('a.*', () => {}, { group: 'g' });
    await agent.subscribe('a.*', () => {}, { group: 'h', prefetch: 7 });
    const prefetches = broker.last.controls
      .filter(({ type }) => type === FrameType.consume)
      .map(({ payload }) => jsonControl.decode('consume', payload, 0, payload.length).prefetch);
    assert.deepEqual(prefetches, [2, 7]);
  });

  it('accepts no new jobs while it drains', async () => {
    await connect({ agentId: 'me' });
    let finish: (() => void) | null = null;
    const handler = () => new Promise<void>((resolve) => (finish = resolve));
    await agent.subscribe('a.*', handler, { group: 'g', prefetch: 16 });
    broker.last.mailbox('a.b', 'slow', 1);
    await until('the handler', () => finish !== null);
    const drained = agent.drain();
    const prefetches = () =>
      broker.last.controls
        .filter(({ type }) => type === FrameType.consume)
        .map(({ payload }) => jsonControl.decode('consume', payload, 0, payload.length).prefetch);
    await until('the request', () => prefetches().length === 2);
    assert.deepEqual(prefetches(), [16, 0]);
    assert.deepEqual(told(), []);
    finish!();
    await drained;
    assert.deepEqual(told(), [[9, 1]]);
  });

  it('consumes again after a reconnect, unless it has unsubscribed', async () => {
    await connect({ agentId: 'me', reconnect: { minDelay: 1, maxDelay: 1 } });
    const got: string[] = [];
    const subscription = await agent.subscribe('a.*', (message) => got.push(message.text()), { group: 'g' });
    broker.last.end(1006);
    while (broker.connections.length < 2 || !agent.connected) await pause(1);
    await settle();
    assert.equal(broker.last.controls.filter(({ type }) => type === FrameType.consume).length, 1);
    broker.last.mailbox('a.b', 'again', 4);
    await until('the message', () => got.length > 0);
    await subscription.unsubscribe();
    broker.last.mailbox('a.b', 'late', 5);
    await settle();
    assert.deepEqual(got, ['again']);
    assert.deepEqual(await answers(), [[9, 4]]);
    assert.ok(broker.last.controls.some(({ type }) => type === FrameType.leave));
  });

  it('handles early messages in order, also with slow handlers', async () => {
    await connect({ agentId: 'me' });
    let slow = 0;
    await agent.subscribe('x', () => {
      for (const end = performance.now() + 1.5; performance.now() < end;);
      slow++;
    });
    for (let i = 0; i < 20; i++) broker.last.deliver('x', 'other', 7, { payload: new Uint8Array(1000) });
    await until('the slow ones', () => slow === 20);
    broker.answers = false;
    const got: string[] = [];
    const subscribing = agent.subscribe('a.*', (message) => got.push(message.text()), { group: 'g' });
    const asked = () => broker.last.controls.find(({ type }) => type === FrameType.consume);
    await until('the request', () => asked() !== undefined);
    broker.last.mailbox('a.b', 'one', 1);
    broker.last.deliver('x', 'other', 7, {});
    broker.last.mailbox('a.b', 'two', 2);
    broker.last.control('consuming', { mailbox: 9 }, asked()!.ref);
    await subscribing;
    await until('both', () => got.length === 2);
    assert.deepEqual(got, ['one', 'two']);
    broker.answers = true;
  });

  it('stays in a group that it left and rejoined during a pending call', async () => {
    await connect({ agentId: 'me', reconnect: { minDelay: 1, maxDelay: 1 } });
    const first = await agent.subscribe('a.*', () => {}, { group: 'g' });
    broker.answers = false;
    broker.last.end(1006);
    const asked = () => broker.last.controls.filter(({ type }) => type === FrameType.consume);
    await until('the request', () => broker.connections.length === 2 && asked().length === 1);
    await first.unsubscribe();
    const again = agent.subscribe('a.*', () => {}, { group: 'g' });
    await until('the second request', () => asked().length === 2);
    for (const { ref } of asked()) broker.last.control('consuming', { mailbox: 9 }, ref);
    await again;
    await settle();
    assert.ok(!broker.last.controls.some(({ type }) => type === FrameType.leave));
  });

  it('asks again on each connection, also for mailboxes that were refused', async () => {
    await connect({ agentId: 'me', reconnect: { minDelay: 1, maxDelay: 1 } });
    await agent.subscribe('a.*', () => {}, { group: 'g' });
    broker.answers = false;
    const asked = () => broker.last.controls.filter(({ type }) => type === FrameType.consume);
    for (const connections of [2, 3]) {
      broker.last.end(1006);
      await until('the request', () => broker.connections.length === connections && asked().length === 1);
      broker.last.error('NO_JOURNAL', {}, asked()[0].ref);
      await settle();
    }
    assert.deepEqual(errors, ['NO_JOURNAL', 'NO_JOURNAL']);
  });

  it('does not mix up deliveries or late acks when mailbox numbers change after a reconnect', async () => {
    broker.answers = false;
    const asked = () => broker.last.controls.filter(({ type }) => type === FrameType.consume);
    const answer = (index: number, mailbox: number) =>
      broker.last.control('consuming', { mailbox }, asked()[index].ref);
    await connect({ agentId: 'me', reconnect: { minDelay: 1, maxDelay: 1 } });
    const got: string[] = [];
    let finish = () => {};
    const handler = (group: string) => (message: Message) => {
      got.push(`${group} ${message.text()}`);
      return message.text() === 'slow' ? new Promise<void>((resolve) => (finish = resolve)) : undefined;
    };
    const a = agent.subscribe('a.*', handler('a'), { group: 'a' });
    await until('the first request', () => asked().length === 1);
    answer(0, 1);
    await a;
    const b = agent.subscribe('b.*', handler('b'), { group: 'b' });
    await until('the second request', () => asked().length === 2);
    answer(1, 2);
    await b;
    broker.last.mailbox('a.x', 'slow', 7, 1, 1);
    await until('its handler', () => got.length === 1);
    broker.last.end(1006);
    await until('back', () => broker.connections.length === 2 && asked().length === 2);
    // The node has restarted, and numbers the mailboxes the other way round.
    broker.last.mailbox('a.x', 'for a', 1, 1, 2);
    broker.last.mailbox('b.x', 'for b', 7, 1, 1);
    answer(0, 2);
    answer(1, 1);
    await until('both', () => got.length === 3);
    assert.deepEqual(got, ['a slow', 'a for a', 'b for b']);
    assert.deepEqual((await answers(2)).sort(), [
      [1, 7],
      [2, 1],
    ]);
    finish();
    await pause(5);
    assert.equal(told().length, 2);
  });

  it('does not restart a running job after a reconnect, and acks it on the new connection', async () => {
    await connect({ agentId: 'me', reconnect: { minDelay: 1, maxDelay: 1 } });
    const begun: string[] = [];
    const finish = new Map<string, (error?: Error) => void>();
    const handler = (message: Message): Promise<void> => {
      begun.push(message.text());
      return new Promise((resolve, reject) => {
        finish.set(message.text(), (error) => (error === undefined ? resolve() : reject(error)));
      });
    };
    await agent.subscribe('a.*', handler, { group: 'g' });
    /** The same messages each time, published in the same millisecond. */
    const deliver = (...texts: string[]) => {
      const clock = mock.method(Date, 'now', () => 1e12).mock;
      for (const text of texts) broker.last.mailbox('a.b', text, 'abc'.indexOf(text) + 1);
      clock.restore();
    };
    const reconnect = async () => {
      const before = broker.connections.length;
      broker.last.end(1006);
      await until('a consumer', () => broker.connections.length > before && agent.connected);
      await settle();
    };
    deliver('a', 'b', 'c');
    await until('the handlers', () => begun.length === 3);
    await reconnect();
    finish.get('a')!();
    await settle();
    assert.deepEqual(told(), [], 'it calls the mailbox something else, perhaps');
    deliver('a', 'b');
    finish.get('b')!();
    assert.deepEqual(await answers(2), [
      [9, 1],
      [9, 2],
    ]);
    assert.deepEqual(begun, ['a', 'b', 'c']);
  });

  it('repeats acks that were lost with the connection, even after several reconnects', async () => {
    await connect({ agentId: 'me', reconnect: { minDelay: 1, maxDelay: 1 } });
    const begun: string[] = [];
    let finish = (): void => {};
    const handler = (message: Message): Promise<void> | undefined => {
      begun.push(message.text());
      if (message.text() !== 'slow') return undefined;
      return new Promise((resolve) => {
        finish = resolve;
      });
    };
    await agent.subscribe('a.*', handler, { group: 'g', prefetch: 2 });
    const deliver = (attempt: number, ...texts: string[]) => {
      const clock = mock.method(Date, 'now', () => 1e12).mock;
      for (const text of texts) broker.last.mailbox('a.b', text, text.length, attempt);
      clock.restore();
    };
    const reconnect = async () => {
      const before = broker.connections.length;
      broker.last.end(1006);
      await until('a consumer', () => broker.connections.length > before && agent.connected);
      await settle();
    };
    deliver(1, 'quick', 'slow');
    await answers(1);
    await reconnect();
    finish();
    await reconnect();
    await reconnect();
    // The broker counts these messages as failed.
    deliver(2, 'quick', 'slow');
    assert.deepEqual(await answers(2), [
      [9, 5],
      [9, 4],
    ]);
    assert.deepEqual(begun, ['quick', 'slow']);
  });

  describe('with a handler that returns when its signal fires', () => {
    let runs: number;
    const deliver = (attempt: number): void => {
      const clock = mock.method(Date, 'now', () => 1e12).mock;
      broker.last.mailbox('a.b', 'task', 1, attempt, 9, REPEATED);
      clock.restore();
    };
    beforeEach(async () => {
      runs = 0;
      await connect({ agentId: 'me' });
      const handler = async ({ signal }: Message) => ++runs > 1 || once(signal, 'abort');
      await agent.subscribe('a.*', handler, { group: 'g' });
      deliver(1);
      await until('the handler', () => runs === 1);
    });

    it('names its job to a new home that asks, and to the home after a reconnect', async () => {
      const working = new Uint8Array(ACK_SIZE);
      writeAck(working, 0, 9, 1, AT_WORK);
      const hasNamedIt = () =>
        broker.last.of(FrameType.ack).some(({ payload }) => Buffer.compare(payload, working) === 0);
      broker.last.recall(9, ROLL_CALL, 0);
      await until('the answer', hasNamedIt);
      broker.last.end(1006);
      await until('the answer on the next connection', () => broker.connections.length === 2 && hasNamedIt());
    });

    it('runs a job again whose lease has ended', async () => {
      broker.last.recall(9, 1, 1);
      await answers(1);
      deliver(2);
      assert.deepEqual([(await answers(2)).length, runs], [2, 2]);
    });

    it('acks no released job, and runs it again even after it has failed elsewhere', async () => {
      broker.last.recall(9, ALL_OFFSETS, 1);
      await until('the answer', () => broker.last.of(FrameType.ack).length > 0);
      assert.deepEqual(told(), []);
      deliver(2);
      assert.deepEqual([await answers(1), runs], [[[9, 1]], 2]);
    });
  });

  describe('with a keyed job that outlives its lease and runs here again', () => {
    let runs: { resolve: () => void; reject: (error: Error) => void; message: Message }[];
    beforeEach(async () => {
      runs = [];
      await connect({ agentId: 'me' });
      const handler = (message: Message) =>
        new Promise<void>((resolve, reject) => runs.push({ resolve, reject, message }));
      await agent.subscribe('a.*', handler, { group: 'g' });
      for (const attempt of [1, 2]) {
        const clock = mock.method(Date, 'now', () => 1e12).mock;
        broker.last.mailbox('a.b', 'job', 1, attempt, 9, REPEATED, 'key');
        clock.restore();
        await until('the handler', () => runs.length === attempt);
      }
    });

    async function finishFirstRun(): Promise<void> {
      await runs[0].message.ack();
      runs[0].resolve();
      // A renewal leaves at once, behind any ack that was collected.
      const frames = broker.last.of(FrameType.ack).length;
      await until('a renewal', () => {
        runs[1].message.working();
        return broker.last.of(FrameType.ack).length > frames;
      });
    }

    it('holds the late ack back until the second run ends, so that the key stays held', async () => {
      await finishFirstRun();
      assert.deepEqual(told(), []);
      runs[1].resolve();
      assert.deepEqual(await answers(), [[9, 1]]);
    });

    it('sends the late ack even if the second run fails', async () => {
      await finishFirstRun();
      runs[1].reject(new Error('broken'));
      assert.deepEqual(await answers(), [[9, 1]]);
    });

    it('sends the late ack when the second run outlives its lease too', async () => {
      await finishFirstRun();
      broker.last.recall(9, 1, 1);
      assert.deepEqual(await answers(), [[9, 1]]);
      runs[1].resolve();
    });

    it('sends the late ack at once if the second run has already lost its lease', async () => {
      broker.last.recall(9, 1, 1);
      await until('the recall', () => runs[1].message.signal.aborted);
      runs[0].resolve();
      assert.deepEqual(await answers(), [[9, 1]]);
      runs[1].resolve();
    });
  });

  it('repeats lost acks for its own mailbox too', async () => {
    await connect({ agentId: 'me', mailbox: true, reconnect: { minDelay: 1, maxDelay: 1 } });
    const begun: string[] = [];
    agent.on('message', (message) => void begun.push(message.text()));
    const deliver = (attempt: number) => {
      const clock = mock.method(Date, 'now', () => 1e12).mock;
      for (const offset of [1, 2, 3]) broker.last.mailbox('_agent.me', `m${offset}`, offset, attempt);
      clock.restore();
    };
    deliver(1);
    await answers(3);
    broker.last.end(1006);
    await until('a consumer', () => broker.connections.length > 1 && agent.connected);
    await settle();
    deliver(2);
    await answers(3);
    assert.deepEqual(begun, ['m1', 'm2', 'm3']);
  });

  it('does not restart a running job when a replica takes over and resets the attempts', async () => {
    await connect({ agentId: 'me' });
    let begun = 0;
    await agent.subscribe('a.*', () => new Promise(() => begun++), { group: 'g' });
    const deliver = (attempt: number) => {
      const clock = mock.method(Date, 'now', () => 1e12).mock;
      broker.last.mailbox('a.b', 'x', 1, attempt);
      clock.restore();
    };
    deliver(2);
    await until('the handler', () => begun === 1);
    deliver(1);
    await settle();
    assert.equal(begun, 1);
    // The lease has expired.
    deliver(2);
    await until('it once more', () => begun === 2);
  });

  it('runs a waiting job once when it is redelivered after a shard was lost', async () => {
    await connect({ agentId: 'me', maxInFlight: 2 });
    const begun: string[] = [];
    const finish: (() => void)[] = [];
    const handler = (message: Message): Promise<void> => {
      begun.push(message.text());
      return new Promise((resolve) => finish.push(resolve));
    };
    await agent.subscribe('a.*', handler, { group: 'g', prefetch: 3 });
    const clock = mock.method(Date, 'now', () => 1e12).mock;
    for (const [text, offset] of [
      ['a', 1] as const,
      ['b', 2] as const,
      ['waits', 3] as const,
      ['waits', 3] as const,
    ])
      broker.last.mailbox('a.b', text, offset);
    clock.restore();
    await until('two handlers', () => begun.length === 2);
    for (const done of finish.splice(0)) done();
    assert.deepEqual(await answers(2), [
      [9, 1],
      [9, 2],
    ]);
    assert.deepEqual(begun, ['a', 'b', 'waits']);
  });

  it('runs a different message that reuses the offset of a running job', async () => {
    await connect({ agentId: 'me', reconnect: { minDelay: 1, maxDelay: 1 } });
    const begun: string[] = [];
    await agent.subscribe('a.*', (message) => new Promise(() => begun.push(message.text())), { group: 'g' });
    broker.last.mailbox('a.b', 'old', 1);
    await until('the first', () => begun.length === 1);
    broker.last.end(1006);
    await until('a consumer', () => broker.connections.length === 2 && agent.connected);
    await settle();
    await pause(2);
    broker.last.mailbox('a.b', 'new', 1);
    await until('the other', () => begun.length === 2);
    assert.deepEqual(begun, ['old', 'new']);
  });

  it('keeps asking after a reconnect until the shard of the mailbox is back', async () => {
    await connect({ agentId: 'me', reconnect: { minDelay: 1, maxDelay: 1 } });
    const got: string[] = [];
    await agent.subscribe('a.*', (message) => got.push(message.text()), { group: 'g' });
    broker.answers = false;
    broker.last.end(1006);
    while (broker.connections.length < 2 || !agent.connected) await pause(1);
    const asked = () => broker.last.controls.filter(({ type }) => type === FrameType.consume);
    await until('the request', () => asked().length === 1);
    broker.last.error('MAILBOX_UNAVAILABLE', {}, asked()[0].ref);
    broker.answers = true;
    while (asked().length < 2) await pause(5);
    await settle();
    broker.last.mailbox('a.b', 'at last', 1);
    await until('the message', () => got.length > 0);
    assert.deepEqual(got, ['at last']);
    assert.deepEqual(errors, []);
  });

  it('retries an unavailable mailbox, and passes on other refusals at once', async () => {
    await connect({ agentId: 'me' });
    const asked = () => broker.last.controls.filter(({ type }) => type === FrameType.consume);
    broker.answers = false;
    const subscribed = agent.subscribe('a.*', () => {}, { group: 'g' });
    await until('the request', () => asked().length === 1);
    broker.last.error('MAILBOX_UNAVAILABLE', {}, asked()[0].ref);
    while (asked().length < 2) await pause(5);
    broker.last.error('JOURNAL_FULL', {}, asked()[1].ref);
    await assert.rejects(subscribed, { code: 'JOURNAL_FULL' });
    assert.equal(asked().length, 2);
  });

  it('passes messages for a capability to its handler', async () => {
    await connect({ agentId: 'me', capabilities: ['ocr'] });
    const got: string[] = [];
    const subscription = await agent.subscribe({ capability: 'ocr' }, (message) => got.push(message.text()), {
      prefetch: 7,
    });
    assert.equal(subscription.pattern, '_capability.ocr');
    const { payload } = broker.last.controls.find(({ type }) => type === FrameType.consume)!;
    const request = jsonControl.decode('consume', payload, 0, payload.length);
    assert.deepEqual(
      [request.mailbox, request.capability, request.group, request.pattern, request.prefetch],
      ['capability', 'ocr', null, null, 7],
    );
    broker.last.mailbox('_capability.ocr', 'page', 3);
    await until('the message', () => got.length > 0);
    assert.deepEqual(got, ['page']);
    assert.deepEqual(await answers(), [[9, 3]]);
    const again = agent.subscribe({ capability: 'ocr' }, () => {});
    await assert.rejects(again, { code: 'BAD_OPTION', message: /capability ocr already/ });
    for (const [capability, options] of [
      ['a b', {}],
      [7, {}],
      ['other', { group: 'g' }],
    ] as const) {
      const wrong = agent.subscribe({ capability } as { capability: string }, () => {}, options as object);
      await assert.rejects(wrong, { code: 'BAD_OPTION' });
    }
    await assert.rejects(agent.sendTo({ capability: 'a b' }, 'x', { assured: true }), { code: 'BAD_OPTION' });
  });

  it('cannot join the same group on the same pattern twice', async () => {
    await connect({ agentId: 'me' });
    await agent.subscribe('a.*', () => {}, { group: 'g' });
    await assert.rejects(
      agent.subscribe('a.*', () => {}, { group: 'g' }),
      { code: 'BAD_OPTION' },
    );
    await agent.subscribe('a.*', () => {}, { group: 'h' });
  });

  /** The runs of all acks as [mailbox, offset, count]. */
  const runs = () =>
    broker.last.controls.flatMap(({ type, payload }) =>
      type === FrameType.ack
        ? Array.from({ length: payload.length / ACK_SIZE }, (_, i) => i * ACK_SIZE).map((o) => [
            readU32(payload, o),
            readU64(payload, o + 4),
            readU32(payload, o + 12),
          ])
        : [],
    );

  /** The frames about consuming, in order: the `prefetch` of each consume, 'leave' and 'ack'. */
  const said = () =>
    broker.last.controls.flatMap(({ type, payload }): (string | number)[] => {
      if (type === FrameType.consume)
        return [jsonControl.decode('consume', payload, 0, payload.length).prefetch];
      return type === FrameType.leave ? ['leave'] : type === FrameType.ack ? ['ack'] : [];
    });

  it('takes nothing from its own mailbox without a listener', async () => {
    // A slow machine may renew a lease in between.
    const verdicts = () => runs().filter(([, , count]) => count !== AT_WORK);
    await connect({ agentId: 'me', mailbox: { prefetch: 5 } });
    broker.last.mailbox('_agent.me', 'nobody is there', 1);
    await until('it to go back', () => verdicts().length === 1);
    assert.deepEqual(verdicts(), [[9, 1, NOT_BEGUN]]);
    const got: string[] = [];
    agent.once('message', (message) => got.push(message.text()));
    broker.last.mailbox('_agent.me', 'one', 1);
    broker.last.mailbox('_agent.me', 'two', 2);
    await until('both answers', () => verdicts().length === 3);
    assert.deepEqual(verdicts().slice(1), [
      [9, 1, 1],
      [9, 2, NOT_BEGUN],
    ]);
    const listener = (message: Message) => got.push(message.text());
    agent.on('message', listener);
    agent.on('message', listener);
    agent.off('message', listener);
    broker.last.mailbox('_agent.me', 'two', 2);
    await until('the second', () => got.length === 2);
    agent.off('message', listener);
    await until('what was asked for', () => said().filter((one) => one !== 'ack').length === 5);
    assert.deepEqual(
      said().filter((one) => one !== 'ack'),
      [0, 5, 0, 5, 0],
    );
    assert.deepEqual(got, ['one', 'two']);
    assert.deepEqual(errors, []);
  });

  it('sends its latest prefetch, also if that changed during a pending call', async () => {
    await connect({ agentId: 'me', mailbox: { prefetch: 5 } });
    broker.answers = false;
    const asked = () => broker.last.controls.filter(({ type }) => type === FrameType.consume);
    const listener = () => {};
    agent.on('message', listener);
    agent.off('message', listener);
    agent.on('message', listener);
    agent.off('message', listener);
    agent.on('message', listener);
    await until('the start and the stop', () => asked().length === 3);
    for (const { ref } of asked().slice(1)) broker.last.control('consuming', { mailbox: 9 }, ref);
    await until('the last request', () => asked().length === 4);
    await settle();
    assert.deepEqual(said(), [0, 5, 0, 5]);
  });

  it('stops its mailbox before it returns a job, and lets no job overtake a returned one', async () => {
    const verdicts = () => runs().filter(([, , count]) => count !== AT_WORK);
    await connect({ agentId: 'me', mailbox: { prefetch: 5 } });
    // Jobs may come before the answer to the call that has asked for them.
    broker.answers = false;
    const got: string[] = [];
    const listener = (message: Message) => got.push(message.text());
    agent.once('message', listener);
    broker.last.mailbox('_agent.me', 'one', 1);
    broker.last.mailbox('_agent.me', 'two', 2);
    await until('both answers', () => verdicts().length === 2);
    assert.deepEqual(said().slice(0, 4), [0, 5, 0, 'ack']);
    agent.on('message', listener);
    broker.last.mailbox('_agent.me', 'three', 3);
    await until('the third answer', () => verdicts().length === 3);
    assert.deepEqual(verdicts().at(-1), [9, 3, NOT_BEGUN]);
    assert.deepEqual(got, ['one']);
  });

  it('after unsubscribe, starts no new job and leaves once its handlers have ended', async () => {
    await connect({ agentId: 'me' });
    const got: string[] = [];
    let finish = () => {};
    const subscription = await agent.subscribe(
      'a.*',
      (message) => {
        got.push(message.text());
        return new Promise<void>((resolve) => {
          finish = resolve;
        });
      },
      { group: 'g', prefetch: 5 },
    );
    broker.last.mailbox('a.b', 'begun', 1);
    await until('the handler', () => got.length === 1);
    await subscription.unsubscribe();
    broker.last.mailbox('a.b', 'too late', 2);
    await until('it to go back', () => runs().length === 1);
    assert.deepEqual(runs(), [[9, 2, NOT_BEGUN]]);
    assert.deepEqual(said(), [5, 0, 'ack']);
    finish();
    await until('the end', () => said().includes('leave'));
    assert.deepEqual(runs()[1], [9, 1, 1]);
    assert.deepEqual(said(), [5, 0, 'ack', 'ack', 'leave']);
    assert.deepEqual(got, ['begun']);
  });

  it('stays in the group when a handler unsubscribes and subscribes again', async () => {
    await connect({ agentId: 'me' });
    const got: string[] = [];
    const first = await agent.subscribe(
      'a.*',
      async () => {
        await first.unsubscribe();
        await agent.subscribe('a.*', (message) => got.push(message.text()), { group: 'g', prefetch: 7 });
      },
      { group: 'g', prefetch: 5 },
    );
    broker.last.mailbox('a.b', 'x', 1);
    await until('the ack', () => runs().length === 1);
    broker.last.mailbox('a.b', 'y', 2);
    await until('the next', () => got.length === 1);
    await settle();
    assert.deepEqual(
      said().filter((one) => one !== 'ack'),
      [5, 0, 7],
    );
  });

  it('keeps waiting jobs when it resubscribes before its handler has ended', async () => {
    await connect({ agentId: 'me', maxInFlight: 1 });
    const got: string[] = [];
    let finish: (() => void) | undefined;
    const options = { group: 'g', prefetch: 2 };
    const slow = () => new Promise<void>((resolve) => (finish = resolve));
    const first = await agent.subscribe('a.*', slow, options);
    broker.last.mailbox('a.b', 'begun', 1);
    broker.last.mailbox('a.b', 'waits', 2);
    await until('the handler', () => finish !== undefined);
    await first.unsubscribe();
    await settle();
    broker.answers = false;
    const again = agent.subscribe('a.*', (message) => void got.push(message.text()), options);
    finish!();
    assert.deepEqual(await answers(2), [
      [9, 1],
      [9, 2],
    ]);
    const { ref } = broker.last.controls.findLast(({ type }) => type === FrameType.consume)!;
    broker.last.control('consuming', { mailbox: 9 }, ref);
    await again;
    assert.deepEqual(got, ['waits']);
  });

  it('renews the lease on working(), until the handler has ended', async () => {
    await connect({ agentId: 'me' });
    await agent.subscribe(
      'a.*',
      async (message) => {
        message.working();
        await message.ack();
        message.working();
      },
      { group: 'g' },
    );
    broker.last.mailbox('a.b', 'x', 3);
    await until('both', () => runs().length === 2);
    await settle();
    assert.deepEqual(runs(), [
      [9, 3, AT_WORK],
      [9, 3, 1],
    ]);
  });
});
