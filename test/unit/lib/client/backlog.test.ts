import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import type { Message } from '../../../../lib/client/message.js';
import { IncomingTopic } from '../../../../lib/client/receiving/announcements.js';
import { Backlog, RouteKind } from '../../../../lib/client/receiving/backlog.js';
import type { Waiting } from '../../../../lib/client/receiving/dispatch.js';

const TOPIC = new IncomingTopic('t', RouteKind.subscriptions);

function waiting(lane: number, frameSize: number, isInOrder = false): Waiting {
  return {
    message: { lane, frameSize } as Message,
    topic: TOPIC,
    subscribed: 0,
    rest: null,
    isReturnable: false,
    passesHistory: false,
    isInOrder,
    consumer: null,
    since: 0,
    deadline: 0,
    load: null,
  };
}

describe('Backlog', () => {
  it('keeps each kind of message in order, and counts its contents', async () => {
    const step = fc.oneof(
      fc.record({ lane: fc.nat(4), size: fc.integer({ min: 40, max: 5000 }) }),
      fc.constant(null),
    );
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 200 }), (steps) => {
        const backlog = new Backlog<Waiting>(50_000);
        const kinds: Waiting[][] = [[], [], []];
        for (const taken of steps) {
          if (taken === null) {
            const one = backlog.shift();
            const kind = one === undefined ? kinds.flat() : kinds[Math.min(one.message.lane, 2)];
            assert.equal(one, kind.shift());
          } else {
            const one = waiting(taken.lane, taken.size);
            if (backlog.push(one)) kinds[Math.min(taken.lane, 2)].push(one);
            else assert.ok(backlog.bytes + taken.size > 50_000);
          }
          const all = kinds.flat();
          assert.equal(backlog.length, all.length);
          assert.equal(
            backlog.bytes,
            all.reduce((sum, { message }) => sum + message.frameSize, 0),
          );
          assert.ok(backlog.bytes <= 50_000);
        }
      }),
    );
  });

  it('keeps the last values of a topic in order, and its other messages in order per lane', async () => {
    const step = fc.oneof(
      { weight: 3, arbitrary: fc.record({ lane: fc.nat(4), topic: fc.nat(2), isValue: fc.boolean() }) },
      { weight: 1, arbitrary: fc.constant(null) },
    );
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 60 }), (steps) => {
        const backlog = new Backlog<Waiting>(1_000_000);
        const all: Waiting[] = [];
        const taken: number[] = [];
        const take = (): boolean => {
          const one = backlog.shift();
          if (one !== undefined) taken.push(all.indexOf(one));
          return one !== undefined;
        };
        for (const one of steps) {
          if (one === null) take();
          else {
            const { lane, topic, isValue } = one;
            const message = { lane, topic: `t${topic}`, isValue, frameSize: 40 } as Message;
            all.push({
              message,
              topic: TOPIC,
              subscribed: 0,
              rest: null,
              isReturnable: false,
              passesHistory: false,
              isInOrder: false,
              consumer: null,
              since: 0,
              deadline: 0,
              load: null,
            });
            backlog.push(all.at(-1)!);
          }
        }
        while (take());
        assert.deepEqual(
          [...taken].sort((a, b) => a - b),
          [...all.keys()],
        );
        for (const [i, a] of taken.entries())
          for (const b of taken.slice(0, i)) {
            const [late, early] = [all[a].message, all[b].message];
            if (late.topic !== early.topic) continue;
            if ((late.isValue && early.isValue) || late.lane === early.lane)
              assert.ok(a > b, `${b} before ${a}`);
          }
      }),
      { numRuns: 1000, seed: 5 },
    );
  });

  it('serves urgent messages first, but gives every fifth turn to the others', () => {
    const backlog = new Backlog<Waiting>(1_000_000);
    // These overtake nobody.
    for (let i = 0; i < 10; i++) backlog.push(waiting(0, 40));
    for (let i = 0; i < 10; i++) backlog.shift();
    for (let i = 0; i < 100; i++) backlog.push(waiting(2 + (i % 3), 40));
    for (let i = 0; i < 100; i++) backlog.push(waiting(i % 2, 40));
    const lanes = Array.from({ length: 125 }, () => backlog.shift()?.message.lane ?? Number.NaN);
    assert.ok(lanes.slice(0, 4).every((lane) => lane < 2));
    assert.equal(lanes.filter((lane) => lane >= 2).length, 25);
  });

  it('lets no message overtake the history, or an urgent message that waits behind it', () => {
    const backlog = new Backlog<Waiting>(10_000);
    const all = [
      ...[waiting(0, 40), waiting(4, 40)],
      ...[waiting(4, 40, true), waiting(0, 40), waiting(1, 40, true), waiting(0, 40), waiting(2, 40)],
    ];
    for (const one of all) backlog.push(one);
    assert.deepEqual(
      all.map(() => backlog.shift()),
      all,
    );
    const [bulk, urgent] = [waiting(4, 40), waiting(0, 40)];
    backlog.push(bulk);
    backlog.push(urgent);
    assert.deepEqual([backlog.shift(), backlog.shift()], [urgent, bulk]);
  });

  for (const lane of [0, 1])
    it(`keeps the order of lane ${lane} when a replay begins while messages wait`, () => {
      const backlog = new Backlog<Waiting>(10_000);
      const all = Array.from({ length: 20 }, (_, i) => waiting(lane, 40 + i, i >= 10));
      for (const one of all) backlog.push(one);
      assert.deepEqual(
        all.map(() => backlog.shift()),
        all,
      );
    });

  it('is empty after clear()', () => {
    const backlog = new Backlog<Waiting>(100);
    assert.equal(backlog.push(waiting(0, 50)) && backlog.push(waiting(4, 50)), true);
    assert.equal(backlog.push(waiting(0, 1)), false);
    backlog.clear();
    assert.equal(backlog.length + backlog.bytes, 0);
    assert.equal(backlog.shift(), undefined);
  });
});
