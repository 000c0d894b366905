import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import type { Agent, Message } from '../../../../lib/client/index.js';
import {
  Announcements,
  IncomingTopic,
  MAX_ANNOUNCED,
  Sender,
} from '../../../../lib/client/receiving/announcements.js';
import { RouteKind } from '../../../../lib/client/receiving/backlog.js';
import { checksumSeed } from '../../../../lib/wire/checksum.js';
import { HEADER_SIZE } from '../../../../lib/wire/frame.js';
import { utf8 } from '../../../../lib/wire/text.js';
import { byId } from '../../../support/by-id.js';
import { until } from '../../../support/until.js';
import { FakeBroker, message } from './fake-broker.js';

describe('Inbox', () => {
  it('property: never throws, whatever the bytes', async () => {
    const frame = message('a', 'other', 9, { payload: 'x', extensions: { key: 'k', headers: { a: 'b' } } });
    const damaged = fc
      .array(
        fc.record({
          at: fc.integer({ min: 4, max: frame.length - 1 }),
          to: fc.integer({ min: 0, max: 255 }),
        }),
        {
          minLength: 1,
          maxLength: 4,
        },
      )
      .map((changes) => {
        const bad = frame.slice();
        for (const { at, to } of changes) bad[at] = to;
        return bad;
      });
    const bytes = fc.oneof(damaged, fc.uint8Array({ maxLength: 100 }));
    await fc.assert(
      fc.property(fc.array(bytes, { maxLength: 5 }), async (batches) => {
        const broker = new FakeBroker();
        const agent = await broker.connect({ reconnect: false });
        agent.on('error', () => undefined);
        await agent.subscribe('a', () => undefined);
        broker.last.announceSender(9, 'other');
        for (const batch of batches) broker.last.push(batch);
        await agent.close();
      }),
      { numRuns: 100 },
    );
  });

  /** An agent that subscribes to `a`, and a batch of 30 alike messages for it. */
  async function withRun(handler: (message: Message, agent: Agent) => void) {
    const broker = new FakeBroker();
    const agent = await broker.connect();
    await agent.subscribe('a', (message) => handler(message, agent));
    // `connect()` holds messages back until a timer fires. Wait for it, so that the batch skips the backlog.
    await new Promise((resolve) => setTimeout(resolve));
    broker.last.announceSender(9, 'other');
    broker.last.announceTopic(5, 'a');
    const frames = Array.from({ length: 30 }, (_, i) =>
      byId(message('a', 'other', 9, { payload: `${i}` }), 5, 'other'),
    );
    return { agent, frames, push: () => broker.last.push(...frames) };
  }

  it('stops in the middle of a batch when a handler closes the agent', async () => {
    const heard: string[] = [];
    const { agent, push } = await withRun((message, agent) => {
      if (heard.push(message.text()) === 3) void agent.close();
    });
    push();
    await until('the close', () => heard.length >= 3);
    await agent.close();
    assert.deepEqual(heard, ['0', '1', '2']);
  });

  it('gives the rest of a run to a subscription that a handler adds', async () => {
    const late: number[] = [];
    let heard = 0;
    const { agent, frames, push } = await withRun((_, agent) => {
      if (++heard === 3) void agent.subscribe('a', (message) => void late.push(Number(message.text())));
    });
    push();
    await until('the messages', () => heard === frames.length);
    assert.deepEqual(late, [...frames.keys()].slice(3));
    await agent.close();
  });

  it('skips only the damaged messages of a run', async () => {
    const heard: number[] = [];
    const errors: string[] = [];
    const { agent, frames, push } = await withRun((message) => void heard.push(Number(message.text())));
    agent.on('error', ({ code }) => errors.push(code));
    const damaged = [1, 17, 18, 29];
    for (const index of damaged) frames[index][HEADER_SIZE] ^= 1;
    push();
    await until('the messages', () => heard.length >= frames.length - damaged.length);
    assert.deepEqual(
      heard,
      [...frames.keys()].filter((index) => !damaged.includes(index)),
    );
    assert.deepEqual(
      errors,
      damaged.map(() => 'CHECKSUM_MISMATCH'),
    );
    assert.equal(agent.counts.received, heard.length);
    await agent.close();
  });
});

describe('Announcements', () => {
  it('replaces an id, and forgets all at reset', () => {
    const announcements = new Announcements('_agent.me');
    announcements.addTopic(7, 'a');
    announcements.addSender(3, 'x');
    assert.equal(announcements.topic(7)?.text, 'a');
    assert.equal(announcements.sender(3)?.text, 'x');
    announcements.addTopic(7, 'b');
    announcements.addSender(3, 'y');
    assert.equal(announcements.topic(7)?.text, 'b');
    assert.equal(announcements.sender(3)?.text, 'y');
    announcements.addSender(0, 'not the bus');
    assert.equal(announcements.sender(0)?.text, 'flowbus');
    announcements.reset();
    assert.equal(announcements.topic(7), null);
    assert.equal(announcements.sender(3), null);
    assert.equal(announcements.sender(0)?.text, 'flowbus');
  });

  it('is bounded', () => {
    const announcements = new Announcements('_agent.me');
    for (let i = 1; i <= MAX_ANNOUNCED; i++) {
      announcements.addTopic(i, 't');
      announcements.addSender(i, 's');
    }
    announcements.addTopic(1, 'another');
    announcements.addSender(1, 'another');
    assert.throws(() => announcements.addTopic(MAX_ANNOUNCED + 1, 't'), { code: 'LIMIT_REACHED' });
    assert.throws(() => announcements.addSender(MAX_ANNOUNCED + 1, 's'), { code: 'LIMIT_REACHED' });
  });

  it('routes each topic by its kind', () => {
    const announcements = new Announcements('_agent.me');
    const kind = (text: string): number | undefined =>
      announcements.spelledOut(utf8(text), 0, utf8(text).length)?.kind;
    assert.equal(kind('_agent.me'), RouteKind.own);
    assert.equal(kind('_agent.you'), RouteKind.subscriptions);
    assert.equal(kind('_reply.n.1.x'), RouteKind.reply);
    assert.equal(kind('a'), RouteKind.subscriptions);
    assert.equal(kind('a'), RouteKind.subscriptions);
    assert.equal(announcements.spelledOut(Uint8Array.of(0xff), 0, 1), null);
  });

  it('property: seeds match the protocol, whichever sender is cached', async () => {
    const name = fc.string({ unit: 'grapheme', minLength: 1, maxLength: 20 });
    await fc.assert(
      fc.property(name, fc.array(name, { minLength: 1, maxLength: 5 }), (text, senders) => {
        const topic = new IncomingTopic(text, RouteKind.subscriptions);
        const known = senders.map((sender, i) => new Sender(i + 1, sender));
        for (const sender of [...known, ...known.toReversed()]) {
          assert.equal(topic.seedOf(sender) >>> 0, checksumSeed(sender.text, text));
          assert.equal(topic.seedOf(sender) >>> 0, checksumSeed(sender.text, text));
        }
      }),
    );
  });
});
