import assert from 'node:assert/strict';
import { type TappedMessage, timelineOf } from '../../../../../lib/telemetry/tap.js';
import type { Answer } from '../../../../../shards/live/control/query.js';
import { mergeSamples, TapSampler } from '../../../../../shards/serving/admin/tap-sampler.js';

function message(topic: string, time: number, more: Partial<TappedMessage> = {}): TappedMessage {
  const ids = { correlation: null, replyTo: null, traceId: null };
  return {
    topic,
    from: 'a',
    lane: 'normal',
    assured: false,
    size: 0,
    node: 'n',
    time,
    ...ids,
    payload: null,
    ...more,
  };
}

const times = (count: number, topicOf: (i: number) => string): TappedMessage[] =>
  Array.from({ length: count }, (_, i) => message(topicOf(i), i + 1));

function sampleOf(messages: readonly TappedMessage[]): TappedMessage[] {
  const sampler = new TapSampler();
  for (const one of messages) sampler.add(one);
  return sampler.messages();
}

const countOf = (messages: readonly TappedMessage[], name: string): number =>
  messages.filter(({ topic }) => topic === name).length;

describe('the sample of a tap', () => {
  it('has all messages that fit, in their order even at equal times', () => {
    const messages = times(100, (i) => (i % 7 === 6 ? `rare.${i}` : 'busy')).map((one) => ({
      ...one,
      time: 1,
    }));
    assert.deepEqual(sampleOf(messages), messages);
  });

  it('gives busy topics equal portions, whichever came first', () => {
    const sample = sampleOf([...times(5000, () => 'a'), ...times(500, () => 'b')]);
    assert.deepEqual([countOf(sample, 'a'), countOf(sample, 'b')], [50, 50]);
  });

  it('keeps a rare topic behind a flood on its sibling, and behind a flood on many topics', () => {
    const floods = [...times(5000, () => 'orders.new'), ...times(5000, (i) => `sensor.${i}`)];
    const sample = sampleOf([...floods, message('orders.rare', 6000), message('alarm', 6001)]);
    assert.deepEqual([sample.length, countOf(sample, 'orders.rare'), countOf(sample, 'alarm')], [100, 1, 1]);
  });

  it('merges the samples of shards by the same rule, and counts the rest', () => {
    const answer = (messages: TappedMessage[], leftOut: number, missing: string[] = []): Answer<'tap'> => ({
      op: 'tap',
      sample: { messages, leftOut, missing },
      replyPrefix: null,
    });
    const flood = times(100, () => 'flood');
    const { sample } = mergeSamples([
      ['a', answer(flood, 900)],
      ['b', null],
      ['c', answer(flood, 50, ['1@c'])],
      ['d', answer([message('rare', 500)], 0)],
    ]) as Answer<'tap'>;
    assert.deepEqual(
      [sample.messages.length, sample.messages.at(-1)?.topic, sample.leftOut, sample.missing],
      [100, 'rare', 1051, ['b', '1@c']],
    );
  });

  it('puts a reply behind its request, although the clock of its node is behind', () => {
    const request = message('_agent.b', 1000, { replyTo: '_reply.a', correlation: '01' });
    const reply = message('_reply.a', 400, { correlation: '01' });
    const earlierReply = message('_reply.a', 500, { correlation: '00' });
    assert.deepEqual(timelineOf([reply, request, earlierReply]), [earlierReply, request, reply]);
  });
});
