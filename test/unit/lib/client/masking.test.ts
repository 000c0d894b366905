import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { masked, rememberCredentials } from '../../../../lib/client/masking.js';

const { variables, headers, masks, keeps } = JSON.parse(
  readFileSync(new URL('../../../../../test/support/masking.json', import.meta.url), 'utf8'),
);

describe('masking', () => {
  before(() => {
    Object.assign(process.env, variables);
    rememberCredentials(Object.entries(headers));
  });
  after(() => {
    for (const name of Object.keys(variables)) delete process.env[name];
  });

  for (const [text, expected] of masks) it(`gives ${expected}`, () => assert.equal(masked(text), expected));
  for (const text of keeps) it(`keeps ${text}`, () => assert.equal(masked(text), text));
});
