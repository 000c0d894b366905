import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import {
  agentIdOf,
  MAX_REQUEST_LINE,
  RequestLine,
  type RequestLineProgress,
} from '../../../../../shards/primary/processes/request-line.js';

const LINE = 'GET /?agentId=planner-1 HTTP/1.1';
const REQUEST = Buffer.from(`${LINE}\r\nHost: x\r\n\r\nbehind`, 'latin1');

/** Pushes chunks until the result is final, as the acceptor does. */
function feed(reader: RequestLine, pieces: Buffer[]): RequestLineProgress {
  for (const piece of pieces) {
    const progress = reader.push(piece);
    if (progress !== 'more') return progress;
  }
  return 'more';
}

function cut(bytes: Buffer, cuts: number[]): Buffer[] {
  const edges = [0, ...cuts.map((at) => at % (bytes.length + 1)).sort((a, b) => a - b), bytes.length];
  return edges.slice(1).map((end, index) => bytes.subarray(edges[index], end));
}

describe('RequestLine', () => {
  it('keeps a request that arrives in one chunk whole, without copying', () => {
    const reader = new RequestLine();
    assert.equal(reader.push(REQUEST), 'line');
    assert.equal(reader.requestLine, LINE);
    assert.deepEqual(reader.head, REQUEST);
    assert.equal(reader.head.buffer, REQUEST.buffer);
  });

  it('accepts single bytes, and completes exactly at the line end', () => {
    const reader = new RequestLine();
    const end = REQUEST.indexOf('\n');
    for (let at = 0; at < end; at++) {
      assert.equal(reader.push(REQUEST.subarray(at, at + 1)), 'more');
      assert.equal(reader.requestLine, '');
    }
    assert.equal(reader.push(REQUEST.subarray(end, end + 1)), 'line');
    assert.equal(reader.requestLine, LINE);
    assert.deepEqual(reader.head, REQUEST.subarray(0, end + 1));
  });

  it('keeps all bytes, however they are split', async () => {
    await fc.assert(
      fc.property(fc.array(fc.nat(), { maxLength: 12 }), (cuts) => {
        const reader = new RequestLine();
        const pieces = cut(REQUEST, cuts);
        assert.equal(feed(reader, pieces), 'line');
        assert.equal(reader.requestLine, LINE);
        assert.deepEqual(reader.head, REQUEST.subarray(0, reader.head.length));
      }),
    );
  });

  it('gives the same result for any bytes, split or whole', async () => {
    await fc.assert(
      fc.property(fc.uint8Array({ maxLength: 300 }), fc.array(fc.nat(), { maxLength: 8 }), (bytes, cuts) => {
        const whole = new RequestLine();
        const pieced = new RequestLine();
        const buffer = Buffer.from(bytes);
        assert.equal(feed(pieced, cut(buffer, cuts)), whole.push(buffer));
        assert.equal(pieced.requestLine, whole.requestLine);
        assert.deepEqual(pieced.head, buffer.subarray(0, pieced.head.length));
      }),
    );
  });

  it('skips line ends before the request', () => {
    const reader = new RequestLine();
    assert.equal(feed(reader, [Buffer.from('\r'), Buffer.from('\n\r\n'), REQUEST]), 'line');
    assert.equal(reader.requestLine, LINE);
    assert.equal(reader.head.length, REQUEST.length + 4);
  });

  it('gives up at 28 KiB without a line end, in one piece or many', () => {
    const fits = Buffer.alloc(MAX_REQUEST_LINE, 'a');
    fits[MAX_REQUEST_LINE - 1] = 0x0a;
    const over = Buffer.alloc(MAX_REQUEST_LINE + 1, 'a');
    over[MAX_REQUEST_LINE] = 0x0a;
    assert.equal(new RequestLine().push(fits), 'line');
    assert.equal(new RequestLine().push(over), 'too-large');
    const reader = new RequestLine();
    for (let at = 0; at < MAX_REQUEST_LINE - 1; at++) {
      assert.equal(reader.push(over.subarray(at, at + 1)), 'more');
    }
    assert.equal(reader.push(over.subarray(0, 1)), 'too-large');
  });

  it('gives up at 28 KiB of nothing but line ends', () => {
    assert.equal(new RequestLine().push(Buffer.alloc(MAX_REQUEST_LINE, '\r\n')), 'too-large');
  });

  it('uses at most twice the memory of its content when bytes arrive singly', () => {
    const reader = new RequestLine();
    for (let count = 0; count < 3000; count++) reader.push(Buffer.from('a'));
    assert.ok(reader.head.buffer.byteLength <= 6000, `${reader.head.buffer.byteLength} bytes`);
  });
});

describe('agentIdOf', () => {
  const cases: [string, string | null][] = [
    ['GET /?agentId=planner-1 HTTP/1.1', 'planner-1'],
    ['GET /?x=1&agentId=a%20b&y=2 HTTP/1.1', 'a b'],
    ['GET http://host:1/?agentId=z HTTP/1.1', 'z'],
    ['GET /?agentId=%C3%A4 HTTP/1.1', 'ä'],
    ['GET /?agentId=first&agentId=second HTTP/1.1', 'first'],
    ['GET /?agentId=__proto__ HTTP/1.1', '__proto__'],
    [`GET /?agentId=${'a'.repeat(64)} HTTP/1.1`, 'a'.repeat(64)],
    [`GET /?agentId=${'a'.repeat(65)} HTTP/1.1`, null],
    ['GET /?agentId= HTTP/1.1', null],
    ['GET /?agentid=x HTTP/1.1', null],
    ['GET / HTTP/1.1', null],
    ['GET', null],
    ['', null],
  ];
  for (const [line, expected] of cases) {
    it(`${line.slice(0, 60) || '(nothing)'} → ${expected?.slice(0, 20) ?? 'none'}`, () => {
      assert.equal(agentIdOf(line), expected);
    });
  }

  it('never throws, whatever the text (long)', async () => {
    await fc.assert(
      fc.property(fc.string({ unit: 'binary' }), (text) => {
        const agentId = agentIdOf(`GET /?agentId=${text}`);
        assert.ok(agentId === null || Buffer.byteLength(agentId) <= 64);
      }),
    );
  });
});
