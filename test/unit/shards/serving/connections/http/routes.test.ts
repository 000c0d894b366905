import assert from 'node:assert/strict';
import { mock } from 'node:test';
import { FlowbusError } from '../../../../../../lib/errors.js';
import { rightsOfCluster } from '../../../../../../lib/security/cluster-rights.js';
import { DELIVERY_MARGIN } from '../../../../../../lib/wire/delivery.js';
import { Encoding, HEADER_SIZE } from '../../../../../../lib/wire/frame.js';
import { C } from '../../../../../../shards/base/telemetry/counters.js';
import { Gate } from '../../../../../../shards/serving/connections/http/gate.js';
import { HELLO } from '../../../wires.js';
import { readAll, TestApi } from './test-api.js';

const LIVE = { lane: 2, ttl: null, key: null, delay: null, retry: null, retain: false };

/** A stand-in for an async method. It adds its name and arguments to `calls`. */
function noting<A extends unknown[], R>(calls: unknown[][], name: string, result: (...args: A) => R) {
  return async (...args: A): Promise<R> => {
    // The last argument is the admin's scope, which a broker without tokens does not have.
    calls.push([name, ...args.filter((arg) => arg !== undefined)]);
    return result(...args);
  };
}

describe('HTTP API', () => {
  let server: TestApi;

  beforeEach(async () => {
    server = await TestApi.open({ maxBodies: 2 });
    server.context.maxPayload = 1024;
  });

  afterEach(() => server.close());

  const get = (path: string, init?: RequestInit): Promise<Response> => fetch(server.url(path), init);
  const post = (path: string, body: BodyInit, headers: HeadersInit = {}): Promise<Response> =>
    fetch(server.url(path), { method: 'POST', body, headers });

  async function errorOf(response: Response): Promise<[number, string]> {
    assert.equal(response.headers.get('content-type'), 'application/json');
    const { code, message, details, ...others } = await response.json();
    assert.deepEqual(others, {});
    assert.equal(details?.unknownParameter, /"(\w+)" is unknown/.exec(message)?.[1]);
    assert.ok(message.length > 10);
    return [response.status, code];
  }

  describe('publish', () => {
    /** The shard has no journal, so this stands in for its mailboxes. */
    const mockStore = () => mock.method(server.publisher, 'store', async () => ({ stored: 2 })).mock;

    it('accepts JSON, text and bytes', async () => {
      const types: [string, string, Encoding][] = [
        ['application/json', '{"a": [1]}', Encoding.json],
        ['application/cloudevents+json; charset=utf-8', 'null', Encoding.json],
        ['text/plain; charset=utf-8', 'hello', Encoding.text],
        ['application/x-www-form-urlencoded', 'a=1&b', Encoding.text],
        ['application/x-www-form-urlencoded', '{"page":5}', Encoding.json],
        ['application/x-www-form-urlencoded', '[draft', Encoding.text],
        ['application/x-www-form-urlencoded; charset=utf-8', '\xc3\x28', Encoding.bytes],
        ['application/octet-stream', '\x00\x01', Encoding.bytes],
      ];
      for (const [type, body, encoding] of types) {
        const response = await post('/v1/publish/agent.x', Buffer.from(body, 'latin1'), {
          'content-type': type,
        });
        assert.equal(response.status, 202);
        assert.deepEqual(await response.json(), { accepted: true });
        assert.deepEqual(server.published.at(-1), {
          topic: 'agent.x',
          payload: body,
          encoding,
          options: LIVE,
        });
      }
    });

    it('treats an untyped or missing body as bytes', async () => {
      assert.equal((await post('/v1/publish/a', new Uint8Array([255]))).status, 202);
      assert.equal(server.published[0].encoding, Encoding.bytes);
      assert.equal((await get('/v1/publish/a', { method: 'POST' })).status, 202);
      assert.equal(server.published[1].payload, '');
    });

    it('reads priority, time to live and key from headers', async () => {
      const headers = {
        'flowbus-priority': 'high',
        'flowbus-ttl': '500',
        'flowbus-key': Buffer.from('Schlüssel').toString('latin1'),
      };
      assert.equal((await post('/v1/publish/a', 'x', headers)).status, 202);
      assert.deepEqual(server.published[0].options, { ...LIVE, lane: 1, ttl: 500, key: 'Schlüssel' });
    });

    it('reads the same options from parameters', async () => {
      const path = '/v1/publish/a?priority=low&ttl=86400000&key=Schl%C3%BCssel+1';
      assert.equal((await post(path, 'x')).status, 202);
      assert.deepEqual(server.published[0].options, {
        ...LIVE,
        lane: 3,
        ttl: 86_400_000,
        key: 'Schlüssel 1',
      });
      assert.equal((await post('/v1/publish/a?ttl=5', 'x', { 'flowbus-key': 'k' })).status, 202);
      assert.deepEqual(server.published[1].options, { ...LIVE, ttl: 5, key: 'k' });
    });

    it('passes on delay, retry and retain of an assured message', async () => {
      const store = mockStore();
      const path = '/v1/publish/a?assured=true&delay=5&maxAttempts=3&retryBase=500&retryCap=5000&retain=true';
      assert.equal((await post(path, 'x')).status, 200);
      const retry = { maxAttempts: 3, base: 500, cap: 5000 };
      assert.deepEqual(store.calls[0].arguments.at(3), { ...LIVE, delay: 5, retry, retain: true });
      const headers = {
        'flowbus-assured': 'true',
        'flowbus-maxAttempts': '65535',
        'flowbus-retain': 'false',
      };
      assert.equal((await post('/v1/publish/a', 'x', headers)).status, 200);
      const once = { maxAttempts: 65_535, base: undefined, cap: undefined };
      assert.deepEqual(store.calls[1].arguments.at(3), { ...LIVE, retry: once });
    });

    it('decodes the topic', async () => {
      assert.equal((await post('/v1/publish/agent.%C3%BC%2F.x', 'x')).status, 202);
      assert.equal(server.published[0].topic, 'agent.ü/.x');
    });

    it('refuses a bad request without publishing', async () => {
      const json = { 'content-type': 'application/json' };
      const cases: [string, BodyInit, HeadersInit, number, string][] = [
        ['', 'x', {}, 400, 'BAD_TOPIC'],
        ['a..b', 'x', {}, 400, 'BAD_TOPIC'],
        ['a.*', 'x', {}, 400, 'BAD_TOPIC'],
        ['a.%FF', 'x', {}, 400, 'BAD_TOPIC'],
        ['a%20b', 'x', {}, 400, 'BAD_TOPIC'],
        ['a', '{"a":', json, 400, 'BAD_JSON'],
        ['a', '', json, 400, 'BAD_JSON'],
        ['a', new Uint8Array([0x22, 0xff, 0x22]), json, 400, 'BAD_UTF8'],
        ['a', new Uint8Array([0xff]), { 'content-type': 'text/plain' }, 400, 'BAD_UTF8'],
        ['a', 'x', { 'flowbus-priority': 'urgent' }, 400, 'BAD_OPTION'],
        ['a', 'x', { 'flowbus-ttl': '0' }, 400, 'BAD_OPTION'],
        ['a', 'x', { 'flowbus-ttl': '86400001' }, 400, 'BAD_OPTION'],
        ['a', 'x', { 'flowbus-ttl': '1.5' }, 400, 'BAD_OPTION'],
        ['a', 'x', { 'flowbus-key': 'k'.repeat(256) }, 400, 'BAD_OPTION'],
        ['a?priorty=high', 'x', {}, 400, 'BAD_OPTION'],
        ['a?priority=urgent', 'x', {}, 400, 'BAD_OPTION'],
        ['a?delay=5', 'x', {}, 400, 'BAD_OPTION'],
        ['a?assured=true&delay=604800001', 'x', {}, 400, 'BAD_OPTION'],
        ['a?assured=true&delay=5&ttl=5', 'x', {}, 400, 'BAD_OPTION'],
        ['a?retryBase=5', 'x', {}, 400, 'BAD_OPTION'],
        ['a?assured=true&retryBase=3600001', 'x', {}, 400, 'BAD_OPTION'],
        ['a?assured=true&maxAttempts=0', 'x', {}, 400, 'BAD_OPTION'],
        ['a?assured=true&retryCap=1s', 'x', {}, 400, 'BAD_OPTION'],
        ['a?retain=yes', 'x', {}, 400, 'BAD_OPTION'],
        ['a?ttl=0', 'x', {}, 400, 'BAD_OPTION'],
        ['a?ttl=1s', 'x', {}, 400, 'BAD_OPTION'],
        ['a?key=', 'x', {}, 400, 'BAD_OPTION'],
        ['a?key=a&key=b', 'x', {}, 400, 'BAD_OPTION'],
        ['a?assured=true&id=%FF', 'x', {}, 400, 'BAD_OPTION'],
        ['a?ttl=5', 'x', { 'flowbus-ttl': '5' }, 400, 'BAD_OPTION'],
        ['a?access_token=x', 'x', {}, 400, 'BAD_OPTION'],
        ['a?retain=true', 'x'.repeat(984), {}, 413, 'PAYLOAD_TOO_LARGE'],
      ];
      for (const [topic, body, headers, status, code] of cases) {
        assert.deepEqual(
          await errorOf(await post(`/v1/publish/${topic}`, body, headers)),
          [status, code],
          topic,
        );
      }
      assert.equal(server.published.length, 0);
    });

    it('accepts a last value that fills the frame, and names the limit for a larger one', async () => {
      mockStore();
      mock.method(server.publisher, 'publish', () => 'ok');
      for (const [query, extensions] of [
        ['?retain=true', 0],
        ['?retain=true&ttl=5&key=k', 7 + 4],
        ['?retain=true&assured=true&id=7&maxAttempts=1&delay=5', 4 + 8 + 13 + 7 + DELIVERY_MARGIN],
      ] as const) {
        const room = 1024 - HEADER_SIZE - 1 - extensions;
        assert.ok((await post(`/v1/publish/a${query}`, 'x'.repeat(room))).ok);
        const { message } = await (await post(`/v1/publish/a${query}`, 'x'.repeat(room + 1))).json();
        assert.match(message, new RegExp(` ${room} bytes at most`));
      }
    });

    it('answers OVERLOADED with Retry-After while publishers are held', async () => {
      mock.method(server.publisher, 'publish', () => 'OVERLOADED', { times: 1 });
      const response = await post('/v1/publish/a', 'x');
      assert.deepEqual(await errorOf(response), [503, 'OVERLOADED']);
      assert.equal(response.headers.get('retry-after'), '1');
      assert.deepEqual(await errorOf(await post('/v1/publish/_a', 'x')), [403, 'FORBIDDEN_TOPIC']);
    });

    it('refuses an oversized body before it has arrived', async () => {
      const socket = server.connect();
      socket.write('POST /v1/publish/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 20000000\r\n\r\n');
      socket.write(Buffer.alloc(300_000));
      socket.end();
      const text = await readAll(socket);
      assert.match(text, /^HTTP\/1\.1 413 /);
      assert.match(text, /\r\nConnection: close\r\n/);
      assert.match(text, /"PAYLOAD_TOO_LARGE"/);
    });

    it('refuses a chunked body as soon as it is too long', async () => {
      server.context.maxMessage = 2000;
      const socket = server.connect();
      socket.write('POST /v1/publish/a HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n');
      socket.write(`800\r\n${'x'.repeat(0x800)}\r\n`);
      assert.match(await readAll(socket), /^HTTP\/1\.1 413 .*"PAYLOAD_TOO_LARGE"/s);
    });

    it('joins a body that arrives in pieces', async () => {
      const socket = server.connect();
      socket.setNoDelay(true);
      socket.write(
        'POST /v1/publish/a HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: 6\r\n\r\n',
      );
      for (const piece of ['ab', 'cd', 'ef']) {
        await new Promise((resolve) => socket.write(piece, resolve));
      }
      assert.match(await readAll(socket), /^HTTP\/1\.1 202 /);
      assert.equal(server.published[0].payload, 'abcdef');
    });

    it('joins a body of thousands of chunks', async () => {
      server.context.maxPayload = 5100;
      const socket = server.connect();
      socket.write('POST /v1/publish/a HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n');
      socket.write(`Transfer-Encoding: chunked\r\n\r\n${'1\r\na\r\n1\r\nb\r\n'.repeat(2500)}0\r\n\r\n`);
      assert.match(await readAll(socket), /^HTTP\/1\.1 202 /);
      assert.equal(server.published[0].payload, 'ab'.repeat(2500));
    });

    it('gives up on a slow body after its timeout', async () => {
      // Only this test has a short limit. On a busy machine it would cut off the slow bodies of other tests.
      await server.close();
      server = await TestApi.open({ bodyTime: 100 });
      const socket = server.connect();
      socket.write('POST /v1/publish/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\nx');
      const text = await readAll(socket);
      assert.match(text, /^HTTP\/1\.1 408 .*"TIMEOUT"/s);
      assert.equal(server.published.length, 0);
    });

    it('limits concurrent bodies, and frees the slot of a client that leaves', async () => {
      const head = 'POST /v1/publish/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\nx';
      const slow = [server.connect(), server.connect()];
      for (const socket of slow) socket.on('error', () => {}).write(head);
      let response = await post('/v1/publish/a', 'x');
      while (response.status !== 503) response = await post('/v1/publish/a', 'x');
      assert.deepEqual(await errorOf(response), [503, 'OVERLOADED']);
      for (const socket of slow) socket.destroy();
      while (response.status !== 202) response = await post('/v1/publish/a', 'x');
    });
  });

  describe('agents', () => {
    const idsOf = async (query: string) => {
      const { records, cursor } = await (await get(`/v1/agents?${query}`)).json();
      return [records.map(({ agentId }: { agentId: string }) => agentId), cursor];
    };

    beforeEach(() => {
      const { sessions } = server.context;
      const planner = { ...HELLO, agentType: 'planner', capabilities: ['plan it'], metadata: '{"room":7}' };
      sessions.open({ ...planner, agentId: 'planner-1' });
      sessions.open({ ...planner, agentId: 'planner-2', capabilities: [] });
      sessions.open({ ...HELLO, agentId: 'worker' });
    });

    it('returns a page, and the cursor of the next one', async () => {
      const response = await get('/v1/agents');
      assert.equal(response.status, 200);
      const { records, ...rest } = await response.json();
      assert.deepEqual([records.length, records[0].metadata, rest], [3, { room: 7 }, { cursor: null }]);
      assert.deepEqual(await idsOf('limit=1'), [['planner-1'], 'planner-1']);
      assert.deepEqual(await idsOf('cursor=planner-1&limit=500'), [['planner-2', 'worker'], null]);
    });

    it('applies the filters, and ignores an empty one', async () => {
      assert.deepEqual(await idsOf('type=planner&id='), [['planner-1', 'planner-2'], null]);
      assert.deepEqual(await idsOf('capability=plan%20it'), [['planner-1'], null]);
      assert.deepEqual(await idsOf('id=worker&online=true'), [['worker'], null]);
      assert.deepEqual(await idsOf('online=false'), [[], null]);
    });

    it('adds the slow agents on request', async () => {
      const page = await (await get('/v1/agents?slow=false')).json();
      assert.deepEqual(Object.keys(page), ['records', 'cursor']);
      const slow = { slow: [{ agentId: 'logger', state: 'slow' }], missing: ['n2'] };
      mock.method(server.context.queries, 'all', async () => ({ op: 'slow', page: slow }));
      assert.deepEqual(await (await get('/v1/agents?slow=true')).json(), { ...page, ...slow });
    });

    it('refuses unknown and invalid parameters', async () => {
      for (const query of [
        'capabilty=x',
        'type=a&type=b',
        'online=yes',
        'slow=1',
        'limit=0',
        'limit=501',
        'limit=x',
      ]) {
        assert.deepEqual(await errorOf(await get(`/v1/agents?${query}`)), [400, 'BAD_OPTION'], query);
      }
    });
  });

  describe('the cluster', () => {
    it('lists its nodes to a client with a token', async () => {
      assert.deepEqual(await errorOf(await get('/v1/cluster')), [501, 'MESH_OFF']);
      const node = { node: 'a', state: 'alive', since: 1, incarnation: 2, addresses: ['b:1'] } as const;
      const { nodes } = server.joinCluster();
      nodes.push({ ...node, roundTrip: null, agents: 3, bytesIn: 4, bytesOut: 5 });
      const response = await get('/v1/cluster');
      assert.deepEqual(
        [response.status, await response.json()],
        [200, { nodes, rights: rightsOfCluster(nodes) }],
      );
      assert.deepEqual(await errorOf(await get('/v1/cluster?node=a')), [400, 'BAD_OPTION']);
      assert.equal((await get('/v1/cluster', { method: 'POST' })).status, 405);
      server.requireToken('secret');
      assert.deepEqual(await errorOf(await get('/v1/cluster')), [401, 'UNAUTHORIZED']);
    });
  });

  it('lets a client with a token retire the node', async () => {
    const post = { method: 'POST' };
    assert.deepEqual(await errorOf(await get('/v1/cluster/retire', post)), [501, 'MESH_OFF']);
    server.joinCluster();
    const answers = [];
    for (const method of ['GET', 'POST', 'GET', 'DELETE', 'GET'])
      answers.push(await (await get('/v1/cluster/retire', { method })).json());
    const expected = [false, true, true, false, false].map((retiring) => ({
      node: 'bus-1',
      left: 3,
      retiring,
      paused: false,
    }));
    assert.deepEqual(answers, expected);
    assert.equal((await get('/v1/cluster/retire', { method: 'PUT' })).status, 405);
    server.requireToken('secret');
    assert.deepEqual(await errorOf(await get('/v1/cluster/retire', post)), [401, 'UNAUTHORIZED']);
  });

  describe('dead letters', () => {
    const nothing = { mailbox: null, kind: null, pattern: null, since: null };
    let calls: unknown[][];

    beforeEach(() => {
      const admin = server.context.deadLetterAdmin;
      const count = (done: number) => ({ done, refused: [], cursor: null, missing: [] });
      calls = [];
      admin.list = noting(calls, 'list', () => ({ letters: [], cursor: null, missing: [] }));
      admin.replay = noting(calls, 'replay', () => count(1));
      admin.purge = noting(calls, 'purge', () => count(2));
      admin.show = noting(calls, 'show', () => {
        throw new FlowbusError('NOT_FOUND');
      });
    });

    const ask = async (method: string, path: string): Promise<[number, unknown]> => {
      const response = await get(path, { method });
      return [response.status, await response.json()];
    };

    it('are listed as the parameters say', async () => {
      const path =
        '/v1/dead-letters?mailbox=agent:a&kind=poison-message&topic=a.**&since=7&limit=3&cursor=9-1';
      const answer = { letters: [], cursor: null, missing: [] };
      assert.deepEqual(await ask('GET', path), [200, answer]);
      await ask('GET', '/v1/dead-letters?mailbox=');
      const filter = { mailbox: 'agent:a', kind: 'poison-message', pattern: 'a.**', since: 7 };
      assert.deepEqual(calls, [
        ['list', filter, '9-1', 3],
        ['list', nothing, null, 100],
      ]);
    });

    it('are shown, replayed and purged, by id or by filter', async () => {
      assert.deepEqual(await errorOf(await get('/v1/dead-letters/0-7')), [404, 'NOT_FOUND']);
      const done = (n: number) => [200, { done: n, refused: [], cursor: null, missing: [] }];
      assert.deepEqual(await ask('POST', '/v1/dead-letters/replay?id=0-7'), done(1));
      assert.deepEqual(await ask('POST', '/v1/dead-letters/replay?topic=a.b&cursor=0-9'), done(1));
      assert.deepEqual(await ask('DELETE', '/v1/dead-letters/0-8%40a%2Fb'), done(2));
      assert.deepEqual(await ask('DELETE', '/v1/dead-letters?all=true'), done(2));
      assert.deepEqual(calls, [
        ['show', '0-7'],
        ['replay', { id: '0-7' }],
        ['replay', { filter: { ...nothing, pattern: 'a.b' }, cursor: '0-9' }],
        ['purge', { id: '0-8@a/b' }],
        ['purge', { filter: nothing, cursor: null }],
      ]);
    });

    for (const [method, path, code] of [
      ['DELETE', '', 'BAD_OPTION'],
      ['DELETE', '?mailbox=', 'BAD_OPTION'],
      ['DELETE', '?id=1&all=true', 'BAD_OPTION'],
      ['DELETE', '?all=yes', 'BAD_OPTION'],
      ['DELETE', '?id=0-1&cursor=0-1', 'BAD_OPTION'],
      ['POST', '/replay', 'BAD_OPTION'],
      ['POST', '/replay?everything=true', 'BAD_OPTION'],
      ['GET', '?kind=sudden', 'BAD_OPTION'],
      ['GET', '?since=yesterday', 'BAD_OPTION'],
      ['GET', '?topic=a..b', 'BAD_PATTERN'],
      ['GET', '?limit=501', 'BAD_OPTION'],
      ['GET', '/0-1?limit=1', 'BAD_OPTION'],
      ['GET', '/0-1%40%ff', 'BAD_OPTION'],
    ]) {
      it(`refuse ${method} ${path}: ${code}`, async () => {
        const response = await get(`/v1/dead-letters${path}`, { method });
        assert.deepEqual(await errorOf(response), [400, code]);
        assert.deepEqual(calls, []);
      });
    }

    it('require the token and the right method', async () => {
      for (const [method, path] of [
        ['GET', '/replay'],
        ['POST', ''],
        ['POST', '/0-1'],
      ])
        assert.equal((await get(`/v1/dead-letters${path}`, { method })).status, 405);
      server.requireToken('secret');
      for (const [method, path] of [
        ['GET', ''],
        ['GET', '/0-1'],
        ['POST', '/replay?all=true'],
        ['DELETE', '?all=true'],
      ])
        assert.deepEqual(await errorOf(await get(`/v1/dead-letters${path}`, { method })), [
          401,
          'UNAUTHORIZED',
        ]);
      assert.deepEqual(calls, []);
    });
  });

  describe('mailboxes', () => {
    let calls: unknown[][];

    beforeEach(() => {
      const admin = server.context.mailboxAdmin;
      calls = [];
      admin.list = noting(calls, 'list', () => ({ mailboxes: [], cursor: null, missing: [] }));
      admin.remove = noting(calls, 'remove', (name: string, force: boolean) => {
        if (!force) throw new FlowbusError('MAILBOX_IN_USE');
        return { name, purged: 3 };
      });
    });

    it('are listed and removed as the parameters say', async () => {
      const list = await get('/v1/mailboxes?kind=group&limit=3&cursor=group:a:b.*');
      assert.deepEqual([list.status, await list.json()], [200, { mailboxes: [], cursor: null, missing: [] }]);
      await get('/v1/mailboxes');
      const path = '/v1/mailboxes/group%3Aa%3Ab.*';
      assert.deepEqual(await errorOf(await get(path, { method: 'DELETE' })), [409, 'MAILBOX_IN_USE']);
      const removed = await get(`${path}?force=true`, { method: 'DELETE' });
      assert.deepEqual([removed.status, await removed.json()], [200, { name: 'group:a:b.*', purged: 3 }]);
      assert.deepEqual(calls, [
        ['list', 'group', 'group:a:b.*', 3],
        ['list', null, null, 100],
        ['remove', 'group:a:b.*', false],
        ['remove', 'group:a:b.*', true],
      ]);
    });

    it('require the token, the right method and valid parameters', async () => {
      for (const [method, path, status] of [
        ['GET', '?kind=large', 400],
        ['GET', '?limit=0', 400],
        ['GET', '?force=true', 400],
        ['DELETE', '/a?force=yes', 400],
        ['DELETE', '/a%ff', 400],
        ['DELETE', '', 405],
        ['GET', '/a', 405],
      ] as const)
        assert.equal((await get(`/v1/mailboxes${path}`, { method })).status, status, `${method} ${path}`);
      server.requireToken('secret');
      for (const [method, path] of [
        ['GET', ''],
        ['DELETE', '/a?force=true'],
      ])
        assert.deepEqual(await errorOf(await get(`/v1/mailboxes${path}`, { method })), [401, 'UNAUTHORIZED']);
      assert.deepEqual(calls, []);
    });
  });

  describe('routes', () => {
    it('report whether the shard is alive and ready', async () => {
      assert.deepEqual(await (await get('/healthz')).json(), { status: 'ok' });
      assert.deepEqual(await (await get('/readyz')).json(), { ready: true, reasons: [] });
      server.notReady = ['links are starting'];
      const response = await get('/readyz');
      assert.equal(response.status, 503);
      assert.deepEqual(await response.json(), { ready: false, reasons: server.notReady });
      assert.equal((await get('/healthz')).status, 200);
    });

    it('report the shards that still read their journals', async () => {
      const recovering = [{ shard: 1, messages: 412_000, share: 0.41 }];
      server.otherShard[C.mailboxMessages] = 412_000;
      server.otherShard[C.journalUnread] = 0.59;
      const response = await get('/readyz');
      assert.equal(response.status, 200);
      assert.deepEqual(await response.json(), { ready: true, reasons: [], recovering });
    });

    it('show the metrics', async () => {
      const response = await get('/metrics');
      assert.equal(response.headers.get('content-type'), 'text/plain; version=0.0.4; charset=utf-8');
      assert.match(await response.text(), /^flowbus_agents/m);
    });

    it('answer HEAD without a body', async () => {
      for (const path of ['/v1/agents', '/healthz', '/readyz', '/metrics', '/v1/subscribe?pattern=a']) {
        const response = await get(path, { method: 'HEAD' });
        assert.equal(response.status, 200, path);
        assert.equal(await response.text(), '');
      }
      assert.equal(server.api.streams.active.size, 0);
    });

    it('answer 404 to an unknown path, and 405 with Allow to a wrong method', async () => {
      for (const path of ['/', '/v1', '/v1/publish', '/healthz/', '//', '/v1/agents/x']) {
        assert.deepEqual(await errorOf(await get(path)), [404, 'NOT_FOUND'], path);
      }
      for (const [path, method, allow] of [
        ['/v1/publish/a', 'GET', 'POST'],
        ['/v1/agents', 'POST', 'GET, HEAD'],
        ['/metrics', 'DELETE', 'GET, HEAD'],
      ]) {
        const response = await get(path, { method });
        assert.deepEqual(await errorOf(response), [405, 'METHOD_NOT_ALLOWED']);
        assert.equal(response.headers.get('allow'), allow);
      }
    });

    it('are never cached', async () => {
      for (const path of ['/healthz', '/nowhere', '/metrics']) {
        assert.equal((await get(path)).headers.get('cache-control'), 'no-store');
      }
    });

    it('count each answer once', async () => {
      await get('/healthz');
      await get('/nowhere');
      await post('/v1/publish/a', 'x');
      assert.deepEqual(server.answered, [2, 1, 0]);
    });
  });

  describe('tokens', () => {
    it('are required everywhere except for health and readiness', async () => {
      server.requireToken('secret');
      for (const path of ['/v1/agents', '/metrics', '/v1/subscribe?pattern=a']) {
        const response = await get(path);
        assert.deepEqual(await errorOf(response), [401, 'UNAUTHORIZED'], path);
        assert.equal(response.headers.get('www-authenticate'), 'Bearer');
      }
      assert.deepEqual(await errorOf(await post('/v1/publish/a', 'x')), [401, 'UNAUTHORIZED']);
      assert.equal((await get('/healthz')).status, 200);
      assert.equal((await get('/readyz')).status, 200);
      assert.equal(server.published.length + server.api.streams.active.size, 0);
    });

    it('grant access as a Bearer header', async () => {
      server.requireToken('secret');
      const headers = { authorization: 'Bearer secret' };
      assert.equal((await get('/metrics', { headers })).status, 200);
      assert.equal((await post('/v1/publish/a', 'x', headers)).status, 202);
      assert.equal(server.published.length, 1);
    });

    it('may appear in the URL of an event stream, and nowhere else', async () => {
      server.requireToken('secret');
      const stream = '/v1/subscribe?pattern=a&access_token=';
      assert.equal((await get(`${stream}secret`, { method: 'HEAD' })).status, 200);
      assert.deepEqual(await errorOf(await get(`${stream}wrong`)), [401, 'UNAUTHORIZED']);
      const headers = { authorization: 'Bearer secret' };
      assert.deepEqual(await errorOf(await get(`${stream}secret`, { headers })), [400, 'BAD_OPTION']);
      assert.deepEqual(await errorOf(await get(`${stream}secret&access_token=`)), [400, 'BAD_OPTION']);
      for (const path of ['/v1/agents', '/metrics']) {
        assert.deepEqual(await errorOf(await get(`${path}?access_token=secret`)), [401, 'UNAUTHORIZED']);
      }
    });
  });

  describe('web pages', () => {
    const PAGE = 'https://app.example';
    const PREFLIGHT = { 'access-control-request-method': 'POST' };

    beforeEach(() => {
      server.context.gate = new Gate({ host: '127.0.0.1', allowedOrigins: [PAGE], secured: false });
    });

    it('of allowed origins, and of this machine, may read the answers, errors included', async () => {
      for (const origin of [PAGE, 'http://localhost:3000']) {
        const headers = { origin };
        for (const response of [
          await post('/v1/publish/a', 'x', headers),
          await post('/v1/publish/a?x', 'x', headers),
          await get('/v1/agents', { headers }),
          await get('/v1/subscribe?pattern=a', { headers, method: 'HEAD' }),
        ]) {
          assert.equal(response.headers.get('access-control-allow-origin'), origin);
          assert.equal(response.headers.get('vary'), 'Origin');
        }
      }
      assert.equal((await get('/v1/agents')).headers.get('access-control-allow-origin'), null);
      const metrics = await get('/metrics', { headers: { origin: PAGE } });
      assert.equal(metrics.headers.get('access-control-allow-origin'), null);
    });

    it('may read event streams', async () => {
      const abort = new AbortController();
      const headers = { origin: PAGE };
      const response = await get('/v1/subscribe?pattern=a', { headers, signal: abort.signal });
      assert.equal(response.headers.get('access-control-allow-origin'), PAGE);
      abort.abort();
    });

    it('get an answer to a preflight request without a token', async () => {
      server.requireToken('secret');
      for (const [path, methods] of [
        ['/v1/publish/a', 'POST'],
        ['/v1/subscribe?pattern=a', 'GET, HEAD'],
        ['/v1/agents', 'GET, HEAD'],
      ]) {
        const response = await get(path, { method: 'OPTIONS', headers: { origin: PAGE, ...PREFLIGHT } });
        assert.equal(response.status, 204);
        assert.equal(await response.text(), '');
        assert.equal(response.headers.get('access-control-allow-origin'), PAGE);
        assert.equal(response.headers.get('access-control-allow-methods'), methods);
        assert.match(
          response.headers.get('access-control-allow-headers') ?? '',
          /Authorization, .*Last-Event-ID, flowbus-priority, /,
        );
      }
      assert.deepEqual(server.answered, [3, 0, 0]);
    });

    it('may not change the cluster or revoke a token, even if their origin is allowed', async () => {
      for (const origin of [PAGE, 'http://localhost:3000'])
        for (const path of ['cluster/retire', 'cluster/rebalance', 'cluster/lost', 'revocations/bob'])
          assert.deepEqual(await errorOf(await post(`/v1/${path}`, '', { origin })), [
            403,
            'FORBIDDEN_ORIGIN',
          ]);
    });

    it('of other origins are refused, and so are other preflights', async () => {
      const headers = { origin: 'https://evil.example', ...PREFLIGHT };
      const response = await get('/v1/publish/a', { method: 'OPTIONS', headers });
      assert.equal(response.headers.get('access-control-allow-origin'), null);
      assert.deepEqual(await errorOf(response), [403, 'FORBIDDEN_ORIGIN']);
      const metrics = await get('/metrics', { method: 'OPTIONS', headers: { origin: PAGE, ...PREFLIGHT } });
      assert.deepEqual(await errorOf(metrics), [405, 'METHOD_NOT_ALLOWED']);
      assert.equal((await get('/v1/agents', { method: 'OPTIONS' })).status, 405);
    });
  });

  it('logs an unexpected error and hides it from the client', async () => {
    const failure = new Error('with secrets');
    server.publisher.publish = () => {
      throw failure;
    };
    const response = await post('/v1/publish/a', 'x');
    assert.equal(response.status, 500);
    assert.ok(!(await response.text()).includes('secrets'));
    assert.deepEqual(server.failures, [failure]);
  });

  it('keeps the connection for further requests', async () => {
    const socket = server.connect();
    socket.write(
      'GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\nPOST /v1/publish/a HTTP/1.1\r\nHost: localhost\r\n',
    );
    socket.write(
      'Content-Length: 1\r\n\r\nxGET /nowhere HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n',
    );
    const text = await readAll(socket);
    assert.deepEqual(
      [...text.matchAll(/HTTP\/1\.1 (\d+)/g)].map(([, status]) => status),
      ['200', '202', '404'],
    );
  });
});
