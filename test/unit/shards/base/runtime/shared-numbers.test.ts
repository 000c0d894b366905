import assert from 'node:assert/strict';
import { closeSync, fstatSync } from 'node:fs';
import { openUnnamedFile } from '../../../../../shards/base/memory/unnamed.js';
import { keyOf, NumbersInFile } from '../../../../../shards/base/runtime/shared-numbers.js';

describe('NumbersInFile', () => {
  let fd: number;

  beforeEach(() => {
    fd = openUnnamedFile('limits');
  });
  afterEach(() => closeSync(fd));

  it('shows the numbers of one shard to another, table by table', () => {
    const [one, other] = [new NumbersInFile(fd), new NumbersInFile(fd)];
    for (let n = 1; n <= 1000; n++) one.set(n % 2, keyOf(`agent ${n}`), n);
    for (let n = 1; n <= 1000; n++)
      assert.deepEqual(
        [other.get(n % 2, keyOf(`agent ${n}`)), other.get((n + 1) % 2, keyOf(`agent ${n}`))],
        [n, 0],
      );
  });

  it('clears one table, and keeps the file sparse', () => {
    const numbers = new NumbersInFile(fd);
    const key = keyOf('a');
    for (const table of [0, 1, 2]) numbers.set(table, key, 7);
    numbers.clear(1);
    assert.deepEqual(
      [0, 1, 2].map((table) => numbers.get(table, key)),
      [7, 0, 7],
    );
    assert.ok(fstatSync(fd).blocks < 1024);
  });

  it('gives up the lowest number of a full set', () => {
    const numbers = new NumbersInFile(fd);
    const keys = Array.from({ length: 17 }, (_, n) => 5 + n * 2 ** 20);
    for (const [n, key] of keys.entries()) numbers.set(0, key, n === 3 ? 1 : 2);
    assert.deepEqual(
      keys.filter((key) => numbers.get(0, key) === 0),
      [keys[3]],
    );
  });
});
