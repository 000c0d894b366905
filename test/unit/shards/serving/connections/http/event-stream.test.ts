import assert from 'node:assert/strict';
import type { Socket } from 'node:net';
import { mock } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { C } from '../../../../../../shards/base/telemetry/counters.js';
import type { EventStream } from '../../../../../../shards/serving/connections/http/event-stream.js';
import type { EventWriter } from '../../../../../../shards/serving/connections/http/event-writer.js';
import { until } from '../../../../../support/until.js';
import { readAll, TestApi } from './test-api.js';

const POLL = 5;

/** Collects the text of an event stream. */
class Reader {
  text = '';
  readonly response: Response;
  readonly #abort: AbortController;

  private constructor(response: Response, abort: AbortController) {
    this.response = response;
    this.#abort = abort;
  }

  static async open(url: string): Promise<Reader> {
    const abort = new AbortController();
    const reader = new Reader(await fetch(url, { signal: abort.signal }), abort);
    reader.#read().catch(() => {});
    return reader;
  }

  async #read(): Promise<void> {
    const decoder = new TextDecoder();
    for await (const chunk of this.response.body ?? []) this.text += decoder.decode(chunk, { stream: true });
  }

  leave(): void {
    this.#abort.abort();
  }
}

describe('event stream', () => {
  let server: TestApi;

  afterEach(() => server.close());

  /** Waits until the shard has a stream, and returns the newest. */
  async function newest(): Promise<EventStream> {
    const { active } = server.api.streams;
    await until('the stream', () => active.size > 0);
    return [...active].at(-1)!;
  }

  async function opened(query = 'pattern=a'): Promise<[Reader, EventStream]> {
    return [await Reader.open(server.url(`/v1/subscribe?${query}`)), await newest()];
  }

  /** Keeps subscriptions incomplete until the returned function is called. */
  function delaySubscriptions(): () => void {
    let complete = (): void => {};
    const settled = new Promise<void>((resolve) => {
      complete = resolve;
    });
    server.context.interest.settled = () => settled;
    return complete;
  }

  const post = (topic: string, body: string) =>
    fetch(server.url(`/v1/publish/${topic}`), { method: 'POST', body });

  it("lets one shard use the other shards' spare streams", async () => {
    server = await TestApi.open({ maxStreams: 1, shards: 4 });
    server.otherShard[C.streams] = 1;
    for (let i = 0; i < 3; i++) assert.equal((await opened())[0].response.status, 200);
    assert.equal((await fetch(server.url('/v1/subscribe?pattern=a'))).status, 429);
  });

  describe('with the usual heartbeat', () => {
    beforeEach(async () => {
      server = await TestApi.open({ maxStreams: 2 });
    });

    it('subscribes to each pattern once', async () => {
      const [reader, { session }] = await opened('pattern=agent.*.task&pattern=**&pattern=**');
      assert.equal(reader.response.status, 200);
      assert.equal(reader.response.headers.get('content-type'), 'text/event-stream; charset=utf-8');
      assert.deepEqual([...session.patterns], ['agent.*.task', '**']);
      assert.deepEqual(server.answered, [1, 0, 0]);
    });

    it('writes events with and without ids, and bare ids', async () => {
      const [reader, { writer }] = await opened();
      assert.ok(writer.write('{"op":"message","data":1}', 'message', '1'));
      assert.ok(writer.write('{"op":"gap","missed":2}', 'gap', null));
      assert.ok(writer.write('{"data":"b"}', 'message', 'x.y'));
      assert.ok(writer.write('', 'position', 'x.z'));
      const wanted =
        'retry: 1000\n\n' +
        'event: message\nid: 1\ndata: {"op":"message","data":1}\n\n' +
        'event: gap\ndata: {"op":"gap","missed":2}\n\n' +
        'event: message\nid: x.y\ndata: {"data":"b"}\n\n' +
        'id: x.z\n\n';
      await until('the events', () => reader.text.length >= wanted.length);
      assert.equal(reader.text, wanted);
    });

    it('begins where the parameters say, or after the Last-Event-ID', async () => {
      const begin = mock.method(server.context.replays, 'begin', async () => {}).mock;
      const requests = () => begin.calls.map((call) => call.arguments.at(1));
      const request = { patterns: ['a'], stream: 1, last: null, age: null, cursor: null };
      const [, live] = await opened();
      live.writer.end();
      const [first] = await opened('pattern=a&replay=0');
      const [second] = await opened('pattern=a&since=5');
      assert.deepEqual(requests(), [
        { ...request, last: 0 },
        { ...request, age: 5 },
      ]);
      for (const reader of [first, second]) reader.leave();
      await until('the end of the stream', () => server.api.streams.active.size === 0);

      const url = server.url('/v1/subscribe?pattern=a&since=5');
      const headers = { 'last-event-id': '0101010101010101.0' };
      assert.equal((await fetch(url, { method: 'HEAD', headers })).status, 200);
      assert.equal((await fetch(url, { headers })).status, 200);
      assert.deepEqual(requests().slice(2), [{ ...request, cursor: new Uint8Array(8).fill(1) }]);
      assert.equal((await fetch(url, { headers: { 'last-event-id': 'x.y' } })).status, 400);
    });

    it('answers once it is subscribed, then sends the messages that came meanwhile', async () => {
      const complete = delaySubscriptions();
      const opening = opened();
      const stream = await newest();
      await post('a', 'early');
      await until('a backlog', () => stream.unsent > 0);
      assert.deepEqual(server.answered, [1, 0, 0], 'only the publish is answered');
      complete();
      const [reader] = await opening;
      await until('the events', () => /id: 1\ndata: .*"early"/.test(reader.text));
      assert.ok(reader.text.startsWith('retry:'));
    });

    it('ends its session once when the reader leaves, and refuses further events', async () => {
      const end = mock.method(server.context.sessions, 'end').mock;
      const [reader, { writer, session }] = await opened();
      reader.leave();
      await until('the end of the session', () => session.ended);
      assert.ok(writer.closed);
      assert.equal(writer.write('{}', 'message', '1'), false);
      writer.end();
      assert.equal(end.callCount(), 1);
    });

    it('ends its session when the reader leaves before it is subscribed', async () => {
      const complete = delaySubscriptions();
      const socket = server.connect();
      socket.write('GET /v1/subscribe?pattern=a HTTP/1.1\r\nHost: localhost\r\n\r\n');
      const { session } = await newest();
      socket.destroy();
      await until('the end of the session', () => session.ended);
      complete();
      await sleep(POLL);
      assert.deepEqual(
        [server.api.streams.active.size, server.answered, server.failures],
        [0, [0, 0, 0], []],
      );
    });

    it('ends with a goaway when the shard ends its session', async () => {
      const socket = server.connect();
      socket.write('GET /v1/subscribe?pattern=a HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n');
      const { writer, session } = await newest();
      server.context.sessions.end(session, 'SHUTTING_DOWN', 'Goodbye.');
      assert.ok(writer.closed);
      assert.match(
        await readAll(socket),
        /event: goaway\ndata: \{"op":"goaway","code":"SHUTTING_DOWN".*\}\n\n/,
      );
      assert.equal(server.api.streams.active.size, 0);
    });

    it('refuses bad patterns, too many of them, and invalid parameters', async () => {
      const many = Array.from({ length: 65 }, (_, i) => `pattern=p${i}`).join('&');
      for (const [query, status, code] of [
        ['', 400, 'BAD_PATTERN'],
        ['pattern=', 400, 'BAD_PATTERN'],
        ['pattern=a&pattern=b*', 400, 'BAD_PATTERN'],
        ['pattern=a&group=g', 400, 'BAD_OPTION'],
        ['pattern=a&replay=5&since=5', 400, 'BAD_OPTION'],
        ['pattern=a&replay=5&replay=5', 400, 'BAD_OPTION'],
        ['pattern=a&replay=-1', 400, 'BAD_OPTION'],
        ['pattern=a&replay=', 400, 'BAD_OPTION'],
        ['pattern=a&replay=2147483648', 400, 'BAD_OPTION'],
        ['pattern=a&since=1h', 400, 'BAD_OPTION'],
        [many, 429, 'LIMIT_REACHED'],
      ]) {
        const response = await fetch(server.url(`/v1/subscribe?${query}`));
        assert.equal(response.status, status);
        assert.equal((await response.json()).code, code);
      }
      assert.equal(server.api.streams.active.size, 0);
    });

    it('refuses a reserved pattern', async () => {
      const response = await fetch(server.url('/v1/subscribe?pattern=_x'));
      assert.equal(response.status, 403);
      assert.equal((await response.json()).code, 'FORBIDDEN_TOPIC');
      assert.deepEqual(server.answered, [0, 1, 0]);
      assert.deepEqual(server.failures, []);
    });

    it('is refused beyond the limit, until another one ends', async () => {
      const [first, { session }] = await opened();
      await opened();
      const response = await fetch(server.url('/v1/subscribe?pattern=a'));
      assert.equal(response.status, 429);
      assert.equal((await response.json()).code, 'LIMIT_REACHED');
      const browser = await fetch(server.url('/v1/subscribe?pattern=a'), {
        headers: { accept: 'text/event-stream' },
      });
      assert.deepEqual([browser.status, await browser.text()], [200, 'retry: 1000\n\n']);
      first.leave();
      await until('the end of the session', () => session.ended);
      const [third] = await opened();
      assert.equal(third.response.status, 200);
    });
  });

  describe('of a reader that does not read', () => {
    const EVENT = JSON.stringify('x'.repeat(1000));
    /** More than the kernel takes for the two ends of a loopback connection. */
    const PATIENCE = 64 * 1024;
    let socket: Socket;

    async function stalled(heartbeat: number): Promise<EventWriter> {
      server = await TestApi.open({ heartbeat });
      socket = server.connect();
      socket.on('error', () => {});
      socket.write('GET /v1/subscribe?pattern=a HTTP/1.1\r\nHost: localhost\r\n\r\n');
      const { writer } = await newest();
      socket.pause();
      for (let i = 0; i < PATIENCE; i++) {
        if (writer.write(EVENT, 'message', null)) continue;
        // The kernel may still take the unsent bytes.
        let room = false;
        writer.onDrain = () => {
          room = true;
        };
        const deadline = performance.now() + 100;
        while (!room && performance.now() < deadline) await sleep(POLL);
        if (!room) return writer;
      }
      throw new Error('the stream never filled up');
    }

    afterEach(() => socket.destroy());

    it('refuses events until the reader catches up', async () => {
      const writer = await stalled(60_000);
      assert.equal(writer.closed, false);
      let drains = 0;
      writer.onDrain = () => {
        drains++;
      };
      socket.resume();
      await until('the drain', () => drains === 1);
      assert.ok(writer.write(EVENT, 'message', null));
    });

    it('is closed after some heartbeats', async () => {
      const writer = await stalled(60);
      await until('the end of the stream', () => server.api.streams.active.size === 0);
      assert.ok(writer.closed);
    });

    it('is closed after some heartbeats, also when the shard has ended it', async () => {
      const writer = await stalled(150);
      writer.end();
      assert.equal(server.connections, 1);
      await until('the close', () => server.connections === 0);
      assert.equal(server.api.streams.active.size, 0);
    });
  });

  it('sends heartbeats', async () => {
    server = await TestApi.open({ heartbeat: 10 });
    const [reader, stream] = await opened();
    await until('the events', () => reader.text.includes(':\n\n:\n\n'));
    // A resumable stream sends its position instead.
    stream.position = () => 'x.y';
    await until('the events', () => reader.text.includes('id: x.y\n\nid: x.y\n\n'));
  });
});
