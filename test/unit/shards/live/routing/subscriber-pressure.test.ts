import assert from 'node:assert/strict';
import { Encoding } from '../../../../../lib/wire/frame.js';
import { FrameWriter } from '../../../../../lib/wire/writer.js';
import { Chores } from '../../../../../shards/base/queues/chores.js';
import { PressureState } from '../../../../../shards/base/queues/pressure.js';
import { WorkQueue } from '../../../../../shards/base/queues/work-queue.js';
import { Run } from '../../../../../shards/live/routing/run.js';
import { type SenderId, SenderIds } from '../../../../../shards/live/routing/sender-ids.js';
import {
  type PressureParts,
  SubscriberPressure,
} from '../../../../../shards/live/routing/subscriber-pressure.js';
import { TopicIds } from '../../../../../shards/live/routing/topic-ids.js';

const LIMIT = 64_000;
/** A message just larger than the portion that a topic may add before it is held. */
const LARGE = 1000;
const SMALL = 100;

function rig(limit = LIMIT) {
  const calls: string[] = [];
  const senders = new SenderIds(
    { slot: 0, incarnation: 1, engines: 4 },
    { forgetAll: () => {}, hasMoved: () => false },
  );
  const writer = new FrameWriter(65_536);
  const parts = {
    settings: { stallLimit: 5000 },
    underPressure: new Set<SubscriberPressure>(),
    cycle: { now: 0 },
    bursts: new WorkQueue(new Chores(), 'holds'),
    topicIds: new TopicIds(0),
    hold: (from: SenderId, topic: string) => calls.push(`hold ${from.text} ${topic}`),
    unhold: (from: SenderId, topic: string) => calls.push(`let go ${from.text} ${topic}`),
  };
  const pressure = new SubscriberPressure(parts as unknown as PressureParts, limit);
  const [ann, bob] = ['ann', 'bob'].map((name) => senders.allot(name, 0)!);
  /** Queues a message of `size` bytes, after which the backlog has `waiting` bytes. */
  const feed = (waiting: number, from: SenderId, topic: string, size = LARGE, lane = 2): void => {
    const frame = writer.publish({
      topic,
      sender: from.number,
      from: from.text,
      lane,
      encoding: Encoding.bytes,
      payload: new Uint8Array(size),
    });
    pressure.onQueued(waiting, new Run().open(from, frame, 0, frame.length));
  };
  return { pressure, calls, pressed: parts.underPressure, senders, ann, bob, feed, bus: senders.bus };
}

const HIGH = 0.8 * LIMIT;

