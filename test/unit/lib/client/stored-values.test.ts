import assert from 'node:assert/strict';
import { runInNewContext } from 'node:vm';
import Anthropic from '@anthropic-ai/sdk';
import { APICallError } from 'ai';
import OpenAI from 'openai';
import {
  decodeValue,
  encodeError,
  encodeValue,
  isUnstorable,
} from '../../../../lib/client/tasks/durable/values.js';

const KEY = 'k3y-0f-the-user';
const textOf = ({ bytes }: { bytes: Uint8Array }): string => Buffer.from(bytes).toString();
const open = (text: string): unknown => decodeValue(Buffer.from(text), true);
const again = <T>(value: T): T => open(textOf(encodeValue('s', value))) as T;
const hide = <T>(holder: T, name: string, value: unknown): T =>
  Object.defineProperty(holder, name, { value });

function thrownBy<T>(act: () => unknown): T {
  try {
    act();
  } catch (error) {
    return error as T;
  }
  assert.fail('Nothing was thrown.');
}

function replayed<T>(thrown: T): T {
  const text = textOf(encodeError(thrown));
  assert.ok(!text.includes(KEY), text);
  return thrownBy(() => open(text));
}

describe("A step's value", () => {
  it('comes back equal', () => {
    const shared = { a: undefined };
    for (const value of [
      undefined,
      -0,
      [undefined, undefined],
      { a: undefined, b: [-0, { c: undefined, at: new Date(7) }] },
      [shared, shared],
      JSON.parse('{"__proto__":{"a":1},"toJSON":1,"error":2,"patches":3}'),
      'ab'.match(/(?<first>a)(x)?/),
      Object.assign([1], { more: [undefined, -0] }),
      Object.assign(new Date(1), { zone: 'UTC' }),
      Object.assign(Object.create(null), { a: 1 }),
      hide({ a: 1 }, 'toJSON', () => 'other'),
      ['\ud83d', '$flowbusDate'],
    ])
      assert.deepEqual(again(value), value);
    assert.ok(Number.isNaN(again(new Date(Number.NaN)).getTime()));
  });

  it('is refused with its path otherwise, and a replay knows the refusal', () => {
    const circle: unknown[] = [];
    circle.push(circle);
    class Stack extends Array {
      peek(): void {}
    }
    class Day extends Date {
      next(): void {}
    }
    const wrong = [Number.NaN, 1n, new Array(2), new Map(), new Int16Array(1), { toJSON: () => 1 }, circle];
    for (const value of [
      ...wrong,
      { $flowbusDate: 1 },
      { $flowbusClass: 'builtins:bytes' },
      new Stack(),
      new Day(),
    ]) {
      const error = thrownBy<Error>(() => encodeValue('s', { rows: [value] }));
      assert.match(error.message, /step s cannot be stored: rows\.0/);
      assert.ok(isUnstorable(error) && isUnstorable(replayed(error)));
    }
    assert.ok(![null, 'x', { code: 'BAD_OPTION' }].some(isUnstorable));
  });

  it('may hold bytes, which keep their class and have the form that Python stores', () => {
    const part = Buffer.from('a PNG').subarray(2);
    const shot = { part, pages: [Uint8Array.of(137, 80), Buffer.alloc(0)], raw: Uint8Array.of(7).buffer };
    assert.deepStrictEqual(again(shot), shot);
    const stored = '{"value":{"part":{"value":"UE5H","$flowbusClass":"builtins:bytes"}}}';
    assert.equal(textOf(encodeValue('s', { part })), stored);
    assert.deepEqual(Object.getOwnPropertyNames(again(hide({}, 'seed', part))), []);
  });

  it('may be rows of a database client, or come from another realm', () => {
    class Rows extends Array {}
    assert.deepEqual(again(Rows.of(1)), [1]);
    assert.deepEqual(again(runInNewContext('({ a: [new Date(1)] })')), { a: [new Date(1)] });
  });

  it('keeps hidden data, but no hidden secrets or workings', () => {
    const result = hide(hide({ id: 1, last: -0 }, '_request_id', 'r1'), 'apiKey', KEY);
    hide(result, 'client', { a: undefined, owner: result });
    assert.deepEqual(again(result), result);
    assert.deepEqual(Object.getOwnPropertyNames(again(result)), ['id', 'last', '_request_id']);
  });

  it('is plain JSON to other readers, and opens as 0.2.0 has stored it', () => {
    assert.equal(textOf(encodeValue('s', { a: [1] })), '{"value":{"a":[1]}}');
    assert.deepEqual(JSON.parse(textOf(encodeValue('s', { a: undefined }))).value, {});
    assert.deepEqual(open('{"value":[{"$flowbusDate":7}]}'), [new Date(7)]);
    assert.throws(() => open('{"error":{"message":"No.","name":"E","code":1}}'), {
      message: 'No.',
      name: 'E',
      code: 1,
    });
  });
});

describe("A step's error", () => {
  it('keeps its stack, its causes, its members and the status of its response', () => {
    const refused = Object.assign(new Error('refused'), { code: 'ECONNREFUSED' });
    const first = new TypeError('fetch failed', { cause: new AggregateError([refused, 'text']) });
    const error = replayed(Object.assign(first, { response: new Response('', { status: 404 }) }));
    assert.deepEqual([error.name, error.stack, error.response], ['TypeError', first.stack, { status: 404 }]);
    const [member, text] = (error.cause as AggregateError).errors;
    assert.deepEqual([member.code, member.stack, text], ['ECONNREFUSED', refused.stack, 'text']);
    assert.equal(replayed(new DOMException('Late.', 'TimeoutError')).code, 23);
  });

  it('need not be an Error', () => {
    for (const thrown of ['text', 7, null, undefined, { code: 'NO_ROWS', hint: null }])
      assert.deepEqual(replayed(thrown), thrown);
  });

  it('is stored despite a circle of causes, a long message and a getter that throws', () => {
    const error = new Error('x'.repeat(100_000));
    error.cause = error;
    Object.defineProperty(error, 'code', { get: () => assert.fail() });
    assert.match(replayed(error).stack!, /stored-values\.test/);
  });

  it('leaves headers, settings and keys off the disk', () => {
    const headers = { authorization: `Bearer ${KEY}`, 'set-cookie': KEY };
    const config = { headers, auth: { password: KEY } };
    const axios = { config, request: { _header: KEY }, response: { status: 429, headers, config } };
    const names = ['apiKey', 'x-api-key', 'key', 'access_token', 'Authorization', 'password', 'rawHeaders'];
    const flat = Object.fromEntries(names.map((name) => [name, KEY]));
    const url = `https://user:${KEY}@example.test/?key=${KEY}`;
    for (const cause of [
      axios,
      flat,
      Object.assign(new Error(`Bearer ${KEY} at ${url}`), axios, flat),
      OpenAI.APIError.generate(429, {}, 'No.', new Headers(headers)),
      Anthropic.APIError.generate(429, {}, 'No.', new Headers(headers)),
      new APICallError({ message: 'No.', url, requestBodyValues: config, responseHeaders: headers }),
    ])
      assert.ok(replayed(cause) && replayed(new Error('Outer.', { cause })).cause);
    const harmless = { maxTokens: 5, requestID: 'r', idempotencyKey: 'i', message: 'Bearer token expired.' };
    assert.deepEqual(replayed(harmless), harmless);
  });
});
