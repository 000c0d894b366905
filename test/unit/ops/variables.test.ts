import assert from 'node:assert/strict';
import { CONFIG_KEYS } from '../../../lib/config/keys.js';
import { busVariables } from '../../../ops/cli/variables.js';

describe("the variables of a user's program", () => {
  const environment = process.env;
  afterEach(() => {
    process.env = environment;
  });

  it('lack every secret setting, and every file that may hold a secret', () => {
    const secret = CONFIG_KEYS.filter((key) => key.secret || /(Secret|Token|Key)File$/.test(key.name));
    const names = [...secret.map(({ env }) => env), 'FLOWBUS_CONFIG'];
    process.env = Object.fromEntries([...names, 'FLOWBUS_LOG_LEVEL'].map((name) => [name, 'set']));
    const left = Object.entries({ ...process.env, ...busVariables({}) }).filter(
      ([, value]) => value === 'set',
    );
    assert.deepEqual(left, [['FLOWBUS_LOG_LEVEL', 'set']]);
  });
});
