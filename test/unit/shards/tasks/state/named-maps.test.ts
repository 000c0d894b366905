import assert from 'node:assert/strict';
import { NamedMaps } from '../../../../../shards/tasks/state/named-maps.js';

describe('NamedMaps', () => {
  it('begins at the cursor, and follows the changes after its first list', () => {
    const maps = new NamedMaps<number>();
    for (const name of 'dbca') maps.open(name, () => 0);
    assert.deepEqual([...maps.namesAfter('a')], [...'bcd']);
    for (const name of 'ed') maps.open(name, () => 0);
    for (const name of 'cx') maps.delete(name);
    assert.deepEqual([...maps.namesAfter('b')], [...'de']);
  });
});
