/** Agents that reconnect to a different shard than the one that has their session. */
import assert from 'node:assert/strict';
import type { Gap, Reconnect } from '../../../lib/client/index.js';
import { avroControl } from '../../../lib/wire/avro.js';
import { encodeControl } from '../../../lib/wire/writer.js';
import type { RunningNode } from '../../../shards/primary/processes/primary.js';
import { JsonClient } from '../../support/json-client.js';
import { closeSockets } from '../../support/sockets.js';
import { until } from '../../support/until.js';
import { clientMessage, Opcode, RawSocket } from '../raw-socket.js';
import { closeAgents, join, nameOn, pidOf, startBroker } from './node.js';
import { TcpProxy } from './proxy.js';
import { HELLO, RawAgent } from './raw-agent.js';

const SHARDS = 4;
const HOME = 1;

const on = (slot: number, name: string) => nameOn(slot, name, SHARDS);
/** A URL that leads to shard `slot` and names an unused agent. */
const targetOn = (slot: number) => `/?agentId=${on(slot, 'nobody')}`;

describe('a session is resumed from any shard of its node', () => {
  let node: RunningNode;
  let proxy: TcpProxy;
  before(async () => {
    node = await startBroker({ shards: SHARDS });
  });
  after(() => node.stop());
  beforeEach(async () => {
    proxy = await TcpProxy.open(node.address.port);
  });
  afterEach(async () => {
    proxy.close();
    await closeSockets();
    await closeAgents();
  });

  it('after a close without a code, as a browser sends for a dead connection', async () => {
    const agentId = on(HOME, 'page');
    const first = await RawAgent.join(`${node.url}/?agentId=${agentId}`, { agentId });
    first.socket.close();
    await until('the close', () => first.closed !== null);
    const resume = { session: first.welcome!.session, received: 0 };
    const second = await RawAgent.join(`${node.url}/?agentId=${agentId}`, { agentId, resume });
    assert.equal(second.welcome?.resumed, true);
  });

  /** Cuts an agent off while others send to it, and reconnects it with `target` as its URL. */
  async function breakAndReturn(target: string): Promise<void> {
    const agentId = on(HOME, 'mobile');
    const publisher = await join(node.url, on(0, 'publisher'));
    const mobile = await join(proxy.url, { agentId, reconnect: { minDelay: 10, maxDelay: 50 } });
    const numbers: number[] = [];
    const gaps: Gap[] = [];
    const reconnects: Reconnect[] = [];
    mobile.on('gap', (gap) => gaps.push(gap));
    mobile.on('reconnect', (reconnect) => reconnects.push(reconnect));
    await mobile.subscribe('news.*', (message) => numbers.push(message.json<number>()));
    mobile.on('message', (message) => `${message.text()} is answered`);

    proxy.target = target;
    for (let round = 0; round < 3; round++) {
      const base = round * 100;
      proxy.cut();
      await until('the break', async () => (await publisher.agents({ id: agentId }))[0].state === 'suspect');
      for (let number = 0; number < 100; number++) publisher.publish('news.x', base + number);
      const reply = publisher.request(agentId, `request ${round}`, { timeout: 60_000 });
      proxy.release();
      assert.equal((await reply).text(), `request ${round} is answered`);
      await until('all messages', () => numbers.length === base + 100);
    }

    assert.deepEqual(
      reconnects.map(({ resumed }) => resumed),
      [true, true, true],
    );
    assert.deepEqual(gaps, []);
    assert.deepEqual(
      numbers,
      Array.from({ length: 300 }, (_, number) => number),
    );
    assert.equal((await publisher.agents({ id: agentId }))[0].shard, HOME);
  }

  it('when the URL leads to another shard', () => breakAndReturn(targetOn(2)));

  it('when the URL names no agent, and the shard of the session has the most connections', async () => {
    for (let number = 0; number < 8; number++)
      await JsonClient.join(`${node.url}${targetOn(HOME)}`, { agentId: `bystander-${number}` });
    await breakAndReturn('/');
  });

  it('with its sender number, while the old connection is still attached', async () => {
    const agentId = on(HOME, 'twice');
    const older = await RawAgent.join(`${node.url}/?agentId=${agentId}`, { agentId, subscriptions: ['x'] });
    const { session, sender } = older.welcome ?? assert.fail();
    const newer = await RawAgent.join(`${node.url}${targetOn(3)}`, {
      agentId,
      resume: { session, received: 0 },
    });
    assert.equal(newer.welcome?.resumed, true);
    assert.equal(newer.welcome.session, session);
    assert.equal(newer.welcome.sender, sender);
    assert.equal(newer.welcome.shard, HOME);
    await until('the end of the older', () => older.closed !== null);
    assert.equal(older.goaway?.code, 'AGENT_REPLACED');
    const publisher = await JsonClient.join(node.url, { agentId: 'publisher' });
    publisher.send({ op: 'publish', topic: 'x', data: 1 });
    await until('the message', () => newer.messages.length === 1);
    // Each connection is counted once, on its current shard.
    const count = () => node.processes().map(({ connections }) => connections);
    await until('the count', () => count().reduce((sum, connections) => sum + connections) === 2);
  });

  it('with the reply to an earlier request', async () => {
    const agentId = on(HOME, 'asking');
    const first = await RawAgent.join(`${node.url}/?agentId=${agentId}`, { agentId });
    const { session, sender, node: name } = first.welcome ?? assert.fail();
    let reference = 1;
    const replier = await JsonClient.join(node.url, { agentId: 'replier' });
    first.socket.terminate();
    await until('the break', async () => {
      const { records } = await replier.ask({ op: 'agents', id: agentId, ref: ++reference }, 'agents');
      return (records as { state: string }[])[0].state === 'suspect';
    });
    const topic = `_reply.${name}.${sender.toString(36)}.x`;
    await replier.ask({ op: 'reply', replyTo: topic, correlation: '00000001', data: 'yes', ref: 1 }, 'ack');
    const again = await RawAgent.join(`${node.url}${targetOn(2)}`, {
      agentId,
      resume: { session, received: 0 },
    });
    await until('the reply', () => again.messages.length === 1);
    assert.deepEqual([again.messages[0].topic, again.messages[0].text], [topic, 'yes']);
  });

  it('without losing bytes after the hello, wherever they are split', async () => {
    const agentId = on(HOME, 'hasty');
    const first = await RawAgent.join(`${node.url}/?agentId=${agentId}`, { agentId });
    const { session } = first.welcome ?? assert.fail();
    const hello = encodeControl(avroControl, 'hello', 1, {
      ...HELLO,
      agentId,
      resume: { session, received: 0 },
    });
    const pings = Buffer.concat(['one', 'two'].map((text) => clientMessage(Opcode.ping, text)));
    for (let cut = 0; cut <= pings.length; cut++) {
      const raw = await RawSocket.upgraded(node, targetOn(2));
      raw.write(Buffer.concat([clientMessage(Opcode.binary, hello), pings.subarray(0, cut)]));
      await raw.until('the welcome', () => raw.received.includes(session));
      raw.write(pings.subarray(cut));
      await raw.until('the pongs', () => raw.received.includes('two'));
      const pongs = raw.received.toString('latin1').match(/one|two/g);
      assert.deepEqual(pongs, ['one', 'two'], `cut at ${cut}`);
      raw.socket.destroy();
    }
  });

  it('but not by the name of another session', async () => {
    const agentId = on(HOME, 'named');
    const first = await RawAgent.join(`${node.url}/?agentId=${agentId}`, { agentId });
    const stranger = await RawAgent.join(`${node.url}${targetOn(2)}`, {
      agentId,
      resume: { session: 'AAAAAAAAAAAAAAAA', received: 0 },
    });
    assert.equal(stranger.welcome?.resumed, false);
    assert.equal(stranger.welcome.missed, -1);
    assert.notEqual(stranger.welcome.session, first.welcome?.session);
  });

  it('unless that shard dies during the move, which starts a new session', async () => {
    const returns: boolean[] = [];
    for (let number = 0; number < 12; number++) {
      const agentId = on(HOME, `orphan-${number}`);
      const agent = await join(proxy.url, { agentId, reconnect: { minDelay: 10, maxDelay: 50 } });
      agent.on('reconnect', ({ resumed }) => returns.push(resumed));
    }
    const home = () => node.processes()[HOME];
    const pid = pidOf(node, HOME);
    proxy.cut();
    proxy.target = targetOn(2);
    await until('the breaks', () => home().connections === 0);
    process.kill(pid, 'SIGSTOP');
    proxy.release();
    await until('all to be on their way', () => home().connections === 12);
    assert.deepEqual(returns, []);
    process.kill(pid, 'SIGKILL');
    await until('all to be back', () => returns.length === 12);
    assert.deepEqual(new Set(returns), new Set([false]));
  });

  it('but is lost where shards listen themselves, since no connection can move there', async () => {
    const own = await startBroker({ shards: 2 }, { accept: 'self' });
    try {
      const agentId = 'settled';
      const first = await RawAgent.join(own.url, { agentId });
      const { session, shard } = first.welcome ?? assert.fail();
      // The shards take turns.
      const second = await RawAgent.join(own.url, { agentId, resume: { session, received: 0 } });
      assert.notEqual(second.welcome?.shard, shard);
      assert.equal(second.welcome?.resumed, false);
      assert.equal(second.welcome?.missed, -1);
      await closeSockets();
    } finally {
      await own.stop();
    }
  });
});
