import assert from 'node:assert/strict';
import { Part } from '@a2a-js/sdk';
import { ENCODING_NAMES } from '../../../../lib/wire/frame.js';
import { type Content, isMessage, partsOfPayload, payloadOfParts } from '../../../../ops/doors/a2a-parts.js';

function contentOf(parts: Part[]): Content {
  const { bytes, encoding } = payloadOfParts(parts);
  return { encoding: ENCODING_NAMES[encoding], payload: bytes };
}

describe('A2A parts as a payload', () => {
  const file = { raw: 'AP8=', filename: 'a.png', mediaType: 'image/png', metadata: { page: 1 } };
  const mixed = [{ text: 'Look.' }, file, { url: 'https://files.test/b' }, { data: [1] }];
  const cases: [string, object[], string, string][] = [
    ['one text', [{ text: 'Hi' }], 'text', 'Hi'],
    ['one datum', [{ data: { a: 1 } }], 'json', '{"a":1}'],
    ['a string as data', [{ data: 'Hi' }], 'json', '"Hi"'],
    ['other data with a field parts', [{ data: { parts: [{}] } }], 'json', '{"parts":[{}]}'],
    ['data that looks like parts', [{ data: { parts: [] } }], 'json', '{"parts":[{"data":{"parts":[]}}]}'],
    ['plain bytes', [{ raw: 'SGk=', mediaType: 'application/octet-stream' }], 'bytes', 'Hi'],
    ['a file', [file], 'json', JSON.stringify({ parts: [file] })],
    ['mixed parts', mixed, 'json', JSON.stringify({ parts: mixed })],
    ['nothing', [], 'bytes', ''],
  ];
  for (const [what, plain, encoding, text] of cases) {
    it(`carries ${what} as ${encoding}, and back`, () => {
      const parts = plain.map(Part.fromJSON);
      const content = contentOf(parts);
      assert.deepEqual([content.encoding, Buffer.from(content.payload).toString()], [encoding, text]);
      assert.deepEqual(partsOfPayload(content), parts);
    });
  }

  it('takes only parts with the role of an agent for a message', () => {
    const parts = [{ text: 'ROLE_AGENT' }];
    const results = [{ role: 'ROLE_AGENT', parts }, { parts }, { role: 'ROLE_AGENT', parts, score: 1 }];
    assert.deepEqual(
      results.map((result) => isMessage({ encoding: 'json', payload: Buffer.from(JSON.stringify(result)) })),
      [true, false, false],
    );
  });

  it('gives broken JSON as text', () => {
    assert.deepEqual(partsOfPayload({ encoding: 'json', payload: Buffer.from('{') }), [
      Part.fromJSON({ text: '{' }),
    ]);
  });
});
