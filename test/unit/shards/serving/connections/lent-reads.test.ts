/** A shard's sockets share one read buffer, so every byte that waits for a later cycle must be a copy. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import type { IncomingMessage } from 'node:http';
import { type AddressInfo, connect, createServer, type Server, type Socket } from 'node:net';
import { mock } from 'node:test';
import { avroControl } from '../../../../../lib/wire/avro.js';
import { Encoding, FrameType } from '../../../../../lib/wire/frame.js';
import { controlFrame, encodeControl, FrameWriter } from '../../../../../lib/wire/writer.js';
import { type AdoptedSocket, isLent, socketOf } from '../../../../../shards/base/runtime/read-buffer.js';
import { handleOf, stopReading } from '../../../../../shards/base/runtime/socket-handle.js';
import { C } from '../../../../../shards/base/telemetry/counters.js';
import type { ConnectionContext } from '../../../../../shards/serving/connections/context.js';
import { InputScheduler } from '../../../../../shards/serving/connections/input-scheduler.js';
import { WebSocketAcceptor } from '../../../../../shards/serving/connections/websocket.js';
import { until } from '../../../../support/until.js';
import { aloneShard, cycle, FakeClient } from '../../fake-client.js';
import { HELLO as PLAIN_HELLO } from '../../wires.js';

const MASK = Buffer.of(1, 2, 3, 4);
/** The key of the SDK. */
const ZERO_MASK = Buffer.alloc(4);
/** The close code 1000. */
const NORMAL_CLOSURE = Buffer.of(3, 232);
/** The first byte of a WebSocket frame. */
const First = {
  text: 0x81,
  binary: 0x82,
  firstFragment: 0x02,
  lastFragment: 0x80,
  close: 0x88,
  ping: 0x89,
} as const;

const HELLO = encodeControl(avroControl, 'hello', 1, PLAIN_HELLO);

function masked(first: number, payload: Uint8Array, mask = MASK): Buffer {
  const body = Uint8Array.from(payload, (byte, i) => byte ^ mask[i % 4]);
  const { length } = payload;
  const size = length < 126 ? [0x80 | length] : [0x80 | 126, length >> 8, length & 255];
  return Buffer.concat([Buffer.of(first, ...size), mask, body]);
}

/** The shard answers it with the same text. */
function ping(text: string): Uint8Array {
  return controlFrame(FrameType.ping, 1, Encoding.bytes, Buffer.from(text));
}

/** Both ends of a connection. */
interface Pair {
  client: Socket;
  adopted: Socket;
  answers: string;
}

