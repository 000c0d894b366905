import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { machineId } from '../../../../lib/config/machine.js';
import { tempDir } from '../../../support/temp-dir.js';

describe('the id of a machine', () => {
  it('differs between two kernels with one host name, and exists without a boot id', () => {
    const dir = tempDir('machine');
    const ids = () => ['one', 'clone', 'missing'].map((name) => machineId(join(dir, name)));
    for (const name of ['one', 'clone']) writeFileSync(join(dir, name), name);
    assert.equal(new Set(ids()).size, 3);
    assert.deepEqual(ids(), ids());
  });
});