describe('SubscriberPressure', () => {
  it('holds topics that fill its backlog, from 80 % on until it is down to 60 %', () => {
    const { pressure, calls, pressed, ann, bob, feed, bus } = rig();
    feed(HIGH - 1, ann, 'a');
    assert.deepEqual([calls, pressed.size], [[], 0]);
    for (const [from, topic] of [
      [ann, 'a'],
      [bob, 'b'],
      [ann, 'a'],
      [bus, 'c'],
    ] as const)
      feed(HIGH, from, topic);
    assert.deepEqual(calls, ['hold ann a', 'hold bob b']);
    assert.ok(pressed.has(pressure));
    pressure.drained(0.6 * LIMIT + 1);
    assert.equal(calls.length, 2);
    pressure.drained(0.6 * LIMIT);
    assert.deepEqual(calls.slice(2), ['let go ann a', 'let go bob b']);
    assert.equal(pressed.size, 0);
  });

  it('holds neither quiet topics nor critical messages', () => {
    const { calls, ann, feed } = rig();
    for (let i = 0; i < 5; i++) feed(HIGH, ann, 'quiet', SMALL);
    for (let i = 0; i < 50; i++) feed(HIGH, ann, 'alarm', LARGE, 0);
    feed(HIGH, ann, 'busy');
    assert.deepEqual(calls, ['hold ann busy']);
    for (let i = 0; i < 5; i++) feed(HIGH, ann, 'quiet', SMALL);
    assert.deepEqual(calls.slice(1), ['hold ann quiet']);
  });

  it('holds a whole sender that keeps using new topics, or ignores its holds', () => {
    const { calls, ann, bob, feed } = rig();
    for (let i = 0; i < 1100; i++) feed(HIGH, ann, `orders.${i}`, SMALL);
    assert.deepEqual(
      calls.filter((call) => !call.startsWith('hold ann orders.')),
      ['hold ann '],
    );
    feed(12 * 1024 * 1024, bob, 'b', SMALL);
    assert.equal(calls.at(-1), 'hold bob ');
  });

  it('holds hundreds of topics one by one, before each has added its portion', () => {
    const { calls, ann, feed } = rig();
    const topics = Array.from({ length: 500 }, (_, i) => `robots.${i}`);
    for (let round = 0; round < 2; round++) for (const topic of topics) feed(HIGH, ann, topic, SMALL);
    assert.deepEqual(calls.toSorted(), topics.map((topic) => `hold ann ${topic}`).toSorted());
  });

  it('tracks a few thousand senders at most, and keeps its existing holds', () => {
    const { pressure, calls, senders, ann, bob, feed } = rig();
    feed(HIGH, ann, 'a');
    feed(HIGH, bob, 'b', LARGE / 2);
    for (let i = 0; i < 5000; i++) feed(HIGH, senders.allot(`job-${i}`, 0)!, 'a', SMALL);
    feed(HIGH, ann, 'a');
    feed(HIGH, bob, 'b', LARGE / 2);
    assert.deepEqual(calls, ['hold ann a']);
    pressure.drained(0);
    assert.deepEqual(calls.slice(1), ['let go ann a']);
  });

  it('shares freed room equally among senders that have waited for a second', () => {
    const { pressure, calls, ann, bob, feed } = rig(1024 * 1024);
    const full = 1024 * 1024;
    for (const [from, topic] of [
      [ann, 'a'],
      [bob, 'b'],
    ] as const)
      for (let i = 0; i < 20; i++) feed(full, from, topic);
    assert.deepEqual(calls, ['hold ann a', 'hold bob b']);
    for (const now of [0, 999, 1000]) pressure.check(now);
    pressure.drained(full - 2000);
    pressure.check(1100);
    assert.equal(calls.length, 2);
    pressure.drained(full - 10_000);
    pressure.check(1200);
    assert.deepEqual(calls.splice(0), ['hold ann a', 'hold bob b', 'let go ann a', 'let go bob b']);
    for (let i = 0; i < 4; i++) feed(full - 5000, ann, 'a');
    assert.deepEqual(calls, []);
    feed(full - 4000, ann, 'a');
    assert.deepEqual(calls, ['hold ann a']);
    feed(full + 1000, bob, 'b');
    pressure.check(1300);
    assert.equal(calls.length, 1);
  });

  it('releases senders when it makes no progress, and holds them again when it does', () => {
    const { pressure, calls, pressed, ann, feed } = rig();
    feed(HIGH, ann, 'a');
    assert.equal(pressure.check(4999), false);
    assert.equal(pressure.check(5000), true);
    feed(HIGH, ann, 'a');
    assert.deepEqual([calls, pressed.size], [['hold ann a', 'let go ann a'], 0]);
    pressure.progress(7000);
    assert.ok(pressed.has(pressure));
    feed(HIGH, ann, 'a');
    assert.deepEqual(calls.slice(2), ['hold ann a']);
  });

  it('releases senders when its connection is lost', () => {
    const { pressure, calls, ann, feed } = rig();
    feed(HIGH, ann, 'a');
    pressure.shed();
    pressure.release();
    assert.deepEqual(calls, ['hold ann a', 'let go ann a']);
    assert.equal(pressure.state, PressureState.shedding);
  });
});
