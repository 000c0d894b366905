import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { loadIdentity } from '../../../../discovery/network/identity.js';
import { tempDir } from '../../../support/temp-dir.js';
import { until } from '../../../support/until.js';

describe('the incarnation of a node', () => {
  it('rises with each start, also after the loss of its disk', async () => {
    const dir = tempDir('identity');
    const [first, second] = [await loadIdentity(dir), await loadIdentity(dir)];
    assert.ok(second.incarnation > first.incarnation);
    rmSync(dir, { recursive: true });
    await until('a later time', () => Date.now() > second.incarnation);
    assert.ok((await loadIdentity(dir)).incarnation > second.incarnation);
  });
});
