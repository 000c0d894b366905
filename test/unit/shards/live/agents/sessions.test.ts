import assert from 'node:assert/strict';
import { Ability, abilitiesFrame } from '../../../../../lib/wire/abilities.js';
import { Encoding, FrameType } from '../../../../../lib/wire/frame.js';
import { controlFrame, FrameWriter } from '../../../../../lib/wire/writer.js';
import { newSessionName } from '../../../../../shards/live/agents/sessions.js';
import type { ConnectionContext } from '../../../../../shards/serving/connections/context.js';
import { aloneShard, cycle, FakeClient } from '../../fake-client.js';

describe('a session whose connections break', () => {
  /** Sets up a subscriber of `x`, and a function that resumes it as if it had received nothing. */
  async function begin() {
    const { context } = aloneShard();
    const publisher = await FakeClient.join(context, 'publisher');
    const { sender } = publisher.welcome!;
    const fields = { topic: 'x', sender, from: 'publisher', lane: 2, encoding: Encoding.bytes };
    const frame = new FrameWriter(65_536).publish({ ...fields, payload: new Uint8Array(1) });
    const publish = (): void => {
      for (let i = 0; i < 3; i++) publisher.receive(frame);
    };
    const reader = await FakeClient.join(context, 'reader', ['x']);
    const resume = { session: reader.welcome!.session, received: 0 };
    const back = (target = context) => FakeClient.join(target, 'reader', ['x'], undefined, resume);
    return { context, reader, publish, resume, back };
  }

  it('repeats the count of missed messages until the agent must have read it', async () => {
    const { reader, publish, back } = await begin();
    reader.blind = true;
    publish();
    assert.equal((await back()).welcome?.missed, 3);
    const last = await back();
    assert.equal(last.welcome?.missed, 3);
    last.receive(controlFrame(FrameType.ping, 1, Encoding.bytes));
    assert.equal((await back()).welcome?.missed, 0);
  });

  it('counts a gap again unless the agent must have read it', async () => {
    const { context, reader, publish, resume, back } = await begin();
    const session = context.sessions.byNumber(reader.welcome!.sender)!;
    const miss = (client: FakeClient): void => {
      client.receive(abilitiesFrame(Ability.topicHolds));
      session.queue.missing(5);
      context.exchange.endCycle();
    };
    miss(reader);
    const second = await back();
    assert.equal(second.welcome?.missed, 5);
    miss(second);
    second.receive(controlFrame(FrameType.pong, 0, Encoding.bytes));
    const third = await back();
    assert.equal(third.welcome?.missed, 0);
    miss(third);
    publish();
    resume.received = 3;
    assert.equal((await back()).welcome?.missed, 0);
  });

  it('counts messages sent to an earlier connection that was also lost', async () => {
    const { context, reader, publish, resume, back } = await begin();
    reader.connection.closed(1006);
    publish();
    const lost = FakeClient.binary(context);
    lost.blind = true;
    lost.greet('reader', ['x'], resume);
    // The other shard learns of the second hello one cycle later.
    const settled = () => cycle().then(cycle);
    const last = await back({ ...context, interest: { settled } as ConnectionContext['interest'] });
    assert.deepEqual([last.welcome?.missed, last.messages.length], [3, 0]);
  });
});

describe('session names', () => {
  it('have 96 bits and do not repeat', () => {
    const names = Array.from({ length: 1000 }, newSessionName);
    assert.equal(new Set(names).size, names.length);
    for (const name of names) assert.match(name, /^[A-Za-z0-9_-]{16}$/);
  });
});
