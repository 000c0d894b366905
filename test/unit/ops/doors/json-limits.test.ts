import assert from 'node:assert/strict';
import { Encoding } from '../../../../lib/wire/frame.js';
import { partsOfPayload, textPart } from '../../../../ops/doors/a2a-parts.js';
import { exceedsJsonLimits } from '../../../../ops/doors/json-limits.js';
import { payloadOf } from '../../../../ops/doors/tools.js';

const nested = (levels: number): string => '['.repeat(levels) + ']'.repeat(levels);
const exceeds = (json: string): boolean => exceedsJsonLimits(Buffer.from(json));

describe("the limits of a door's JSON", () => {
  it('bound the depth, and the number of objects, arrays and members', () => {
    assert.deepEqual([exceeds(nested(512)), exceeds(nested(513))], [false, true]);
    assert.ok(exceeds(`${'{"a":'.repeat(513)}1${'}'.repeat(513)}`));
    assert.ok(exceeds(`[${'{"a":1},'.repeat(500_000)}1]`));
    assert.ok(!exceeds(`[${'1,'.repeat(2_000_000)}1]`));
  });

  it('do not count what is inside a string', () => {
    assert.ok(!exceeds(JSON.stringify([`"${nested(600)}`])));
    assert.ok(exceeds(`["\\\\",${nested(600)}]`));
  });

  it("let a worker's result and a model's text beyond them pass as text", () => {
    const deep = nested(20_000);
    assert.deepEqual(partsOfPayload({ encoding: 'json', payload: Buffer.from(deep) }), [textPart(deep)]);
    assert.equal(payloadOf(deep).encoding, Encoding.text);
  });
});
