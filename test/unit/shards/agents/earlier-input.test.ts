import assert from 'node:assert/strict';
import { awaitInput } from '../../../../shards/agents/earlier-input.js';
import { aloneShard, turn } from '../fake-client.js';
import { Counter, HELLO } from '../wires.js';

function sendingAgent() {
  const { sessions, exchange } = aloneShard().shard;
  const sink = Object.assign(new Counter(), { hasWaitingInput: true });
  const { session } = sessions.open(HELLO);
  sessions.attach(session, sink);
  return { sessions, exchange, session, sink };
}

describe('a connection with waiting input', () => {
  it('outlives a newer one on another node until that input is handled', async () => {
    const { sessions, session, sink } = sendingAgent();
    sessions.presence.heard({
      ...session.agent,
      node: 'far',
      session: 'new',
      epoch: session.agent.epoch + 1,
    });
    for (let i = 0; i < 10; i++) {
      // One turn without input does not prove that the socket is empty.
      sink.hasWaitingInput = i % 2 === 1;
      await turn();
    }
    assert.equal(sink.closed, false);
    assert.notEqual(sessions.locate(HELLO.agentId), session);
    sink.hasWaitingInput = false;
    while (!sink.closed) await turn();
    assert.equal(sessions.directory.get(HELLO.agentId)?.state, 'online');
  });

  it('is awaited for 8 s at most', async () => {
    const { exchange, session } = sendingAgent();
    await turn();
    const waited = awaitInput(exchange, session).then(() => 'ended');
    exchange.clock += 7999;
    assert.equal(await Promise.race([waited, turn()]), undefined);
    exchange.clock += 2;
    assert.equal(await Promise.race([waited, turn()]), 'ended');
  });
});
