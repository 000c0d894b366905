import assert from 'node:assert/strict';
import { once } from 'node:events';
import { connect as openSocket } from 'node:net';
import { avroControl } from '../../lib/wire/avro.js';
import type { Query } from '../../lib/wire/control.js';
import { encodeControl } from '../../lib/wire/writer.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { Attacker, endAttackers } from '../integration/attacker.js';
import { closeAgents, join, startBroker } from '../integration/broker/node.js';
import { until } from '../support/until.js';

/**
 * The number of questions that arrive in one read of the socket. They take several turns even on a fast
 * machine. Their answers stay below the limit for a client that does not read.
 */
const MANY = 800;
/** The same for a client that speaks frames. */
const FRAMES = 200;
/** Much work to read and write for less than 4 KiB. */
const NOTES = Object.fromEntries(Array.from({ length: 340 }, (_, i) => [`k${i}`, i]));
/**
 * If a process waits for a core, the other agent may act before the first question or after the last answer.
 * Such an attempt proves nothing.
 */
const ATTEMPTS = 20;

describe('a client that sends many questions at once', () => {
  let node: RunningNode;
  before(async () => {
    node = await startBroker({ shards: 1 });
  });
  afterEach(async () => {
    endAttackers();
    await closeAgents();
  });
  after(() => node.stop());

  const questions = (id: string) => {
    const query: Query = { kind: 'agents', id, type: null, capability: null, online: null, cursor: null };
    return Array.from({ length: FRAMES }, (_, i) => encodeControl(avroControl, 'query', i + 1, query));
  };
  const questionInJson = (id: string) => JSON.stringify({ op: 'agents', id });

  /**
   * An agent leaves right after `ask` has sent `MANY` questions about it. The last answers must reflect that.
   * `texts` holds the answers so far.
   */
  async function assertOthersHaveTheirTurn(
    ask: (id: string, texts: string[]) => Promise<void>,
  ): Promise<void> {
    for (let attempt = 1; ; attempt++) {
      const id = `visitor-${attempt}`;
      const visitor = await join(node.url, { agentId: id, metadata: NOTES });
      const texts: string[] = [];
      await ask(id, texts);
      const left = visitor.close();
      const states = () => texts.join('').match(/online|offline/g) ?? [];
      await until('all answers', () => states().length >= MANY);
      await left;
      assert.equal(states().length, MANY);
      if (states()[0] === 'online' && states().at(-1) === 'offline') return;
      assert.notEqual(attempt, ATTEMPTS, 'an agent that left was heard only when all was answered');
    }
  }

  it('lets others have their turn: in JSON', () =>
    assertOthersHaveTheirTurn(async (id, texts) => {
      const client = await Attacker.reach(node.url);
      client.ws.on('message', (data: Buffer) => texts.push(data.toString()));
      client.sendText('{"op":"hello"}');
      await until('the welcome', () => texts.length > 0);
      for (let i = 0; i < MANY; i++) client.sendText(questionInJson(id));
    }));

  it('lets others have their turn: over HTTP', async () => {
    const { host, hostname, port } = new URL(node.url);
    const socket = openSocket(Number(port), hostname);
    await once(socket, 'connect');
    try {
      await assertOthersHaveTheirTurn(async (id, texts) => {
        socket.removeAllListeners('data').on('data', (data) => texts.push(data.toString()));
        socket.write(`GET /v1/agents?id=${id} HTTP/1.1\r\nHost: ${host}\r\n\r\n`.repeat(MANY));
      });
    } finally {
      socket.destroy();
    }
  });

  it('may leave early, and its remaining operations still run', async () => {
    const id = 'witness';
    const witness = await join(node.url, { agentId: id, metadata: NOTES });
    const heard: string[] = [];
    await witness.subscribe('last.*', (message) => heard.push(message.text()));

    const framed = await Attacker.join(node.url, { agentId: 'in-frames' });
    framed.send(...questions(id), framed.message('last.word', 'in frames'));
    framed.ws.close(1000);
    await until('the last word', () => heard.length === 1);

    const json = await Attacker.reach(node.url);
    json.sendText('{"op":"hello","agentId":"in-json"}');
    for (let i = 0; i < MANY; i++) json.sendText(questionInJson(id));
    json.sendText('{"op":"publish","topic":"last.word","data":"in JSON"}');
    json.ws.close(1000);
    await until('the last word', () => heard.length === 2);

    for (const agentId of ['in-frames', 'in-json'])
      await until(`the end of ${agentId}`, async () =>
        (await witness.agents({ id: agentId })).every((agent) => agent.state === 'offline'),
      );
  });
});
