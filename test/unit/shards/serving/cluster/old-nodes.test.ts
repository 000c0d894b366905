import assert from 'node:assert/strict';
import { OLDEST_PROTOCOL, PROTOCOL } from '../../../../../lib/wire/protocol.js';
import { OldNodes } from '../../../../../shards/serving/cluster/old-nodes.js';

const HOUR = 3_600_000;

describe('a node of the last release', () => {
  it('counts until it is upgraded, will not return, or has been away for an hour without a vote', () => {
    const old = new OldNodes();
    for (const node of ['upgraded', 'retired', 'away', 'voter', 'here']) old.heard(node, OLDEST_PROTOCOL, 0);
    const namesAt = (clock: number): string[] => {
      old.update(
        clock,
        (node) => node === 'here',
        (node) => node === 'voter',
      );
      return old.names;
    };
    old.heard('upgraded', PROTOCOL, 0);
    for (const node of ['retired', 'here']) old.forget(node);
    assert.deepEqual(namesAt(HOUR - 1), ['away', 'voter', 'here']);
    assert.deepEqual(namesAt(HOUR), ['voter', 'here']);
  });
});
