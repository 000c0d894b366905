import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import {
  itemTexts,
  JsonText,
  memberText,
  nearJsonProblem,
  writeJson,
} from '../../../../lib/wire/json-text.js';

describe('JSON as text', () => {
  it('writes plain data as JSON.stringify does', async () => {
    await fc.assert(
      fc.property(fc.jsonValue(), (value) => assert.equal(writeJson(value), JSON.stringify(value))),
    );
    assert.equal(writeJson({ a: undefined, b: [undefined] }), '{"b":[null]}');
  });

  it('copies a JsonText onto one line, with its numbers untouched', () => {
    const data = new JsonText('{"id":\r\n1234567890123456789,\n"x":1e400,"y":1.0}\n');
    assert.equal(writeJson([{ data }]), '[{"data":{"id": 1234567890123456789, "x":1e400,"y":1.0}}]');
  });

  it('refuses a text that would escape the surrounding JSON', () => {
    assert.throws(() => new JsonText('1,"from":"flowbus"'), SyntaxError);
  });

  it('finds a member however the object is laid out', async () => {
    const members = fc.dictionary(fc.string(), fc.jsonValue());
    await fc.assert(
      fc.property(members, fc.jsonValue(), members, fc.nat(2), (before, data, after, indent) => {
        const text = JSON.stringify({ ...before, data, ...after }, null, indent);
        assert.equal(memberText(text, 'data'), JSON.stringify(JSON.parse(text).data));
      }),
    );
  });

  it('picks the same member as JSON.parse, ignoring nested objects and strings', () => {
    assert.equal(memberText('{"data":1,"d\\u0061ta":[2.0, "\\u00e9"]}', 'data'), '[2.0,"é"]');
    assert.equal(memberText('{"a":{"data":1},"b":"\\"data\\":2","c":["data"]}', 'data'), null);
  });

  it('distinguishes almost-JSON from valid JSON and from log lines', () => {
    for (const text of ["{'a':1}", '{a:1}', `'{"a":1}'`, '{"a":1,}', '[{"a":1}', '[1,2,]', '{“a”:1}'])
      assert.match(nearJsonProblem(text) ?? '', /looks like JSON/, text);
    for (const before of ['// from\n// the shop\n', '/* an\norder */ ', '# order\n', '```json\r\n'])
      assert.match(nearJsonProblem(`${before}{"a":1}`) ?? '', /looks like JSON/, before);
    for (const text of [
      '{"a":1}',
      '[1, 2]',
      '# Title\nText {a}',
      'hello',
      '[info] ready',
      '[2026-01-02 10:00] up',
      '',
    ])
      assert.equal(nearJsonProblem(text), null, text);
  });

  it('splits an array into the texts of its items', () => {
    assert.deepEqual(itemTexts('[ 1.0, "a,]", {"b":[1e400,2]},[] ]'), [
      '1.0',
      '"a,]"',
      '{"b":[1e400,2]}',
      '[]',
    ]);
    assert.deepEqual(itemTexts('[ ]'), []);
  });
});
