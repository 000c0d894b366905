import assert from 'node:assert/strict';
import { compareInputs, sketchOfInput } from '../../../../lib/client/tasks/durable/sketches.js';
import { sketchOfRequest } from '../../../../lib/client/tasks/models/identity.js';
import type { PaidRequest } from '../../../../lib/client/tasks/models/request.js';
import { messagesOf } from '../../../../lib/telemetry/model-messages.js';
import { changesOf } from '../../../../lib/telemetry/prompt-changes.js';
import { outcomeIn, withoutMarkers } from '../../../../lib/telemetry/stored-values.js';
import { STATE } from '../../../../lib/wire/checkpoint-names.js';
import { Encoding } from '../../../../lib/wire/frame.js';

describe('sketches', () => {
  const compare = (before: unknown, after: unknown) =>
    compareInputs(sketchOfInput(before), sketchOfInput(after), 'x');

  it('ignore the order of keys, and name at most three parts', () => {
    assert.match(compare({ a: { b: 1, c: 2 }, d: 1 }, { d: 1, a: { c: 2, b: 1 } }), /the same input/);
    assert.equal(
      compare({ a: 1, b: 'x'.repeat(50), gone: 1 }, { a: 1000, b: 'x'.repeat(45), c: 1, 'order-17': 1 }),
      'Since then, the field a has changed, the field b is 5 characters shorter, the field c is new, and 2 more.',
    );
  });

  it('stay small in a long conversation', () => {
    const messages = Array.from({ length: 1000 }, (_, i) => ({ role: 'user', content: `${i}` }));
    const request = { url: new URL('http://llm.test'), json: { model: 'm', messages } } as PaidRequest;
    assert.ok(JSON.stringify(sketchOfRequest(request)).length < 400);
  });
});

describe('changesOf', () => {
  it('gives whole words with some text around them, and pairs messages by their roles', () => {
    const user = (content: string) => ({ role: 'user', content });
    const before = messagesOf({ messages: [user(`${'a '.repeat(100)}at most 50 euros`)] });
    const after = messagesOf({
      system: 'Be brief.',
      messages: [user(`${'a '.repeat(100)}at most 500 euros`)],
    });
    assert.deepEqual(changesOf(before, after), [
      { place: 'system message 1', head: '', removed: '', added: 'Be brief.', tail: '' },
      {
        place: 'user message 1',
        head: `…${'a '.repeat(36)}at most `,
        removed: '50',
        added: '500',
        tail: ' euros',
      },
    ]);
  });
});

describe('outcomeIn', () => {
  const entry = (key: string, encoding: Encoding, text: string) => ({ key, encoding, base64: btoa(text) });
  const count = entry('count', Encoding.json, '{"n":11}');

  it('shows the values that a call to a state has read or written', () => {
    const shown = (value: unknown) => outcomeIn(`${STATE}plan`, { value }).value;
    assert.deepEqual(shown(count), { n: 11 });
    assert.deepEqual(
      shown([count, entry('note', Encoding.text, 'hi'), entry('logo', Encoding.bytes, 'abc')]),
      {
        count: { n: 11 },
        note: 'hi',
        logo: '(3 bytes)',
      },
    );
    assert.equal(shown(undefined), undefined);
  });

  it("leaves a step's value that only looks like an entry", () => {
    assert.deepEqual(outcomeIn('upload', { value: count }).value, count);
  });
});

describe('withoutMarkers', () => {
  it('shows the values of both SDKs', () => {
    const of = (kind: string, value: unknown) => ({ value, $flowbusClass: kind });
    const stored = {
      dates: [{ $flowbusDate: 0 }, { $flowbusDate: null }, of('datetime:date', '2030-01-02')],
      bytes: of('builtins:bytes', 'AAAAAA=='),
      pause: of('datetime:timedelta', [0, 5, 0]),
      order: { $flowbusClass: 'shop:Order', fields: { tags: of('builtins:set', ['a']) }, set: ['tags'] },
    };
    assert.deepEqual(withoutMarkers(stored), {
      dates: ['1970-01-01T00:00:00.000Z', 'Invalid Date', '2030-01-02'],
      bytes: '(4 bytes)',
      pause: '5.0 s',
      order: { tags: ['a'] },
    });
  });
});