describe('a socket that reads into the shared buffer', () => {
  let server: Server;
  let pairs: Pair[];
  let other: Pair;

  async function open(): Promise<Pair> {
    const client = connect((server.address() as AddressInfo).port, '127.0.0.1').setNoDelay();
    const [accepted] = (await once(server, 'connection')) as [Socket];
    const pair = { client, adopted: socketOf(handleOf(accepted)), answers: '' };
    client.on('data', (bytes) => (pair.answers += bytes.toString('latin1'))).on('error', () => {});
    pairs.push(pair);
    return pair;
  }

  async function send({ client, adopted }: Pair, bytes: Uint8Array): Promise<void> {
    const total = adopted.bytesRead + bytes.length;
    client.write(bytes);
    await until('the read', () => adopted.bytesRead === total);
  }

  /** Lets the shard read `bytes`, and then overwrites them with a read of another socket. */
  async function sendAndOverwrite(pair: Pair, bytes: Uint8Array): Promise<void> {
    await send(pair, bytes);
    await send(other, Buffer.alloc(1000, 0xff));
  }

  async function agent(): Promise<{ pair: Pair; scheduler: InputScheduler; context: ConnectionContext }> {
    const { context } = aloneShard();
    const pair = await open();
    const scheduler = new InputScheduler(context.exchange.cycle);
    new WebSocketAcceptor({ ...context, scheduler }).adopt(pair.adopted, HELLO);
    await until('the welcome', () => pair.answers !== '');
    return { pair, scheduler, context };
  }

  async function jsonAgent(): Promise<{ pair: Pair; scheduler: InputScheduler }> {
    const { context } = aloneShard();
    const pair = await open();
    const headers = {
      host: 'localhost',
      upgrade: 'websocket',
      'sec-websocket-key': Buffer.alloc(16).toString('base64'),
      'sec-websocket-version': '13',
    };
    const hello = masked(First.text, Buffer.from('{"op":"hello"}'));
    new WebSocketAcceptor(context).upgrade(
      { method: 'GET', headers } as IncomingMessage,
      pair.adopted,
      hello,
    );
    await answer(pair, 'welcome');
    return { pair, scheduler: context.scheduler };
  }

  function answer(pair: Pair, text: string): Promise<unknown> {
    return until(`the answer "${text}"`, () => pair.answers.includes(text));
  }

  beforeEach(async () => {
    pairs = [];
    server = createServer({ pauseOnConnect: true }).listen(0, '127.0.0.1');
    await once(server, 'listening');
    other = await open();
    other.adopted.resume();
  });

  afterEach(() => {
    for (const { client, adopted } of pairs) for (const socket of [client, adopted]) socket.destroy();
    server.close();
  });

  it('lends the bytes to a WebSocket, and copies them for other readers', async () => {
    const { pair } = await agent();
    const lent: boolean[] = [];
    for (const one of [pair, other]) {
      one.adopted.on('data', (bytes: Buffer) => lent.push(isLent(bytes)));
      await send(one, masked(First.firstFragment, ping('text')));
    }
    assert.deepEqual(lent, [true, false]);
  });

  it('answers a read that is one message, with any mask and length', async () => {
    const { pair } = await agent();
    for (const mask of [ZERO_MASK, MASK])
      for (const texts of [['short'], ['long', 'enough', 'for', '16 bits']]) {
        pair.answers = '';
        await send(pair, masked(First.binary, Buffer.concat(texts.map(ping)), mask));
        await answer(pair, texts.at(-1)!);
      }
  });

  it('bypasses the parser of ws only for a read that is one message of the SDK', async () => {
    const { pair } = await agent();
    const parsed = mock.fn();
    pair.adopted.on('data', parsed);
    const isParsed = async (...frames: Buffer[]): Promise<boolean> => {
      parsed.mock.resetCalls();
      await send(pair, Buffer.concat(frames));
      return parsed.mock.callCount() > 0;
    };
    const [short, long] = [ping('short'), ping('long'.repeat(25))].map((one) =>
      masked(First.binary, one, ZERO_MASK),
    );
    assert.deepEqual([await isParsed(short), await isParsed(long)], [false, false]);
    assert.equal(await isParsed(short, short), true);
    assert.equal(await isParsed(masked(First.binary, ping('masked'))), true);
    // The rest of this message looks like a whole one.
    const outer = masked(First.binary, controlFrame(FrameType.ping, 1, Encoding.bytes, short), ZERO_MASK);
    const cut = outer.indexOf(short);
    await send(pair, outer.subarray(0, cut));
    assert.equal(await isParsed(outer.subarray(cut)), true);
    await answer(pair, short.toString('latin1'));
  });

  it('keeps the text of a JSON client for a later cycle', async () => {
    const { pair, scheduler } = await jsonAgent();
    scheduler.isSpent = () => true;
    await sendAndOverwrite(pair, masked(First.text, Buffer.from('{"op":"ping","ref":7}')));
    scheduler.isSpent = () => false;
    await answer(pair, '{"op":"pong","ref":7}');
  });

  it('tells `InputScheduler` how much of its input waits', async () => {
    const { pair, scheduler } = await jsonAgent();
    const deferred = mock.method(scheduler, 'defer', () => {}).mock;
    scheduler.isSpent = () => true;
    const text = Buffer.from('{"op":"ping"}');
    const message = masked(First.text, text);
    await send(pair, Buffer.concat(new Array(100).fill(message)));
    assert.deepEqual(deferred.calls[0].arguments[1], { bytes: text.length + 99 * message.length });
  });

  it('completes the close of a client whose connection could not move to its session', async () => {
    const { context } = aloneShard();
    const pair = await open();
    const { agent } = context.sessions.open({ ...PLAIN_HELLO, agentId: 'other' }).session;
    context.sessions.directory.put({ ...agent, agentId: 'a', shard: 1 }, Date.now());
    const resume = { session: agent.session, received: 0 };
    const hello = encodeControl(avroControl, 'hello', 1, { ...PLAIN_HELLO, resume });
    new WebSocketAcceptor({ ...context, move: () => false }).adopt(pair.adopted, hello);
    await answer(pair, 'OVERLOADED');
    pair.client.write(masked(First.close, NORMAL_CLOSURE));
    // Without the close frame, the socket would be destroyed after a timeout.
    await until('the end', () => pair.adopted.writableEnded || pair.adopted.destroyed);
    assert.ok(pair.adopted.writableEnded);
  });

  it('closes with 1007 if a text is not UTF-8', async () => {
    const { pair } = await jsonAgent();
    await send(pair, masked(First.text, Buffer.of(0xff), Buffer.of(0xbe, 0, 0, 0)));
    await answer(pair, String.fromCharCode(First.close, 2, 3, 239));
  });

  it('answers each of many close frames with its own reason', async () => {
    const all: Pair[] = [];
    while (all.length < 50) all.push((await agent()).pair);
    for (const [i, { client }] of all.entries())
      client.write(masked(First.close, Buffer.concat([NORMAL_CLOSURE, Buffer.from(`reason ${i};`)])));
    for (const [i, pair] of all.entries()) await answer(pair, `reason ${i};`);
  });

  it('does not take the end of a payload for a whole message', async () => {
    const { pair } = await agent();
    const inner = masked(First.binary, Buffer.from('inside a payload'), ZERO_MASK);
    const message = masked(First.binary, controlFrame(FrameType.ping, 1, Encoding.bytes, inner), ZERO_MASK);
    await sendAndOverwrite(pair, message.subarray(0, -inner.length));
    await send(pair, inner);
    await answer(pair, 'inside a payload');
  });

  it('closes with 1002 if a whole message comes between two fragments', async () => {
    const { pair } = await agent();
    await send(pair, masked(First.firstFragment, ping('first')));
    await send(pair, masked(First.binary, ping('between'), ZERO_MASK));
    await answer(pair, String.fromCharCode(First.close, 2, 3, 234));
  });

  it('keeps a message that is cut in its header, its mask or its payload', async () => {
    const { pair } = await agent();
    for (const cut of [1, 2, 4, 6, 30]) {
      const message = masked(First.binary, ping(`cut at ${cut}`));
      await sendAndOverwrite(pair, message.subarray(0, cut));
      await send(pair, message.subarray(cut));
      await answer(pair, `cut at ${cut}`);
    }
  });

  it('keeps the large messages of two sockets that are cut again and again', async () => {
    const agents = [
      { name: 'one', ...(await agent()) },
      { name: 'two', ...(await agent()) },
    ];
    for (const round of [1, 2]) {
      const textsOf = (name: string): string[] =>
        Array.from({ length: 800 }, (_, i) => `${name} ${round} ${i};`);
      const messages = agents.map(({ name }) => masked(First.binary, Buffer.concat(textsOf(name).map(ping))));
      for (let at = 0; at < messages[0].length; at += 10_000)
        for (const [i, { pair }] of agents.entries()) await send(pair, messages[i].subarray(at, at + 10_000));
      for (const { name, pair } of agents) {
        await answer(pair, textsOf(name).at(-1)!);
        assert.deepEqual(
          textsOf(name).filter((text) => !pair.answers.includes(text)),
          [],
        );
      }
    }
  });

  it('lends a large message that came in two reads, instead of allocating for it', async () => {
    const { pair } = await agent();
    const message = masked(First.binary, Buffer.concat(Array.from({ length: 400 }, () => ping('large'))));
    await sendAndOverwrite(pair, message.subarray(0, -1));
    const read = once(pair.adopted, 'data');
    await send(pair, message.subarray(-1));
    const [bytes] = (await read) as [Buffer];
    const header = 8;
    assert.deepEqual([isLent(bytes), bytes.length], [true, message.length - header]);
    await answer(pair, 'large');
  });

  it('keeps the fragments of a message', async () => {
    const { pair } = await agent();
    const frame = ping('in fragments');
    const early = [masked(First.firstFragment, frame.subarray(0, 9)), masked(0, frame.subarray(9, 20))];
    await sendAndOverwrite(pair, Buffer.concat(early));
    await send(pair, masked(First.lastFragment, frame.subarray(20)));
    await answer(pair, 'in fragments');
  });

  it('keeps a message that waits for a later cycle', async () => {
    const { pair, scheduler } = await agent();
    const deferred: (() => void)[] = [];
    scheduler.isSpent = () => true;
    scheduler.defer = (work) => deferred.push(work);
    await sendAndOverwrite(pair, masked(First.binary, ping('deferred'), ZERO_MASK));
    scheduler.isSpent = () => false;
    deferred[0]();
    await answer(pair, 'deferred');
  });

  it('handles the messages that wait for a later cycle, although their socket has broken', async () => {
    const { pair, scheduler, context } = await agent();
    const subscriber = await FakeClient.join(context, 'subscriber', ['news']);
    const [{ sender }] = context.sessions.all();
    const fields = { topic: 'news', from: 'a', sender: sender.number, lane: 2, encoding: Encoding.bytes };
    const message = masked(First.binary, new FrameWriter(1000).publish({ ...fields, payload: MASK }));
    const deferred: (() => void)[] = [];
    scheduler.isSpent = () => true;
    scheduler.defer = (work) => deferred.push(work);
    await send(pair, Buffer.concat([message, message]));
    pair.adopted.destroy();
    await once(pair.adopted, 'close');
    scheduler.isSpent = () => false;
    deferred[0]();
    await until('both messages', () => subscriber.messages.length === 2);
  });

  it('handles the rest of a read after a write has failed', async () => {
    const { pair, scheduler, context } = await agent();
    const parsed = (): number => context.exchange.counters[C.batchesIn];
    const before = parsed();
    scheduler.isSpent = () => {
      scheduler.isSpent = () => false;
      pair.adopted._write = (_bytes, _encoding, done) => done(new Error('EPIPE'));
      pair.adopted.write('an answer');
      return true;
    };
    await send(pair, Buffer.concat(Array.from({ length: 3 }, () => masked(First.binary, ping('text')))));
    await until('all three messages', () => parsed() - before === 3);
  });

  it('goes on writing answers while the input of an ended client waits', async () => {
    const { pair, scheduler, context } = await agent();
    const [session] = context.sessions.all();
    scheduler.isSpent = () => true;
    pair.client.end(Buffer.concat([masked(First.binary, ping('one')), masked(First.binary, ping('two'))]));
    await until('the end of input', () => (pair.adopted as AdoptedSocket).hasEnded);
    const { isClosing } = session.sink!;
    scheduler.isSpent = () => false;
    assert.equal(isClosing, false);
    await until('the loss of the connection', () => session.sink === null);
  });

  it('answers a close frame only after the messages that wait before it', async () => {
    const { pair, scheduler } = await agent();
    const deferred: (() => void)[] = [];
    scheduler.isSpent = () => true;
    scheduler.defer = (work) => deferred.push(work);
    const written = pair.adopted.bytesWritten;
    await send(
      pair,
      Buffer.concat([masked(First.binary, ping('last')), masked(First.close, NORMAL_CLOSURE)]),
    );
    assert.equal(pair.adopted.bytesWritten, written);
    scheduler.isSpent = () => false;
    deferred[0]();
    await answer(pair, String.fromCharCode(First.close, 2, ...NORMAL_CLOSURE));
  });

  it('leaves the rest of a read unparsed behind a message that waits', async () => {
    const { pair, scheduler, context } = await agent();
    const parsed = (): number => context.exchange.counters[C.batchesIn];
    const before = parsed();
    const texts = Array.from({ length: 100 }, (_, i) => `<${i}>`);
    scheduler.isSpent = () => true;
    await sendAndOverwrite(pair, Buffer.concat(texts.map((text) => masked(First.binary, ping(text)))));
    assert.equal(parsed() - before, 1);
    let calls = 0;
    scheduler.isSpent = () => ++calls % 7 === 0;
    await answer(pair, texts.at(-1)!);
    assert.deepEqual(pair.answers.match(/<\d+>/g), texts);
  });

  const endings: Record<string, (client: Socket) => void> = {
    'an end of input': (client) => client.end(),
    'a reset': (client) => client.resetAndDestroy(),
    'a close frame': (client) => client.write(masked(First.close, NORMAL_CLOSURE)),
  };
  for (const [name, end] of Object.entries(endings))
    it(`takes several turns to close, if many sockets get ${name} at once`, async () => {
      const all: Pair[] = [];
      while (all.length < 50) all.push((await agent()).pair);
      const closing = (): number =>
        all.filter(({ adopted }) => adopted.writableEnded || adopted.closed).length;
      for (const { client } of all) end(client);
      for (let before = 0; before < all.length;) {
        await cycle();
        assert.ok(closing() - before <= 32, `${closing() - before} sockets closed in one turn`);
        before = closing();
      }
    });

  it('answers the close frame of a client that ends its side while its messages wait', async () => {
    const { pair, scheduler } = await agent();
    scheduler.isSpent = () => true;
    pair.client.end(Buffer.concat([masked(First.binary, ping('last')), masked(First.close, NORMAL_CLOSURE)]));
    await until('the end of input', () => (pair.adopted as AdoptedSocket).hasEnded);
    scheduler.isSpent = () => false;
    await answer(pair, String.fromCharCode(First.close, 2, ...NORMAL_CLOSURE));
  });

  it('gets no more messages once it has ended, so that they wait for a resume', async () => {
    const { pair, context } = await agent();
    const session = [...context.sessions.all()][0];
    const publisher = await FakeClient.join(context, 'publisher');
    const fields = { topic: '_agent.a', from: 'publisher', sender: publisher.welcome!.sender, lane: 2 };
    const frame = new FrameWriter(1000).publish({ ...fields, encoding: Encoding.bytes, payload: MASK });
    pair.adopted.once('end', () => publisher.receive(frame));
    pair.client.end();
    await until('the loss of the connection', () => session.sink === null);
    assert.deepEqual([session.window.delivered, session.lanes.frames], [0, 1]);
  });

  it('keeps a pong that waits in the socket', async () => {
    const { pair } = await agent();
    pair.adopted.cork();
    await sendAndOverwrite(pair, masked(First.ping, Buffer.from('still there?')));
    pair.adopted.uncork();
    await answer(pair, 'still there?');
  });

  it('keeps the bytes that a paused socket reads', async () => {
    const { pair } = await agent();
    pair.adopted.pause();
    await sendAndOverwrite(pair, masked(First.binary, ping('paused')));
    pair.adopted.resume();
    await answer(pair, 'paused');
  });

  it('leaves later bytes in the kernel after stopReading', async () => {
    const { client, adopted } = await open();
    stopReading(adopted);
    adopted.read(0);
    await new Promise((resolve) => client.write('for the next shard', resolve));
    for (let i = 0; i < 2; i++) await send(other, Buffer.of(1));
    assert.equal(adopted.bytesRead, 0);
  });
});
