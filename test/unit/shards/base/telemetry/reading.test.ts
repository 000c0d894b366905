import assert from 'node:assert/strict';
import { MAX_RECORD } from '../../../../../shards/base/links/links.js';
import {
  BUCKETS,
  emptyReading,
  figuresOf,
  MINUTES_PER_PAGE,
  READING_NUMBERS,
  type Reading,
  storedOf,
} from '../../../../../shards/base/telemetry/reading.js';

function reading(values: Partial<Reading>): Reading {
  return { ...emptyReading(), ms: 1000, ...values };
}

describe('the figures of readings', () => {
  it('add up the rates of nodes that ran for different times', () => {
    const { throughput } = figuresOf([reading({ published: 100 }), reading({ published: 100, ms: 4000 })]);
    assert.equal(throughput.messagesPerSecond, 125);
  });

  it('add up what nodes store, unless one of them does not report it', () => {
    const [a, b] = [1, 10].map((backlog) => reading({ stored: { backlog, deadLetters: 2 } }));
    assert.deepEqual([storedOf([a, b]), storedOf([a, reading({})])], [{ backlog: 11, deadLetters: 4 }, null]);
  });

  const cases: [string, Partial<Reading>, number][] = [
    ['no traffic', {}, 0],
    ['one dead letter in a backlog that consumers work off', { acks: 99, deadLetters: 1 }, 0.01],
    ['one dead letter in a mailbox that fills up', { accepted: 100, deadLetters: 1 }, 0.01],
    ['tasks that all die', { accepted: 5, mailboxDeliveries: 25, deadLetters: 5 }, 1],
    ['publishes that are all refused', { refused: 7 }, 1],
    ['half of the publishes refused', { accepted: 5, refused: 5 }, 0.5],
    ['one stuck subscriber of ten', { accepted: 100, liveDeliveries: 900, dropped: 100 }, 0.1],
  ];
  for (const [what, values, rate] of cases)
    it(`have the error rate ${rate} for ${what}`, () => {
      const { errorRate, successRate } = figuresOf([reading(values)]).reliability;
      assert.deepEqual([errorRate, successRate], [rate, 1 - rate]);
    });

  it('fit a page of the fullest minutes into one record of a link', () => {
    const numbers = Object.fromEntries(READING_NUMBERS.map((name) => [name, Math.PI * 1e30]));
    // These are 28 million deliveries a second, in the spread that takes the most digits.
    const latency = Array(BUCKETS).fill(1e7);
    const live = { samples: 1e6, latencySum: Math.PI * 1e30, latencySquares: Math.PI * 1e30, latency };
    const minute = JSON.stringify({ ...numbers, latency, live });
    assert.ok(minute.length * MINUTES_PER_PAGE < MAX_RECORD - 4096);
  });
});
