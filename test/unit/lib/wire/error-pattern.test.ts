import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { LIKE, patternIn, patternOf } from '../../../../lib/wire/error-pattern.js';

describe('the pattern of an error', () => {
  it('leaves out ids and numbers, and keeps the words', () => {
    for (const id of ['7', '1,200.5', 'req_9fX', 'deadbeef', '10.0.0.1:80', crypto.randomUUID()])
      assert.equal(patternOf(`APIConnectionTimeoutError: no ${id}.`), 'apiconnectiontimeouterror: no #.');
  });

  it('is found by its own filter', async () => {
    await fc.assert(
      fc.property(fc.string(), (text) => patternIn(LIKE + patternOf(text)) === patternOf(text)),
    );
  });
});
