import assert from 'node:assert/strict';
import { FleetingMap } from '../../../../lib/queues/fleeting-map.js';

describe('FleetingMap', () => {
  it('keeps the order of a Map, also while it changes', () => {
    const map = new FleetingMap<string, number>();
    for (const [i, key] of [...'abca'].entries()) map.set(key, i);
    const seen: number[] = [];
    for (const value of map.values()) {
      seen.push(value);
      map.delete('b');
      map.set('d', 4);
    }
    assert.deepEqual([seen, map.size, map.get('b')], [[3, 2, 4], 3, undefined]);
  });
});
