import assert from 'node:assert/strict';
import { Encoding, Flag, OFFSET_FLAGS, OFFSET_SENDER, readU24 } from '../../../../lib/wire/frame.js';
import { FrameWriter } from '../../../../lib/wire/writer.js';
import { Rate } from '../../../../shards/routing/rate.js';
import type { Session } from '../../../../shards/routing/session.js';
import { aloneShard, FakeClient } from '../fake-client.js';

describe('publishes that wait when their session ends', () => {
  it('go out although one held JSON message is too large for a frame', async () => {
    const { shard, context } = aloneShard();
    const reader = await FakeClient.join(context, 'reader', ['t']);
    const client = await FakeClient.joinJson(context, { agentId: 'p' });
    const session = shard.sessions.locate('p') as Session;
    session.credit.hold('t');
    const publish = (data: string): Buffer =>
      Buffer.from(JSON.stringify({ op: 'publish', topic: 't', data }));
    for (const data of ['before', 'x'.repeat(context.maxPayload - publish('').length), 'after'])
      client.receive(publish(data), false);
    shard.sessions.end(session, 'HEARTBEAT_TIMEOUT', 'The agent was silent.');
    shard.exchange.endTurn();
    assert.deepEqual([reader.messages.length, client.closeReason], [2, 'HEARTBEAT_TIMEOUT']);
  });

  it("carry their sender's number, although the wait of a last value ends the session", async () => {
    const { shard, context } = aloneShard();
    const client = await FakeClient.join(context, 'p');
    const session = shard.sessions.locate('p') as Session;
    session.rate = Object.assign(new Rate([]), { admit: () => false });
    const fields = {
      topic: 't',
      sender: session.sender.number,
      from: 'p',
      lane: 2,
      encoding: Encoding.bytes,
    };
    for (const retain of [false, true])
      client.receive(new FrameWriter(1000).publish({ ...fields, payload: Buffer.of(1), retain }));

    const matches: boolean[] = [];
    context.publishing.send = ({ from, bytes, start }) => {
      matches.push(readU24(bytes, start + OFFSET_SENDER) === from.number);
      return null;
    };
    context.publishing.mustWait = (bytes, start) => {
      if ((bytes[start + OFFSET_FLAGS] & Flag.retain) !== 0)
        shard.sessions.end(session, 'AGENT_REPLACED', '');
      return false;
    };
    context.limiter.pacer.lift();
    assert.deepEqual([matches, session.taken], [[true, true], 2]);
  });
});
