import assert from 'node:assert/strict';
import { Encoding, OFFSET_SENDER, readU24 } from '../../../../../lib/wire/frame.js';
import { FrameWriter } from '../../../../../lib/wire/writer.js';
import { Rate } from '../../../../../shards/live/routing/rate.js';
import type { Session } from '../../../../../shards/live/routing/session.js';
import { until } from '../../../../support/until.js';
import { aloneShard, FakeClient } from '../../fake-client.js';

describe('publishes that wait when their session ends', () => {
  it('go out although one held JSON message is too large for a frame', async () => {
    const { shard, context } = aloneShard();
    const reader = await FakeClient.join(context, 'reader', ['t']);
    const client = await FakeClient.joinJson(context, { agentId: 'p' });
    const session = shard.sessions.locate('p') as Session;
    session.credit.hold('t');
    const textOf = (operation: object): Buffer => Buffer.from(JSON.stringify(operation));
    const publish = (fields: object): Buffer => textOf({ op: 'publish', topic: 't', ...fields });
    const withHeader = (h: string): Buffer => publish({ upload: 'u', headers: { h } });
    client.receive(publish({ data: 'before' }), false);
    client.receive(textOf({ op: 'put', upload: 'u', size: 300, data: 'A'.repeat(400) }), false);
    // The header leaves no room, not even for a stand-in.
    client.receive(withHeader('x'.repeat(context.maxPayload - withHeader('').length)), false);
    await until('the stand-in', () => session.unfinished === 0);
    client.receive(publish({ data: 'after' }), false);
    shard.sessions.end(session, 'HEARTBEAT_TIMEOUT', 'The agent was silent.');
    shard.exchange.endCycle();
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
    context.publishing.valueMustWait = () => {
      shard.sessions.end(session, 'AGENT_REPLACED', '');
      return false;
    };
    context.limiter.pacer.lift();
    assert.deepEqual([matches, session.taken], [[true, true], 2]);
  });
});
