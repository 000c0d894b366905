import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { FlowbusError } from '../../../../../../lib/errors.js';
import { topicProblem } from '../../../../../../lib/topics/topic.js';
import { Encoding } from '../../../../../../lib/wire/frame.js';
import { payloadOf, topicOf } from '../../../../../../shards/serving/connections/http/publish.js';

function codeOf(act: () => unknown): string {
  try {
    act();
  } catch (error) {
    assert.ok(error instanceof FlowbusError, String(error));
    return error.code;
  }
  return 'ok';
}

describe('HTTP publish', () => {
  it('accepts every valid topic, percent-encoded, and nothing else', async () => {
    const text = fc.oneof(
      fc.string({ unit: 'grapheme' }),
      fc.string({ unit: fc.constantFrom('a', '.', '*', 'ü') }),
    );
    await fc.assert(
      fc.property(text, (topic) => {
        const valid = topicProblem(topic) === null;
        const code = codeOf(() => assert.equal(topicOf(encodeURIComponent(topic)), topic));
        assert.equal(code, valid ? 'ok' : 'BAD_TOPIC');
      }),
    );
  });

  it('turns text that Windows has saved into plain UTF-8, unless it is sent as bytes', () => {
    for (const encoding of ['utf8', 'utf16le'] as const) {
      const body = Buffer.from('\uFEFFcafé', encoding);
      for (const type of ['text/plain', 'application/x-www-form-urlencoded'])
        assert.equal(Buffer.from(payloadOf(type, body).payload).toString(), 'café');
      assert.equal(payloadOf('application/octet-stream', body).payload, body);
    }
  });

  it('fails on a bad path only with BAD_TOPIC', async () => {
    await fc.assert(
      fc.property(fc.string({ unit: fc.constantFrom('%', 'F', '0', 'e', '2', '.', 'x') }), (path) => {
        assert.ok(['ok', 'BAD_TOPIC'].includes(codeOf(() => topicOf(path))));
      }),
    );
  });

  it('accepts the same JSON as JSON.parse', async () => {
    await fc.assert(
      fc.property(fc.oneof(fc.json(), fc.string(), fc.constantFrom('', ' ', '\ufeff{}', '01')), (text) => {
        const code = codeOf(() => payloadOf('application/json', Buffer.from(text)));
        let wanted = 'ok';
        try {
          JSON.parse(text.replace(/^\ufeff/, ''));
        } catch {
          wanted = 'BAD_JSON';
        }
        assert.equal(code, wanted);
      }),
    );
  });

  it('does not validate a binary body', async () => {
    await fc.assert(
      fc.property(fc.uint8Array(), (bytes) => {
        assert.equal(
          codeOf(() => payloadOf(undefined, bytes)),
          'ok',
        );
      }),
    );
  });

  it('derives the encoding from the content type', () => {
    for (const [type, encoding] of [
      ['Application/JSON ; charset=utf-8', Encoding.json],
      ['application/ld+json', Encoding.json],
      ['text/html', Encoding.text],
      ['application/x-ndjson', Encoding.bytes],
      ['image/png', Encoding.bytes],
      ['', Encoding.bytes],
      [undefined, Encoding.bytes],
    ] as const) {
      assert.equal(payloadOf(type, Buffer.from('1')).encoding, encoding, type);
    }
  });
});
