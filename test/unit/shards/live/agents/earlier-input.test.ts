import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { aloneShard, cycle, FakeClient } from '../../fake-client.js';
import { Counter, HELLO } from '../../wires.js';

function sendingAgent() {
  const { shard, context } = aloneShard();
  const { sessions, exchange } = shard;
  const sink = Object.assign(new Counter(), { hasWaitingInput: true, pause: mock.fn() });
  const { session } = sessions.open(HELLO);
  sessions.attach(session, sink);
  return { shard, context, sessions, exchange, session, sink };
}

describe('a connection with waiting input', () => {
  it('is replaced only after two cycles without input', async () => {
    const { context, sink } = sendingAgent();
    const next = FakeClient.binary(context);
    next.greet(HELLO.agentId, [], null);
    for (let i = 0; i < 10; i++) {
      sink.hasWaitingInput = i % 2 === 1;
      await cycle();
    }
    assert.equal(sink.closed, false);
    sink.hasWaitingInput = false;
    while (next.welcome === null) await cycle();
    assert.equal(sink.closed, true);
  });

  it('is awaited through a lull in its burst, until it closes', async () => {
    const { sessions, session, sink } = sendingAgent();
    const waited = sessions.awaitInputOf('a').then(() => 'ended');
    sink.hasWaitingInput = false;
    for (let i = 0; i < 10; i++) assert.equal(await Promise.race([waited, cycle()]), undefined);
    sessions.lost(session, false);
    await waited;
  });

  it('does not let a waiting hello outrank a later one on another shard', async () => {
    const { context, sessions, exchange, session } = sendingAgent();
    const older = FakeClient.json(context);
    older.receive(Buffer.from('{"op":"hello","agentId":"a"}'), false);
    const epoch = sessions.epochFor('a', exchange.clock + 1);
    sessions.presence.heard({ ...session.agent, shard: 1, session: 'later', epoch });
    while (older.texts.length === 0) await cycle();
    const { op, code } = JSON.parse(older.texts[0]);
    assert.deepEqual([op, code, sessions.directory.get('a')?.session], ['goaway', 'AGENT_REPLACED', 'later']);
  });

  it('is still read by a stopping shard', async () => {
    const { shard, sink } = sendingAgent();
    shard.drain(60_000);
    await cycle();
    assert.deepEqual([sink.pause.mock.callCount(), shard.quiet(0)], [0, false]);
    sink.hasWaitingInput = false;
    while (!shard.quiet(0)) await cycle();
    assert.equal(sink.pause.mock.callCount(), 1);
  });

  it('is awaited for 8 s at most', async () => {
    const { exchange, sessions } = sendingAgent();
    await cycle();
    const waited = sessions.awaitInputOf('a').then(() => 'ended');
    exchange.cycle.clock += 7999;
    assert.equal(await Promise.race([waited, cycle()]), undefined);
    exchange.cycle.clock += 2;
    assert.equal(await Promise.race([waited, cycle()]), 'ended');
  });
});
