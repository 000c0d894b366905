import assert from 'node:assert/strict';
import { Encoding } from '../../../../../lib/wire/frame.js';
import { FrameWriter } from '../../../../../lib/wire/writer.js';
import { Run } from '../../../../../shards/live/routing/run.js';
import { Tally } from '../../../../../shards/live/routing/tally.js';

function runOn(topic: string, replyTo?: string, ttl?: number, correlation?: string): Run {
  const message = {
    topic,
    sender: 1,
    from: 'p',
    lane: 2,
    encoding: Encoding.bytes,
    payload: new Uint8Array(0),
  };
  const frame = new FrameWriter(1024).publish({
    ...message,
    extensions: {
      replyTo,
      ttl,
      correlation: correlation === undefined ? undefined : Buffer.from(correlation),
    },
  });
  const run = new Run();
  return run.open(run.from, frame, 0, frame.length).setTopic(topic, null);
}

describe('the tally of a session', () => {
  const request = runOn('_agent.a', '_reply.n.1.x');

  it('expects no reply from a subscriber, nor one that it could not recognise', () => {
    const tally = new Tally();
    tally.asked(runOn('orders.new', '_reply.n.1.x'), 1);
    tally.asked(runOn('_agent.a', 'answers.here'), 1);
    assert.equal(tally.unanswered(2), 0);
  });

  it('blames no agent for one lost request while it answers others', () => {
    const tally = new Tally();
    tally.asked(request, 1000);
    tally.asked(request, 2000);
    assert.equal(tally.unansweredFor(3000), 2000);
    tally.published(runOn('_reply.n.1.x'));
    assert.deepEqual([tally.unanswered(9000), tally.unansweredFor(9000)], [1, 0]);
  });

  it('owes a reply only while some requester waits', () => {
    const tally = new Tally();
    const askAt = (now: number, ttl: number) => tally.asked(runOn('_agent.a', '_reply.n.1.x', ttl), now);
    askAt(1000, 5000);
    assert.deepEqual([tally.unansweredFor(6000), tally.unansweredFor(6001)], [5000, 0]);
    askAt(40_000, 300_000);
    askAt(41_000, 5000);
    assert.deepEqual([tally.unanswered(340_000), tally.unansweredFor(340_000)], [2, 300_000]);
  });

  const ask = (tally: Tally, id: string, now: number, ttl: number): void =>
    tally.asked(runOn('_agent.a', '_reply.n.1.x', ttl, id), now);
  const reply = (tally: Tally, id: string): void =>
    tally.published(runOn('_reply.n.1.x', undefined, undefined, id));

  it('forgets a request at its own timeout, while later ones come and go', () => {
    const tally = new Tally();
    ask(tally, 'lost', 1000, 5000);
    const counts = [2000, 6000, 6001].map((now) => {
      ask(tally, 'quick', now, 5000);
      reply(tally, 'quick');
      return tally.unanswered(now);
    });
    assert.deepEqual(counts, [1, 1, 0]);
  });

  it('lets no late or second reply settle another request', () => {
    const tally = new Tally();
    ask(tally, 'late', 1000, 1000);
    for (const id of ['twice', 'open']) ask(tally, id, 3000, 5000);
    assert.equal(tally.unanswered(3000), 2);
    for (const id of ['late', 'twice', 'twice']) reply(tally, id);
    assert.equal(tally.unanswered(3000), 1);
  });

  it('takes open requests and a hanging handler along to another shard', () => {
    const [old, next] = [new Tally(), new Tally()];
    const handlers = { running: 1, longest: 31_000, topic: 'job', queued: 0 };
    old.reported({ handlers, warnAfter: 30_000, hangsOnJob: true, isWarning: true }, 0);
    for (const id of ['a', 'b']) ask(old, id, 1000, 5000);
    ask(next, 'c', 2000, 5000);
    next.takeOver(structuredClone(old.state()));
    reply(next, 'a');
    assert.deepEqual([next.unanswered(3000), next.unanswered(6500)], [2, 1]);
    assert.deepEqual([next.handlers, next.hangsOnJob], [handlers, true]);
  });

  it('forgets requests without a time to live a minute after the last one', () => {
    const tally = new Tally();
    tally.asked(request, 1000);
    assert.deepEqual([tally.unanswered(62_000), tally.unansweredFor(62_000)], [0, 0]);
    tally.asked(request, 70_000);
    assert.deepEqual([tally.unanswered(71_000), tally.unansweredFor(71_000)], [1, 1000]);
  });
});
